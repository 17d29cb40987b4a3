//! Waiting on a watch, which costs one client process instead of one for each poll.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// Runs a command until it prints this line. Returns false if it exits or times out first.
pub fn prints_line(command: &mut Command, line: &str, timeout: Duration) -> bool {
    let child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut child = child.expect("the command starts");
    let output = BufReader::new(child.stdout.take().expect("a pipe"));
    let (sender, receiver) = mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(move || sender.send(output.lines().map_while(Result::ok).any(|l| l == line)));
        let found = receiver.recv_timeout(timeout).unwrap_or(false);
        let _ = child.kill();
        let _ = child.wait();
        found
    })
}
