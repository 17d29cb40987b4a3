//! Tests that run themselves again in a child process.

use std::process::Command;

/// A command that runs only the calling test. The test harness names each thread after its test.
pub fn this_test() -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.arg(std::thread::current().name().expect("the test's own thread"));
    command.args(["--exact", "--nocapture", "--test-threads=1"]);
    command
}
