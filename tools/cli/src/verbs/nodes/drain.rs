//! `drain`: cordon a node, then evict its pods, as fast as their budgets allow.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use clap::Args;
use futures_util::future::join_all;
use serde_json::{Value, json};
use skiff_client::{DeleteOptions, ListOptions, Target, WriteOptions};
use skiff_proto::status::reason;
use skiff_proto::{FieldSelector, Object, Selector, Status, resource};

use super::{Nodes, cordon, suffix};
use crate::connect::{Session, explain};
use crate::duration::GoDuration;
use crate::out::{errln, outln};
use crate::verbs::delete;
use skiff_inspect::drain::{Allowed, Removal, daemon_set, removal};

/// Between tries while a budget refuses.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct Drain {
    #[command(flatten)]
    nodes: Nodes,
    /// Continue if the node has DaemonSet pods, and leave them running
    #[arg(long)]
    ignore_daemonsets: bool,
    /// Also evict pods that use emptyDir volumes. Their data is lost
    #[arg(long, alias = "delete-local-data")]
    delete_emptydir_data: bool,
    /// Also evict pods that have no controller. They are not recreated
    #[arg(long)]
    force: bool,
    /// Delete pods instead of evicting them, which bypasses PodDisruptionBudgets
    #[arg(long)]
    disable_eviction: bool,
    /// Evict only the pods that match this label selector
    #[arg(long, value_name = "SELECTOR")]
    pod_selector: Option<String>,
    /// Time that a pod gets to terminate. A negative value uses the pod's own grace period
    #[arg(long, default_value_t = -1, allow_negative_numbers = true, value_name = "SECONDS")]
    grace_period: i64,
    /// How long to wait for the drain. 0 means no limit
    #[arg(long, default_value = "0s", value_name = "DURATION")]
    timeout: GoDuration,
    /// Show what would happen without changing anything
    #[arg(long, value_name = "client|server", num_args = 0..=1, require_equals = true, default_missing_value = "client", value_parser = ["none", "client", "server"])]
    dry_run: Option<String>,
    /// Do not wait for pods that have been terminating for longer than this. 0 waits for all pods
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    skip_wait_for_delete_timeout: u64,
    #[arg(long, hide = true)]
    chunk_size: Option<i64>,
}

impl Drain {
    pub async fn run(mut self, session: &Session) -> anyhow::Result<i32> {
        self.dry_run = self.dry_run.filter(|mode| mode != "none");
        let nodes = self.nodes.find(session).await?;
        for node in &nodes {
            cordon(session, node, true, self.dry_run.as_deref()).await?;
        }
        let mut pending = Vec::new();
        for node in &nodes {
            match self.empty(session, node.name()).await {
                Ok(()) => outln!("node/{} drained{}", node.name(), suffix(self.dry_run.as_deref())),
                Err(error) => {
                    let name = node.name();
                    errln!(
                        "error: unable to drain node {name:?} due to error: {error:#}, continuing command..."
                    );
                    pending.push(name);
                }
            }
        }
        if !pending.is_empty() {
            errln!("There are pending nodes to be drained:");
            pending.iter().for_each(|name| errln!(" {name}"));
        }
        Ok(i32::from(!pending.is_empty()))
    }

    async fn empty(&self, session: &Session, node: &str) -> anyhow::Result<()> {
        let options = ListOptions {
            labels: Selector::parse(self.pod_selector.as_deref().unwrap_or_default())?,
            fields: FieldSelector::equal("spec.nodeName", node),
            ..Default::default()
        };
        let mut pods = session.list_all(&Target::all(&resource::PODS, ""), options).await?;
        pods.retain(|pod| self.time_to_skip(pod) != Some(Duration::ZERO));
        let mut trees = Vec::new();
        for pod in &pods {
            let mut tree: Value = pod.parse()?;
            // A pod whose DaemonSet is gone has no controller that would create it again.
            if let Some(name) = daemon_set(&tree) {
                let owner = Target::one(&resource::DAEMON_SETS, pod.namespace(), name);
                if session.api.get(&owner).await.is_err_and(|status| status.is_not_found()) {
                    tree["metadata"]["ownerReferences"] = Value::Null;
                }
            }
            trees.push(tree);
        }
        let allowed = Allowed {
            ignore_daemonsets: self.ignore_daemonsets,
            delete_emptydir_data: self.delete_emptydir_data,
            force: self.force,
        };
        let Removal { doomed, warning, faults } = removal(&trees, allowed);
        if !faults.is_empty() {
            let text = faults.join(", ");
            anyhow::bail!("{}", if faults.len() > 1 { format!("[{text}]") } else { text });
        }
        if let Some(warning) = warning {
            errln!("Warning: {warning}");
        }
        let removals = join_all(doomed.iter().map(|at| self.remove(session, &pods[*at])));
        let results = match self.timeout.positive().filter(|limit| !limit.is_zero()) {
            None => removals.await,
            Some(limit) => tokio::time::timeout(limit, removals).await.map_err(|_| {
                anyhow::anyhow!("drain did not complete within {} seconds", limit.as_secs())
            })?,
        };
        results.into_iter().collect()
    }

