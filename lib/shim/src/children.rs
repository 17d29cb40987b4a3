//! Reaps child processes, and keeps their exit codes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::{Instant, SystemTime};

use crate::executor::{self, Activity};
use crate::protobuf::Message;
use crate::sys::{self, SIGCHLD, SIGINT, SIGKILL, SIGTERM};

#[derive(Debug, Clone, Copy)]
pub struct Exit {
    pub code: u32,
    time: SystemTime,
}

impl Exit {
    /// For a process whose real exit code is not available.
    pub fn killed() -> Self {
        Self { code: 128 + SIGKILL as u32, time: SystemTime::now() }
    }

    /// containerd's messages have the code and the time in consecutive fields.
    pub fn add_to(self, message: Message, tag: u64) -> Message {
        message.number(tag, self.code).time(tag + 1, self.time)
    }
}

pub struct Child {
    pub pid: u32,
    pub exit: Cell<Option<Exit>>,
}

impl Child {
    /// The PID cannot belong to another process, because it is in use until `exit` is set.
    pub fn kill(&self, signal: i32) -> io::Result<()> {
        if self.exit.get().is_some() { Ok(()) } else { sys::kill(self.pid, signal) }
    }

    pub async fn wait(&self) -> Exit {
        executor::until(|| self.exit.get().is_some()).await;
        self.exit.get().unwrap_or_else(Exit::killed)
    }
}

#[derive(Default)]
pub struct Children {
    running: RefCell<BTreeMap<u32, Rc<Child>>>,
    /// OCI runtimes that are starting a process, which can exit before they report its PID.
    pub launching: Activity,
    early_exits: RefCell<BTreeMap<u32, (Instant, Exit)>>,
    pub last_sigterm: Cell<Option<Instant>>,
}

impl Children {
    /// Starts the task that handles signals.
    pub fn start() -> io::Result<Rc<Self>> {
        let signals = sys::catch_signals(&[SIGCHLD, SIGTERM, SIGINT])?;
        let children = Rc::new(Self::default());
        let this = children.clone();
        executor::spawn(async move {
            let mut received = Vec::new();
            while executor::read(&signals, &mut received, 64).await.is_ok() {
                if received.drain(..).any(|signal| signal == SIGTERM as u8) {
                    this.last_sigterm.set(Some(Instant::now()));
                }
                this.reap();
            }
        });
        Ok(children)
    }

    fn reap(&self) {
        let mut early_exits = self.early_exits.borrow_mut();
        while let Some((pid, code)) = sys::reap() {
            let exit = Exit { code, time: SystemTime::now() };
            match self.running.borrow_mut().remove(&pid) {
                Some(child) => child.exit.set(Some(exit)),
                None => _ = early_exits.insert(pid, (Instant::now(), exit)),
            }
        }
        if self.launching.is_idle() {
            early_exits.clear();
        }
    }

    /// Tracks a process that was started after `since`.
    pub fn adopt(&self, pid: u32, since: Instant) -> Rc<Child> {
        let early = self.early_exits.borrow_mut().remove(&pid).filter(|(at, _)| *at >= since);
        // The OCI runtime itself reaps a process that is killed while it starts.
        let lost = || sys::kill(pid, 0).is_err().then(Exit::killed);
        let exit = early.map(|(_, exit)| exit).or_else(lost);
        let child = Rc::new(Child { pid, exit: Cell::new(exit) });
        if exit.is_none() {
            self.running.borrow_mut().insert(pid, child.clone());
        }
        child
    }
}
