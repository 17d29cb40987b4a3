//! The one place that writes to stdout and stderr.
//!
//! A reader that goes away (`skiff get pods | head -1`) is no fault: the process ends as the
//! signal SIGPIPE would end it, without words. Rust ignores that signal, and it stays ignored,
//! since a lost connection to the server must remain an error that is told.

use std::fmt::Arguments;
use std::io::{Error, ErrorKind, Write, stderr, stdout};

use crate::platform;

/// Prints a line, as `println!` does.
macro_rules! outln {
    () => { $crate::out::print(format_args!("\n")) };
    ($($arg:tt)*) => { $crate::out::print(format_args!("{}\n", format_args!($($arg)*))) };
}

/// Prints text, as `print!` does.
macro_rules! out {
    ($($arg:tt)*) => { $crate::out::print(format_args!($($arg)*)) };
}

/// Tells a line on stderr. `eprintln!` panics when nobody reads it any more.
macro_rules! errln {
    ($($arg:tt)*) => { $crate::out::tell(format_args!("{}\n", format_args!($($arg)*))) };
}

pub(crate) use {errln, out, outln};

/// What cannot be told is lost; the exit code says it still.
pub fn tell(text: Arguments<'_>) {
    let _ = stderr().lock().write_all(crate::tabs::escape(&text.to_string()).as_bytes());
}

pub fn print(text: Arguments<'_>) {
    let mut stdout = stdout().lock();
    stdout.write_fmt(text).unwrap_or_else(|error| end(&error));
}

/// Prints bytes, and lets them be seen at once.
pub fn bytes(data: &[u8]) {
    let mut stdout = stdout().lock();
    platform::write_bytes(&mut stdout, data)
        .and_then(|()| stdout.flush())
        .unwrap_or_else(|error| end(&error));
}

/// Shows what was printed so far; for verbs that go on.
pub fn flush() {
    stdout().flush().unwrap_or_else(|error| end(&error));
}

fn end(error: &Error) {
    if error.kind() == ErrorKind::BrokenPipe {
        platform::exit_on_broken_pipe();
    }
    tell(format_args!("error: write to standard output: {error}\n"));
    std::process::exit(1);
}
