//! The scheduler: its plugins, its state and its driver.

mod devices;
mod driver;
mod fixture;
mod lifecycle;
mod panics;
mod plugins;
mod volumes;
