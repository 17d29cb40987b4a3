//! Offers the built-in pod network at `/etc/cni/net.d` and `/opt/cni/bin`, where the installers of Multus and of service
//! meshes look for it. The host is changed only after a pod has mounted the first directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::mount::{MntFlags, umount2};
use parking_lot::Mutex;
use skiff_host::file::{self, Survives};
use skiff_host::mounts;

pub const STANDARD_CONF_DIR: &str = "/etc/cni/net.d";
const STANDARD_BIN_DIR: &str = "/opt/cni/bin";

/// Several pods may start at once.
static SHARING: Mutex<()> = Mutex::new(());

/// The files of the built-in pod network.
#[derive(Debug, Clone)]
pub struct CniDirs {
    pub conf_dir: PathBuf,
    pub plugin: PathBuf,
}

impl CniDirs {
    /// Mounts the configuration at the standard path, unless that has another program's files. Redirecting the pod's
    /// volume would not be enough: installers leave files there that their plugins then open on the host.
    pub fn share(&self) {
        if let Err(error) = self.try_share() {
            tracing::warn!(
                "cannot offer the CNI configuration in {STANDARD_CONF_DIR}, so the node ignores plugins that are \
                 installed there; point their installers to {}: {error}",
                self.conf_dir.display()
            );
        }
    }

    fn try_share(&self) -> io::Result<()> {
        let (_sharing, standard) = (SHARING.lock(), Path::new(STANDARD_CONF_DIR));
        if !mounts::is_same(standard, &self.conf_dir) {
            if fs::read_dir(standard).is_ok_and(|mut entries| entries.next().is_some()) {
                return Err(io::Error::other("the directory has files of another program"));
            }
            mounts::bind_private(&self.conf_dir, standard)?;
        }
        if self.script_path().exists() {
            return Ok(());
        }
        fs::create_dir_all(STANDARD_BIN_DIR)?;
        file::replace(&self.script_path(), self.script().as_bytes(), 0o755, Survives::PowerCut)
    }

    /// True if `share` has succeeded, also before a reboot.
    pub fn was_shared(&self) -> bool {
        fs::read(self.script_path()).is_ok_and(|found| found == self.script().as_bytes())
    }

    /// Undoes `share`.
    pub fn remove(&self) -> io::Result<()> {
        let standard = Path::new(STANDARD_CONF_DIR);
        if !self.was_shared() {
            return Ok(());
        }
        if mounts::is_mounted(standard) && mounts::is_same(standard, &self.conf_dir) {
            umount2(standard, MntFlags::MNT_DETACH)?;
        }
        fs::remove_file(self.script_path())
    }

    fn script_path(&self) -> PathBuf {
        Path::new(STANDARD_BIN_DIR).join(self.plugin.file_name().unwrap_or_default())
    }

    /// A symbolic link would not do. Multus's daemon looks for the file in its container, and then runs it on the host.
    /// Without `chrootDir`, it runs the file in its container, which has the host's PID namespace.
    fn script(&self) -> String {
        let path = self.plugin.to_string_lossy().replace('\'', r"'\''");
        format!("#!/bin/sh\n[ -e '{path}' ] || exec chroot /proc/1/root '{path}'\nexec '{path}'\n")
    }
}
