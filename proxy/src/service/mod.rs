//! Serves the Services, in any proxy mode.

pub mod health_check;
pub mod writer;
