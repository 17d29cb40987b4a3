//! Serves the Services, in any proxy mode.

pub mod health_check;
pub mod node_health;
pub mod problem;
pub mod sysctls;
pub mod writer;
