//! Recording Events, best effort: an event that cannot be written is logged, never an error.
//! Repeats of one event raise its count instead of making a new object, similar ones are
//! combined, and one object cannot flood the cluster with events (`correlate`).

mod correlate;
mod recent;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use skiff_kit::fair::Turns;
use skiff_kit::panics;
use skiff_proto::model::{Event, EventSource};
use skiff_proto::{Object, ObjectMeta, ObjectReference, Status, Timestamp, resource};
use tokio::sync::mpsc;

use crate::api::{Api, Patch, Target, WriteOptions};
use correlate::{Correlator, Known, Outcome};

/// Events that wait to be written. Beyond that, the namespace that has the most loses its newest.
const QUEUE_EVENTS: usize = 1024;
/// Events come in groups: a container's start tells three. What comes within this time is written
/// at once, so that the server's disk is waited for once, and not before the start goes on.
const GATHERED_WITHIN: Duration = Duration::from_millis(100);
const WRITTEN_AT_ONCE: usize = 64;
/// What upstream's kubelet lets a probe's output add, which is the longest that it tells.
const MESSAGE_MAX_BYTES: usize = 10 << 10;
/// Of an object's name.
const NAME_MAX_BYTES: usize = 253;

#[derive(Clone)]
pub struct Recorder {
    queue: Arc<Mutex<Turns<Recorded>>>,
    /// Wakes the writer, which ends after the last recorder is dropped.
    wake: mpsc::Sender<()>,
    component: Arc<str>,
    host: Arc<str>,
}

/// An event, and when it was recorded.
struct Recorded {
    event: Box<Event>,
    at: SystemTime,
}

impl Recorder {
    /// `component` is who speaks: `kubelet`, `default-scheduler`, `deployment-controller`.
    pub fn new(api: Arc<dyn Api>, component: &str, host: &str) -> Self {
        let queue = Arc::<Mutex<Turns<Recorded>>>::default();
        let (wake, woken) = mpsc::channel(1);
        skiff_kit::spawn(write(api, queue.clone(), woken));
        Self { queue, wake, component: component.into(), host: host.into() }
    }

    pub fn normal(&self, about: &ObjectReference, reason: &str, message: impl Into<String>) {
        self.record(about, "Normal", reason, message.into());
    }

    pub fn warning(&self, about: &ObjectReference, reason: &str, message: impl Into<String>) {
        self.record(about, "Warning", reason, message.into());
    }

    fn record(&self, about: &ObjectReference, type_: &str, reason: &str, message: String) {
        let message = beginning(message, MESSAGE_MAX_BYTES);
        let at = SystemTime::now();
        // Events about cluster-scoped objects live in `default`, as upstream does it.
        let namespace = if about.namespace.is_empty() { "default" } else { &about.namespace };
        let event = Box::new(Event {
            metadata: ObjectMeta { namespace: namespace.into(), ..Default::default() },
            involved_object: about.clone(),
            reason: reason.into(),
            message,
            source: EventSource {
                component: self.component.to_string(),
                host: self.host.to_string(),
            },
            last_timestamp: Some(Timestamp::seconds(at)),
            type_: type_.into(),
            reporting_component: self.component.to_string(),
            reporting_instance: self.host.to_string(),
            ..Default::default()
        });
        let mut queue = self.queue.lock();
        queue.push(namespace, Recorded { event, at });
        let dropped = if queue.len() > QUEUE_EVENTS { queue.shed() } else { None };
        drop(queue);
        // If this fails, a signal is already pending.
        let _ = self.wake.try_send(());
        if let Some(Recorded { event, .. }) = dropped {
            let object = &event.involved_object.name;
            tracing::debug!(object, reason = event.reason, "event dropped: queue full");
        }
    }
}

/// What tells events about one object apart, as upstream names them: when the first was recorded,
/// in nanoseconds. Of an object's name that leaves no room for more, the beginning.
fn event_name(about: &str, nanoseconds: u64) -> String {
    let end = format!(".{nanoseconds:x}");
    let mut begin = beginning(about.to_owned(), NAME_MAX_BYTES - end.len());
    // No part of a name ends like this.
    begin.truncate(begin.trim_end_matches(['.', '-']).len());
    begin + &end
}

/// Whole characters.
fn beginning(mut text: String, max_bytes: usize) -> String {
    let mut end = text.len().min(max_bytes);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.truncate(end);
    text
}