    /// Returns once the pod is gone.
    async fn remove(&self, session: &Session, pod: &Arc<Object>) -> anyhow::Result<()> {
        let (name, namespace) = (pod.name(), pod.namespace());
        let suffix = suffix(self.dry_run.as_deref());
        let (doing, done) = match self.disable_eviction {
            true => ("deleting", "deleted"),
            false => ("evicting", "evicted"),
        };
        outln!("{doing} pod {namespace}/{name}{suffix}");
        if self.dry_run.as_deref() == Some("client") {
            return Ok(());
        }
        let target = Target::of(&resource::PODS, pod);
        loop {
            match self.ask(session, &target, pod).await {
                Ok(()) => break,
                Err(status) if status.is_not_found() => break,
                // The pod is deleted with its namespace.
                Err(status) if is_namespace_terminating(&status) => break,
                Err(status) if status.is(reason::TOO_MANY_REQUESTS) => {
                    errln!(
                        "error when evicting pods/{name:?} -n {namespace:?} (will retry after 5s): {status}"
                    );
                    tokio::time::sleep(RETRY).await;
                }
                Err(status) => {
                    let error = explain(status);
                    anyhow::bail!("error when {doing} pods/{name:?} -n {namespace:?}: {error:#}");
                }
            }
        }
        if self.dry_run.is_some() {
            return Ok(());
        }
        let limit = match self.skip_wait_for_delete_timeout {
            0 => None,
            _ => session.api.get(&target).await.ok().and_then(|pod| self.time_to_skip(&pod)),
        };
        let gone = delete::gone(session, &target, pod);
        match tokio::time::timeout(limit.unwrap_or(Duration::MAX), gone).await {
            Ok(gone) => gone.map(|()| outln!("pod/{name} {done}")),
            Err(_) => {
                let seconds = self.skip_wait_for_delete_timeout;
                outln!("pod {name:?} has DeletionTimestamp older than {seconds} seconds, skipping");
                Ok(())
            }
        }
    }

    /// How long until `--skip-wait-for-delete-timeout` applies to a terminating pod.
    fn time_to_skip(&self, pod: &Object) -> Option<Duration> {
        let limit = Duration::from_secs(self.skip_wait_for_delete_timeout);
        let deleted = pod.index.metadata.deletion_timestamp.filter(|_| !limit.is_zero())?;
        let skipped = deleted.system_time().checked_add(limit)?;
        Some(skipped.duration_since(SystemTime::now()).unwrap_or_default())
    }

    async fn ask(&self, session: &Session, target: &Target, pod: &Object) -> Result<(), Status> {
        let grace = (self.grace_period >= 0).then_some(self.grace_period);
        let dry_run = self.dry_run.is_some();
        if self.disable_eviction {
            let options =
                DeleteOptions { grace_period_seconds: grace, dry_run, ..DeleteOptions::default() };
            return session.api.delete(target, &options).await.map(drop);
        }
        let mut body = json!({"apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": {"name": pod.name(), "namespace": pod.namespace()}, "deleteOptions": {}});
        if let Some(grace) = grace {
            body["deleteOptions"]["gracePeriodSeconds"] = json!(grace);
        }
        let options = WriteOptions { dry_run, ..WriteOptions::default() };
        let target = target.clone().subresource("eviction");
        session.api.create(&target, Bytes::from(body.to_string()), &options).await.map(drop)
    }
}

fn is_namespace_terminating(status: &Status) -> bool {
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.reason == "NamespaceTerminating")
}
