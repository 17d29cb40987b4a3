//! The health of the store, from what its servers report.

use serde_json::json;
use skiff_proto::Status;
use skiff_proto::grpc::join::Server;

use super::{Cause, Finding};
use crate::local::LocalCluster;
use crate::quorum::{data_differs, has_quorum, is_healthy, local_verdict, verdict};

/// What a server has reported about the store. Another Kubernetes reports nothing.
#[derive(Debug, Default)]
pub struct Store {
    /// `None` with an external datastore.
    pub servers: Option<Vec<Server>>,
    pub write_error: Option<Status>,
}

impl Store {
    fn finding(&self, summary: &str, local: Option<&LocalCluster>) -> Finding {
        let name = local.map_or("", |local| &local.name);
        let finding =
            Cause::Store.at(&json!({"kind": "Cluster", "metadata": {"name": name}}), summary);
        let Some(servers) = &self.servers else { return finding };
        let advice = local.map_or_else(|| verdict(servers), |local| local_verdict(servers, local));
        let status = format!("Run `{}`.", skiff_command::admin("status"));
        let (state, fix) = advice.split_once('\n').unwrap_or((&advice, &status));
        finding.evidence([state]).fix(fix.lines().map(str::trim).collect::<Vec<_>>().join(" "))
    }

    /// Without writes, no status is current and no controller acts, so it explains everything else.
    pub fn outage(&self, local: Option<&LocalCluster>) -> Option<Finding> {
        if self.servers.as_deref().is_some_and(|servers| !has_quorum(servers)) {
            return Some(self.finding("cannot accept writes", local));
        }
        let error = self.write_error.as_ref()?;
        let finding = self.finding("cannot accept writes", local).evidence([&error.message]);
        Some(if finding.fix.is_empty() { finding.fix("Check the datastore.") } else { finding })
    }

    /// A server has failed, and the others keep working.
    pub fn degradation(&self, local: Option<&LocalCluster>) -> Option<Finding> {
        let servers = self.servers.as_deref()?;
        let has_failed = |server: &Server| server.votes && !is_healthy(server);
        (data_differs(servers) || servers.iter().any(has_failed))
            .then(|| self.finding("has a server that is not healthy", local))
    }
}
