//! Which machines form a cluster, and whether a machine may start. See README.md for the layers.

pub mod ca_rotation;
pub mod certificates;
pub mod claims;
pub mod datastore;
pub mod directories;
pub mod disabled;
pub mod encryption;
pub mod epoch;
pub mod expired;
pub mod expiry;
pub mod join;
pub mod kubeconfig;
pub mod leadership;
pub mod manifests;
pub mod members;
pub mod node;
pub mod node_name;
pub mod offline_cache;
pub mod port;
pub mod presence;
pub mod privacy;
pub mod ranges;
mod record;
pub mod restore;
pub mod saved_settings;
pub mod server_conditions;
pub mod settings;
pub mod startup;
pub mod token;
pub mod virtual_ip;
pub mod virtual_ip_holder;
pub mod witness;

pub use skiff_kit::clock;
