//! The archives in `<data-dir>/images`, taken in at the start: so a node without a registry has its images before its
//! first pod. Each is read once, and again when it has changed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use skiff_registry::archive::is_archive;

use super::Setup;
use crate::ports::Runtime;
use crate::runtime::Containerd;

/// Of the folder; the rest is left alone, with a word.
const MAX_ARCHIVES: usize = 1000;

/// An archive as it was when it was read: its name, size and time of change.
type Known = BTreeSet<String>;

/// Skips what cannot be read, so that the node still starts. Returns the first error, with its remedy.
pub(super) async fn take_in(setup: &Setup) -> Result<(), String> {
    let failed = |message: String| {
        tracing::warn!("{message}");
        Err(format!("{message}. Fix the cause, and restart skiff"))
    };
    let dir = setup.data_dir().join("images");
    if let Err(error) = skiff_host::disk::Disks::of(setup.data_dir()).require(&dir) {
        return failed(format!("cannot import image archives: {error}"));
    }
    let archives = archives(&dir);
    if archives.is_empty() {
        return Ok(());
    }
    let note = imported_file(setup);
    let before: Known =
        std::fs::read_to_string(&note).unwrap_or_default().lines().map(str::to_owned).collect();
    if archives.iter().all(|(_, mark)| before.contains(mark)) {
        return Ok(());
    }
    let runtime = match Containerd::connect(setup.runtime.clone()).await {
        Ok(runtime) => runtime,
        Err(error) => {
            let dir = dir.display();
            return failed(format!("cannot import the image archives in {dir}: {error:#}"));
        }
    };
    let (mut known, mut outcome) = (Known::new(), Ok(()));
    for (path, mark) in archives {
        if !before.contains(&mark) {
            match runtime.import(&path).await {
                Ok(images) => {
                    let images: Vec<_> = images.iter().map(|image| &image.reference).collect();
                    tracing::info!(archive = %path.display(), ?images, "imported images");
                }
                Err(error) => {
                    tracing::warn!("{error}; will retry at the next start");
                    outcome = outcome.and(Err(format!(
                        "{error}. Replace or delete the archive, and restart skiff"
                    )));
                    continue;
                }
            }
        }
        known.insert(mark);
    }
    let text: String = known.into_iter().map(|mark| mark + "\n").collect();
    let written = std::fs::create_dir_all(setup.data_dir().join("containerd"));
    if let Err(error) = written.and_then(|()| std::fs::write(&note, text)) {
        tracing::warn!(%error, "cannot record which archives were imported; they will be imported again at the next start");
    }
    outcome
}

/// Makes the next `take_in` import every archive, for a containerd that has no images.
pub(super) fn forget_imports(setup: &Setup) {
    // It may not exist.
    let _ = std::fs::remove_file(imported_file(setup));
}

/// In containerd's directory, so that it is deleted together with the images.
fn imported_file(setup: &Setup) -> PathBuf {
    setup.data_dir().join("containerd").join("archives")
}

fn archives(dir: &Path) -> Vec<(PathBuf, String)> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let mut found = Vec::new();
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Ok(meta) = std::fs::metadata(entry.path()) else { continue };
        if !meta.is_file() || !is_archive(&name) {
            continue;
        }
        if found.len() == MAX_ARCHIVES {
            tracing::warn!(
                "more than {MAX_ARCHIVES} archives in {}: ignoring the rest",
                dir.display()
            );
            break;
        }
        let changed = meta.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let changed = changed.unwrap_or_default().as_nanos();
        // A line of the note; no name is longer than its file system allows.
        let mark = format!("{} {changed} {}", meta.len(), name.replace('\n', "?"));
        found.push((entry.path(), mark));
    }
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archives_are_known_by_name_size_and_time() {
        let dir = tempfile::tempdir().expect("a folder");
        assert!(archives(&dir.path().join("none")).is_empty());
        for name in ["b.tar", "a.tar.gz", "notes.txt"] {
            std::fs::write(dir.path().join(name), name).expect("writes");
        }
        let first = archives(dir.path());
        let names: Vec<_> = first.iter().filter_map(|(path, _)| path.file_name()).collect();
        assert_eq!(names, ["a.tar.gz", "b.tar"]);
        std::fs::write(dir.path().join("b.tar"), "another").expect("writes");
        let second = archives(dir.path());
        assert_eq!(first[0], second[0]);
        assert_ne!(first[1].1, second[1].1);
    }
}
