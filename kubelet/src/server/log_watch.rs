//! Wakes the reader of a followed log.
//!
//! All processes of root share 128 inotify instances by default, including most containers. A
//! reader that gets none polls instead, so nobody can keep others from following their logs.

use std::io;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use skiff_kit::fair::{Slot, Slots};
use skiff_kit::inotify::FolderWatch;

const MAX_INSTANCES: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

static INSTANCES: LazyLock<Slots> = LazyLock::new(|| Slots::new(MAX_INSTANCES));

pub struct LogWatch {
    inotify: Option<(FolderWatch, Slot)>,
}

impl LogWatch {
    /// Watches the log directory of a container in this namespace.
    pub fn new(directory: &Path, namespace: &str) -> Self {
        Self::within(&INSTANCES, directory, namespace)
    }

    fn within(instances: &Slots, directory: &Path, namespace: &str) -> Self {
        let inotify = instances.try_acquire(namespace).and_then(|slot| {
            let watch = FolderWatch::new(directory)
                .inspect_err(|error| tracing::debug!(%error, "cannot watch a log, polling it"));
            Some((watch.ok()?, slot))
        });
        Self { inotify }
    }

    /// Returns when the log may have changed. It is cancel safe.
    pub async fn changed(&self) -> io::Result<()> {
        match &self.inotify {
            Some((watch, _)) => watch.changed().await,
            None => {
                tokio::time::sleep(POLL_INTERVAL).await;
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn readers_beyond_the_part_of_their_namespace_poll() {
        let directory = tempfile::tempdir().expect("a directory");
        let instances = Slots::new(4);
        let watches = ["shop", "shop", "shop", "bank"]
            .map(|namespace| LogWatch::within(&instances, directory.path(), namespace));
        let has_inotify = watches.each_ref().map(|watch| watch.inotify.is_some());
        assert_eq!(has_inotify, [true, true, false, true]);
        let start = tokio::time::Instant::now();
        watches[2].changed().await.expect("wakes");
        assert_eq!(start.elapsed(), POLL_INTERVAL);
    }
}
