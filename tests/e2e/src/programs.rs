//! Other people's programs that Debian lacks.

use std::path::PathBuf;
use std::process::Command;

/// Where one of those is that `deploy/programs.sh` names; fetched now if it is missing.
pub fn path(name: &str) -> PathBuf {
    let script = crate::cluster::root().join("deploy/programs.sh");
    let done = Command::new(script).arg(name).output().expect("deploy/programs.sh starts");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8_lossy(&done.stdout).trim_end().into()
}
