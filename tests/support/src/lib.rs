//! What the tests of several crates share. The binary does not depend on it.

pub mod device_plugin;
pub mod netns;
pub mod rerun;
pub mod wait;
