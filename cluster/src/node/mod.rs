//! An agent's side of the cluster: its credentials, its identity and its connections to the servers.

pub mod connector;
pub mod credentials;
pub mod guard;
pub mod holder;
pub mod join;
pub mod removed;
pub mod renew;
pub mod servers;
pub mod tunnels;
pub mod version;
