//! Logs in to targets with `iscsiadm`, and finds their disks in sysfs.
//!
//! Each target gets its own copy of the volume's iSCSI interface. The copy's name identifies our
//! sessions, so the host's own sessions are never used or ended.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use skiff_host::program::Program;
use skiff_proto::model::IscsiVolume;

use super::records::{self, Hidden};
use crate::volume::csi::StagingLock;
use crate::volume::error::{DiskError, IscsiError};
use crate::volume::{children, disk};

/// A pod must not be able to name a virtual file system, such as the host's `proc`.
const FILE_SYSTEMS: &str =
    "ext2 ext3 ext4 xfs btrfs f2fs gfs2 ocfs2 vfat exfat ntfs ntfs3 iso9660 udf squashfs erofs";
const MAX_VALUE_BYTES: usize = 255;
/// `iscsiadm` waits for iscsid without a limit. By default, iscsid retries a login for two minutes.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

pub type Secret = HashMap<String, String>;
type Settings<'a> = Vec<(String, &'a str)>;
type Result<T = ()> = std::result::Result<T, IscsiError>;

#[derive(Serialize, Deserialize)]
pub struct Lun {
    pub iqn: String,
    pub number: u8,
    pub interface: String,
    pub portals: Vec<String>,
}

impl Lun {
    /// Validates the fields, which become arguments, file names and lines in open-iscsi's database.
    pub fn new(volume: &IscsiVolume) -> Result<Self> {
        let IscsiVolume { iqn, iscsi_interface, initiator_name, fs_type, lun, .. } = volume;
        let portals = volume.portals.iter().chain([&volume.target_portal]);
        let names = [("iqn", iqn), ("iscsiInterface", iscsi_interface)].into_iter();
        let names = names.chain(initiator_name.iter().map(|name| ("initiatorName", name)));
        for (field, value) in names.chain(portals.clone().map(|portal| ("portal", portal))) {
            let is_valid = (1..=MAX_VALUE_BYTES).contains(&value.len())
                && !value.starts_with(['-', '.', ':'])
                && value.chars().all(|c| c.is_alphanumeric() || "-._:[]%@+".contains(c));
            if !is_valid {
                return Err(IscsiError::Invalid(field, value.clone()));
            }
        }
        if !fs_type.is_empty() && !FILE_SYSTEMS.split(' ').any(|known| known == fs_type) {
            return Err(IscsiError::FsType(fs_type.clone(), FILE_SYSTEMS));
        }
        let number = u8::try_from(*lun).map_err(|_| IscsiError::Invalid("lun", lun.to_string()))?;
        let port = |p: &str| if p.contains(':') && !p.ends_with(']') { "" } else { ":3260" };
        let mut portals: Vec<_> = portals.map(|p| format!("{p}{}", port(p))).collect();
        portals.sort();
        portals.dedup();
        let initiator = initiator_name.as_deref().unwrap_or_default();
        let key = format!("{iqn} {iscsi_interface} {initiator} {}", portals.join(" "));
        let interface = format!("skiff-{}", HEXLOWER.encode(&Sha256::digest(key)[..8]));
        Ok(Self { iqn: iqn.clone(), number, interface, portals })
    }

    /// Returns the LUN's block device. One working portal is enough.
    pub fn connect(&self, volume: &IscsiVolume, secret: &Secret) -> Result<PathBuf> {
        let discovery = chap(volume.chap_auth_discovery, "discovery.sendtargets", secret)?;
        let session = chap(volume.chap_auth_session, "node.session", secret)?;
        if let Some(device) = self.device() {
            return Ok(device);
        }
        if self.sessions().count() == 0 {
            self.create_interface(volume)?;
        }
        let mut failure = IscsiError::NoLun(self.number, self.iqn.clone());
        if self.sessions().count() < self.portals.len() {
            for portal in &self.portals {
                if let Err(why) = self.log_in(portal, &discovery, &session) {
                    tracing::warn!(portal, iqn = self.iqn, "iSCSI login failed: {why}");
                    failure = why;
                }
            }
        }
        for host in self.sessions().flat_map(|session| list(session.join("device/../scsi_host"))) {
            fs::write(host.join("scan"), format!("- - {}", self.number))?;
        }
        // The kernel and multipathd create their devices in the background.
        wait_until(|| match self.scsi_devices().count() {
            0 => true,
            1 => self.device().is_some_and(|device| File::open(device).is_ok()),
            _ => self.multipath_device().is_some(),
        });
        self.device().ok_or(failure)
    }

