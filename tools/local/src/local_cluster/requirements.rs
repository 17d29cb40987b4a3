//! What a host needs for local clusters.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use nix::sys::statfs::{self, FUSE_SUPER_MAGIC, FsType, NFS_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC};
use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};
pub use skiff_requirements::search_path;
use skiff_requirements::{Needs, Requirement, find_program, how_to_install, load_br_netfilter};

/// Directories of the host that a node does not see at all.
pub const HIDDEN: [&str; 3] = ["proc", "sys", "run"];
const PROGRAMS: [Requirement; 3] = [Requirement::Containerd, Requirement::Runc, Requirement::Nft];
/// The last three are CIFS, SMB2 and 9P.
const REMOTE_FILE_SYSTEMS: [FsType; 5] = [
    NFS_SUPER_MAGIC,
    FUSE_SUPER_MAGIC,
    FsType(0xff53_4d42),
    FsType(0xfe53_4d42),
    FsType(0x0102_1997),
];

#[derive(Debug, Serialize, Deserialize)]
pub struct Problem {
    pub what: String,
    pub fix: String,
    /// No cluster can start.
    pub is_fatal: bool,
}

impl Problem {
    pub fn warning(what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { what: what.into(), fix: fix.into(), is_fatal: false }
    }

    pub fn fatal(what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { is_fatal: true, ..Self::warning(what, fix) }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.fix)
    }
}

/// The problems that show without starting a cluster.
pub fn check(state_dir: &Path) -> Vec<Problem> {
    let needs = Needs { data_dir: state_dir.to_owned(), ..Needs::default() };
    let missing = PROGRAMS.into_iter().filter(|program| program.test(&needs).is_err());
    let (programs, packages): (Vec<_>, Vec<_>) = missing.filter_map(Requirement::program).unzip();
    let mut problems = Vec::from_iter((!programs.is_empty()).then(|| {
        let fix = how_to_install(&packages);
        Problem::fatal(format!("cannot find {}", programs.join(", ")), fix)
    }));
    let is_hidden = |path: &PathBuf| HIDDEN.iter().any(|dir| path.starts_with(format!("/{dir}")));
    problems.extend(programs_found().into_iter().map(|(_, path)| path).filter(is_hidden).map(
        |path| {
            let what =
                format!("nodes cannot run {}, because they have their own /run", path.display());
            Problem::fatal(what, "install it in another directory")
        },
    ));
    let disk = state_dir.ancestors().find_map(|dir| statfs::statfs(dir).ok());
    let fault = if disk.is_some_and(|disk| REMOTE_FILE_SYSTEMS.contains(&disk.filesystem_type())) {
        Some("a network or FUSE file system, which cannot hold containers")
    } else {
        Requirement::ExecutableDataDir.test(&needs).is_err().then_some("a noexec mount")
    };
    let (dir, fix) = (
        state_dir.display(),
        "set XDG_STATE_HOME to a directory on a local disk, such as /var/tmp/$USER",
    );
    problems.extend(fault.map(|fault| Problem::fatal(format!("{dir} is on {fault}"), fix)));
    if disk.is_some_and(|disk| disk.filesystem_type() == OVERLAYFS_SUPER_MAGIC) {
        let what =
            format!("{dir} is on overlayfs, so each container copies its image, which is slow");
        problems.push(Problem::warning(what, "set XDG_STATE_HOME to a directory on a volume"));
    }
    // Another user's nodes are in a user namespace, where they do without the module.
    if geteuid().is_root() {
        load_br_netfilter();
        if let Err(unmet) = Requirement::BrNetfilter.test(&needs) {
            problems.push(Problem::warning(unmet.requirement.effect(), unmet.fix));
        }
    }
    problems
}

/// The program's path, without symbolic links.
pub fn find(program: &str) -> Option<PathBuf> {
    find_program(program)?.canonicalize().ok()
}

pub fn is_installed(program: &str) -> bool {
    find(program).is_some()
}

/// The programs that every node runs, with their paths.
pub fn programs_found() -> Vec<(&'static str, PathBuf)> {
    let programs = PROGRAMS.into_iter().filter_map(Requirement::program);
    programs.filter_map(|(program, _)| Some((program, find(program)?))).collect()
}

/// The message for a namespace that could not be created.
pub fn forbidden() -> String {
    let is = |key: &str, value: &str| {
        fs::read_to_string(format!("/proc/sys/{key}")).is_ok_and(|found| found.trim() == value)
    };
    let fix = if is("user/max_user_namespaces", "0") {
        "run `sudo sysctl user.max_user_namespaces=16384`"
    } else if is("kernel/unprivileged_userns_clone", "0") {
        "run `sudo sysctl kernel.unprivileged_userns_clone=1`"
    } else if is("kernel/apparmor_restrict_unprivileged_userns", "1") {
        "use /usr/bin/skiff from the package, or load deploy/package/apparmor with this binary's path"
    } else {
        "a container must be privileged, and the sysctls user.max_*_namespaces must be high enough"
    };
    format!("the kernel forbids new namespaces ({fix})")
}
