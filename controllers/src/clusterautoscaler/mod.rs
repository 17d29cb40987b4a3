//! Adds nodes for pending pods, and removes nodes that are not needed. The rules, times and Events
//! are those of Kubernetes' cluster autoscaler. It is a component of its own, which runs only if
//! node groups are configured.
//!
//! `plan` makes every decision. `driver` lists the objects for it and executes its actions, and
//! `exec` calls the node group command.

mod driver;
mod exec;
pub mod plan;
mod ports;
mod settings;

pub use driver::run;
pub use exec::Exec;
pub use ports::Provider;
pub use settings::{Group, Settings};
