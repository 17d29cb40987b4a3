//! Runs the current test again in a child process, for tests that need a different environment,
//! namespace or kernel.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

const CHILD: &str = "SKIFF_TEST_CHILD";

/// True in a process that [`command`] started.
pub fn is_child() -> bool {
    std::env::var_os(CHILD).is_some()
}

/// A command that runs only the current test. `wrapper` is empty, or a program and its arguments,
/// such as `unshare --net`. Call this on the test's own thread, which has the test's full name.
pub fn command(wrapper: &[&str]) -> Command {
    let program = std::env::current_exe().expect("the path of the test program");
    let mut words = wrapper.iter().map(Into::into).chain([program.into_os_string()]);
    let mut command = Command::new(words.next().expect("a program"));
    command.args(words).env(CHILD, "1");
    command.arg(std::thread::current().name().expect("the test's thread has a name"));
    command.args(["--exact", "--include-ignored", "--nocapture", "--color=never"]);
    command
}

/// A command that runs only the current test on Debian 13. `arguments` are options of
/// `tests/machine/run.sh`, and then perhaps a wrapper that runs in the machine.
pub fn in_machine(arguments: &[&str]) -> Command {
    let script = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .map(|dir| dir.join("tests/machine/run.sh"))
        .find(|script| script.exists())
        .expect("the script of the test machine");
    command(&[&[script.to_str().expect("UTF-8")], arguments].concat())
}

/// Fails unless the child runs exactly one test, and that test passes. Its output is printed as it
/// arrives, so that a timeout shows how far it got.
#[track_caller]
pub fn assert_passes(command: &mut Command) {
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
    let mut child = child.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let mut passed = false;
    for line in BufReader::new(child.stdout.take().expect("a pipe")).split(b'\n') {
        let line = String::from_utf8_lossy(&line.expect("reads")).into_owned();
        passed |= line.contains(" 1 passed; 0 failed");
        eprintln!("{line}");
    }
    let status = child.wait().expect("exits");
    assert!(status.success() && passed, "the test did not pass in the child process: {status}");
}
