//! Linux and macOS.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Read, Write, stdin};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use futures_util::stream::{BoxStream, poll_fn};
use nix::sys::signal::{SigHandler, Signal, raise, signal};
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use tokio::net::UnixListener;
use tokio::signal::unix::SignalKind;

pub const DEFAULT_EDITOR: &str = "vi";
/// The default of `--windows-line-endings`.
pub const EDITS_WITH_CRLF: bool = false;
/// Appended to the error if the diff program cannot be started.
pub const DIFF_HINT: &str = "";
/// Where `skiff server` writes its kubeconfig, on systems that can run a server.
pub const SERVER_KUBECONFIG: Option<&str> =
    if cfg!(target_os = "linux") { Some("/etc/skiff/skiff.yaml") } else { None };

pub fn home_directory() -> Option<PathBuf> {
    std::env::var_os("HOME").filter(|home| !home.is_empty()).map(PathBuf::from)
}

/// Starts the user's browser, and does not wait for it.
pub fn check_browser() -> io::Result<()> {
    // Without a display, xdg-open would use up the link in a text browser.
    if !cfg!(target_os = "macos")
        && ["DISPLAY", "WAYLAND_DISPLAY"].iter().all(|name| std::env::var_os(name).is_none())
    {
        return Err(io::Error::other("there is no display"));
    }
    if nix::unistd::geteuid().is_root() {
        return Err(io::Error::other("it would run as root"));
    }
    Ok(())
}

/// A browser that is a snap, as on Ubuntu, has its own `/tmp` and cannot read hidden files.
pub fn directory_for_browser() -> PathBuf {
    let has_snaps =
        ["/snap/bin", "/var/lib/snapd/snap/bin"].iter().any(|dir| Path::new(dir).exists());
    home_directory().filter(|_| has_snaps).unwrap_or_else(std::env::temp_dir)
}

pub fn open_in_browser(page: &Path) -> io::Result<()> {
    let mut command = Command::new(if cfg!(target_os = "macos") { "open" } else { "xdg-open" });
    // In its own process group, the browser survives Ctrl+C.
    command
        .arg(page)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0);
    command.spawn().map(drop)
}

/// Options that create a file that only its owner can read.
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// A builder for a directory that only its owner can enter.
pub fn private_directory() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

/// True if this system gives no special meaning to any name in a relative path.
pub fn has_valid_names(_path: &Path) -> bool {
    true
}

/// Makes a name without slashes valid as a file name.
pub fn escape_file_name(name: String) -> String {
    name
}

pub fn is_program(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// The program of that name in a directory.
pub fn find_program(directory: &Path, name: &str) -> Option<PathBuf> {
    Some(directory.join(name)).filter(|path| is_program(path))
}

/// A command for a program that is given by its path or is on the `PATH`.
pub fn command(program: &str) -> Command {
    Command::new(program)
}

/// Opens a file with an editor, which may have arguments of its own: `code --wait`.
pub fn editor_command(editor: &str, file: &Path) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(file);
    command
}

/// Continues as another program. Returns only if it cannot be started.
pub fn exec(command: &mut Command) -> io::Error {
    command.exec()
}

/// Ends the process without a message, because the reader of its output is gone.
pub fn exit_on_broken_pipe() {
    // SAFETY: the default action is not a handler in this program.
    let _ = unsafe { signal(Signal::SIGPIPE, SigHandler::SigDfl) };
    let _ = raise(Signal::SIGPIPE);
}

/// Listens on a Unix socket, and replaces a stale one.
pub fn listen_on_socket(path: &Path) -> io::Result<UnixListener> {
    use std::os::unix::fs::FileTypeExt;
    let is_socket = path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket());
    let connected = std::os::unix::net::UnixStream::connect(path);
    if is_socket && connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        let _ = std::fs::remove_file(path);
    }
    UnixListener::bind(path)
}

/// Writes bytes that may not be text to standard output or standard error.
pub fn write_bytes(out: &mut impl Write, data: &[u8]) -> io::Result<()> {
    out.write_all(data)
}

/// Prepares the terminal for ANSI colors. Returns false if it cannot show them.
pub fn enable_colors() -> bool {
    true
}

/// A terminal in raw mode. Dropping it restores the previous mode.
pub struct RawTerminal {
    before: Termios,
}

impl RawTerminal {
    pub fn enter() -> anyhow::Result<Self> {
        let before = tcgetattr(stdin())?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(stdin(), SetArg::TCSANOW, &raw)?;
        Ok(Self { before })
    }

    /// Reads keys from a terminal in raw mode.
    pub fn read(buffer: &mut [u8]) -> io::Result<usize> {
        stdin().read(buffer)
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // Nothing can be done about a terminal that is gone.
        let _ = tcsetattr(stdin(), SetArg::TCSANOW, &self.before);
    }
}

nix::ioctl_read_bad!(window_size, nix::libc::TIOCGWINSZ, nix::libc::winsize);

/// Width and height in characters.
pub fn terminal_size() -> Option<(u16, u16)> {
    let mut size = nix::libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the kernel fills the struct that lives on this stack frame.
    unsafe { window_size(0, &mut size) }.ok()?;
    Some((size.ws_col, size.ws_row))
}

/// Yields whenever the terminal's size changes.
pub fn terminal_resizes() -> io::Result<BoxStream<'static, ()>> {
    let mut changes = tokio::signal::unix::signal(SignalKind::window_change())?;
    Ok(Box::pin(poll_fn(move |context| changes.poll_recv(context))))
}

#[cfg(test)]
mod socket_tests {
    use super::*;

    #[tokio::test]
    async fn only_a_stale_socket_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let [file, socket] = ["file", "socket"].map(|name| dir.path().join(name));
        std::fs::write(&file, "kept").expect("writes");
        listen_on_socket(&file).expect_err("it is not a socket");
        let listener = listen_on_socket(&socket).expect("listens");
        listen_on_socket(&socket).expect_err("it is in use");
        drop(listener);
        listen_on_socket(&socket).expect("it is stale");
    }
}
