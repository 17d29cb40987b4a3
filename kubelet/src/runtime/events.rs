//! containerd's event stream, as changes of pods. It connects again by itself; after every gap comes an
//! event without a pod. An end is also recorded here, whoever caused it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use containerd_client::events::{TaskExit, TaskOom, TaskStart};
use containerd_client::services::v1 as api;
use containerd_client::types::Envelope;
use parking_lot::Mutex;
use prost::Message;
use skiff_kit::edge;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::{Status, Streaming};

use super::{Inner, sweep};
use crate::ports::{PodRef, RuntimeEvent};

/// A burst of a hundred pods with a few containers each, before anybody looks.
const EVENTS_UNDER_WAY: usize = 1024;
const BACKOFF_FIRST: Duration = Duration::from_millis(50);
const BACKOFF_LAST: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Subscribers {
    list: Mutex<Vec<mpsc::Sender<RuntimeEvent>>>,
}

impl Subscribers {
    pub fn subscribe(&self) -> mpsc::Receiver<RuntimeEvent> {
        let (sender, receiver) = mpsc::channel(EVENTS_UNDER_WAY);
        self.list.lock().push(sender);
        receiver
    }

    /// The last place is kept for the event that says that some were lost.
    fn tell(&self, event: &RuntimeEvent) {
        let mut list = self.list.lock();
        list.retain(|sender| match sender.capacity() {
            0 => !sender.is_closed(),
            1 => !matches!(
                sender.try_send(RuntimeEvent { pod: None }),
                Err(mpsc::error::TrySendError::Closed(_))
            ),
            _ => {
                !matches!(sender.try_send(event.clone()), Err(mpsc::error::TrySendError::Closed(_)))
            }
        });
    }
}

/// The task that follows; it ends with this.
pub(super) struct Follower(JoinHandle<()>);

impl Follower {
    pub fn start(inner: Arc<Inner>) -> Follower {
        Follower(skiff_kit::spawn(async move {
            edge::forever("containerd", "events", || follow(inner.clone())).await;
        }))
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn follow(inner: Arc<Inner>) {
    let mut backoff = BACKOFF_FIRST;
    loop {
        match subscribe(&inner).await {
            Ok(stream) => {
                backoff = BACKOFF_FIRST;
                let ended = read(&inner, stream).await;
                tracing::warn!(
                    why = ended.message(),
                    "containerd's event stream ended; reconnecting"
                );
            }
            Err(status) => {
                tracing::debug!(
                    why = status.message(),
                    "failed to open containerd's event stream; retrying"
                );
            }
        }
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_LAST);
    }
}

/// containerd answers a subscription only with the first event: that it is there at all, another call tells.
async fn subscribe(inner: &Arc<Inner>) -> Result<Streaming<Envelope>, Status> {
    let filter =
        format!("namespace=={},topic~=\"^/tasks/(start|exit|oom)$\"", inner.config.namespace);
    let mut events = inner.connection.events();
    let request = inner.connection.request(api::SubscribeRequest { filters: vec![filter] });
    let subscription = events.subscribe(request);
    tokio::pin!(subscription);
    let version = inner.connection.version();
    let early = tokio::select! {
        biased;
        stream = &mut subscription => Some(stream?),
        answer = version.version(inner.connection.request(())) => { answer?; None }
    };
    // It may have been away, and so may somebody who removed containers.
    inner.records.forget_all();
    inner.subscribers.tell(&RuntimeEvent { pod: None });
    let swept = sweep::run(Arc::downgrade(inner));
    skiff_kit::spawn(async move { drop(edge::caught("containerd", "leftovers", swept).await) });
    match early {
        Some(stream) => Ok(stream.into_inner()),
        None => Ok(subscription.await?.into_inner()),
    }
}

async fn read(inner: &Arc<Inner>, mut stream: Streaming<Envelope>) -> Status {
    loop {
        match stream.message().await {
            Ok(Some(envelope)) => handle(inner, &envelope).await,
            Ok(None) => return Status::unavailable("closed"),
            Err(status) => return status,
        }
    }
}

async fn handle(inner: &Arc<Inner>, envelope: &Envelope) {
    let Some((id, ended)) = meaning(envelope) else { return };
    if let Some(pod) = inner.pod_of(&id).await {
        inner.subscribers.tell(&RuntimeEvent { pod: Some(pod) });
        if ended {
            let inner = Arc::downgrade(inner);
            skiff_kit::spawn(async move {
                // What a panic leaves unrecorded the next look finds.
                let _ = edge::caught("containerd", &id, reap(&inner, &id)).await;
            });
        }
    }
}

/// Whose, and whether it is an end. The ends of execs are nobody's business here.
fn meaning(envelope: &Envelope) -> Option<(String, bool)> {
    let event = envelope.event.as_ref()?;
    let bytes = event.value.as_slice();
    match event.type_url.rsplit('/').next()? {
        "containerd.events.TaskStart" => Some((TaskStart::decode(bytes).ok()?.container_id, false)),
        "containerd.events.TaskOOM" => Some((TaskOom::decode(bytes).ok()?.container_id, false)),
        "containerd.events.TaskExit" => {
            let exit = TaskExit::decode(bytes).ok()?;
            (exit.id == exit.container_id).then_some((exit.container_id, true))
        }
        _ => None,
    }
}

pub(super) async fn reap(inner: &Weak<Inner>, id: &str) {
    let Some(inner) = inner.upgrade() else { return };
    if let Err(status) = inner.reap(id).await {
        tracing::warn!(
            container = id,
            why = status.message(),
            "failed to record the container's exit"
        );
    }
}

impl Inner {
    pub(super) fn forget(&self, id: &str) {
        self.records.remove(id);
        self.created.lock().remove(id);
    }

    async fn pod_of(&self, id: &str) -> Option<PodRef> {
        // The health check's container has no namespace.
        Some(self.record(id).await.ok()??.record.pod()).filter(|pod| !pod.namespace.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_does_not_read_is_told_to_look_at_everything() {
        let subscribers = Subscribers::default();
        let mut receiver = subscribers.subscribe();
        let pod = PodRef { namespace: "n".into(), name: "p".into(), uid: "u".into() };
        for _ in 0..EVENTS_UNDER_WAY * 2 {
            subscribers.tell(&RuntimeEvent { pod: Some(pod.clone()) });
        }
        let mut got = Vec::new();
        while let Ok(event) = receiver.try_recv() {
            got.push(event.pod.is_some());
        }
        assert_eq!(got.len(), EVENTS_UNDER_WAY);
        assert!(got[..EVENTS_UNDER_WAY - 1].iter().all(|pod| *pod));
        assert!(!got[EVENTS_UNDER_WAY - 1], "the last says that some were lost");
        drop(receiver);
        subscribers.tell(&RuntimeEvent { pod: None });
        assert!(subscribers.list.lock().is_empty());
    }
}
