//! A backup that is being written. It leaves only unused data behind unless it is committed.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use skiff_archive::{Entry, Metadata, Sink, Time};
use skiff_proto::Timestamp;
use skiff_restic::{
    Changes, Id, Importer, KnownFiles, Lock, Node, Reader, Repository, Scope, Snapshot, Writer,
};

use super::place::{Listed, REPOSITORIES, REPOSITORY_PREFIX, SUMMARY, VERSION, check_name};
use super::plan::Index;
use super::{BackupError, Place, Progress, Summary};

pub const SNAPSHOT_FILE: &str = "cluster.snapshot";
/// A volume that the last backup has skipped may be in an earlier one.
const SEARCHED_BACKUPS: usize = 3;
/// By which the clock of a volume's node may be ahead.
const CLOCK_SKEW: Duration = Duration::from_secs(300);

pub struct Draft<'a> {
    place: &'a Place,
    pub name: String,
    pub summary: Summary,
    repository: Repository,
    writer: Writer,
    reader: Reader,
    /// The root trees of this cluster's last backups, newest first.
    earlier: Vec<Id>,
    /// By path.
    nodes: BTreeMap<String, Node>,
    /// They come last, because dropping the writer writes.
    locks: [Lock; 2],
}

/// A directory whose data is in the repository.
pub struct Copied {
    pub node: Node,
    pub bytes: u64,
    pub changes: Changes,
    /// The newest modification time of its files.
    pub modified: Option<Timestamp>,
}

/// Finds the newest modification time among the entries that it passes on.
struct LastWrite<'a> {
    sink: &'a mut dyn Sink,
    newest: SystemTime,
}

impl Sink for LastWrite<'_> {
    fn begin(&mut self, entry: &Entry<'_>) -> Result<(), skiff_archive::Error> {
        self.sink.begin(entry)
    }

    fn data(&mut self, offset: u64, bytes: &[u8]) -> Result<(), skiff_archive::Error> {
        self.sink.data(offset, bytes)
    }

    fn end(&mut self, metadata: &Metadata) -> Result<(), skiff_archive::Error> {
        let Time { seconds, nanos } = metadata.modified;
        let since_epoch =
            u64::try_from(seconds).map(|seconds| Duration::new(seconds, nanos % 1_000_000_000));
        let modified = since_epoch.ok().and_then(|time| UNIX_EPOCH.checked_add(time));
        // A file that is dated in the future would hide every later write.
        if let Some(modified) =
            modified.filter(|time| *time > self.newest && *time <= SystemTime::now() + CLOCK_SKEW)
        {
            self.newest = modified;
        }
        self.sink.end(metadata)
    }
}

impl Place {
    /// `cluster` is the [cluster ID](crate::identity). Only one command at a time has a draft with this name.
    pub(super) fn begin<'a>(
        &'a self,
        name: &str,
        cluster: u64,
        progress: &Progress,
    ) -> Result<Draft<'a>, BackupError> {
        check_name(name)?;
        let check_unused = || match self.files_of(name)?.is_empty() {
            true => Ok(()),
            false => Err(BackupError::Exists(self.target.to_string(), name.to_owned())),
        };
        let name_lock =
            self.wait_for_lock((self.locks(), Scope::Name(name)), progress, check_unused)?;
        check_unused()?;
        progress.begin("Reading the index of earlier backups".to_owned());
        let (cluster, encrypted) = (format!("{cluster:x}"), self.passphrase.is_some());
        let listed =
            self.summaries()?.finished.into_iter().rev().map(|Listed { summary, .. }| summary);
        let own: Vec<_> =
            listed.filter(|old| old.cluster == cluster && old.encrypted == encrypted).collect();
        let (dir, repository) = self.choose_repository(own.first().map(|old| &old.repository))?;
        let locks = (repository.locks(&self.owner), Scope::Shared);
        let locks = [self.wait_for_lock(locks, progress, || Ok(()))?, name_lock];
        let mut earlier = Vec::new();
        for old in own.iter().filter(|old| old.repository == dir).take(SEARCHED_BACKUPS) {
            match repository.snapshot(old.restic_snapshot) {
                Err(error) if error.is_damage() => {}
                snapshot => earlier.push(snapshot?.tree),
            }
        }
        let (writer, reader) = Writer::new(&repository, self.tuning)?;
        let id = random_name()?;
        let summary = Summary {
            version: VERSION,
            id,
            encrypted,
            cluster,
            repository: dir,
            ..Summary::default()
        };
        Ok(Draft {
            place: self,
            name: name.to_owned(),
            summary,
            repository,
            writer,
            reader,
            earlier,
            nodes: BTreeMap::new(),
            locks,
        })
    }

    /// One that the passphrase opens, or a new one. Commands that start at once each create their own.
    fn choose_repository(
        &self,
        last: Option<&String>,
    ) -> Result<(String, Repository), BackupError> {
        let (mut names, password) = (self.repositories()?, self.password());
        names.sort_by_key(|name| Some(name) != last);
        let dir = |name: &str| format!("{REPOSITORIES}/{name}");
        for name in names {
            let Some(repository) = Repository::open(self.files.clone(), &dir(&name), password)?
            else {
                continue;
            };
            match repository.check_config() {
                Err(error) if error.is_damage() => {}
                checked => return Ok(checked.map(|()| (name, repository))?),
            }
        }
        let name = format!("{REPOSITORY_PREFIX}{}", random_name()?);
        Ok((name.clone(), Repository::create(self.files.clone(), &dir(&name), password)?))
    }
}

fn random_name() -> std::io::Result<String> {
    skiff_kit::tls::random_text(12).map_err(std::io::Error::other)
}

