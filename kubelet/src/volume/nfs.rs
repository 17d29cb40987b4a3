//! nfs volumes, of a pod or behind a claim. The kernel mounts them; the node needs no other program.
//! A server that does not answer keeps one thread waiting, and the volumes that it serves.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use parking_lot::{Mutex, MutexGuard};
use skiff_host::mounts::MountTable;
use skiff_host::tree;
use skiff_proto::model::NfsVolume;
use skiff_volume::directory::make_dir;

use super::error::MountError;
use super::plugin::{Mounted, Plugin, Request, Spec};

const PORT: u16 = 2049;
/// Longer than a server takes that has just been started.
const MOUNT_PATIENCE: Duration = Duration::from_secs(30);
const UNMOUNT_PATIENCE: Duration = Duration::from_secs(2);
/// The order in which `mount.nfs` tries them.
const VERSIONS: [&str; 4] = ["4.2", "4.1", "4.0", "3"];

pub struct Nfs;

fn source<'a>(spec: &Spec<'a>) -> Option<&'a NfsVolume> {
    match spec.persistent {
        Some(persistent) => persistent.spec.nfs.as_ref(),
        None => spec.volume.nfs.as_ref(),
    }
}

impl Plugin for Nfs {
    fn name(&self) -> &'static str {
        "kubernetes.io/nfs"
    }

    fn supports(&self, spec: &Spec<'_>) -> bool {
        source(spec).is_some()
    }

    fn set_up(&self, request: &Request<'_>) -> Result<Mounted, MountError> {
        let volume = source(&request.spec).ok_or(MountError::NoPlugin)?.clone();
        let given = request.spec.persistent.map_or(&[][..], |v| v.spec.mount_options.as_slice());
        let options = Options::parse(given, volume.read_only);
        make_dir(&request.dir, 0o750, None)?;
        let silent = MountError::Silent(volume.server.clone());
        let target = request.dir.clone();
        let work = move || mount_volume(&volume.server, &volume.path, &options, &target);
        let mounted = in_time(&request.dir, MOUNT_PATIENCE, work);
        mounted
            .map_err(MountError::io("start a thread to mount", &request.dir))?
            .ok_or(silent)??;
        Ok(Mounted::at(&request.dir))
    }

    /// Asks the kernel, not the server, which may be gone.
    fn reconstruct(&self, request: &Request<'_>) -> Option<Mounted> {
        let mounts = MountTable::read().ok()?;
        mounts.has(&request.dir).then(|| Mounted::at(&request.dir))
    }

    /// Never with what is in it: that is on the server.
    fn tear_down(&self, dir: &Path, mounts: &MountTable) -> io::Result<()> {
        if mounts.has(dir) {
            let (mounts, below) = (mounts.clone(), dir.to_owned());
            // The folder is free at once. The kernel may go on waiting for the server, with what is not
            // written yet.
            let unmounted = in_time(dir, UNMOUNT_PATIENCE, move || mounts.unmount_below(&below))?;
            unmounted.unwrap_or(Ok(()))?;
        }
        match fs::remove_dir(dir) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => Err(why),
            _ => Ok(()),
        }
    }
}

/// Removes all that is in a share, which is mounted at `dir` meanwhile. Blocking.
pub fn empty(share: &NfsVolume, options: &[String], dir: &Path) -> io::Result<()> {
    let (share, options, at) = (share.clone(), Options::parse(options, false), dir.to_owned());
    let silent = MountError::Silent(share.server.clone());
    fs::create_dir_all(dir)?;
    let work = move || {
        // Of somebody who was killed.
        MountTable::read()?.unmount_below(&at)?;
        mount_volume(&share.server, &share.path, &options, &at).map_err(io::Error::other)?;
        let emptied = tree::empty(&at);
        MountTable::read()?.unmount_below(&at)?;
        emptied
    };
    in_time(dir, MOUNT_PATIENCE, work)?.unwrap_or_else(|| Err(io::Error::other(silent)))?;
    fs::remove_dir(dir)
}

/// What `mountOptions` say, as far as it is the kernel's business.
#[derive(Debug, PartialEq)]
struct Options {
    flags: MsFlags,
    version: Option<String>,
    /// Handed on as they are.
    others: Vec<String>,
}

