//! What concurrent clients saw of a few objects. `record` produces a history from a running
//! cluster, and `check` verifies it. `machines::linearizability` uses both while it injects faults.

pub mod check;
pub mod record;
mod tests;

use std::time::Duration;

/// The number in an object's name.
pub type Key = u64;
/// An object's content. No two requests write the same value.
pub type Value = u64;
/// A resourceVersion.
pub type Revision = u64;

/// No object exists at its start. The watches must run until after the last operation.
#[derive(Debug, Clone, Default)]
pub struct History {
    pub operations: Vec<Operation>,
    pub watches: Vec<Watch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Item {
    pub key: Key,
    pub value: Value,
    pub revision: Revision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Rest,
    Grpc,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint {
    /// An index into the kubeconfig's servers.
    pub server: usize,
    pub protocol: Protocol,
}

/// All times of a history come from one monotonic clock.
#[derive(Debug, Clone)]
pub struct Operation {
    pub endpoint: Endpoint,
    pub start: Duration,
    pub end: Duration,
    pub request: Request,
    pub response: Response,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    Get(Key),
    List,
    /// Each page after the first may come from another server.
    PaginatedList,
    /// A list with `resourceVersion=0`, which may be stale.
    CachedList,
    Create(Key, Value),
    Patch(Key, Value),
    /// With the revision as its precondition.
    Update(Key, Value, Revision),
    /// With the revision as its precondition.
    Delete(Key, Revision),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Found(Item),
    Pages(Vec<Page>),
    Written(Item),
    /// REST does not report the revision of a deletion.
    Deleted,
    NotFound,
    AlreadyExists,
    Conflict,
    /// A timeout or any other error. A write may take effect at any time after its start, or never.
    Unknown(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub revision: Revision,
    pub items: Vec<Item>,
}

/// One watch request. A resumed watch is another one, from the revision of the last event.
#[derive(Debug, Clone)]
pub struct Watch {
    /// `None` if the watch had expired, and the events were derived from lists.
    pub endpoint: Option<Endpoint>,
    pub from: Revision,
    /// With the times at which they arrived.
    pub events: Vec<(Duration, Event)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Change(Change, Item),
    Bookmark(Revision),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Added,
    Modified,
    /// The item has its last value, and the revision of the deletion.
    Deleted,
}

impl Event {
    fn revision(self) -> Revision {
        match self {
            Self::Change(_, item) => item.revision,
            Self::Bookmark(revision) => revision,
        }
    }
}

impl Operation {
    pub fn is_acknowledged_write(&self) -> bool {
        matches!(self.response, Response::Written(_) | Response::Deleted)
    }

    pub fn is_unknown(&self) -> bool {
        matches!(self.response, Response::Unknown(_))
    }
}
