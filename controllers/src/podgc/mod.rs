//! Removes pods that nobody else removes: those of a node that is gone or out of service, and the
//! oldest of too many that have ended.

mod driver;
mod plan;

pub use driver::PodGcController;
