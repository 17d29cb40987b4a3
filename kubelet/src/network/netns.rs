//! Network namespaces, pinned by a bind mount so that they live without a process. Made on a thread of its
//! own: a namespace belongs to a thread, and a worker of the async runtime must never leave the host's.

use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{FsType, statfs};
use skiff_host::netns::within;
use skiff_host::rtnetlink::{Cidr, LOOPBACK, Netlink};

use crate::host::thread;
use crate::host::user_namespace::{self, IdRange};

/// `NSFS_MAGIC` of `linux/magic.h`.
const NSFS: FsType = FsType(0x6e73_6673);

pub(super) fn is_pinned(path: &Path) -> bool {
    statfs(path).is_ok_and(|stat| stat.filesystem_type() == NSFS)
}

/// A new namespace with its loopback up. With `ids`, a new user namespace owns it.
pub(super) async fn make(path: &Path, ids: Option<IdRange>) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    let path = path.to_path_buf();
    thread::run("netns", move || make_here(&path, ids)).await?
}

/// The addresses of an interface in a namespace, with their prefix lengths. Omits link-local IPv6.
pub(super) async fn addresses(path: &Path, interface: &'static str) -> io::Result<Vec<String>> {
    let namespace = File::open(path)?;
    let read = move || within(&namespace, || Netlink::open()?.link(interface));
    let all = tokio::task::spawn_blocking(read).await??.into_iter().flat_map(|link| link.addresses);
    let is_global =
        |cidr: &Cidr| !matches!(cidr.addr(), IpAddr::V6(ip) if ip.is_unicast_link_local());
    Ok(all.filter(is_global).map(|cidr| cidr.to_string()).collect())
}

fn make_here(path: &Path, ids: Option<IdRange>) -> io::Result<()> {
    File::create(path)?;
    let pinned = (|| {
        match ids {
            Some(ids) => {
                setns(user_namespace::create_with_network(ids)?, CloneFlags::CLONE_NEWNET)?
            }
            None => unshare(CloneFlags::CLONE_NEWNET)?,
        }
        Netlink::open()?.set_up(LOOPBACK)?;
        let own = format!("/proc/self/task/{}/ns/net", nix::unistd::gettid());
        mount(Some(own.as_str()), path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        Ok(())
    })();
    if pinned.is_err() {
        let _ = std::fs::remove_file(path);
    }
    pinned
}

/// Nothing there is what is wanted. The kernel keeps the namespace as long as a process is in it.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match umount2(path, MntFlags::MNT_DETACH) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
        Err(errno) => return Err(errno.into()),
    }
    match skiff_host::file::remove(path) {
        // A copy of the mount that the unmount did not reach, as after `mount --make-rprivate /`.
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
            let path = path.display();
            tracing::warn!("{path} is also mounted elsewhere, and stays until the next reboot");
            Ok(())
        }
        result => result,
    }
}
