//! Which machines form a cluster, and whether a machine may start. See README.md for the layers.

pub mod ca_rotation;
pub mod certificates;
pub mod datastore;
pub mod encryption;
pub mod epoch;
pub mod join;
pub mod leadership;
pub mod members;
pub mod node;
pub mod offline_cache;
pub mod presence;
mod record;
pub mod restore;
pub mod settings;
pub mod startup;
pub mod token;
pub mod virtual_ip;
pub mod witness;

pub use skiff_kit::clock;
