//! The state of a container's first process, or of an exec.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use crate::children::{Child, Exit};
use crate::error::{Code, Result};
use crate::executor::{Activity, until};
use crate::protobuf::{Message, message};
use crate::stdio::Streams;

/// `containerd.v1.types.Status`
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Status {
    #[default]
    Created = 1,
    Running = 2,
    Stopped = 3,
    Paused = 4,
}

#[derive(Default)]
pub struct Process {
    pub id: String,
    /// The OCI process of an exec, as JSON. It is `None` for a container's first process.
    pub exec_spec: Option<Vec<u8>>,
    pub streams: Rc<Streams>,
    pub child: OnceCell<Rc<Child>>,
    pub status: Cell<Status>,
    /// Held while the status changes. Queries and signals do not wait for it.
    pub changing: Activity,
}

impl Process {
    pub fn pid(&self) -> u32 {
        self.child.get().map_or(0, |child| child.pid)
    }

    pub fn exit(&self) -> Exit {
        self.child.get().and_then(|child| child.exit.get()).unwrap_or_else(Exit::killed)
    }

    /// This is true shortly before the status is `Stopped`.
    pub fn has_exited(&self) -> bool {
        self.is_stopped() || self.child.get().is_some_and(|child| child.exit.get().is_some())
    }

    pub fn is_stopped(&self) -> bool {
        self.status.get() == Status::Stopped
    }

    pub async fn wait(&self) -> Exit {
        until(|| self.is_stopped()).await;
        self.exit()
    }

    pub fn require(&self, allowed: &[Status], action: &str) -> Result<()> {
        if allowed.contains(&self.status.get()) {
            return Ok(());
        }
        let status = format!("{:?}", self.status.get()).to_ascii_lowercase();
        Err(Code::FailedPrecondition.error(format!("cannot {action} in a {status} state")))
    }

    /// A `StateResponse`.
    pub fn state(&self, bundle: &str) -> Message {
        let [stdin, stdout, stderr] = &self.streams.paths;
        let state = message().bytes(1, &self.id).bytes(2, bundle).number(3, self.pid());
        let state = state.number(4, self.status.get() as u8).number(8, self.streams.is_terminal);
        let state = state.bytes(5, stdin).bytes(6, stdout).bytes(7, stderr);
        if self.is_stopped() { self.exit().add_to(state, 9) } else { state }
    }
}
