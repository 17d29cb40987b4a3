//! Who holds which address: one small file an address, in host-local's own layout.
//!
//! `DATADIR/NETWORK/10.42.0.5` holds the container id and the interface name; `last_reserved_ip.N` holds where set
//! N goes on; `lock` is held (flock) while anything changes. The layout is upstream's, so that a node may change
//! from one plugin to the other without losing its leases.
//!
//! A lease appears complete or not at all: it is written beside and renamed to its name, under the lock. Nothing is synced to
//! disk, because containers do not outlive a power loss; a file that came back empty from one is nobody's lease.

use std::fs::{self, File};
use std::io::{self, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use skiff_host::file::{self, Survives};

use crate::error::CniError;
use crate::ipam::IpamConf;
use crate::ipam::range::Range;

const LOCK_FILE: &str = "lock";
const LAST_RESERVED: &str = "last_reserved_ip.";

/// A lease is a container's id and a link's name; no more of a file is read into memory.
const MAX_LEASE_BYTES: u64 = 4096;

/// The holder of an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    pub container: String,
    pub ifname: String,
}

impl Holder {
    /// Of a lease that cannot be read: equal to no container's.
    fn unknown() -> Holder {
        Holder { container: String::new(), ifname: String::new() }
    }
}

/// An address given to a container, with the range it came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    pub address: IpAddr,
    pub range: Range,
}

/// The leases of one network, locked for as long as this value lives.
pub struct LeaseStore {
    dir: PathBuf,
    network: String,
    _lock: Flock<File>,
}

impl LeaseStore {
    /// Opens and locks, creating the folder when it is missing.
    pub fn open(data_dir: &Path, network: &str) -> Result<LeaseStore, CniError> {
        let dir = data_dir.join(network);
        fs::create_dir_all(&dir).map_err(failed("create the lease directory", &dir))?;
        LeaseStore::lock(dir, network)
    }

    /// Opens and locks if there ever was a lease. Every lease is written under the lock, so without the lock's file
    /// there is none; making it here could fail for ever on a full disk.
    pub fn open_existing(data_dir: &Path, network: &str) -> Result<Option<LeaseStore>, CniError> {
        let dir = data_dir.join(network);
        if !dir.join(LOCK_FILE).exists() {
            return Ok(None);
        }
        LeaseStore::lock(dir, network).map(Some)
    }

    fn lock(dir: PathBuf, network: &str) -> Result<LeaseStore, CniError> {
        let path = dir.join(LOCK_FILE);
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(failed("open the lease lock", &path))?;
        let lock = Flock::lock(file, FlockArg::LockExclusive)
            .map_err(|(_, errno)| failed("lock the leases with", &path)(io::Error::from(errno)))?;
        Ok(LeaseStore { dir, network: network.to_owned(), _lock: lock })
    }

    /// Every lease of the network, sorted by address.
    pub fn leases(&self) -> Result<Vec<(IpAddr, Holder)>, CniError> {
        let entries = fs::read_dir(&self.dir).map_err(failed("list the leases in", &self.dir))?;
        let mut leases = Vec::new();
        for entry in entries {
            let entry = entry.map_err(failed("list the leases in", &self.dir))?;
            let Some(address) = entry.file_name().to_str().and_then(|name| name.parse().ok())
            else {
                continue;
            };
            match self.holder(address) {
                Ok(None) => {}
                Ok(Some(holder)) => leases.push((address, holder)),
                // What cannot be read (a folder of that name) is nobody's to give or to free; the rest goes on.
                Err(_) => leases.push((address, Holder::unknown())),
            }
        }
        leases.sort_by_key(|(address, _)| *address);
        Ok(leases)
    }

