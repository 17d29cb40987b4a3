//! What the tests of several crates share. The binary does not depend on it.

pub mod device_plugin;
pub mod dra_driver;
pub mod netns;
pub mod rerun;
pub mod wait;
