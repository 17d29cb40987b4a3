//! The node's own object: registration, status and heartbeat.
//!
//! `facts` reads the machine, `pressure` holds what it is short of and `status` turns that into the
//! Node's status (pure), `driver` writes it when it changed, `lease` says every few seconds that the
//! node lives, `object_watch` notices when somebody deletes one of them, `volumes` tells how much room there is for volumes.

pub mod driver;
pub mod facts;
pub mod lease;
pub mod object_watch;
pub mod pressure;
pub mod status;
mod volumes;
