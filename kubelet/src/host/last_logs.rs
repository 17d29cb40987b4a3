//! The ends of the logs of deleted pods, in one directory of bounded size. Blocking.
//!
//! A file's name is `NAMESPACE-WORKLOAD-LOG`, each as a hash.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use skiff_kit::fair;
use skiff_proto::fnv::hash64;
use skiff_proto::model::name_stem;

const TAIL_BYTES: u64 = 16 << 10;
const MAX_CONTAINERS: usize = 16;
const MAX_BYTES: usize = 8 << 20;
const BLOCK_BYTES: usize = 4096;
const MAX_AGE: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug, Clone)]
pub struct LastLogs(PathBuf);

impl LastLogs {
    pub fn of(root_dir: &Path) -> Self {
        Self(root_dir.join("last-logs"))
    }

    pub fn dir(&self) -> &Path {
        &self.0
    }

    /// `logs` is the pod's log directory, which is named `NAMESPACE_NAME_UID`.
    pub fn file(&self, logs: &Path, container: &str, previous: bool) -> PathBuf {
        let pod = logs.file_name().unwrap_or_default().to_string_lossy();
        let mut parts = pod.split('_');
        let [namespace, name] = [(); 2].map(|()| parts.next().unwrap_or_default());
        let log = hash64(format!("{pod}/{container}/{previous}"));
        self.0.join(format!("{:x}-{:x}-{log:x}", hash64(namespace), hash64(name_stem(name))))
    }

    /// Copies the end of the last two runs of each container, from these pods' log directories.
    pub fn save(&self, pods: &[PathBuf]) -> io::Result<()> {
        let mut result = Ok(());
        for logs in pods {
            result = result.and(self.save_pod(logs));
        }
        result.and(self.trim(MAX_BYTES))
    }

    fn save_pod(&self, logs: &Path) -> io::Result<()> {
        for container in fs::read_dir(logs)?.take(MAX_CONTAINERS) {
            let container = container?;
            for (run, previous) in runs(&container.path()).into_iter().zip([false, true]) {
                let tail = tail(&run)?;
                super::private_dir::create(&self.0, 0o700)?;
                fs::write(
                    self.file(logs, &container.file_name().to_string_lossy(), previous),
                    tail,
                )?;
            }
        }
        Ok(())
    }

    pub fn remove_expired(&self) -> io::Result<()> {
        self.trim(MAX_BYTES)
    }

    fn trim(&self, max_bytes: usize) -> io::Result<()> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.0).into_iter().flatten() {
            let (name, metadata) =
                entry.and_then(|entry| Ok((entry.file_name(), entry.metadata()?)))?;
            let written = metadata.modified()?;
            if written.elapsed().is_ok_and(|age| age > MAX_AGE) {
                fs::remove_file(self.0.join(name))?;
            } else if let Ok(name) = name.into_string() {
                files.push((
                    written,
                    name,
                    (metadata.len() as usize).next_multiple_of(BLOCK_BYTES),
                ));
            }
        }
        files.sort();
        let records = files.iter().map(|(_, name, bytes)| {
            let mut parts = name.split('-');
            let [tenant, source] = [(); 2].map(|()| parts.next().unwrap_or_default());
            fair::Record { tenant, source, bytes: BLOCK_BYTES.max(*bytes) }
        });
        let excess = fair::excess(&Vec::from_iter(records), max_bytes);
        excess.into_iter().try_for_each(|at| fs::remove_file(self.0.join(&files[at].1)))
    }
}

/// The logs in a container's directory that are not empty, the latest run first.
pub fn runs(container: &Path) -> Vec<PathBuf> {
    let runs = fs::read_dir(container).into_iter().flatten().flatten().filter_map(|entry| {
        let attempt: u32 = entry.file_name().to_str()?.strip_suffix(".log")?.parse().ok()?;
        let metadata = entry.metadata().ok()?;
        (metadata.is_file() && metadata.len() > 0).then(|| (attempt, entry.path()))
    });
    let mut runs = Vec::from_iter(runs);
    runs.sort();
    runs.into_iter().rev().map(|(_, path)| path).collect()
}

/// Begins with a whole line.
fn tail(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    // One line of a log can have 16 KiB of text beside its prefix.
    let start = file.metadata()?.len().saturating_sub(2 * TAIL_BYTES + 128);
    file.seek(SeekFrom::Start(start))?;
    file.take(2 * TAIL_BYTES + 128).read_to_end(&mut bytes)?;
    let limit = bytes.len().saturating_sub(TAIL_BYTES as usize);
    let cut = bytes[..limit].iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    Ok(bytes.split_off(cut))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ends_of_the_last_two_runs_are_kept_and_a_flood_displaces_only_its_own() {
        let dir = tempfile::tempdir().expect("a directory");
        let last = LastLogs::of(dir.path());
        let end = |pod: &str, runs: &[String]| {
            let logs = dir.path().join(pod);
            fs::create_dir_all(logs.join("app")).expect("creates");
            for (attempt, text) in (8..).zip(runs) {
                fs::write(logs.join(format!("app/{attempt}.log")), text).expect("writes");
            }
            last.save(std::slice::from_ref(&logs)).expect("saves");
            logs
        };
        let long = "a long line\n".repeat(100_000) + "the end\n";
        let web = end("shop_web_1", &["first\n".into(), "second\n".into(), long]);
        let read = |previous| fs::read_to_string(last.file(&web, "app", previous)).expect("reads");
        let flood = (0..40).map(|n| end(&format!("shop_job-{n}_{n}"), &["x\n".into()]));
        let flood = Vec::from_iter(flood);
        last.trim(20 * BLOCK_BYTES).expect("trims");
        assert_eq!(flood.iter().filter(|logs| last.file(logs, "app", false).exists()).count(), 14);
        assert_eq!(read(true), "second\n");
        assert!(read(false).starts_with("a long line\n") && read(false).ends_with("the end\n"));
    }
}
