//! ReplicaSet: keeps as many pods of one template as are asked for.

mod driver;
#[cfg(test)]
mod history_tests;
mod plan;
mod status;

pub use driver::ReplicaSetController;