    fn create_interface(&self, volume: &IscsiVolume) -> Result {
        let original = iscsiadm(&["-m", "iface", "-I", &volume.iscsi_interface], &["-o", "show"])?;
        let settings = original.lines().filter_map(|line| line.split_once(" = "));
        let settings = settings
            .filter(|&(key, value)| key != "iface.iscsi_ifacename" && value != "<empty>")
            .chain(volume.initiator_name.as_deref().map(|name| ("iface.initiatorname", name)));
        let copy = ["-m", "iface", "-I", &self.interface];
        iscsiadm(&copy, &["-o", "new"])?;
        update(&copy, &settings.collect::<Vec<_>>())
    }

    fn log_in(&self, portal: &str, discovery: &Settings<'_>, session: &Settings<'_>) -> Result {
        // All targets of a portal share its discovery record.
        let _lock = StagingLock::acquire(Path::new("portal").join(portal));
        let record = ["-m", "discoverydb", "-t", "st", "-p", portal, "-I", &self.interface];
        iscsiadm(&record, &["-o", "new"])?;
        set_credentials(&record, discovery)?;
        // Without `-o new`, discovery deletes the node records of other interfaces.
        iscsiadm(&record, &["--discover", "-o", "new"])?;
        // The host must not log in at boot, or see the LUNs that other nodes use.
        let manual = [("node.startup", "manual"), ("node.session.scan", "manual")];
        update(&["-m", "node", "-I", &self.interface], &manual)?;
        let node = ["-m", "node", "-I", &self.interface, "-T", &self.iqn, "-p", portal];
        iscsiadm(&node, &[]).map_err(|_| IscsiError::NoTarget(self.iqn.clone(), portal.into()))?;
        set_credentials(&node, session)?;
        iscsiadm(&node, &["--login"]).map(drop)
    }

    /// Removes the LUN's devices. Fails while any mount namespace still has the LUN mounted.
    pub fn remove(&self) -> Result {
        if let Some(device) = self.device() {
            let open = || File::options().read(true).custom_flags(libc::O_EXCL).open(&device);
            if !wait_until(|| !open().is_err_and(|why| why.raw_os_error() == Some(libc::EBUSY))) {
                return Err(IscsiError::Busy(device));
            }
        }
        if let Some(device) = self.multipath_device() {
            disk::run(
                Program::new("multipath", [Path::new("-f"), device.as_ref()]),
                COMMAND_TIMEOUT,
            )?;
        }
        Ok(self.scsi_devices().try_for_each(|device| fs::write(device.join("delete"), "1"))?)
    }

    /// Ends the sessions, and deletes the interface with its node records and their credentials.
    pub fn log_out(&self) -> Result {
        if self.sessions().count() > 0 {
            iscsiadm(&["-m", "node", "-I", &self.interface, "-T", &self.iqn], &["--logout"])?;
        }
        // Setup may have failed before it created the interface.
        if let Err(why) = iscsiadm(&["-m", "iface", "-I", &self.interface], &["-o", "delete"]) {
            tracing::warn!(
                interface = self.interface,
                "failed to delete an iSCSI interface: {why}"
            );
        }
        Ok(())
    }

    pub fn device(&self) -> Option<PathBuf> {
        self.multipath_device().or_else(|| device_file(&self.disks().min()?))
    }

    fn multipath_device(&self) -> Option<PathBuf> {
        let mut holders = self.disks().flat_map(|disk| list(disk.join("holders")));
        device_file(&holders.find(|holder| attribute(holder, "dm/uuid").starts_with("mpath-"))?)
    }

    fn disks(&self) -> impl Iterator<Item = PathBuf> {
        self.scsi_devices().flat_map(|device| list(device.join("block")))
    }

    /// `sessionN/device/targetH:C:T/H:C:T:LUN`, for each session.
    fn scsi_devices(&self) -> impl Iterator<Item = PathBuf> {
        let targets = self.sessions().flat_map(|session| list(session.join("device")));
        let devices = targets.filter_map(|target| {
            let address = target.file_name()?.to_str()?.strip_prefix("target")?;
            Some(target.join(format!("{address}:{}", self.number)))
        });
        devices.filter(|device| device.exists())
    }

    fn sessions(&self) -> impl Iterator<Item = PathBuf> {
        list("/sys/class/iscsi_session".into()).filter(|session| {
            attribute(session, "ifacename") == self.interface
                && attribute(session, "targetname") == self.iqn
        })
    }
}

