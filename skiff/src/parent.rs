//! The process that the service manager sees if skiff keeps serving after a stop.
//!
//! A service manager waits for its process to exit before it starts the next one, and open connections cannot move to
//! another process. So skiff forks. The child does all the work. The parent forwards signals to it and notifications
//! from it, and exits when the child says so. If either of them is killed, the other dies too.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::OnceLock;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{SigHandler, SigSet, Signal, kill, raise, signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::stat::{SFlag, fstat};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{self, ForkResult, Pid};
use skiff_proxy::pod_network::conf::in_place;

use crate::systemd;

/// The child's other messages are for the service manager.
const EXIT: &str = "SKIFF_EXIT=";
const RESTART: &str = "SKIFF_RESTART=1";
const SIGNALS: [Signal; 6] = [
    Signal::SIGCHLD,
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGABRT,
];

static PARENT: OnceLock<UnixDatagram> = OnceLock::new();

/// Returns in the child only. Call it before the first thread.
pub fn fork() -> io::Result<()> {
    let (to_child, to_parent) = UnixDatagram::pair()?;
    let (signals, parent) = (SigSet::from_iter(SIGNALS), Pid::this());
    signals.thread_block()?;
    // SAFETY: there is one thread, so the child may do anything.
    if let ForkResult::Parent { child } = unsafe { unistd::fork() }? {
        let Err(error) = watch(child, &to_child, &signals);
        return Err(error);
    }
    set_pdeathsig(Signal::SIGKILL)?;
    if Pid::parent() != parent {
        raise(Signal::SIGKILL)?;
    }
    signals.thread_unblock()?;
    systemd::relay_through(to_parent.try_clone()?);
    let _ = PARENT.set(to_parent);
    Ok(())
}

fn watch(
    child: Pid,
    messages: &UnixDatagram,
    signals: &SigSet,
) -> io::Result<std::convert::Infallible> {
    let received = SignalFd::with_flags(signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
    messages.set_nonblocking(true)?;
    let mut buffer = [0; 4096];
    loop {
        let sources = [messages.as_fd(), received.as_fd()];
        let _ = poll(&mut sources.map(|fd| PollFd::new(fd, PollFlags::POLLIN)), PollTimeout::NONE);
        while let Some(info) = received.read_signal()? {
            let signal = Signal::try_from(info.ssi_signo as i32)?;
            if signal != Signal::SIGCHLD {
                kill(child, signal)?;
            }
        }
        // After a restart in place, the earlier child belongs to this process too.
        let reap =
            || waitpid(None, Some(WaitPidFlag::WNOHANG)).ok().filter(|end| end.pid().is_some());
        let end = std::iter::from_fn(reap).find(|end| end.pid() == Some(child));
        while let Ok(length) = messages.recv(&mut buffer) {
            let message = String::from_utf8_lossy(&buffer[..length]);
            if message == RESTART {
                signals.thread_unblock()?;
                return Err(execute_again());
            }
            match message.strip_prefix(EXIT) {
                Some(code) => std::process::exit(code.parse().unwrap_or(1)),
                None => systemd::tell(&message),
            }
        }
        match end {
            Some(WaitStatus::Exited(_, code)) => std::process::exit(code),
            Some(WaitStatus::Signaled(_, cause, _)) => {
                // SAFETY: it installs no handler.
                let _ = unsafe { signal(cause, SigHandler::SigDfl) };
                SigSet::from(cause).thread_unblock()?;
                raise(cause)?;
            }
            _ => {}
        }
    }
}

pub fn is_present() -> bool {
    PARENT.get().is_some()
}

/// Makes the parent exit, while this process continues in the background. Call it on the main thread.
pub fn exit(code: u8) -> io::Result<()> {
    detach(&format!("{EXIT}{code}"))?;
    // A shell pipeline must end with the parent. The journal and log files get the rest of the log.
    let null = std::fs::OpenOptions::new().write(true).open("/dev/null")?;
    let is_pipe = |stream: &dyn AsFd| {
        fstat(stream).is_ok_and(|file| file.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFIFO.bits())
    };
    if is_pipe(&io::stdout()) {
        unistd::dup2_stdout(&null)?;
    }
    if is_pipe(&io::stderr()) {
        unistd::dup2_stderr(&null)?;
    }
    Ok(())
}

/// Starts skiff again with the same process ID and arguments. Returns `Ok` only if the parent does that.
/// Call it on the main thread.
pub fn restart() -> io::Result<()> {
    if is_present() { detach(RESTART) } else { Err(execute_again()) }
}

fn detach(message: &str) -> io::Result<()> {
    set_pdeathsig(None)?;
    // It leaves the terminal. A second call fails, which does no harm.
    let _ = unistd::setsid();
    PARENT.get().map_or(Ok(()), |parent| parent.send(message.as_bytes()).map(drop))
}

/// Returns only if it fails.
fn execute_again() -> io::Error {
    let failed = std::env::current_exe().map(|program| {
        let mut command = Command::new(in_place(&program));
        command.args(crate::privacy::arguments().iter().skip(1)).envs(systemd::environment()).exec()
    });
    let (Ok(error) | Err(error)) = failed;
    error
}
