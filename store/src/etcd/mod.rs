//! The etcd v3 gRPC API over a [`Store`], so that etcd's own clients can use it.
//!
//! ```text
//! server   connections, TLS (authority mends requests); calls run in the connection's task
//! services which service a request is for; unary is the short way of the most frequent ones
//! kv, watch, lease, cluster, maintenance     one service each: thin
//! convert, fragment    wire shapes to the store's and back, pure
//! metrics, health      what Prometheus scrapes, and what probes ask
//! error    the store's failures in etcd's codes and texts
//! ```
//!
//! What is left out: the Auth service. A client is known by its certificate, and `Auth`
//! answers like an etcd whose authentication is off. Nor is there a way down to an etcd of the
//! version before: its files are others.

mod auth;
mod authority;
mod backup;
mod calls;
mod cluster;
mod convert;
mod error;
mod fragment;
#[cfg(test)]
mod fuzz;
mod health;
mod kv;
mod leader;
mod lease;
mod maintenance;
mod metrics;
mod server;
mod services;
mod unary;
mod watch;

/// A failure as etcd says it.
#[cfg(test)]
pub(crate) use self::error::kv as status;

use std::sync::Arc;

use skiff_proto::grpc::etcdserverpb as pb;
use tokio_util::sync::CancellationToken;

pub use self::server::{ServeError, serve, serve_metrics};
use crate::kv::Revision;
use crate::store::Store;

/// The version of etcd whose API this is, as clients read it to know what they may use,
/// then the program's own. What 3.5 has up to here and a client can tell: progress that is asked
/// for comes behind the events of its stream (3.5.8) and to watches without events (3.5.13),
/// deletes at the revision of a compaction are told (3.5.18), `/livez` and `/readyz` (3.5.11,
/// 3.5.19), a watch from the future gets nothing before it (3.5.22), one from below zero is
/// refused (3.5.24).
const VERSION: &str = concat!("3.5.24+skiff.", env!("CARGO_PKG_VERSION"));
/// What all members of the cluster can do.
const CLUSTER_VERSION: &str = "3.5.0";

/// What every service has.
#[derive(Clone)]
struct EtcdServer {
    store: Arc<Store>,
    shutdown: CancellationToken,
}

impl EtcdServer {
    fn header(&self, revision: Revision) -> Option<pb::ResponseHeader> {
        let identity = self.store.identity();
        Some(pb::ResponseHeader {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            revision,
            raft_term: self.store.raft_term(),
        })
    }

    /// With the newest revision.
    fn header_now(&self) -> Option<pb::ResponseHeader> {
        self.header(self.store.revision())
    }
}
