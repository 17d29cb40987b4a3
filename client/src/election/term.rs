//! One uninterrupted period of leadership.

use std::fmt;
use std::pin::pin;
use std::task::Poll;

use parking_lot::Mutex;
use skiff_proto::Status;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The request header that carries a [`Holder`]. API servers that do not know it ignore it.
pub const TERM_HEADER: &str = "skiff-leader-term";

/// The reason and code of a request whose term is over. A retry in the same term cannot succeed.
pub const LEADERSHIP_LOST: (&str, u16) = ("LeadershipLost", 403);

/// The error for a request whose term is over.
pub fn leadership_lost() -> Status {
    Status::new(
        LEADERSHIP_LOST,
        "the request was rejected because its sender is no longer the leader",
    )
}

/// A term as its leader knows it. It is over once it is ended or misses its deadline, so a process
/// that was paused cannot continue it.
#[derive(Debug)]
pub struct Term {
    deadline: Mutex<Instant>,
    ended: CancellationToken,
}

impl Term {
    pub fn new(deadline: Instant) -> Self {
        Self { deadline: Mutex::new(deadline), ended: CancellationToken::new() }
    }

    /// Moves the deadline. Returns false if the term is already over.
    pub fn extend(&self, deadline: Instant) -> bool {
        let is_over = self.is_over();
        *self.deadline.lock() = deadline;
        !is_over
    }

    pub fn end(&self) {
        self.ended.cancel();
    }

    pub fn is_over(&self) -> bool {
        if Instant::now() >= *self.deadline.lock() {
            self.end();
        }
        self.ended.is_cancelled()
    }

    /// Returns when the term is over. It sets no timer: the task that extends the term ends it.
    pub async fn over(&self) {
        let mut ended = pin!(self.ended.cancelled());
        let poll = |context: &mut std::task::Context<'_>| match self.is_over() {
            true => Poll::Ready(()),
            false => ended.as_mut().poll(context),
        };
        std::future::poll_fn(poll).await;
    }
}

/// A term as its Lease records it. The text form is `NAMESPACE/NAME/TRANSITIONS/IDENTITY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    pub namespace: String,
    /// The Lease's name.
    pub name: String,
    /// `spec.leaseTransitions`
    pub transitions: i32,
    /// `spec.holderIdentity`
    pub identity: String,
}

impl Holder {
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(4, '/');
        let mut next = || parts.next().filter(|part| !part.is_empty());
        Some(Self {
            namespace: next()?.into(),
            name: next()?.into(),
            transitions: next()?.parse().ok()?,
            identity: next()?.into(),
        })
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}/{}", self.namespace, self.name, self.transitions, self.identity)
    }
}