    /// Who holds an address. An empty file is what a power loss left behind: nobody.
    pub fn holder(&self, address: IpAddr) -> Result<Option<Holder>, CniError> {
        let path = self.path(address);
        let mut bytes = Vec::new();
        let read =
            File::open(&path).and_then(|file| file.take(MAX_LEASE_BYTES).read_to_end(&mut bytes));
        match read {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed("read the lease", &path)(error)),
        }
        let text = String::from_utf8_lossy(&bytes);
        let mut lines = text.lines().map(str::trim);
        let container = lines.next().unwrap_or_default().to_owned();
        let ifname = lines.next().unwrap_or_default().to_owned();
        Ok((!container.is_empty()).then_some(Holder { container, ifname }))
    }

    /// One address from every set, or none at all.
    pub fn allocate(&self, conf: &IpamConf, holder: &Holder) -> Result<Vec<Lease>, CniError> {
        let held = self.leases()?;
        if let Some((address, _)) = held.iter().find(|(_, theirs)| theirs == holder) {
            return Err(CniError::Conflict(format!(
                "{address} is already allocated to interface {} of container {} in network {}; run DEL first",
                holder.ifname, holder.container, self.network
            )));
        }
        let allocated: Result<Vec<Lease>, CniError> = (0..conf.sets.len())
            .map(|index| self.allocate_in(conf, index, holder, &held))
            .collect();
        if allocated.is_err() {
            // What was written before the failure, in this set or an earlier one.
            self.release(holder)?;
        }
        allocated
    }

    fn allocate_in(
        &self,
        conf: &IpamConf,
        index: usize,
        holder: &Holder,
        held: &[(IpAddr, Holder)],
    ) -> Result<Lease, CniError> {
        let set = &conf.sets[index];
        let holder_of = |address: IpAddr| {
            let at = held.binary_search_by_key(&address, |(theirs, _)| *theirs).ok()?;
            Some(&held[at].1)
        };
        let requested = conf.requested.iter().copied().find(|address| set.contains(*address));
        let found = match requested {
            Some(address) => match holder_of(address) {
                Some(theirs) => return Err(self.taken(address, theirs)),
                None => set.range_of(address).map(|range| (address, range)),
            },
            None => set.next_free(self.last_reserved(index), |a| holder_of(a).is_some()),
        };
        let Some((address, range)) = found else {
            let ranges = set.to_string();
            return Err(CniError::Exhausted { network: self.network.clone(), ranges });
        };
        self.write(address, holder)?;
        self.set_last_reserved(index, address)?;
        Ok(Lease { address, range: range.clone() })
    }

    /// Waiting does not help who asks for one address: its holder is named instead.
    fn taken(&self, address: IpAddr, theirs: &Holder) -> CniError {
        let network = &self.network;
        let owner = match theirs.container.as_str() {
            "" => format!("an unreadable lease, {}", self.path(address).display()),
            container => format!("interface {} of container {container}", theirs.ifname),
        };
        CniError::Conflict(format!(
            "requested address {address} of network {network} is taken by {owner}; request a different address"
        ))
    }

    /// Returns which of the addresses on the holder's interface is its lease. If none is, it gets the first one whose
    /// file is missing or truncated. A container may have added addresses itself, so another's lease is never taken.
    pub fn restore(&self, found: &[IpAddr], holder: &Holder) -> Result<Option<IpAddr>, CniError> {
        let mut lost = None;
        for &address in found {
            let theirs = self.holder(address)?.unwrap_or_else(Holder::unknown);
            if theirs == *holder {
                return Ok(Some(address));
            }
            let is_truncated = match theirs.ifname.is_empty() {
                true => holder.container.starts_with(&theirs.container),
                false => theirs.container == holder.container,
            };
            lost = lost.or(is_truncated.then_some(address));
        }
        lost.map(|address| self.write(address, holder).map(|()| address)).transpose()
    }

    /// Frees what the holder has; nothing is fine too. Returns what was freed.
    pub fn release(&self, holder: &Holder) -> Result<Vec<IpAddr>, CniError> {
        let leases = self.leases()?;
        let mut freed = self.free(&leases, |theirs| theirs == holder)?;
        if freed.is_empty() && !holder.container.is_empty() {
            // An older plugin wrote the container alone.
            let alone = Holder { container: holder.container.clone(), ifname: String::new() };
            freed = self.free(&leases, |theirs| *theirs == alone)?;
        }
        Ok(freed)
    }

    fn free(
        &self,
        leases: &[(IpAddr, Holder)],
        whose: impl Fn(&Holder) -> bool,
    ) -> Result<Vec<IpAddr>, CniError> {
        let mut freed = Vec::new();
        for (address, _) in leases.iter().filter(|(_, theirs)| whose(theirs)) {
            self.remove(*address)?;
            freed.push(*address);
        }
        Ok(freed)
    }

    /// Forgets the whole network: every lease, and the folder.
    pub fn destroy(self) -> Result<(), CniError> {
        remove_folder(&self.dir)
    }

    fn path(&self, address: IpAddr) -> PathBuf {
        self.dir.join(address.to_string())
    }

    fn write(&self, address: IpAddr, holder: &Holder) -> Result<(), CniError> {
        let path = self.path(address);
        let text = format!("{}\r\n{}", holder.container, holder.ifname);
        file::replace(&path, text.as_bytes(), 0o644, Survives::Restart)
            .map_err(failed("write the lease", &path))
    }

    fn remove(&self, address: IpAddr) -> Result<(), CniError> {
        let path = self.path(address);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(failed("remove the lease", &path)(error))
            }
            _ => Ok(()),
        }
    }

    fn last_reserved(&self, set: usize) -> Option<IpAddr> {
        let text = fs::read_to_string(self.dir.join(format!("{LAST_RESERVED}{set}"))).ok()?;
        text.trim().parse().ok()
    }

    fn set_last_reserved(&self, set: usize, address: IpAddr) -> Result<(), CniError> {
        let path = self.dir.join(format!("{LAST_RESERVED}{set}"));
        fs::write(&path, address.to_string()).map_err(failed("write", &path))
    }
}

