//! The system calls that the standard library lacks. The constants are the same on amd64 and arm64.

use std::ffi::{CString, c_char, c_int, c_ulong, c_void};
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

pub const POLLIN: i16 = 1;
pub const POLLPRI: i16 = 2;
pub const POLLOUT: i16 = 4;
pub const SIGINT: c_int = 2;
pub const SIGKILL: c_int = 9;
pub const SIGTERM: c_int = 15;
pub const SIGCHLD: c_int = 17;
const O_NONBLOCK: c_int = 0o4000;
const O_CLOEXEC: c_int = 0o2000000;

#[repr(C)]
pub struct PollFd {
    fd: RawFd,
    events: i16,
    returned: i16,
}

impl PollFd {
    /// `poll` ignores a negative descriptor.
    pub fn new(fd: RawFd, events: i16) -> Self {
        Self { fd, events, returned: 0 }
    }

    pub fn is_ready(&self) -> bool {
        self.returned != 0
    }
}

mod c {
    use super::{PollFd, c_char, c_int, c_ulong, c_void};

    type Text = *const c_char;

    unsafe extern "C" {
        pub safe fn __errno_location() -> *mut c_int;
        pub safe fn eventfd(count: u32, flags: c_int) -> c_int;
        pub safe fn kill(pid: c_int, signal: c_int) -> c_int;
        pub safe fn umask(mask: u32) -> u32;
        pub safe fn waitpid(pid: c_int, status: &mut c_int, options: c_int) -> c_int;
        pub fn dup2(from: c_int, to: c_int) -> c_int;
        pub fn fcntl(fd: c_int, command: c_int, ...) -> c_int;
        pub fn fork() -> c_int;
        pub fn ioctl(fd: c_int, request: c_ulong, ...) -> c_int;
        pub fn mount(from: Text, to: Text, kind: Text, flags: c_ulong, data: Text) -> c_int;
        pub fn poll(fds: *mut PollFd, count: c_ulong, milliseconds: c_int) -> c_int;
        pub fn prctl(option: c_int, ...) -> c_int;
        pub fn recvmsg(fd: c_int, header: *mut [usize; 7], flags: c_int) -> isize;
        pub fn signal(signal: c_int, handler: extern "C" fn(c_int)) -> usize;
        pub fn statvfs(path: Text, result: *mut [c_ulong; 14]) -> c_int;
        pub fn umount2(target: Text, flags: c_int) -> c_int;
        pub fn unshare(flags: c_int) -> c_int;
        pub fn write(fd: c_int, bytes: *const c_void, count: usize) -> isize;
    }
}

pub use c::umask;

fn check(result: c_int) -> io::Result<c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Takes ownership of the descriptor that a system call returned.
fn new_file(result: c_int) -> io::Result<File> {
    // SAFETY: the callers in this module pass a descriptor that has no other owner.
    check(result).map(|fd| unsafe { File::from_raw_fd(fd) })
}

/// Returns false after the timeout. A signal makes it return true with no descriptor ready.
pub fn poll(fds: &mut [PollFd], timeout: Option<Duration>) -> bool {
    let milliseconds = timeout.map_or(-1, |time| time.as_micros().div_ceil(1000) as c_int);
    // SAFETY: the kernel writes only within the slice.
    unsafe { c::poll(fds.as_mut_ptr(), fds.len() as c_ulong, milliseconds) != 0 }
}

pub fn set_nonblocking(file: &File) -> io::Result<()> {
    const F_SETFL: c_int = 4;
    // SAFETY: the command takes a number.
    check(unsafe { c::fcntl(file.as_raw_fd(), F_SETFL, O_NONBLOCK) }).map(drop)
}

/// Options for opening a named pipe without waiting for its other end.
pub fn nonblocking() -> std::fs::OpenOptions {
    File::options().custom_flags(O_NONBLOCK).clone()
}

/// Takes the descriptors 3, 4 and 5 from the parent. Call it once, before any file is opened.
pub fn inherited_files() -> io::Result<[File; 3]> {
    const F_GETFD: c_int = 1;
    // SAFETY: the command takes no argument.
    let take = |fd| check(unsafe { c::fcntl(fd, F_GETFD) }).and_then(|_| new_file(fd));
    Ok([take(3)?, take(4)?, take(5)?])
}

pub fn eventfd() -> io::Result<File> {
    new_file(c::eventfd(0, O_NONBLOCK | O_CLOEXEC))
}

pub fn kill(pid: u32, signal: c_int) -> io::Result<()> {
    check(c::kill(pid as c_int, signal)).map(drop)
}

/// Uses fork and exec. With glibc's `posix_spawn`, containers would inherit an ignored signal 32.
pub fn spawn(command: &mut Command) -> io::Result<u32> {
    // SAFETY: the closure does nothing.
    unsafe { command.pre_exec(|| Ok(())) }.spawn().map(|child| child.id())
}

/// Reaps one child that has exited. A signal becomes the exit code 128 + its number.
pub fn reap() -> Option<(u32, u32)> {
    const WNOHANG: c_int = 1;
    let mut status = 0;
    let pid = c::waitpid(-1, &mut status, WNOHANG);
    let code = if status & 0x7f == 0 { (status >> 8) & 0xff } else { 128 + (status & 0x7f) };
    (pid > 0).then_some((pid as u32, code as u32))
}

