//! Deletes the pods that use a device with a `NoExecute` taint that their claim does not tolerate.

mod driver;
mod plan;

pub use driver::DeviceTaintController;
