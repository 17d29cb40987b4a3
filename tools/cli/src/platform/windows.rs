//! Windows. `unix.rs` describes what each item is for.

use std::cell::RefCell;
use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, IsTerminal, Read, Write, stdin, stdout};
use std::os::windows::io::AsRawHandle;
use std::os::windows::process::CommandExt;
use std::path::{Component, Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use futures_util::stream::{BoxStream, unfold};
use tokio::net::TcpListener;
use windows_sys::Win32::System::Console::{
    CONSOLE_MODE, CONSOLE_SCREEN_BUFFER_INFO, DISABLE_NEWLINE_AUTO_RETURN, ENABLE_ECHO_INPUT,
    ENABLE_LINE_INPUT, ENABLE_PROCESSED_INPUT, ENABLE_VIRTUAL_TERMINAL_INPUT,
    ENABLE_VIRTUAL_TERMINAL_PROCESSING, GetConsoleMode, GetConsoleScreenBufferInfo, SetConsoleMode,
};

use super::windows_rules::{self, LossyDecoder};

pub const DEFAULT_EDITOR: &str = "notepad";
pub const EDITS_WITH_CRLF: bool = true;
pub const DIFF_HINT: &str = " (install diffutils, or set KUBECTL_EXTERNAL_DIFF to a program that \
                             compares two directories, such as \"git diff --no-index\")";
pub const SERVER_KUBECONFIG: Option<&str> = None;

/// Windows has no signal for a resize. kubectl polls at the same interval.
const RESIZE_POLL_INTERVAL: Duration = Duration::from_millis(250);
const CTRL_Z: u8 = 0x1a;

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub fn check_browser() -> io::Result<()> {
    Ok(())
}

/// Each user has their own.
pub fn directory_for_browser() -> PathBuf {
    std::env::temp_dir()
}

pub fn open_in_browser(page: &Path) -> io::Result<()> {
    Command::new("rundll32").arg("url.dll,FileProtocolHandler").arg(page).spawn().map(drop)
}

/// As in kubectl, a candidate that has a kubeconfig wins over one that merely exists.
pub fn home_directory() -> Option<PathBuf> {
    let [home, profile] = ["HOME", "USERPROFILE"].map(|name| variable(name).map(PathBuf::from));
    let on_drive = variable("HOMEDRIVE").zip(variable("HOMEPATH"));
    let on_drive = on_drive.map(|(drive, path)| PathBuf::from(drive + &path));
    let mut in_use = [&home, &on_drive, &profile].into_iter().flatten();
    let in_use = in_use.find(|path| path.join(".kube").join("config").exists());
    in_use
        .or_else(|| [&home, &profile, &on_drive].into_iter().flatten().find(|path| path.is_dir()))
        .cloned()
}

/// The file inherits the permissions of its directory. The user's `%TEMP%` is private.
pub fn private_file() -> OpenOptions {
    OpenOptions::new()
}

pub fn private_directory() -> DirBuilder {
    DirBuilder::new()
}

pub fn has_valid_names(path: &Path) -> bool {
    path.components().all(|part| match part {
        Component::Normal(name) => windows_rules::is_file_name(&name.to_string_lossy()),
        _ => false,
    })
}

pub fn escape_file_name(name: String) -> String {
    windows_rules::escape_file_name(&name)
}

pub fn is_program(path: &Path) -> bool {
    let name = path.to_string_lossy();
    windows_rules::has_program_extension(&name, variable("PATHEXT").as_deref()) && path.is_file()
}

pub fn find_program(directory: &Path, name: &str) -> Option<PathBuf> {
    let names = windows_rules::program_names(name, variable("PATHEXT").as_deref());
    names.iter().map(|name| directory.join(name)).find(|path| path.is_file())
}

/// `Command` tries only `.exe`, but many credential plugins are `.cmd` files.
pub fn command(program: &str) -> Command {
    let found = match program.contains(std::path::is_separator) {
        true => find_program(Path::new(""), program),
        false => std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
            .filter(|directory| directory.is_absolute())
            .find_map(|directory| find_program(&directory, program)),
    };
    Command::new(found.unwrap_or_else(|| program.into()))
}

pub fn editor_command(editor: &str, file: &Path) -> Command {
    let mut command = Command::new("cmd");
    // With /S, cmd removes the outer quotes and keeps all others.
    command.raw_arg(format!("/D /S /C \"{editor} \"{}\"\"", file.display()));
    command
}

/// Windows cannot replace a process, so this waits for the program and exits with its code.
pub fn exec(command: &mut Command) -> io::Error {
    match command.status() {
        Ok(status) => std::process::exit(status.code().unwrap_or(1)),
        Err(error) => error,
    }
}

pub fn exit_on_broken_pipe() {
    std::process::exit(1);
}

/// Always fails. The listener's type only lets the caller compile.
pub fn listen_on_socket(_path: &Path) -> io::Result<TcpListener> {
    let message = "--unix-socket is not supported on Windows: use --port";
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

/// A write of invalid UTF-8 to a console fails. Files and pipes get the bytes unchanged.
pub fn write_bytes(out: &mut (impl Write + IsTerminal), data: &[u8]) -> io::Result<()> {
    thread_local!(static DECODER: RefCell<LossyDecoder> = RefCell::default());
    match out.is_terminal() {
        true => out.write_all(DECODER.with_borrow_mut(|decoder| decoder.decode(data)).as_bytes()),
        false => out.write_all(data),
    }
}

pub fn enable_colors() -> bool {
    change_mode(&stdout(), |mode| mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING).is_ok()
}

/// Returns the previous mode.
fn change_mode(
    console: &impl AsRawHandle,
    change: impl FnOnce(CONSOLE_MODE) -> CONSOLE_MODE,
) -> io::Result<CONSOLE_MODE> {
    let (handle, mut before) = (console.as_raw_handle(), 0);
    // SAFETY: `before` outlives the call, and both calls reject a handle that is not a console.
    let changed = unsafe {
        GetConsoleMode(handle, &mut before) != 0 && SetConsoleMode(handle, change(before)) != 0
    };
    if changed { Ok(before) } else { Err(io::Error::last_os_error()) }
}

pub struct RawTerminal {
    input_before: CONSOLE_MODE,
    /// `None` if standard output is redirected.
    output_before: Option<CONSOLE_MODE>,
}

impl RawTerminal {
    pub fn enter() -> anyhow::Result<Self> {
        let cooked = ENABLE_ECHO_INPUT | ENABLE_LINE_INPUT | ENABLE_PROCESSED_INPUT;
        let input_before = change_mode(&stdin(), |mode| {
            (mode & !cooked) | ENABLE_VIRTUAL_TERMINAL_INPUT
        })
        .context(
            "cannot put the terminal in raw mode: use Windows Terminal, or winpty in Git Bash",
        )?;
        let verbatim = ENABLE_VIRTUAL_TERMINAL_PROCESSING | DISABLE_NEWLINE_AUTO_RETURN;
        let output_before = change_mode(&stdout(), |mode| mode | verbatim).ok();
        Ok(Self { input_before, output_before })
    }

    /// The standard library reports Ctrl-Z as the end of input, but it is a key for the container.
    pub fn read(buffer: &mut [u8]) -> io::Result<usize> {
        match stdin().read(buffer)? {
            0 => [CTRL_Z].as_slice().read(buffer),
            count => Ok(count),
        }
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        // Nothing can be done about a console that is gone.
        let _ = change_mode(&stdin(), |_| self.input_before);
        if let Some(before) = self.output_before {
            let _ = change_mode(&stdout(), |_| before);
        }
    }
}

pub fn terminal_size() -> Option<(u16, u16)> {
    let mut info = CONSOLE_SCREEN_BUFFER_INFO::default();
    // SAFETY: `info` outlives the call, which rejects a handle that is not a console.
    if unsafe { GetConsoleScreenBufferInfo(stdout().as_raw_handle(), &mut info) } == 0 {
        return None;
    }
    let window = info.srWindow;
    Some((window.Right.abs_diff(window.Left) + 1, window.Bottom.abs_diff(window.Top) + 1))
}

pub fn terminal_resizes() -> io::Result<BoxStream<'static, ()>> {
    Ok(Box::pin(unfold(terminal_size(), |before| async move {
        loop {
            tokio::time::sleep(RESIZE_POLL_INTERVAL).await;
            let size = terminal_size();
            if size != before {
                return Some(((), size));
            }
        }
    })))
}