/// The Secret's keys are open-iscsi's setting names. Those that end in `_in` are for mutual CHAP.
fn chap<'a>(is_enabled: bool, prefix: &str, secret: &'a Secret) -> Result<Settings<'a>> {
    if !is_enabled {
        return Ok(Vec::new());
    }
    let mut settings = vec![(format!("{prefix}.auth.authmethod"), "CHAP")];
    for name in ["username", "password", "username_in", "password_in"] {
        let key = format!("{prefix}.auth.{name}");
        let value = secret.get(&key).map_or("", |value| value.trim());
        let is_missing = value.is_empty() && !name.ends_with("_in");
        if is_missing || value.len() > MAX_VALUE_BYTES || value.contains(char::is_control) {
            return Err(IscsiError::Credential(key));
        }
        settings.push((key, value));
    }
    Ok(settings)
}

/// Like `update`, but keeps the values out of the arguments of `iscsiadm`.
fn set_credentials(record: &[&str], settings: &Settings<'_>) -> Result {
    let (credentials, mut public): (Settings<'_>, Settings<'_>) = settings
        .iter()
        .cloned()
        .partition(|(key, value)| !key.ends_with(".authmethod") && !value.is_empty());
    let hidden = credentials.iter().map(|(_, value)| Hidden::new(value));
    let hidden = hidden.collect::<std::io::Result<Vec<_>>>()?;
    for ((key, _), hidden) in credentials.iter().zip(&hidden) {
        public.push((key.clone(), &hidden.placeholder));
    }
    update(record, &public)?;
    if hidden.is_empty() || records::fill_in(&hidden)? {
        return Ok(());
    }
    tracing::warn!(
        "open-iscsi's database is not in /etc/iscsi or /var/lib/iscsi, so iscsiadm gets the CHAP credentials as \
         arguments, which other users of this host can read"
    );
    update(record, &credentials)
}

fn update(record: &[&str], settings: &[(impl AsRef<str>, &str)]) -> Result {
    if settings.is_empty() {
        return Ok(());
    }
    let pairs = settings.iter().flat_map(|(key, value)| ["-n", key.as_ref(), "-v", *value]);
    let action: Vec<_> = ["-o", "update"].into_iter().chain(pairs).collect();
    // The error output can repeat a password.
    iscsiadm(record, &action).map(drop).map_err(|_| IscsiError::Update(record.join(" ")))
}

fn iscsiadm(record: &[&str], action: &[&str]) -> Result<String> {
    let output = disk::run(Program::new("iscsiadm", [record, action].concat()), COMMAND_TIMEOUT);
    output.map_err(|why| match why {
        DiskError::Start { why, .. } => IscsiError::NoIscsiadm(why),
        other => other.into(),
    })
}

/// Returns false after ten seconds.
fn wait_until(is_done: impl Fn() -> bool) -> bool {
    let start = Instant::now();
    while !is_done() {
        if start.elapsed() > Duration::from_secs(10) {
            return false;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    true
}

fn list(dir: PathBuf) -> impl Iterator<Item = PathBuf> {
    children(&dir).into_iter().flatten()
}

fn attribute(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap_or_default().trim().to_owned()
}

fn device_file(sysfs: &Path) -> Option<PathBuf> {
    Some(Path::new("/dev").join(sysfs.file_name()?))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn invalid_fields_and_credentials_are_rejected() {
        let lun = |field: &str, value: Value| {
            let mut volume =
                json!({"targetPortal": "a", "iqn": "iqn.a:b", "lun": 0, "iscsiInterface": "i"});
            volume[field] = value;
            Lun::new(&serde_json::from_value(volume).expect("a volume"))
        };
        let valid = lun("portals", json!(["[::1]", "a:3260", "b:1"])).expect("is valid");
        assert_eq!(valid.portals, ["[::1]:3260", "a:3260", "b:1"]);
        for field in ["targetPortal", "iqn", "iscsiInterface", "initiatorName", "fsType"] {
            for value in ["--help", "..", "a/b", "a\nb"] {
                assert!(lun(field, json!(value)).is_err(), "{field}: {value:?}");
            }
        }
        assert!(lun("fsType", json!("proc")).is_err() && lun("lun", json!(256)).is_err());
        for value in ["", "two\nlines"] {
            let secret = [("a.auth.username".to_owned(), value.to_owned())].into();
            let why = chap(true, "a", &secret).expect_err("is invalid").to_string();
            assert!(why.contains("a.auth.username") && !why.contains("two"), "{why}");
        }
    }
}
