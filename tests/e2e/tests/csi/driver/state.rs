//! What the driver knows of its volumes, and what it has found wrong with its caller.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::disk;

#[derive(Debug, Default, Clone, PartialEq)]
pub struct Volume {
    pub bytes: i64,
    pub is_block: bool,
    pub attributes: BTreeMap<String, String>,
    /// The keys of the secrets of the last `NodePublishVolume`.
    pub secrets: BTreeSet<String>,
    pub attached: bool,
    pub staged: Option<String>,
    pub published: BTreeSet<String>,
}

pub struct State {
    pub name: String,
    data: PathBuf,
    volumes: Mutex<BTreeMap<String, Volume>>,
    calls: Mutex<Vec<String>>,
    faults: Mutex<Vec<String>>,
    /// The call that is not answered.
    held: watch::Sender<Option<String>>,
    /// While set, `CreateVolume` does its work and then reports a timeout.
    pub times_out: AtomicBool,
    pub max_volumes: AtomicI64,
}

impl State {
    pub fn new(name: &str, data: &Path) -> Self {
        std::fs::create_dir_all(data).expect("a folder");
        Self {
            name: name.to_owned(),
            data: data.to_owned(),
            volumes: Mutex::default(),
            calls: Mutex::default(),
            faults: Mutex::default(),
            held: watch::Sender::new(None),
            times_out: AtomicBool::new(false),
            max_volumes: AtomicI64::new(20),
        }
    }

    pub fn only_volume(&self) -> Volume {
        let volumes: Vec<_> = self.volumes().values().cloned().collect();
        <[Volume; 1]>::try_from(volumes).map(|[volume]| volume).expect("one volume")
    }

    pub fn path(&self, volume: &str) -> PathBuf {
        self.data.join(volume)
    }

    pub fn volumes(&self) -> MutexGuard<'_, BTreeMap<String, Volume>> {
        self.volumes.lock()
    }

    /// From now on nobody hears of this call any more, though its work is done.
    pub fn hold(&self, call: &str) {
        self.calls.lock().clear();
        self.held.send_replace(Some(call.to_owned()));
    }

    pub fn release(&self) {
        self.held.send_replace(None);
    }

    /// At the end of each call.
    pub async fn done(&self, call: &str) {
        self.calls.lock().push(call.to_owned());
        let mut held = self.held.subscribe();
        let _ = held.wait_for(|held| held.as_deref() != Some(call)).await;
    }

    pub fn calls(&self, call: &str) -> usize {
        self.calls.lock().iter().filter(|known| *known == call).count()
    }

    /// The caller has to keep to this.
    pub fn expect(&self, holds: bool, what: &str) {
        if !holds {
            self.faults.lock().push(what.to_owned());
        }
    }

    pub fn faults(&self) -> Vec<String> {
        self.faults.lock().clone()
    }

    pub fn clean_up(&self) {
        for (name, volume) in &*self.volumes() {
            for path in volume.published.iter().chain(&volume.staged) {
                let _ = disk::unmount(Path::new(path));
            }
            let _ = disk::free_device(&self.path(name));
        }
    }
}
