//! The store, from its log to its etcd API.
#![allow(clippy::unwrap_used)]

#[macro_use]
mod cases;

mod alarms;
mod backup;
mod cluster;
mod conformance;
mod damage;
mod differential;
mod engine;
mod etcd_client;
mod etcd_ctl;
mod etcd_differential;
mod etcd_drills;
mod etcd_frames;
mod etcd_maintenance;
mod etcd_support;
mod etcd_version;
mod expiry;
mod kill;
mod limits;
mod log;
mod lost_files;
mod meaning;
mod panics;
mod remote;
mod sim;
mod single;
mod suite;
mod support;
