//! The control loops: each watches some resources and writes others, through the API only.
//! In most of them a pure `plan` decides and a `driver` executes. README.md describes the modules.

mod accounts;
mod acme;
mod adoption;
mod apiservice;
mod attachdetach;
mod attributesclass;
mod backends;
mod caches;
mod certificates;
mod clusterautoscaler;
mod conditions;
mod config;
mod context;
mod cronjob;
mod csi;
mod daemonset;
mod deployment;
mod devicetaint;
mod disruption;
mod endpoints;
mod endpointslice;
mod endpointslicemirroring;
mod ephemeralvolume;
mod gateway;
mod gc;
mod graph;
mod horizontalpodautoscaler;
mod job;
mod loadbalancer;
mod namespace;
mod nodeipam;
mod nodelifecycle;
mod ownership;
mod pace;
mod persistentvolume;
mod podcontrol;
mod podgc;
mod replicaset;
mod resourceclaim;
mod resourcequota;
mod revisions;
mod run;
mod serviceaccount;
mod serviceaccounttoken;
mod statefulset;
mod stored_time;
#[cfg(test)]
mod testing;
mod timers;
mod verticalpodautoscaler;
mod volumes;
mod worker;
mod write;

/// For the benchmark.
#[doc(hidden)]
pub use clusterautoscaler::plan as autoscaler_plan;
pub use clusterautoscaler::{
    Exec, Group as NodeGroup, Provider, Settings as Autoscaling, run as autoscale,
};
pub use config::acme::{Challenge as AcmeChallenge, ExternalAccount, Settings as Acme};
pub use config::{Config, ConfigError, Pool, Range, Selection, SelectionError, longest_share};
pub use run::{ControllersError, run};
