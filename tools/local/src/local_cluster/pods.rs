//! Waits for the pods of a cluster that has just booted. Until their kubelets report, they still have the
//! status from before.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_client::{Api, Cache, ListOptions, Target};
use skiff_host::file::{self, Survives};
use skiff_proto::model::Pod;
use skiff_proto::resource;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::context;
use super::nodes::Waiter;
use super::spec::NodeId;
use super::state::Cluster;

const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// The pods that were Ready and are meant to keep running: a container's ID by the pod's UID.
pub type ReadyPods = BTreeMap<String, String>;

/// `None` if the API does not respond.
pub async fn ready(cluster: &Cluster) -> Option<ReadyPods> {
    let (api, target) = (context::api(cluster).ok()?, Target::all(&resource::PODS, ""));
    let list = tokio::time::timeout(LIST_TIMEOUT, api.list(&target, &ListOptions::default())).await;
    let pods = list.ok()?.ok()?.items.into_iter().flat_map(|object| object.parse::<Pod>());
    let ready = pods.filter(|pod| is_ready(pod) && pod.spec.restart_policy == "Always");
    Some(ready.map(|pod| (pod.metadata.uid.clone(), container_id(&pod).to_owned())).collect())
}

fn record_path(cluster: &Cluster) -> PathBuf {
    cluster.dir.join("ready-pods.json")
}

/// For the next start of a stopped cluster, and for its clones.
pub fn record(cluster: &Cluster, pods: Option<&ReadyPods>) -> anyhow::Result<()> {
    let Some(pods) = pods else { return Ok(file::remove(&record_path(cluster))?) };
    Ok(file::replace(&record_path(cluster), &serde_json::to_vec(pods)?, 0o600, Survives::Restart)?)
}

pub fn recorded(cluster: &Cluster) -> Option<ReadyPods> {
    serde_json::from_slice(&std::fs::read(record_path(cluster)).ok()?).ok()
}

fn is_ready(pod: &Pod) -> bool {
    pod.status.is_ready()
}

fn container_id(pod: &Pod) -> &str {
    pod.status.container_statuses.first().map_or("", |status| &status.container_id)
}

/// True if the pod claims a container from before the boot, or has not become Ready again.
fn is_pending(pod: &Pod, booted: SystemTime, expected: &ReadyPods) -> bool {
    let running =
        pod.status.container_statuses.iter().filter_map(|status| status.state.running.as_ref());
    // The API has whole seconds.
    let is_stale = running
        .filter_map(|state| state.started_at)
        .any(|time| time.system_time() + Duration::from_secs(1) <= booted);
    let is_back = |old_id: &String| is_ready(pod) && container_id(pod) != old_id;
    let has_ended = pod.metadata.deletion_timestamp.is_some() || pod.status.phase == "Failed";
    // No kubelet reports for a simulated node.
    let is_on_own_node = pod.spec.node_name.parse::<NodeId>().is_ok();
    is_on_own_node
        && !has_ended
        && (is_stale || !expected.get(&pod.metadata.uid).is_none_or(is_back))
}

/// Waits until no pod has a status from before `booted`, and the `expected` pods are Ready.
pub async fn wait(
    cluster: &Cluster,
    waiter: &mut Waiter,
    booted: SystemTime,
    expected: ReadyPods,
) -> anyhow::Result<()> {
    let (changed, done) = (Arc::new(Notify::new()), CancellationToken::new());
    let (notify, _guard) = (changed.clone(), done.clone().drop_guard());
    let project = move |object: &Arc<skiff_proto::Object>| {
        let pod: Pod = object.parse()?;
        Ok(is_pending(&pod, booted, &expected)
            .then(|| format!("{}/{}", object.namespace(), object.name())))
    };
    let pods = Cache::projected(context::api(cluster)?, &resource::PODS, project);
    let pods = pods.on_change(move |_| notify.notify_one()).start(&done);
    loop {
        let is_synced = pods.is_synced();
        let mut pending = Vec::from_iter(pods.list().iter().filter_map(|pod| (*pod.value).clone()));
        if is_synced && pending.is_empty() {
            return Ok(());
        }
        pending.sort();
        let (count, first) = (pending.len(), pending[..pending.len().min(3)].join(", "));
        tokio::select! {
            result = waiter.pause(|| format!("{count} pods to be Ready again: {first}")) => result?,
            () = changed.notified() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_from_before_the_boot_is_not_trusted() {
        let booted = SystemTime::UNIX_EPOCH + Duration::from_millis(10_900);
        let check = |uid: &str, id: &str, second: u8, ready: &str| {
            let node = if uid == "simulated" { "sim-1" } else { "agent-1" };
            let state = json!({"running": {"startedAt": format!("1970-01-01T00:00:{second}Z")}});
            let pod = json!({"metadata": {"uid": uid}, "spec": {"containers": [], "nodeName": node}, "status": {
                "conditions": [{"type": "Ready", "status": ready}],
                "containerStatuses": [{"name": "c", "containerID": id, "state": state}]}});
            let expected = ReadyPods::from([("db".into(), "old".into())]);
            is_pending(
                &serde_json::from_value(pod).expect("a pod"),
                booted + Duration::from_secs(1),
                &expected,
            )
        };
        assert!(check("other", "old", 10, "True"));
        assert!(!check("simulated", "old", 10, "True"));
        assert!(!check("other", "new", 11, "False"));
        assert!(check("db", "old", 11, "True"));
        assert!(check("db", "new", 12, "False"));
        assert!(!check("db", "new", 12, "True"));
    }
}