/// Forgets a network that has no leases.
pub fn destroy(data_dir: &Path, network: &str) -> Result<(), CniError> {
    remove_folder(&data_dir.join(network))
}

fn remove_folder(dir: &Path) -> Result<(), CniError> {
    skiff_host::tree::remove(dir).map_err(failed("remove the leases in", dir))
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> CniError {
    let path = path.to_owned();
    move |source| CniError::Io { operation, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_or_truncated_lease_is_restored_but_not_taken_from_another() {
        let dir = tempfile::tempdir().unwrap();
        let store = LeaseStore::open(dir.path(), "net").unwrap();
        let ours = Holder { container: "box-1".into(), ifname: "eth0".into() };
        let (taken, lost) = (IpAddr::from([10, 0, 0, 2]), IpAddr::from([10, 0, 0, 3]));
        fs::write(store.path(taken), "box\r\neth0").unwrap();
        assert_eq!(store.restore(&[taken], &ours).unwrap(), None);
        assert_eq!(store.restore(&[taken, lost], &ours).unwrap(), Some(lost));
        let text = fs::read(store.path(lost)).unwrap();
        for length in 0..=text.len() {
            fs::write(store.path(lost), &text[..length]).unwrap();
            assert_eq!(store.restore(&[taken, lost], &ours).unwrap(), Some(lost));
            assert_eq!(store.holder(lost).unwrap().as_ref(), Some(&ours), "{length} bytes");
        }
    }
    use crate::ipam::range::RangeSet;

    fn conf(subnet: &str, requested: &[&str]) -> IpamConf {
        let range = Range::new(subnet.parse().unwrap(), None, None, None).unwrap();
        IpamConf {
            data_dir: PathBuf::new(),
            sets: vec![RangeSet { ranges: vec![range] }],
            routes: Vec::new(),
            requested: requested.iter().map(|text| text.parse().unwrap()).collect(),
            resolv_conf: None,
        }
    }

    fn holder(container: &str) -> Holder {
        Holder { container: container.to_owned(), ifname: "eth0".to_owned() }
    }

    #[test]
    fn a_lease_is_upstreams_file() {
        let dir = tempfile::tempdir().unwrap();
        let store = LeaseStore::open(dir.path(), "pods").unwrap();
        let leases = store.allocate(&conf("10.0.0.0/29", &[]), &holder("c1")).unwrap();
        assert_eq!(leases[0].address.to_string(), "10.0.0.2");
        let text = fs::read_to_string(dir.path().join("pods/10.0.0.2")).unwrap();
        assert_eq!(text, "c1\r\neth0");
        let last = fs::read_to_string(dir.path().join("pods/last_reserved_ip.0")).unwrap();
        assert_eq!(last, "10.0.0.2");
    }

    #[test]
    fn twice_for_one_holder_is_refused_and_release_is_idempotent() {
        let dir = tempfile::tempdir().unwrap();
        let store = LeaseStore::open(dir.path(), "pods").unwrap();
        store.allocate(&conf("10.0.0.0/29", &[]), &holder("c1")).unwrap();
        let again = store.allocate(&conf("10.0.0.0/29", &[]), &holder("c1")).unwrap_err();
        assert_eq!(again.code(), 101);
        assert_eq!(store.release(&holder("c1")).unwrap().len(), 1);
        assert_eq!(store.release(&holder("c1")).unwrap().len(), 0);
        let next = store.allocate(&conf("10.0.0.0/29", &[]), &holder("c1")).unwrap();
        assert_eq!(next[0].address.to_string(), "10.0.0.3", "a freed address rests");
    }

    #[test]
    fn a_full_range_says_so_and_a_torn_lease_is_free() {
        let dir = tempfile::tempdir().unwrap();
        let store = LeaseStore::open(dir.path(), "pods").unwrap();
        store.allocate(&conf("10.0.0.0/30", &[]), &holder("c1")).unwrap();
        let full = store.allocate(&conf("10.0.0.0/30", &[]), &holder("c2")).unwrap_err();
        assert_eq!(full.code(), 11);
        fs::write(dir.path().join("pods/10.0.0.2"), "").unwrap();
        assert!(store.allocate(&conf("10.0.0.0/30", &[]), &holder("c2")).is_ok());
    }

    #[test]
    fn an_address_that_was_asked_for() {
        let dir = tempfile::tempdir().unwrap();
        let store = LeaseStore::open(dir.path(), "pods").unwrap();
        let wish = conf("10.0.0.0/24", &["10.0.0.77"]);
        assert_eq!(
            store.allocate(&wish, &holder("c1")).unwrap()[0].address.to_string(),
            "10.0.0.77"
        );
        let taken = store.allocate(&wish, &holder("c2")).unwrap_err();
        assert_eq!(taken.code(), 101, "waiting does not help");
        assert!(taken.to_string().contains("taken by interface eth0 of container c1"), "{taken}");
    }

    #[test]
    fn what_is_no_lease_keeps_nobody_from_leases() {
        let dir = tempfile::tempdir().unwrap();
        let store = LeaseStore::open(dir.path(), "pods").unwrap();
        fs::create_dir(dir.path().join("pods/10.0.0.2")).unwrap();
        fs::write(dir.path().join("pods/10.0.0.3"), b"c\xff\r\neth0").unwrap();
        let lease = store.allocate(&conf("10.0.0.0/29", &[]), &holder("c1")).unwrap();
        assert_eq!(lease[0].address.to_string(), "10.0.0.4");
        assert_eq!(store.release(&holder("c1")).unwrap().len(), 1);
        assert_eq!(store.release(&Holder::unknown()).unwrap_err().code(), 5, "a folder stays");
        let wish = store.allocate(&conf("10.0.0.0/29", &["10.0.0.2"]), &holder("c1"));
        assert!(wish.unwrap_err().to_string().contains("an unreadable lease"));
    }

    #[test]
    fn a_lease_of_an_older_plugin_goes_with_its_container() {
        let dir = tempfile::tempdir().unwrap();
        let store = LeaseStore::open(dir.path(), "pods").unwrap();
        fs::write(dir.path().join("pods/10.0.0.2"), "c1").unwrap();
        assert!(store.release(&holder("c2")).unwrap().is_empty());
        assert_eq!(store.release(&holder("c1")).unwrap().len(), 1);
    }

    #[test]
    fn without_a_lock_there_never_was_a_lease() {
        let dir = tempfile::tempdir().unwrap();
        assert!(LeaseStore::open_existing(dir.path(), "pods").unwrap().is_none());
        fs::create_dir(dir.path().join("pods")).unwrap();
        assert!(LeaseStore::open_existing(dir.path(), "pods").unwrap().is_none());
        assert!(!dir.path().join("pods/lock").exists(), "looking makes nothing");
    }

    #[test]
    fn a_failure_in_a_later_set_gives_the_earlier_address_back() {
        let dir = tempfile::tempdir().unwrap();
        let store = LeaseStore::open(dir.path(), "pods").unwrap();
        let mut two = conf("10.0.0.0/29", &[]);
        two.sets.push(conf("10.1.0.0/30", &[]).sets.remove(0));
        store.allocate(&two, &holder("c1")).unwrap();
        assert_eq!(store.allocate(&two, &holder("c2")).unwrap_err().code(), 11);
        assert_eq!(store.leases().unwrap().len(), 2, "c1's alone");
    }
}
