//! Runs a short-lived program with a timeout.
//!
//! The program starts in the namespaces of the calling thread. Async code calls this module through
//! `spawn_blocking`.

use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// Long enough to list a large ruleset on a slow host.
static DEFAULT_TIMEOUT_MILLIS: AtomicU64 = AtomicU64::new(120_000);
/// The default timeout grows by a second for this much input, or by about a minute per MiB.
const INPUT_BYTES_PER_SECOND: usize = 16 << 10;
/// How long to wait for a killed program. One that is stuck in the kernel is reaped in the background.
const REAP_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to check for the exit on a kernel without `pidfd_open`.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// More than a pipe holds by default, and little enough that endless output cannot delay the timeout.
const READ_BYTES: u64 = 1 << 20;

/// Why a program did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    /// The program is missing, or could not be started.
    #[error("run {program}: {source}")]
    Run { program: String, source: io::Error },
    /// The program may have done none, some or all of its work.
    #[error("{program} did not finish within {timeout:?} and was killed")]
    Timeout { program: String, timeout: Duration },
    #[error("{program} failed ({status}): {stderr}")]
    Failed { program: String, status: ExitStatus, stderr: String },
}

/// One run of a program.
///
/// ```
/// use skiff_host::program::Program;
///
/// assert_eq!(Program::new("sort", ["-r"]).input("a\nb\n").run()?, "b\na\n");
/// # Ok::<(), skiff_host::program::ProgramError>(())
/// ```
pub struct Program<'a> {
    command: Command,
    input: &'a [u8],
    timeout: Option<Duration>,
    on_spawn: fn(u32),
}

/// For a program that needs its own environment or directory. The command's standard streams are replaced.
impl From<Command> for Program<'_> {
    fn from(command: Command) -> Self {
        Self { command, input: &[], timeout: None, on_spawn: drop }
    }
}

impl<'a> Program<'a> {
    pub fn new(name: impl AsRef<OsStr>, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        let mut command = Command::new(name);
        command.args(args);
        command.into()
    }

    /// Sets the standard input, which is empty by default.
    pub fn input(self, input: &'a str) -> Self {
        Self { input: input.as_bytes(), ..self }
    }

    /// Replaces the default of two minutes plus about a minute per MiB of input.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Calls `on_spawn` with the process ID before the program gets its input.
    pub fn on_spawn(self, on_spawn: fn(u32)) -> Self {
        Self { on_spawn, ..self }
    }

    /// Returns the standard output. An exit status other than 0 is an error.
    pub fn run(self) -> Result<String, ProgramError> {
        let program = self.name();
        let Output { status, stdout, stderr } = self.output()?;
        if !status.success() {
            let stderr = String::from_utf8_lossy(&stderr).trim().to_owned();
            return Err(ProgramError::Failed { program, status, stderr });
        }
        Ok(String::from_utf8_lossy(&stdout).into_owned())
    }

    /// Returns the output whatever the exit status, as soon as the program exits, even if a daemon
    /// that it started keeps the pipes open. On timeout, kills the program's whole process group.
    pub fn output(mut self) -> Result<Output, ProgramError> {
        let program = self.name();
        let timeout = self.timeout.unwrap_or_else(|| default_timeout(self.input.len()));
        self.command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = match self.command.process_group(0).spawn() {
            Ok(child) => child,
            Err(source) => return Err(ProgramError::Run { program, source }),
        };
        (self.on_spawn)(child.id());
        let error = match communicate(&mut child, self.input, timeout) {
            Ok(Some(output)) => return Ok(output),
            Ok(None) => ProgramError::Timeout { program, timeout },
            Err(source) => ProgramError::Run { program, source },
        };
        kill(child);
        Err(error)
    }

    fn name(&self) -> String {
        self.command.get_program().to_string_lossy().into_owned()
    }
}

/// Changes the default timeout for the whole process, so that a test need not wait for minutes.
#[doc(hidden)]
pub fn set_default_timeout(timeout: Duration) {
    DEFAULT_TIMEOUT_MILLIS.store(timeout.as_millis() as u64, Ordering::Relaxed);
}

fn default_timeout(input_bytes: usize) -> Duration {
    Duration::from_millis(DEFAULT_TIMEOUT_MILLIS.load(Ordering::Relaxed))
        + Duration::from_secs((input_bytes / INPUT_BYTES_PER_SECOND) as u64)
}

/// Writes the input and reads the output until the child exits. Returns `None` on timeout.
///
/// It starts no thread, because a process with threads cannot create a user namespace.
fn communicate(
    child: &mut Child,
    mut input: &[u8],
    timeout: Duration,
) -> io::Result<Option<Output>> {
    let (started, exit) = (Instant::now(), open_pidfd(child));
    let mut stdin = nonblocking(child.stdin.take())?;
    let mut stdout_pipe = nonblocking(child.stdout.take())?;
    let mut stderr_pipe = nonblocking(child.stderr.take())?;
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    loop {
        // Read after this check, so that nothing written just before the exit is lost.
        let status = child.try_wait()?;
        read_available(&mut stdout_pipe, &mut stdout)?;
        read_available(&mut stderr_pipe, &mut stderr)?;
        if let Some(status) = status {
            return Ok(Some(Output { status, stdout, stderr }));
        }
        match stdin.as_mut().map(|pipe| pipe.write(input)) {
            Some(Ok(written)) if written < input.len() => input = &input[written..],
            Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => {}
            // If the program stops reading early, its exit status says more than the broken pipe.
            _ => stdin = None,
        }
        let Some(left) = timeout.checked_sub(started.elapsed()) else { return Ok(None) };
        let wait = if exit.is_some() { left } else { EXIT_POLL_INTERVAL };
        let fds = [
            stdin.as_ref().map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLOUT)),
            stdout_pipe.as_ref().map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN)),
            stderr_pipe.as_ref().map(|pipe| PollFd::new(pipe.as_fd(), PollFlags::POLLIN)),
            exit.as_ref().map(|pidfd| PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)),
        ];
        let mut fds: Vec<_> = fds.into_iter().flatten().collect();
        match poll(&mut fds, PollTimeout::try_from(wait).unwrap_or(PollTimeout::MAX)) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
}