/// A reference to an object for events about it.
pub fn reference(object: &Object) -> ObjectReference {
    ObjectReference {
        api_version: object.index.api_version.clone(),
        kind: object.index.kind.clone(),
        namespace: object.namespace().into(),
        name: object.name().into(),
        uid: object.uid().into(),
        resource_version: object.resource_version().into(),
        field_path: String::new(),
    }
}

/// What is to be written of one event.
struct Write {
    event: Event,
    known: Known,
    /// It is there already, and happened again.
    raises: bool,
}

/// Writes what the correlator lets through.
async fn write(
    api: Arc<dyn Api>,
    queue: Arc<Mutex<Turns<Recorded>>>,
    mut woken: mpsc::Receiver<()>,
) {
    let mut correlator = Correlator::default();
    loop {
        let waiting = queue.lock().len();
        if waiting == 0 {
            match woken.recv().await {
                Some(()) => continue,
                None => return,
            }
        }
        if waiting <= WRITTEN_AT_ONCE {
            tokio::time::sleep(GATHERED_WITHIN).await;
        }
        let recorded: Vec<Recorded> = {
            let mut queue = queue.lock();
            std::iter::from_fn(|| queue.pop()).take(WRITTEN_AT_ONCE).collect()
        };
        let writes = plan(&mut correlator, recorded.into_iter());
        let written = join_all(writes.into_iter().map(|write| write_one(&*api, write))).await;
        written.iter().flatten().for_each(|known| correlator.forget(known));
    }
}

/// One write for each event, however often it was recorded.
fn plan(correlator: &mut Correlator, recorded: impl Iterator<Item = Recorded>) -> Vec<Write> {
    let mut writes: Vec<Write> = Vec::new();
    for Recorded { event, at } in recorded {
        let about = event.involved_object.name.clone();
        let observed = panics::catch(|| correlator.observe(*event, at, Instant::now()));
        let (event, known, raises) = match observed {
            Ok(Outcome::Create(event, known)) => (event, known, false),
            Ok(Outcome::Raise(event, known)) => (event, known, true),
            Ok(Outcome::Drop) => continue,
            Err(panicked) => {
                panicked.tell("event-recorder", about);
                continue;
            }
        };
        match writes.iter_mut().find(|write| write.known == known) {
            Some(write) => write.event = event,
            None => writes.push(Write { event, known, raises }),
        }
    }
    writes
}

/// Returns what is not in the cluster.
async fn write_one(api: &dyn Api, Write { event, known, raises }: Write) -> Option<Known> {
    let about = &event.involved_object.name;
    let written = panics::caught(async {
        panics::drill("event-recorder", about);
        match raises {
            true => raise(api, &event).await,
            false => create(api, &event).await,
        }
    });
    match written.await {
        Ok(Ok(())) => return None,
        Ok(Err(status)) => tracing::debug!(object = about, "event not written: {status}"),
        Err(panicked) => panicked.tell("event-recorder", about),
    }
    (!raises).then_some(known)
}

/// Tells that an event happened again. One that has expired meanwhile is made anew.
async fn raise(api: &dyn Api, event: &Event) -> Result<(), Status> {
    let patch = serde_json::json!({
        "count": event.count, "lastTimestamp": event.last_timestamp, "message": event.message,
    });
    let target = Target::one(&resource::EVENTS, &event.metadata.namespace, &event.metadata.name);
    let patch = Patch::Merge(Bytes::from(patch.to_string()));
    match api.patch(&target, patch, &WriteOptions::default()).await {
        Err(status) if status.is_not_found() => create(api, event).await,
        other => other.map(drop),
    }
}

async fn create(api: &dyn Api, event: &Event) -> Result<(), Status> {
    let mut json = serde_json::to_value(event).map_err(Status::internal)?;
    json["apiVersion"] = "v1".into();
    json["kind"] = "Event".into();
    let target = Target::all(&resource::EVENTS, &event.metadata.namespace);
    api.create(&target, Bytes::from(json.to_string()), &WriteOptions::default()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_messages_have_their_bounds() {
        assert_eq!(event_name("web", 0xabc), "web.abc");
        let long = event_name(&"n".repeat(253), 0x18ab_cdef_0123_4567);
        assert_eq!((long.len(), long.ends_with("nn.18abcdef01234567")), (NAME_MAX_BYTES, true));
        let dotted = event_name(&("n".repeat(235) + "." + &"m".repeat(17)), 0x18ab_cdef_0123_4567);
        assert!(dotted.ends_with("nn.18abcdef01234567"), "{dotted}");
        assert_eq!(beginning("aäb".into(), 2), "a");
        assert_eq!(beginning("ab".into(), 9), "ab");
    }
}
