//! Starts the logger for a shim that cannot, or that would then connect no input. The streams are named
//! pipes in the container's directory. The logger outlives skiff, and exits with the container.

use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};

use super::attach::make_pipe;

/// Locked for as long as the logger runs.
const LOCK: &str = "logging";
/// Where the logger looks for them.
const STDOUT: RawFd = 3;
const STDERR: RawFd = 4;
/// Closed by the logger once it is ready: something must stand there.
const READY: RawFd = 5;
/// Any that it leaves alone.
const KEPT: RawFd = 6;
/// What is left in two pipes is written in no time.
const LAST_WORDS: Duration = Duration::from_secs(5);

/// Starts the logger with the pipes `stdout` and `stderr` of a folder. `None`: it runs already.
pub(super) fn start_logger(
    program: &Path,
    dir: &Path,
    log: &Path,
    (max_bytes, max_files): (u64, u32),
    is_terminal: bool,
) -> io::Result<Option<Child>> {
    super::task::make_private_dir(dir)?;
    let lock = File::create(dir.join(LOCK))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(None),
        Err(TryLockError::Error(why)) => return Err(why),
    }
    let open = |name: &str| {
        make_pipe(&dir.join(name))?;
        // Waits for no writer; the logger does, since nothing is ready before there is one.
        File::options().read(true).custom_flags(libc::O_NONBLOCK).open(dir.join(name))
    };
    let stdout = open("stdout")?;
    let stderr = if is_terminal { File::open("/dev/null") } else { open("stderr") }?;
    let mut command = Command::new(program);
    command.arg("log").arg(log).arg("taps").arg(dir);
    command.args(["max-bytes", &max_bytes.to_string(), "max-files", &max_files.to_string()]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let given = [(&stdout, STDOUT), (&stderr, STDERR), (&lock, READY), (&lock, KEPT)];
    let given = given.map(|(file, to)| (file.as_raw_fd(), to));
    // SAFETY: only system calls are made, on descriptors that are open until the spawn is over.
    unsafe { command.pre_exec(move || hand_over(given)) };
    command.spawn().map(Some)
}

/// Between fork and exec: puts descriptors where the program expects them, in a session of its own.
fn hand_over(given: [(RawFd, RawFd); 4]) -> io::Result<()> {
    let check = |result: libc::c_int| match result {
        -1 => Err(io::Error::last_os_error()),
        number => Ok(number),
    };
    // Out of the way first: one may stand where another is to go.
    let mut moved = given;
    for (from, _) in &mut moved {
        // SAFETY: a system call without pointers.
        *from = check(unsafe { libc::fcntl(*from, libc::F_DUPFD_CLOEXEC, 10) })?;
    }
    for (from, to) in moved {
        // SAFETY: as above.
        check(unsafe { libc::dup2(from, to) })?;
    }
    // SAFETY: as above.
    check(unsafe { libc::setsid() }).map(drop)
}

/// Returns once the logger of an ended container has written everything; at once if it had none.
pub(super) async fn wait_for_logger(dir: &Path) {
    let Ok(lock) = File::open(dir.join(LOCK)) else { return };
    let written = tokio::task::spawn_blocking(move || lock.lock());
    let _ = tokio::time::timeout(LAST_WORDS, written).await;
}