fn nonblocking<P: AsFd>(pipe: Option<P>) -> io::Result<Option<P>> {
    if let Some(pipe) = &pipe {
        fcntl(pipe, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    }
    Ok(pipe)
}

/// Appends what the pipe holds to `output`, and closes the pipe at its end.
fn read_available(pipe: &mut Option<impl Read>, output: &mut Vec<u8>) -> io::Result<()> {
    match pipe.as_mut().map(|pipe| pipe.take(READ_BYTES).read_to_end(output)) {
        Some(Ok(0)) => *pipe = None,
        Some(Err(error)) if error.kind() != ErrorKind::WouldBlock => return Err(error),
        _ => {}
    }
    Ok(())
}

/// Returns a descriptor that becomes readable when the child exits. It needs Linux 5.3.
fn open_pidfd(child: &Child) -> Option<OwnedFd> {
    // SAFETY: the system call takes no pointers.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, child.id(), 0) };
    // SAFETY: the descriptor is new, and has no other owner.
    (fd >= 0).then(|| unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

fn kill(mut child: Child) {
    let _ = killpg(Pid::from_raw(child.id() as i32), Signal::SIGKILL);
    // The program may have left its group.
    let _ = child.kill();
    let (sender, reaped) = std::sync::mpsc::channel();
    let _ = std::thread::Builder::new().spawn(move || drop(sender.send(child.wait())));
    let _ = reaped.recv_timeout(REAP_TIMEOUT);
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::path::{Path, PathBuf};
    use std::sync::OnceLock;
    use std::sync::atomic::AtomicU32;

    use nix::sys::stat::Mode;

    use super::*;

    fn shell<'a>(script: &str) -> Program<'a> {
        Program::new("sh", ["-c", script])
    }

    #[test]
    fn input_and_output_may_exceed_the_pipe_buffers() {
        let input = "line\n".repeat(1 << 20);
        let output = shell("tee /dev/stderr").input(&input).output().expect("runs");
        assert!(output.stdout == input.as_bytes() && output.stderr == input.as_bytes());
    }

    #[test]
    fn errors_name_the_program_and_the_cause() {
        let unread = "x".repeat(1 << 20);
        let error = |program: Program| program.input(&unread).run().expect_err("fails").to_string();
        assert_eq!(error(shell("echo bad >&2; exit 3")), "sh failed (exit status: 3): bad");
        assert_eq!(
            error(Program::new("/no/such/program", ["-V"])),
            "run /no/such/program: No such file or directory (os error 2)"
        );
        assert_eq!(
            error(shell("exec sleep 600 >&- 2>&-").timeout(Duration::from_millis(20))),
            "sh did not finish within 20ms and was killed"
        );
    }

    #[test]
    fn a_timeout_kills_the_process_group_and_reaps_the_program() {
        static PID: AtomicU32 = AtomicU32::new(0);
        static FIFO: OnceLock<PathBuf> = OnceLock::new();
        static GRANDCHILD: OnceLock<File> = OnceLock::new();
        let dir = tempfile::tempdir().expect("a directory");
        nix::unistd::mkfifo(&dir.path().join("fifo"), Mode::S_IRWXU).expect("a FIFO");
        let fifo = FIFO.get_or_init(|| dir.path().join("fifo"));
        // Opening the FIFO blocks until the grandchild has opened it too.
        let await_grandchild = |pid| {
            PID.store(pid, Ordering::Relaxed);
            GRANDCHILD.get_or_init(|| File::open(FIFO.wait()).expect("opens"));
        };
        let program = shell(&format!("sleep 6000 3>{} & wait", fifo.display()));
        let result = program.on_spawn(await_grandchild).timeout(Duration::ZERO).run();
        assert!(matches!(result, Err(ProgramError::Timeout { .. })), "{result:?}");
        assert!(!Path::new(&format!("/proc/{}", PID.load(Ordering::Relaxed))).exists());
        // The FIFO ends only when the grandchild is gone.
        assert_eq!(GRANDCHILD.wait().read(&mut [0]).expect("reads"), 0);
    }

    #[test]
    fn a_daemon_that_keeps_the_pipes_open_is_left_running() {
        let pid = shell("sleep 6000 & echo $!").timeout(Duration::MAX).run().expect("runs");
        let pid = Pid::from_raw(pid.trim().parse().expect("a process ID"));
        nix::sys::signal::kill(pid, Signal::SIGKILL).expect("still runs");
    }

    #[test]
    fn a_large_input_gets_more_time() {
        assert_eq!([0, 10 << 20].map(|bytes| default_timeout(bytes).as_secs()), [120, 760]);
    }
}
