//! The worker's side of admission: asks once, before anything of the pod is made.

use std::collections::BTreeMap;
use std::sync::Arc;

use skiff_client::Target;
use skiff_proto::model::{Node, Pod};
use skiff_proto::resource;

use super::context::about_pod;
use super::fields;
use super::resize;
use super::worker::{Observed, Worker, is_over};
use crate::admission::{Capacity, asks_for_labels};
use crate::shutdown::{REFUSED, REFUSED_MESSAGE};
use crate::status::Waiting;

impl Worker {
    /// What runs already, or ran before the host was started again, stays; what has ended gives its share back.
    pub async fn admit(&self, pod: &Arc<Pod>, observed: &Observed) {
        if is_over(&self.writer) {
            self.ctx.devices.release(&self.pod_ref.uid);
            return self.ctx.admission.release(&self.pod_ref.uid);
        }
        if self.memory().admitted {
            return;
        }
        let began = self.writer.last().start_time.is_some() || !observed.sandboxes.is_empty();
        let verdict = if began {
            let found = resize::as_it_runs(pod, &observed.containers);
            self.ctx.admission.take_up(&Arc::new(found));
            self.restore_etc_files(pod);
            Ok(())
        } else {
            let labels = self.node_labels(pod).await;
            let capacity = Capacity { size: self.ctx.allocatable, pods: self.ctx.config.max_pods };
            let node_name = &self.ctx.config.node_name;
            self.refused_at_the_end()
                .and_then(|()| self.ctx.pressure.admit(pod))
                .and_then(|()| fields::refused(pod, crate::apparmor::is_enabled()))
                .and_then(|()| self.ctx.admission.admit(pod, capacity, node_name, labels.as_ref()))
        };
        let verdict = match verdict {
            Ok(()) if !began => Box::pin(self.ctx.devices.admit(pod)).await,
            verdict => verdict,
        };
        if let Err(why) = &verdict {
            // Upstream's event has the reason alone, the status says what became of the pod.
            let text = why.message.trim_start_matches("Pod was rejected: ");
            self.ctx.recorder.warning(&about_pod(pod), &why.reason, text);
        }
        let mut memory = self.memory();
        memory.admitted = true;
        memory.failed = memory.failed.take().or(verdict.err());
    }

    fn refused_at_the_end(&self) -> Result<(), Waiting> {
        match self.ctx.config.shutdown.has_begun() {
            true => Err(Waiting::new(REFUSED, REFUSED_MESSAGE)),
            false => Ok(()),
        }
    }

    /// The node's own, where the pod asks for any. Unread ones refuse nobody: the scheduler has seen them.
    async fn node_labels(&self, pod: &Pod) -> Option<BTreeMap<String, String>> {
        if !asks_for_labels(pod) {
            return None;
        }
        let target = Target::one(&resource::NODES, "", &self.ctx.config.node_name);
        let node: Node = self.ctx.api.get(&target).await.ok()?.parse().ok()?;
        Some(node.metadata.labels.into_iter().collect())
    }
}
