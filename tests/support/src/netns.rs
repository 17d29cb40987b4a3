//! Network namespaces for tests. They need root, and those with a name also need iproute2.

use std::fs::File;
use std::io;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use nix::sched::{CloneFlags, setns, unshare};

/// A namespace with a unique name and a working loopback interface. It is deleted when dropped.
pub struct Namespace {
    pub name: String,
}

impl Namespace {
    /// `purpose` becomes a part of the name.
    pub fn new(purpose: &str) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("skiff-test-{}-{number}-{purpose}", std::process::id());
        add(&name);
        Self { name }
    }

    pub fn path(&self) -> String {
        path(&self.name)
    }

    /// A command that runs inside, and sees the namespace's interfaces in /sys.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name, program]);
        command
    }

    /// Returns the output of a program, which must succeed.
    #[track_caller]
    pub fn run(&self, program: &str, args: &[&str]) -> String {
        output(self.command(program).args(args))
    }

    /// Runs `work` on a thread inside. Its sockets stay in the namespace.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        within(&self.name, work)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        delete(&self.name);
    }
}

/// For a test that chooses the name and the time of deletion. Others use [`Namespace`].
pub fn add(name: &str) {
    ip(&format!("netns add {name}"));
    ip(&format!("-n {name} link set lo up"));
}

/// It is not an error if the namespace is already gone.
pub fn delete(name: &str) {
    let _ = Command::new("ip").args(["netns", "del", name]).stderr(Stdio::null()).status();
}

pub fn path(name: &str) -> String {
    format!("/run/netns/{name}")
}

/// Moves the calling thread to a namespace.
pub fn enter(name: &str) {
    let file = File::open(path(name)).unwrap_or_else(|error| panic!("namespace {name}: {error}"));
    setns(file, CloneFlags::CLONE_NEWNET).expect("entering a network namespace needs root");
}

/// Runs `work` on a new thread in a namespace.
pub fn within<T: Send>(name: &str, work: impl FnOnce() -> T + Send) -> T {
    on_thread(|| {
        enter(name);
        work()
    })
}

/// Runs `work` on a new thread in an empty namespace without a name. Its loopback interface is down.
pub fn within_new<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    on_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET).expect("creating a network namespace needs root");
        work()
    })
}

/// Runs `ip`, which must succeed. Spaces separate the arguments.
#[track_caller]
pub fn ip(args: &str) {
    output(Command::new("ip").args(args.split(' ')));
}

fn on_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let result = std::thread::scope(|scope| scope.spawn(work).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().expect("ip (package iproute2) starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
