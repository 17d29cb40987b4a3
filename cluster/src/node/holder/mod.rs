//! Ensures that only one agent runs as a node, even if its disk was cloned. See "Clones" in README.md.

mod plan;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use skiff_client::event::Recorder;
use skiff_client::{Api, Cache, Patch, Target, WriteOptions};
use skiff_kit::backoff::Backoff;
use skiff_kit::pki::write_private;
use skiff_proto::model::Node;
use skiff_proto::{FieldSelector, ObjectMeta, ObjectReference, Status, resource};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use plan::{Action, Claim, Phase, Process};

const ANNOTATION: &str = "skiff.io/agent-process";
/// Has the original's address after a rejection. Otherwise a clone that boots first would replace it.
const REJECTED_FILE: &str = "agent/duplicate";
/// How long a running agent has to object to a claim.
const OBJECTION_TIME: Duration = Duration::from_secs(2);
/// After this, an agent starts without a server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `skiff status` shows a rejection.
const REPORT_TIME: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
#[error(
    "another machine is already running as node {name}, at {address}, so this data directory is a copy of its disk. \
     To add this host as a further node, run `{erase}` on it, and join it with a token under another name. \
     If it replaces that machine, stop that one and delete {}",
    file.display(),
    erase = skiff_command::erase_node()
)]
pub struct Duplicate {
    name: String,
    address: String,
    file: PathBuf,
}

/// The address of a second agent that recently tried to run as this node.
pub fn rejected_address(node: &Node) -> Option<IpAddr> {
    Some(claim_of(&node.metadata)?.rejected?.address)
}

fn claim_of(metadata: &ObjectMeta) -> Option<Claim> {
    serde_json::from_str(metadata.annotations.get(ANNOTATION)?).ok()
}

pub struct Holder {
    api: Arc<dyn Api>,
    name: String,
    me: Process,
    rejected_file: PathBuf,
    phase: Phase,
    last_write: u64,
    /// When the phase `Claimed` ends, or when a reported rejection is cleared.
    deadline: Option<Instant>,
    nodes: Arc<Cache<ObjectMeta>>,
    changed: Arc<Notify>,
    _stop_watch: tokio_util::sync::DropGuard,
}

impl Holder {
    pub fn new(
        api: Arc<dyn Api>,
        data_dir: &Path,
        name: &str,
        address: IpAddr,
    ) -> anyhow::Result<Self> {
        let boot_id =
            std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let id = skiff_kit::tls::random_text(16)?;
        let (changed, stop) = (Arc::new(Notify::new()), CancellationToken::new());
        let notify = changed.clone();
        let metadata =
            |node: &Arc<_>| skiff_proto::Object::parse::<Node>(node).map(|node| node.metadata);
        let nodes = Cache::projected(api.clone(), &resource::NODES, metadata)
            .fields(FieldSelector::equal("metadata.name", name))
            .on_change(move |_| notify.notify_one())
            .start(&stop);
        Ok(Self {
            api,
            name: name.to_owned(),
            me: Process { id, address, boot_id: boot_id.trim().to_owned() },
            rejected_file: data_dir.join(REJECTED_FILE),
            phase: Phase::Starting,
            last_write: 0,
            deadline: None,
            nodes,
            changed,
            _stop_watch: stop.drop_guard(),
        })
    }

    /// Returns when this agent may start pods: it holds the identity, or no server can tell.
    pub async fn acquire(&mut self) -> Result<(), Duplicate> {
        if let Ok(address) = std::fs::read_to_string(&self.rejected_file) {
            return Err(self.duplicate(address));
        }
        let node = Target::one(&resource::NODES, "", &self.name);
        if !timeout(SERVER_TIMEOUT, self.api.get(&node)).await.is_ok_and(|found| found.is_ok()) {
            return Ok(());
        }
        // A cluster that cannot write must not keep pods from starting.
        let held = self.run_until(|holder| {
            holder.phase == Phase::Holding || holder.nodes.is_synced() && holder.nodes.is_empty()
        });
        timeout(SERVER_TIMEOUT + 2 * OBJECTION_TIME, held).await.unwrap_or(Ok(()))
    }

    /// Defends the identity, and returns if another agent has it.
    pub async fn hold(mut self) -> Duplicate {
        loop {
            if let Err(duplicate) = self.run_until(|_| false).await {
                return duplicate;
            }
        }
    }

    async fn run_until(&mut self, is_done: fn(&Self) -> bool) -> Result<(), Duplicate> {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
        loop {
            let Some(entry) = self.nodes.get("", &self.name) else {
                if is_done(self) {
                    return Ok(());
                }
                self.changed.notified().await;
                continue;
            };
            if let Err(status) = self.reconcile(&entry.value).await? {
                tracing::debug!("cannot record this agent on its Node, retrying: {status}");
                let _ = timeout(backoff.next(), self.changed.notified()).await;
                continue;
            }
            if is_done(self) {
                return Ok(());
            }
            backoff.reset();
            tokio::select! {
                () = self.changed.notified() => {}
                () = sleep_until(self.deadline.unwrap_or_else(Instant::now)), if self.deadline.is_some() => {}
            }
        }
    }