impl Draft<'_> {
    /// The files that an earlier backup has at `path`.
    pub fn known_files(
        &mut self,
        path: &str,
        progress: &Progress,
        is_interrupted: &dyn Fn() -> bool,
    ) -> Result<KnownFiles, BackupError> {
        let mut load = || {
            for root in &self.earlier {
                if let Some(Node { subtree: Some(tree), .. }) =
                    self.reader.find(*root, path.as_bytes())?
                {
                    return KnownFiles::load(&mut self.reader, tree, is_interrupted);
                }
            }
            Ok(KnownFiles::default())
        };
        let known = load();
        self.reader.clear_cache();
        match known {
            Err(error) if error.is_damage() => {
                progress.warn(&format!(
                    "an earlier backup is damaged, so all files are read again: {error}"
                ));
                (self.writer.rewrites_trees, self.earlier) = (true, Vec::new());
                Ok(KnownFiles::default())
            }
            known => Ok(known?),
        }
    }

    /// Stores the directory that `produce` provides. It is not part of the backup before [`Self::insert`].
    pub fn copy(
        &mut self,
        (path, known): (&str, &KnownFiles),
        progress: &Progress,
        produce: impl FnOnce(&mut dyn Sink) -> Result<(), skiff_archive::Error>,
    ) -> Result<Copied, BackupError> {
        let mut importer = Importer::new(&mut self.writer, known, path);
        let mut last_write = LastWrite { sink: &mut importer, newest: UNIX_EPOCH };
        produce(&mut progress.track(&mut last_write as &mut dyn Sink))?;
        let modified =
            Some(last_write.newest).filter(|time| *time > UNIX_EPOCH).map(Timestamp::micros);
        let (node, changes, bytes) = importer.finish()?;
        progress.finish_with(bytes);
        Ok(Copied { node, bytes, changes, modified })
    }

    /// The size of the data so far that the repository did not have.
    pub fn new_bytes(&self) -> u64 {
        self.writer.new_bytes
    }

    /// Gives the backup a name that no other has, and leaves the requested one free.
    pub fn rename_as_incomplete(&mut self) {
        self.name = format!("{:.170}_incomplete_{}", self.name, self.summary.id);
    }

    pub fn insert(&mut self, path: &str, copied: Copied) {
        self.summary.data_bytes += copied.bytes;
        self.nodes.insert(path.to_owned(), copied.node);
    }

    pub fn add_file(&mut self, name: &str, input: &mut dyn Read) -> Result<(), BackupError> {
        let node = self.writer.add_file(name, input)?;
        self.summary.data_bytes += node.size;
        self.nodes.insert(name.to_owned(), node);
        Ok(())
    }

    /// The directory `name` with these entries, whose paths are relative to it.
    fn directory(
        writer: &mut Writer,
        name: &str,
        entries: Vec<(&str, &Node)>,
    ) -> std::io::Result<Node> {
        let (mut nodes, mut deeper) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (path, node) in entries {
            match path.split_once('/') {
                Some((first, rest)) => deeper.entry(first).or_default().push((rest, node)),
                None => nodes.push(node.clone().renamed(path)),
            }
        }
        for (name, entries) in deeper {
            nodes.push(Self::directory(writer, name, entries)?);
        }
        writer.add_directory(name, &nodes)
    }

    /// Makes the backup visible, and calls `then` before it releases the name.
    pub fn commit(mut self, index: &Index, then: impl FnOnce()) -> Result<Summary, BackupError> {
        let skiff = serde_json::to_value(index).map_err(std::io::Error::from)?;
        let entries = self.nodes.iter().map(|(path, node)| (path.as_str(), node)).collect();
        let tree = Self::directory(&mut self.writer, "", entries)?.subtree.unwrap_or_default();
        let Self { place, name, summary, repository, writer, locks, .. } = self;
        let name = name.as_str();
        let added_bytes = writer.finish()?;
        let (paths, tags) = (vec!["/".to_owned()], vec!["skiff".to_owned(), name.to_owned()]);
        let snapshot = Snapshot {
            time: summary.created.clone(),
            tree,
            paths,
            hostname: index.node.clone(),
            tags,
            skiff,
        };
        let check_locks = || locks.iter().try_for_each(Lock::check);
        check_locks()?;
        let restic_snapshot = repository.save_snapshot(&snapshot)?;
        let skipped_volumes = index.volumes.iter().filter(|v| v.skipped().is_some()).count();
        let volumes = index.volumes.iter().filter(|v| v.is_included()).count();
        let node = index.node.clone();
        let summary =
            Summary { restic_snapshot, added_bytes, node, volumes, skipped_volumes, ..summary };
        let json = serde_json::to_vec_pretty(&summary).map_err(std::io::Error::from)?;
        // A prune that starts after this check sees the snapshot.
        let written = check_locks().map_err(BackupError::from).and_then(|()| {
            place.files.put_new(&format!("{name}.{SUMMARY}"), json.into()).map_err(|error| {
                match error.kind() {
                    ErrorKind::AlreadyExists => {
                        BackupError::Exists(place.target.to_string(), name.to_owned())
                    }
                    _ => error.into(),
                }
            })
        });
        // After an error, the summary may exist all the same.
        match written.map_err(|error| (error, place.summary(name))) {
            Ok(()) => {}
            Err((_, Ok(stored))) if stored == summary => {}
            Err((error, Ok(_) | Err(BackupError::NotFound(..)))) => {
                let _ = place.files.remove(&summary.snapshot_path());
                return Err(error);
            }
            Err((error, Err(_))) => return Err(error),
        }
        then();
        Ok(summary)
    }
}
