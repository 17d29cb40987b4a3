//! What a host needs for local clusters.

use std::ffi::OsString;
use std::path::Path;
use std::{env, fmt, fs};

use nix::sys::statfs::{self, FUSE_SUPER_MAGIC, FsType, NFS_SUPER_MAGIC};
use nix::sys::statvfs::FsFlags;
use nix::unistd::{User, geteuid};
use serde::{Deserialize, Serialize};

/// The subordinate IDs that a cluster uses. Images commonly use IDs up to 65535.
pub const IDS: u64 = 65_536;
/// Programs, with their Debian packages.
const PROGRAMS: [(&str, &str); 3] =
    [("containerd", "containerd"), ("runc", "runc"), ("nft", "nftables")];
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
    let missing = PROGRAMS.into_iter().filter(|(program, _)| !is_installed(program));
    let (programs, packages): (Vec<_>, Vec<_>) = missing.unzip();
    let mut problems = Vec::from_iter((!programs.is_empty()).then(|| {
        let fix = format!("run `sudo apt-get install {}`", packages.join(" "));
        Problem::fatal(format!("cannot find {}", programs.join(", ")), fix)
    }));
    let disk = state_dir.ancestors().find_map(|dir| statfs::statfs(dir).ok());
    let fault = disk.and_then(|disk| match REMOTE_FILE_SYSTEMS.contains(&disk.filesystem_type()) {
        true => Some("a network or FUSE file system, which cannot hold containers"),
        false => disk.flags().contains(FsFlags::ST_NOEXEC).then_some("a noexec mount"),
    });
    problems.extend(fault.map(|fault| {
        let fix = "set XDG_STATE_HOME to a directory on a local disk, such as /var/tmp/$USER";
        Problem::fatal(format!("{} is on {fault}", state_dir.display()), fix)
    }));
    match geteuid().is_root() {
        true => skiff_proxy::kernel::sysctl::load_br_netfilter(),
        false => problems.extend(subordinate_ids().err()),
    }
    if !skiff_proxy::kernel::sysctl::has_br_netfilter() {
        let what = "Services and NetworkPolicies do not work between pods on the same node";
        problems.push(Problem::warning(what, "run `sudo modprobe br_netfilter`"));
    }
    problems
}

/// PATH, with the directories that only root usually has.
pub fn search_path() -> OsString {
    let mut path = env::var_os("PATH").unwrap_or_else(|| "/usr/bin".into());
    path.push(":/usr/local/sbin:/usr/sbin:/sbin");
    path
}

pub fn is_installed(program: &str) -> bool {
    env::split_paths(&search_path()).any(|dir| dir.join(program).is_file())
}

/// True if containers can run as other users than root.
pub fn has_many_ids() -> bool {
    geteuid().is_root() || subordinate_ids().is_ok()
}

/// The first subordinate user ID and group ID.
pub fn subordinate_ids() -> Result<[u64; 2], Problem> {
    const LIMITED: &str = "without subordinate IDs, images that run as another user than root or \
        contain files of other owners do not run, which includes Debian's, Ubuntu's and Alpine's";
    let uid = geteuid().to_string();
    let name = User::from_uid(geteuid()).ok().flatten().map_or(uid.clone(), |user| user.name);
    let files = ["/etc/subuid", "/etc/subgid"].map(|file| fs::read(file).unwrap_or_default());
    let files = files.each_ref().map(|bytes| String::from_utf8_lossy(bytes));
    let ends = files.iter().flat_map(|text| ranges(text)).map(|(_, first, count)| first + count);
    let free = ends.fold(100_000, u64::max);
    let range = format!("{free}-{}", free + IDS - 1);
    let add = format!("run `sudo usermod --add-subuids {range} --add-subgids {range} {name}`");
    let first = |text: &str| {
        let own = Vec::from_iter(ranges(text).filter(|range| range.0 == name || range.0 == uid));
        match (own.iter().find(|range| range.2 >= IDS), own.first()) {
            (Some((_, first, _)), _) => Ok(*first),
            (None, Some((.., count))) => Err(Problem::fatal(
                format!("{name} has {count} subordinate IDs, but a cluster needs {IDS}"),
                &add,
            )),
            (None, None) => Err(Problem::warning(LIMITED, &add)),
        }
    };
    let ids = [first(&files[0])?, first(&files[1])?];
    let missing = || Problem::warning(LIMITED, "run `sudo apt-get install uidmap`");
    (is_installed("newuidmap") && is_installed("newgidmap")).then_some(ids).ok_or_else(missing)
}

/// The valid lines of `/etc/subuid`: the owner, the first ID and the count.
fn ranges(text: &str) -> impl Iterator<Item = (&str, u64, u64)> {
    text.lines().filter_map(|line| {
        let (owner, range) = line.split_once(':')?;
        let (first, count) = range.split_once(':')?;
        Some((owner, first.parse::<u32>().ok()?.into(), count.parse::<u32>().ok()?.into()))
    })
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