    async fn reconcile(&mut self, node: &ObjectMeta) -> Result<Result<(), Status>, Duplicate> {
        let current = claim_of(node);
        let is_due = self.deadline.is_some_and(|deadline| deadline <= Instant::now());
        if is_due {
            self.deadline = None;
        }
        // An objection that arrived in time counts, even if it is read late.
        let mut action = plan::plan(&self.me, self.phase, self.last_write, current.as_ref());
        if action == Action::None && self.phase != Phase::Holding && self.deadline.is_none() {
            self.phase = Phase::Holding;
            action = plan::plan(&self.me, self.phase, self.last_write, current.as_ref());
        }
        Ok(match action {
            Action::None
                if self.deadline.is_none()
                    && current.is_some_and(|claim| claim.rejected.is_some()) =>
            {
                self.write(node, None).await
            }
            Action::None => Ok(()),
            Action::Claim { contested } => self.write(node, None).await.map(|()| {
                if self.phase == Phase::Starting {
                    self.phase = Phase::Claimed;
                    self.deadline = contested.then(|| Instant::now() + OBJECTION_TIME);
                }
            }),
            Action::Reject(other) => self.write(node, Some(other.clone())).await.map(|()| {
                self.deadline = Some(Instant::now() + REPORT_TIME);
                self.report(node, &other);
            }),
            Action::Yield(holder) => {
                let address = holder.address.to_string();
                if let Err(error) = write_private(&self.rejected_file, address.as_bytes()) {
                    tracing::warn!("cannot record that this agent is a duplicate: {error}");
                }
                return Err(self.duplicate(address));
            }
        })
    }

    /// Fails if the Node has changed since it was read. Returns once the cache has the new version.
    async fn write(&mut self, node: &ObjectMeta, rejected: Option<Process>) -> Result<(), Status> {
        let revision = node.resource_version.parse().unwrap_or(0);
        let claim = json!(Claim { holder: self.me.clone(), revision, rejected }).to_string();
        let patch = json!({"metadata": {
            "resourceVersion": node.resource_version, "annotations": {ANNOTATION: claim},
        }});
        let target = Target::one(&resource::NODES, "", &self.name);
        self.api
            .patch(&target, Patch::Merge(patch.to_string().into()), &WriteOptions::default())
            .await?;
        self.last_write = revision;
        let is_stale = |cached: &ObjectMeta| cached.resource_version == node.resource_version;
        while self.nodes.get("", &self.name).is_some_and(|entry| is_stale(&entry.value)) {
            self.changed.notified().await;
        }
        self.changed.notify_one();
        Ok(())
    }

    fn duplicate(&self, address: String) -> Duplicate {
        Duplicate { name: self.name.clone(), address, file: self.rejected_file.clone() }
    }

    fn report(&self, node: &ObjectMeta, other: &Process) {
        let message = format!(
            "Rejected a second agent at {} that has this node's identity. Its disk is probably a copy.",
            other.address
        );
        tracing::warn!("{message}");
        let about = ObjectReference {
            api_version: "v1".into(),
            kind: "Node".into(),
            name: node.name.clone(),
            uid: node.uid.clone(),
            ..ObjectReference::default()
        };
        Recorder::new(self.api.clone(), "kubelet", &self.name).warning(
            &about,
            "DuplicateAgent",
            message,
        );
    }
}

#[cfg(test)]
mod tests {
    use skiff_client::testing::FakeApi;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_clone_is_rejected_until_the_user_chooses_it() {
        let (api, dir) = (FakeApi::new(), tempfile::tempdir().expect("a directory"));
        api.put(
            &resource::NODES,
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}),
        );
        let agent = |host: u8| {
            let data_dir = dir.path().join(host.to_string());
            Holder::new(api.clone(), &data_dir, "n1", [10, 0, 0, host].into()).expect("a holder")
        };
        let reported = || async {
            let node = api.get(&Target::one(&resource::NODES, "", "n1")).await.expect("a Node");
            rejected_address(&node.parse().expect("parses"))
        };
        let mut original = agent(1);
        original.acquire().await.expect("the first");
        let original = tokio::spawn(original.hold());

        let rejected = agent(2).acquire().await.expect_err("a clone");
        assert_eq!(rejected.address, "10.0.0.1");
        assert_eq!(reported().await, Some([10, 0, 0, 2].into()));
        tokio::time::sleep(2 * REPORT_TIME).await;
        assert_eq!(reported().await, None);
        assert!(!original.is_finished());

        original.abort();
        agent(2).acquire().await.expect_err("the original may only be rebooting");
        std::fs::remove_file(rejected.file).expect("removes");
        agent(2).acquire().await.expect("the only one");
    }
}