impl Options {
    fn parse(given: &[String], read_only: bool) -> Self {
        let mut options = Self { flags: MsFlags::empty(), version: None, others: Vec::new() };
        options.flags.set(MsFlags::MS_RDONLY, read_only);
        for option in given.iter().flat_map(|some| some.split(',')).map(str::trim) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            if let Some((flag, is_set)) = flag(name) {
                // A volume that is for reading stays so.
                let stays = flag == MsFlags::MS_RDONLY && read_only;
                options.flags.set(flag, is_set || stays);
            } else if matches!(name, "vers" | "nfsvers") {
                options.version = Some(value.to_owned());
            } else if !is_of_mount(name) {
                options.others.push(option.to_owned());
            }
        }
        options
    }

    /// The text that the kernel gets.
    fn data(&self, version: &str, address: IpAddr) -> String {
        let mut all = vec![format!("vers={version}"), format!("addr={address}")];
        all.extend(self.others.iter().cloned());
        let is_said = |name: &str| self.others.iter().any(|option| option == name);
        // Locks of version 3 need a daemon, which a node does not have unless somebody asks for it.
        if version == "3" && !is_said("lock") && !is_said("nolock") {
            all.push("nolock".to_owned());
        }
        all.join(",")
    }
}

/// The options of every file system, and whether they set a flag or clear it.
fn flag(name: &str) -> Option<(MsFlags, bool)> {
    Some(match name {
        "ro" => (MsFlags::MS_RDONLY, true),
        "rw" => (MsFlags::MS_RDONLY, false),
        "nosuid" => (MsFlags::MS_NOSUID, true),
        "suid" => (MsFlags::MS_NOSUID, false),
        "nodev" => (MsFlags::MS_NODEV, true),
        "dev" => (MsFlags::MS_NODEV, false),
        "noexec" => (MsFlags::MS_NOEXEC, true),
        "exec" => (MsFlags::MS_NOEXEC, false),
        "sync" => (MsFlags::MS_SYNCHRONOUS, true),
        "async" => (MsFlags::MS_SYNCHRONOUS, false),
        "noatime" => (MsFlags::MS_NOATIME, true),
        "atime" => (MsFlags::MS_NOATIME, false),
        "nodiratime" => (MsFlags::MS_NODIRATIME, true),
        "diratime" => (MsFlags::MS_NODIRATIME, false),
        "relatime" => (MsFlags::MS_RELATIME, true),
        "norelatime" => (MsFlags::MS_RELATIME, false),
        "strictatime" => (MsFlags::MS_STRICTATIME, true),
        _ => return None,
    })
}

/// Those that tell the program `mount` how to go about it.
fn is_of_mount(name: &str) -> bool {
    matches!(
        name,
        "" | "defaults" | "auto" | "noauto" | "nofail" | "_netdev" | "bg" | "fg" | "retry"
    ) || name.starts_with("x-")
}

fn mount_volume(
    server: &str,
    path: &str,
    options: &Options,
    target: &Path,
) -> Result<(), MountError> {
    let bare = server.trim_matches(['[', ']']);
    let shown = if bare.contains(':') { format!("[{bare}]") } else { bare.to_owned() };
    let device = format!("{shown}:{path}");
    let failed = |why| MountError::Nfs { device: device.clone(), why };
    let mut found = (bare, PORT).to_socket_addrs().map_err(failed)?;
    let address = found.next().ok_or_else(|| failed(io::Error::other("no such host")))?.ip();
    let versions: Vec<&str> = match &options.version {
        Some(version) => vec![version.as_str()],
        None => VERSIONS.to_vec(),
    };
    let mut first = None;
    for version in versions {
        // A server of version 4 says so when it has no such path; one of version 3 may have it.
        let skipped = matches!(first, Some(Errno::ENOENT | Errno::EPERM)) && version != "3";
        if skipped {
            continue;
        }
        let data = options.data(version, address);
        let source = Some(device.as_str());
        match mount(source, target, Some("nfs"), options.flags, Some(data.as_str())) {
            Ok(()) => return Ok(()),
            Err(errno) => {
                let is_other_version = matches!(
                    errno,
                    Errno::EPROTONOSUPPORT | Errno::EINVAL | Errno::ENOENT | Errno::EPERM
                );
                first = Some(first.map_or(errno, |earlier| more_telling(earlier, errno)));
                if !is_other_version {
                    break;
                }
            }
        }
    }
    match first {
        Some(Errno::ENODEV) => Err(MountError::NoNfs(device)),
        Some(errno) => Err(failed(errno.into())),
        None => Ok(()),
    }
}

