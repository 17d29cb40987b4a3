//! Addresses from a pool, each announced on the link by one node (`skiff-proxy`'s announcer).
//!
//! ```text
//! Services, nodes ─▶ plan ─▶ status.loadBalancer of each Service
//!          reach ───┘   └──▶ ConfigMap kube-system/skiff-load-balancer: which node has which
//! ```
//!
//! That one object is what nodes follow: a node answers for what stands under its name, so an
//! address never has two. `reach` knows within two seconds that a node has gone, long before its
//! Ready condition does.

mod driver;
mod plan;
#[cfg(test)]
mod plan_tests;
mod reach;

pub use driver::PoolController;
