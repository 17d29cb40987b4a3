//! Pods: what is to be done for one (`plan`), and how it is done (`worker` and its parts).

pub mod admit;
pub mod allocate;
pub mod config_error;
pub mod container;
pub mod context;
mod drivers;
pub mod execute;
pub mod fields;
pub mod history;
pub mod hooks;
mod log_links;
pub mod message;
pub mod orphans;
pub mod plan;
pub mod pods;
pub mod prepare;
pub mod resize;
pub mod restart;
pub mod start;
mod sub_path;
pub mod terminate;
pub mod volumes;
pub mod worker;