/// Of the errors of two protocol versions, the one to report. That the kernel or the server lacks
/// a version matters only if they have none in common.
fn more_telling(earlier: Errno, later: Errno) -> Errno {
    let is_unsupported = |errno| matches!(errno, Errno::EPROTONOSUPPORT | Errno::EINVAL);
    if is_unsupported(earlier) && !is_unsupported(later) { later } else { earlier }
}

/// The folders on which a thread is mounting or unmounting something. It cannot be called back.
static UNDER_WAY: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

fn under_way() -> MutexGuard<'static, BTreeSet<PathBuf>> {
    UNDER_WAY.lock()
}

struct UnderWay(PathBuf);

impl Drop for UnderWay {
    fn drop(&mut self) {
        under_way().remove(&self.0);
    }
}

/// Does the work on a thread of its own, and waits for it so long; `None`: it is not done yet, or another
/// is still at that folder. What is mounted later is found by the next try; if the folder is gone by
/// then, nothing is mounted.
fn in_time<T: Send + 'static>(
    target: &Path,
    patience: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<Option<T>> {
    if !under_way().insert(target.to_owned()) {
        return Ok(None);
    }
    let (guard, (sender, receiver)) = (UnderWay(target.to_owned()), mpsc::channel());
    std::thread::Builder::new().name("nfs".to_owned()).spawn(move || {
        let done = work();
        drop(guard);
        // Nobody waits any more: the next try sees what has come of it.
        let _ = sender.send(done);
    })?;
    Ok(receiver.recv_timeout(patience).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(given: &[&str], read_only: bool, version: &str, expect: &str) {
        let given: Vec<String> = given.iter().map(|option| (*option).to_owned()).collect();
        let options = Options::parse(&given, read_only);
        let data = options.data(version, [10, 0, 0, 9].into());
        let asked = options.version.as_deref().unwrap_or("any");
        assert_eq!(format!("{asked} {:?} {data}", options.flags), expect);
    }

    #[test]
    fn a_missing_protocol_version_does_not_hide_the_cause() {
        assert_eq!(more_telling(Errno::EPROTONOSUPPORT, Errno::ENOENT), Errno::ENOENT);
        assert_eq!(more_telling(Errno::EINVAL, Errno::EACCES), Errno::EACCES);
        assert_eq!(more_telling(Errno::ENOENT, Errno::ECONNREFUSED), Errno::ENOENT);
        assert_eq!(more_telling(Errno::EINVAL, Errno::EPROTONOSUPPORT), Errno::EINVAL);
    }

    #[test]
    fn options_go_where_they_belong() {
        check(&[], false, "4.2", "any MsFlags(0x0) vers=4.2,addr=10.0.0.9");
        check(&[], false, "3", "any MsFlags(0x0) vers=3,addr=10.0.0.9,nolock");
        check(
            &["hard", "nfsvers=4.1,noatime", "timeo=50", "_netdev", "retry=2"],
            false,
            "4.1",
            "4.1 MsFlags(MS_NOATIME) vers=4.1,addr=10.0.0.9,hard,timeo=50",
        );
        check(&["lock", "rw"], true, "3", "any MsFlags(MS_RDONLY) vers=3,addr=10.0.0.9,lock");
    }

    #[test]
    fn what_hangs_is_begun_once() {
        let target = Path::new("/nowhere/hangs");
        let (sender, receiver) = mpsc::channel::<()>();
        let hangs = move || receiver.recv().is_err();
        assert_eq!(in_time(target, Duration::from_millis(1), hangs).expect("starts"), None);
        assert_eq!(in_time(target, MOUNT_PATIENCE, || 1).expect("starts"), None);
        drop(sender);
        while under_way().contains(target) {
            std::thread::yield_now();
        }
        assert_eq!(in_time(target, MOUNT_PATIENCE, || 1).expect("starts"), Some(1));
    }
}
