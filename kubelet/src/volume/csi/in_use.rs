//! The Node's `status.volumesInUse`, which keeps a volume attached. As upstream's kubelet does, this one
//! announces a volume there before a driver mounts it. Otherwise the volume could be detached under the mount.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use crate::volume::{csi, iscsi};

#[derive(Debug, Default)]
pub struct AttachedVolumes {
    announced: Mutex<Announced>,
    changed: Notify,
    /// The number of the last announcement that the API has.
    written: watch::Sender<u64>,
}

/// Volumes that are about to be mounted, each with the number of its announcement.
#[derive(Debug, Default)]
struct Announced {
    volumes: Vec<(u64, String)>,
    last: u64,
}

/// Keeps a volume in the Node's status until the volume's folder does.
#[derive(Debug)]
pub struct Announcement {
    all: Arc<AttachedVolumes>,
    number: u64,
}

/// What the Node is to say.
pub struct Report {
    pub volumes: Vec<String>,
    last: u64,
}

impl AttachedVolumes {
    fn lock(&self) -> MutexGuard<'_, Announced> {
        self.announced.lock()
    }

    /// Returns once the API has a status with this volume, given by its unique name.
    pub async fn announce(self: &Arc<Self>, volume: String) -> Announcement {
        let number = {
            let mut announced = self.lock();
            announced.last += 1;
            let number = announced.last;
            announced.volumes.push((number, volume));
            number
        };
        let announcement = Announcement { all: self.clone(), number };
        self.notify();
        // The sender is part of `self`, so the wait cannot fail.
        let _ = self.written.subscribe().wait_for(|written| *written >= number).await;
        announcement
    }

    /// A pod has given back volumes.
    pub fn notify(&self) {
        self.changed.notify_one();
    }

    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// `root` is the kubelet's folder.
    pub fn report(&self, root: &Path) -> Report {
        // Announcements are read before folders: an announcement ends only after its folder is written.
        let (mut volumes, last) = {
            let announced = self.lock();
            let names = announced.volumes.iter().map(|(_, name)| name.clone());
            (names.collect::<BTreeSet<_>>(), announced.last)
        };
        volumes.extend(csi::in_use(root));
        volumes.extend(iscsi::in_use(root));
        Report { volumes: volumes.into_iter().collect(), last }
    }

    /// The API has this report.
    pub fn confirm(&self, report: &Report) {
        self.written.send_replace(report.last);
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        self.all.lock().volumes.retain(|(number, _)| *number != self.number);
        self.all.notify();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn an_announcement_waits_for_a_report_that_has_it() {
        let root = tempfile::tempdir().expect("a folder");
        let all = Arc::new(AttachedVolumes::default());
        let earlier = all.report(root.path());
        let mut announcing = pin!(all.announce("disk".to_owned()));
        assert!(announcing.as_mut().now_or_never().is_none());
        all.confirm(&earlier);
        assert!(announcing.as_mut().now_or_never().is_none(), "that report was without it");

        let report = all.report(root.path());
        assert_eq!(report.volumes, ["disk"]);
        all.confirm(&report);
        let announcement = announcing.now_or_never().expect("the API has it");
        assert_eq!(all.report(root.path()).volumes, ["disk"]);
        drop(announcement);
        assert!(all.report(root.path()).volumes.is_empty());
    }
}
