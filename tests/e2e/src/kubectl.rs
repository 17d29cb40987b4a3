//! Other people's kubectl, in several versions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The first kubectl on the PATH and its minor version. It may be as old as Debian's 1.20.
pub fn on_path() -> (u32, PathBuf) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut programs = std::env::split_paths(&path).map(|dir| dir.join("kubectl"));
    let program = programs.find(|program| program.is_file());
    let program = program.expect("no kubectl on the PATH: run deploy/install.sh --test");
    (minor(&program).expect("kubectl prints its version"), program)
}

/// By their minor versions: the one on the PATH, a current one of `deploy/programs.sh`, and those
/// in the folder `$SKIFF_KUBECTLS`.
fn all() -> BTreeMap<u32, PathBuf> {
    let folder = std::env::var_os("SKIFF_KUBECTLS").and_then(|dir| std::fs::read_dir(dir).ok());
    let named = |path: &PathBuf| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("kubectl"))
    };
    let given = folder.into_iter().flatten().filter_map(|entry| Some(entry.ok()?.path()));
    let current = crate::programs::path("kubectl");
    let programs = [on_path().1, current].into_iter().chain(given.filter(named));
    programs.filter_map(|program| Some((minor(&program)?, program))).collect()
}

/// The same with those of `deploy/kubectls.sh`, from Debian's 1.20 on.
pub fn many() -> BTreeMap<u32, PathBuf> {
    let done =
        Command::new(crate::cluster::root().join("deploy/kubectls.sh")).output().expect("starts");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let said = String::from_utf8_lossy(&done.stdout);
    let more = said.lines().map(PathBuf::from);
    more.map(|program| (minor(&program).expect("a kubectl"), program)).chain(all()).collect()
}

/// The newest of `all`.
pub fn newest() -> (u32, PathBuf) {
    all().pop_last().expect("no kubectl tells its version")
}

/// 33, for version 1.33.
pub fn minor(program: &Path) -> Option<u32> {
    let told = Command::new(program).args(["version", "--client", "-o", "json"]).output().ok()?;
    let told: serde_json::Value = serde_json::from_slice(&told.stdout).ok()?;
    told["clientVersion"]["minor"].as_str()?.trim_end_matches('+').parse().ok()
}
