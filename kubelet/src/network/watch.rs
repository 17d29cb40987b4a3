//! Tells when the network's configuration may have changed: its folder is watched, or, while it is not there,
//! the nearest one above it.

use std::io;
use std::path::Path;
use std::time::Duration;

use skiff_kit::inotify::FolderWatch;
use tokio::sync::{Mutex, watch};

/// Several files written one after the other are one change.
const SETTLING: Duration = Duration::from_millis(50);
/// Without inotify (too many watches), only the node's own looks tell.
const RETRY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct ConfWatch {
    /// Kept between the calls, so that nothing in between is missed.
    watch: Mutex<Option<FolderWatch>>,
}

impl ConfWatch {
    /// Cancel-safe. The first call returns at once: nothing was watched before it.
    pub async fn changed(&self, dir: &Path) {
        let mut watch = self.watch.lock().await;
        let Some(watched) = watch.as_ref() else {
            match begin(dir) {
                Ok(begun) => *watch = Some(begun),
                Err(why) => {
                    tracing::warn!(dir = %dir.display(), "failed to watch the CNI configuration directory: {why}");
                    tokio::time::sleep(RETRY).await;
                }
            }
            return;
        };
        // An error is a watch that has ended, with its folder.
        let _ = watched.changed().await;
        // The folder itself may have come or gone: another is to be watched then. Before the pause, so that a
        // call that is given up there is made up for by the next one, which begins anew.
        *watch = None;
        tokio::time::sleep(SETTLING).await;
    }
}

/// Why the built-in plugin's rules cannot be written, as another component reports it.
pub(super) struct RulesError {
    current: watch::Receiver<Option<String>>,
    /// Remembers which value `changed` has seen.
    changes: Mutex<watch::Receiver<Option<String>>>,
}

impl RulesError {
    pub fn new(current: watch::Receiver<Option<String>>) -> Self {
        Self { changes: Mutex::new(current.clone()), current }
    }

    pub fn current(&self) -> Option<String> {
        self.current.borrow().clone()
    }

    /// Cancel-safe. `None` once the component has stopped.
    pub async fn changed(&self) -> Option<()> {
        self.changes.lock().await.changed().await.ok()
    }
}

fn begin(dir: &Path) -> io::Result<FolderWatch> {
    let existing = dir.ancestors().find(|one| one.is_dir()).unwrap_or(Path::new("/"));
    FolderWatch::new(existing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_new_a_changed_and_a_missing_folder_are_noticed() {
        let dir = tempfile::tempdir().expect("a folder");
        let conf = dir.path().join("etc/net.d");
        let watch = ConfWatch::default();
        let soon = async || {
            tokio::time::timeout(Duration::from_secs(10), watch.changed(&conf))
                .await
                .expect("soon");
        };
        soon().await;
        let quiet = tokio::time::timeout(Duration::from_millis(100), watch.changed(&conf)).await;
        assert!(quiet.is_err(), "nothing has happened");
        let steps: [&dyn Fn(); 5] = [
            &|| std::fs::create_dir_all(&conf).expect("made"),
            &|| std::fs::write(conf.join("10-a.conflist"), "{}").expect("written"),
            &|| std::fs::remove_file(conf.join("10-a.conflist")).expect("removed"),
            &|| std::fs::remove_dir(&conf).expect("removed"),
            &|| std::fs::create_dir(&conf).expect("made"),
        ];
        for (n, step) in steps.iter().enumerate() {
            step();
            soon().await;
            // From then on the folder is watched that is there now.
            let begun = tokio::time::timeout(Duration::from_secs(10), watch.changed(&conf)).await;
            assert!(begun.is_ok(), "after step {n}");
        }
    }
}
