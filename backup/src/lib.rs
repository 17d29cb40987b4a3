//! Snapshots of the cluster and backups of its volumes, in a directory or an S3 bucket.

pub mod catalog;
pub mod identity;
mod report;
pub mod schedule;
pub mod sealed;
pub mod snapshot;
pub mod status;
pub mod target;
pub mod volumes;
