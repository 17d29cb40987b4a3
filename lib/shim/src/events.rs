//! Sends task events to containerd, in order, and keeps them while it is down.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::os::unix::net::UnixStream;
use std::time::{Duration, SystemTime};

use crate::executor::{Activity, sleep, until};
use crate::protobuf::{Message, message};
use crate::ttrpc;

const SERVICE: &str = "containerd.services.events.ttrpc.v1.Events";
/// Older events are dropped. Clients read the state of all tasks after containerd restarts.
const MAX_QUEUED: usize = 256;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct Events {
    pub namespace: String,
    queue: RefCell<VecDeque<Message>>,
    sending: Activity,
}

impl Events {
    pub fn new(namespace: &str) -> Self {
        Self { namespace: namespace.into(), ..Self::default() }
    }

    /// `name` is the message's type without `Task`, such as `ExecAdded`.
    pub fn publish(&self, name: &str, event: Message) {
        let topic = format!("/tasks/{}", name.replace("Exec", "exec-").to_ascii_lowercase());
        let envelope = message().time(1, SystemTime::now()).bytes(2, &self.namespace);
        let envelope =
            envelope.bytes(3, topic).any(4, &format!("containerd.events.Task{name}"), event);
        let mut queue = self.queue.borrow_mut();
        if queue.len() == MAX_QUEUED {
            queue.pop_front();
        }
        queue.push_back(message().bytes(1, envelope));
    }

    pub fn are_sent(&self) -> bool {
        self.queue.borrow().is_empty() && self.sending.is_idle()
    }

    /// Never returns. It connects for each event, because an idle connection costs containerd memory.
    pub async fn forward(&self, address: &str) {
        loop {
            until(|| !self.are_sent()).await;
            let _sending = self.sending.enter();
            let Some(event) = self.queue.borrow_mut().pop_front() else { continue };
            let send = async || {
                ttrpc::call(UnixStream::connect(address)?, SERVICE, "Forward", &event).await
            };
            while send().await.is_err() {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
