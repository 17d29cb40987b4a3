//! The controllers against an API server in memory.

mod acme;
mod builtin_dns;
mod cluster_autoscaler;
mod controllers;
mod deletions;
mod device_claims;
mod gateways;
mod job_histories;
mod load_balancer;
mod outage;
mod scale;
mod sets;
mod stale_caches;
mod support;
