//! What was attached with which configuration and result: a removal needs both, also after a restart, also
//! after the configuration has changed. What never came up and cannot be removed either is set aside, so that
//! nobody waits for it; it is tried again with every new configuration.

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skiff_host::file::{self, Survives};

use super::conf::Conf;
use super::plan::Attachment;
use crate::ports::{CapabilityArgs, PodRef};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub conf: String,
    #[serde(default)]
    pub pod: PodRef,
    #[serde(flatten)]
    pub wanted: CapabilityArgs,
    /// Null until the plugins have answered.
    #[serde(default)]
    pub result: Value,
}

impl Entry {
    pub fn new(conf: &Conf, attachment: &Attachment) -> Entry {
        Entry {
            conf: conf.text.clone(),
            pod: attachment.pod.clone(),
            wanted: attachment.wanted.clone(),
            result: Value::Null,
        }
    }

    pub fn with_result(self, result: Value) -> Entry {
        Entry { result, ..self }
    }
}

/// Attachments set aside; the oldest is forgotten for a new one.
const LEFT_MAX: usize = 256;

pub(super) struct Cache {
    dir: PathBuf,
    left: PathBuf,
}

impl Cache {
    pub fn new(dir: &Path) -> Cache {
        Cache { dir: dir.join("results"), left: dir.join("left") }
    }

    /// `None` if the file is missing or damaged.
    pub fn read(&self, sandbox: &str) -> Option<Entry> {
        parse(sandbox, &self.path(sandbox))
    }

    /// What was set aside, by sandbox.
    pub fn left(&self) -> Vec<(String, Entry)> {
        let found = self.left_files().into_iter().filter_map(|(_, path)| {
            let sandbox = path.file_stem()?.to_str()?.to_owned();
            let entry = parse(&sandbox, &path)?;
            Some((sandbox, entry))
        });
        found.collect()
    }

    /// The oldest first.
    fn left_files(&self) -> Vec<(SystemTime, PathBuf)> {
        let entries = std::fs::read_dir(&self.left).into_iter().flatten().flatten();
        let dated = |entry: std::fs::DirEntry| {
            let at = entry.metadata().and_then(|file| file.modified()).ok()?;
            Some((at, entry.path()))
        };
        let mut files: Vec<_> = entries.filter_map(dated).collect();
        files.sort();
        files
    }

    pub fn set_aside(&self, sandbox: &str) -> io::Result<()> {
        std::fs::create_dir_all(&self.left)?;
        let files = self.left_files();
        for (_, path) in files.iter().take((files.len() + 1).saturating_sub(LEFT_MAX)) {
            std::fs::remove_file(path)?;
        }
        std::fs::rename(self.path(sandbox), self.left.join(format!("{sandbox}.json")))
    }

    pub fn forget_left(&self, sandbox: &str) -> io::Result<()> {
        gone(std::fs::remove_file(self.left.join(format!("{sandbox}.json"))))
    }

    /// Whole or not at all. Not synced: after a power cut the address file of the plugin counts, and both
    /// are written by the same kernel in the same second.
    pub fn write(&self, sandbox: &str, entry: &Entry) -> io::Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        file::replace(&self.path(sandbox), &serde_json::to_vec(entry)?, 0o644, Survives::Restart)
    }

    /// Also true for a damaged file, which shows that the plugins were called.
    pub fn has_file(&self, sandbox: &str) -> bool {
        self.path(sandbox).exists()
    }

    pub fn remove(&self, sandbox: &str) -> io::Result<()> {
        gone(std::fs::remove_file(self.path(sandbox)))
    }

    fn path(&self, sandbox: &str) -> PathBuf {
        self.dir.join(format!("{sandbox}.json"))
    }
}

/// A file that cannot be read is as none.
fn parse(sandbox: &str, path: &Path) -> Option<Entry> {
    let bytes = std::fs::read(path).ok()?;
    match serde_json::from_slice(&bytes) {
        Ok(entry) => Some(entry),
        Err(why) => {
            tracing::warn!(sandbox, error = %why, "failed to parse the cached CNI result");
            None
        }
    }
}

fn gone(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(conf: &str) -> Entry {
        Entry {
            conf: conf.into(),
            pod: PodRef::default(),
            wanted: CapabilityArgs::default(),
            result: Value::Null,
        }
    }

    #[test]
    fn notes_of_earlier_releases_are_read() {
        let dir = tempfile::tempdir().expect("a folder");
        let cache = Cache::new(dir.path());
        std::fs::create_dir_all(dir.path().join("results")).expect("a folder");
        let old = r#"{"conf":"c","ports":[{"hostPort":80,"containerPort":8080,"protocol":"tcp"}],"result":{"ips":[]}}"#;
        std::fs::write(dir.path().join("results/box.json"), old).expect("a note");
        let read = cache.read("box").expect("an entry");
        assert_eq!((read.conf.as_str(), read.wanted.port_mappings[0].host_port), ("c", 80));
        cache.write("box", &read).expect("written");
        assert_eq!(cache.read("box"), Some(read));
    }

    #[test]
    fn so_many_are_set_aside_and_no_more() {
        let dir = tempfile::tempdir().expect("a folder");
        let cache = Cache::new(dir.path());
        for n in 0..LEFT_MAX + 3 {
            let sandbox = format!("box-{n}");
            cache.write(&sandbox, &entry(&sandbox)).expect("written");
            cache.set_aside(&sandbox).expect("set aside");
            assert_eq!(cache.read(&sandbox), None);
        }
        let left = cache.left();
        assert_eq!(left.len(), LEFT_MAX);
        assert_eq!(left.last().map(|(sandbox, _)| sandbox.as_str()), Some("box-258"));
        cache.forget_left("box-258").expect("forgotten");
        cache.forget_left("box-258").expect("nothing there is success");
        assert_eq!(cache.left().len(), LEFT_MAX - 1);
    }
}
