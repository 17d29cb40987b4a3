//! The HorizontalPodAutoscaler controller, with Kubernetes' algorithm.
//!
//! ```text
//! driver: reads the scale ─▶ metrics: reads the pods and each metric
//!   ─▶ plan ─▶ proposal: the replicas that each metric asks for (replicas, total)
//!           ─▶ behavior: stabilization, rate limits and bounds
//!   ─▶ driver: writes the scale, the status and Events, and repeats after 15 seconds
//! ```
//!
//! Only `driver` and `metrics` do I/O.

mod behavior;
mod driver;
mod metrics;
mod plan;
#[cfg(test)]
mod plan_tests;
mod proposal;
mod replicas;
#[cfg(test)]
mod replicas_tests;
#[cfg(test)]
mod suite_tests;
mod total;

pub use driver::AutoscalerController;
