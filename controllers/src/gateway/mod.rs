//! Keeps a Service for each Gateway of skiff's classes, with the nodes as its endpoints.
//!
//! The ingress of every node listens on the Service's target ports. With a load balancer pool, the
//! Service has its own address and target ports. Without one, they are the listeners' ports.

mod driver;
mod plan;
#[cfg(test)]
mod plan_tests;

pub use driver::GatewayController;