/// Returns a socket that receives the number of each signal as a byte. A `signalfd` would require
/// blocking the signals, which containers would inherit.
pub fn catch_signals(signals: &[c_int]) -> io::Result<UnixStream> {
    static SENDER: AtomicI32 = AtomicI32::new(-1);
    extern "C" fn forward(signal: c_int) {
        // SAFETY: `errno` belongs to this thread, and `write` reads one byte.
        unsafe {
            let errno = *c::__errno_location();
            c::write(SENDER.load(Ordering::Relaxed), [signal as u8].as_ptr().cast(), 1);
            *c::__errno_location() = errno;
        }
    }
    let (sender, receiver) = UnixStream::pair()?;
    sender.set_nonblocking(true).and(receiver.set_nonblocking(true))?;
    SENDER.store(sender.into_raw_fd(), Ordering::Relaxed);
    for signal in signals {
        // SAFETY: the handler is async-signal-safe.
        unsafe { c::signal(*signal, forward) };
    }
    Ok(receiver)
}

/// Forks, and returns true in the child, which has no standard streams and adopts its orphaned
/// descendants. Call it before any thread is started.
pub fn daemonize() -> io::Result<bool> {
    const PR_SET_CHILD_SUBREAPER: c_int = 36;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    // SAFETY: there is one thread, no call takes a pointer, and the standard streams stay open.
    unsafe {
        if check(c::fork())? != 0 {
            return Ok(false);
        }
        check(c::prctl(PR_SET_CHILD_SUBREAPER, 1 as c_ulong))?;
        (0..3).try_for_each(|fd| check(c::dup2(null.as_raw_fd(), fd)).map(drop))?;
    }
    std::env::set_current_dir("/").map(|()| true)
}

/// Changes the working directory of this thread only.
pub fn set_thread_dir(dir: &str) -> io::Result<()> {
    const CLONE_FS: c_int = 0x200;
    // SAFETY: this flag affects no memory and no descriptor.
    check(unsafe { c::unshare(CLONE_FS) })?;
    std::env::set_current_dir(dir)
}

pub fn mount(from: &str, to: &str, kind: &str, flags: c_ulong, data: &str) -> io::Result<()> {
    let [from, to, kind, data] = [from, to, kind, data].map(CString::new);
    let (from, to, kind, data) = (from?, to?, kind?, data?);
    // SAFETY: the C strings outlive the call.
    let result =
        unsafe { c::mount(from.as_ptr(), to.as_ptr(), kind.as_ptr(), flags, data.as_ptr()) };
    check(result).map(drop)
}

/// `ro`, `nosuid`, `nodev` and `noexec`, which a remount in a user namespace must not clear.
pub fn locked_mount_flags(target: &str) -> io::Result<c_ulong> {
    let (target, mut fields) = (CString::new(target)?, [0; 14]);
    // SAFETY: the C string outlives the call, and the array is a `struct statvfs`.
    check(unsafe { c::statvfs(target.as_ptr(), &mut fields) }).map(|_| fields[9] & 0b1111)
}

pub fn detach_mount(target: &str) -> io::Result<()> {
    const MNT_DETACH: c_int = 2;
    let target = CString::new(target)?;
    // SAFETY: the C string outlives the call.
    check(unsafe { c::umount2(target.as_ptr(), MNT_DETACH) }).map(drop)
}

/// Receives a descriptor that has already been sent.
pub fn receive_file(socket: &UnixStream) -> io::Result<File> {
    const MSG_DONTWAIT_CMSG_CLOEXEC: c_int = 0x4000_0040;
    let mut name = [0; 64];
    let mut data = IoSliceMut::new(&mut name);
    // `struct cmsghdr` with space for one descriptor, and `struct msghdr`.
    let mut control: [c_int; 5] = [0; 5];
    let mut header = [0, 0, &raw mut data as usize, 1, &raw mut control as usize, 20, 0];
    // SAFETY: the header points to live buffers of the given sizes.
    check(unsafe { c::recvmsg(socket.as_raw_fd(), &mut header, MSG_DONTWAIT_CMSG_CLOEXEC) } as _)?;
    match control {
        // The length, `SOL_SOCKET` and `SCM_RIGHTS`.
        [20, 0, 1, 1, fd] => new_file(fd),
        _ => Err(io::Error::other("the message has no descriptor")),
    }
}

pub fn resize_terminal(terminal: &File, width: u16, height: u16) -> io::Result<()> {
    const TIOCSWINSZ: c_ulong = 0x5414;
    // SAFETY: the array is a `struct winsize`.
    check(unsafe { c::ioctl(terminal.as_raw_fd(), TIOCSWINSZ, &[height, width, 0, 0]) }).map(drop)
}

/// Opens the process's side of a terminal.
pub fn open_terminal_peer(terminal: &File) -> io::Result<File> {
    const TIOCGPTPEER: c_ulong = 0x5441;
    const O_NOCTTY: c_int = 0o400;
    // SAFETY: the request takes a number.
    new_file(unsafe { c::ioctl(terminal.as_raw_fd(), TIOCGPTPEER, O_NOCTTY | O_CLOEXEC) })
}
