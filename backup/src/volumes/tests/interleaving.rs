//! Two clusters back up, delete, prune and restore in one place, while requests fail and commands are killed or
//! suspended. A seed decides whose request comes next, but file names are random, so a
//! failure may need several runs to repeat. `SKIFF_BACKUP_SEEDS=FROM..TO` chooses other seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use skiff_restic::{FileInfo, Id, Owner, Storage, Tuning};

use super::{noise, place, quiet, restricted, save_directories};
use crate::target::Files;
use crate::volumes::{BackupError, Place, restore_files};

const SEEDS: Range<u64> = 0..12;
/// Each cluster has two servers.
const HOSTS: usize = 4;
const COMMANDS_PER_HOST: usize = 14;
const NAMES: u64 = 8;

type Checksums = BTreeMap<String, Id>;

#[derive(Default)]
struct State {
    random: u64,
    /// The host that may run.
    turn: usize,
    finished: BTreeSet<usize>,
    /// The hosts whose current command was killed.
    killed: BTreeSet<usize>,
    /// A host that does not run for this many requests of others, while its locks look abandoned.
    suspended: Option<(usize, u64)>,
    /// The host whose current command was suspended. There is only one at a time.
    delayed: Option<usize>,
    lock_owners: BTreeMap<String, usize>,
    /// By name: what was reported as saved, until a command begins to delete it.
    saved: BTreeMap<String, Checksums>,
    /// For each name, how many commands have begun to delete it, and how many have ended.
    deletions: BTreeMap<String, (u64, u64)>,
    counts: BTreeMap<&'static str, u64>,
}

impl State {
    fn below(&mut self, limit: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % limit
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn pass_turn(&mut self) {
        self.suspended = self.suspended.and_then(|(host, left)| Some((host, left.checked_sub(1)?)));
        let is_ready = |host: &usize| {
            !self.finished.contains(host) && self.suspended.is_none_or(|s| s.0 != *host)
        };
        let ready = Vec::from_iter((0..HOSTS).filter(is_ready));
        // A host usually keeps its turn, or a prune would never get its lock.
        if !ready.contains(&self.turn) || self.below(40) == 0 {
            let choice = self.below(ready.len().max(1) as u64) as usize;
            self.turn = ready.get(choice).copied().or(self.suspended.map(|s| s.0)).unwrap_or(HOSTS);
        }
    }
}

struct World {
    state: Mutex<State>,
    turns: Condvar,
    files: Arc<dyn Files>,
    dir: tempfile::TempDir,
}

impl World {
    fn take_turn(&self, host: usize) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if state.turn == host {
            state.pass_turn();
            self.turns.notify_all();
        }
        self.turns.wait_while(&mut state, |state| state.turn != host);
        state
    }

    /// As if half an hour had passed without a refresh.
    fn age_locks(&self, state: &State, host: usize) {
        for (path, _) in state.lock_owners.iter().filter(|(_, owner)| **owner == host) {
            let file = fs::File::open(self.dir.path().join("backups").join(path));
            let _ = file
                .and_then(|file| file.set_modified(SystemTime::now() - Duration::from_secs(3600)));
        }
    }
}

/// The storage as one host sees it. It cannot create a file conditionally if `replaces` is set.
struct Faulty {
    world: Arc<World>,
    host: usize,
    replaces: bool,
}

impl Faulty {
    fn request<T>(&self, work: impl FnOnce(&dyn Files) -> io::Result<T>) -> io::Result<T> {
        let (world, host) = (&*self.world, self.host);
        let mut state = world.state.lock();
        if !self.replaces && state.delayed.is_none() && state.below(120) == 0 {
            world.age_locks(&state, host);
            (state.suspended, state.delayed) = (Some((host, 50 + state.below(300))), Some(host));
            state.count("suspended");
        }
        drop(state);
        let mut state = world.take_turn(host);
        let failed = || Err(io::Error::other("injected fault"));
        match state.below(600) {
            _ if state.killed.contains(&host) => failed(),
            0 | 1 => {
                state.killed.insert(host);
                state.count("killed");
                failed()
            }
            2 => failed(),
            // The response is lost.
            3 | 4 => work(&*world.files).and(failed()),
            _ => work(&*world.files),
        }
    }
}

impl Storage for Faulty {
    fn put(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        if path.contains("locks/") {
            self.world.state.lock().lock_owners.insert(path.to_owned(), self.host);
        }
        self.request(|files| files.put(path, bytes))
    }

    fn get(&self, path: &str, range: Range<u64>) -> io::Result<Bytes> {
        self.request(|files| files.get(path, range))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        self.request(|files| files.list(dir))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.request(|files| files.remove(path))
    }
}

impl Files for Faulty {
    fn put_new(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.request(|files| {
            if self.replaces { files.put(path, bytes) } else { files.put_new(path, bytes) }
        })
    }

    fn directories(&self, dir: &str) -> io::Result<Vec<String>> {
        self.request(|files| files.directories(dir))
    }
}

fn checksums(dir: &Path) -> Checksums {
    let files = fs::read_dir(dir).expect("lists").map(|file| file.expect("an entry"));
    files
        .map(|file| {
            (file.file_name().display().to_string(), Id::of(&fs::read(file.path()).expect("reads")))
        })
        .collect()
}

fn restored(place: &Place, name: &str, scratch: &Path) -> Result<Checksums, BackupError> {
    let dir = tempfile::tempdir_in(scratch)?;
    restore_files(
        (place, name),
        ("shop/data", b""),
        &dir.path().join("files"),
        (false, false),
        &quiet(),
    )?;
    Ok(checksums(&dir.path().join("files")))
}

/// Runs one command, and checks its result.
fn command(world: &World, place: &Place, source: &Path) {
    let random = |limit| world.state.lock().below(limit);
    let name = format!("backup-{}", random(NAMES));
    let (before, deletions) = {
        let state = world.state.lock();
        (state.saved.get(&name).cloned(), state.deletions.get(&name).copied().unwrap_or_default())
    };
    let is_undisturbed = |state: &State| {
        deletions.0 == deletions.1
            && state.deletions.get(&name).copied().unwrap_or_default() == deletions
    };
    match random(10) {
        0..5 => {
            // The clusters have few different files, so they share data, also with backups that are deleted.
            (0..3).for_each(|_| {
                fs::write(source.join(random(6).to_string()), noise(random(12), 3000))
                    .expect("writes")
            });
            let result = save_directories(place, &name, &[("data", source)]);
            let mut state = world.state.lock();
            if result.is_ok() && is_undisturbed(&state) {
                assert!(
                    state.saved.insert(name.clone(), checksums(source)).is_none(),
                    "{name} was saved twice"
                );
                state.count("saved");
            }
        }
        5..9 => {
            if random(3) > 0 {
                let mut state = world.state.lock();
                state.saved.remove(&name);
                state.deletions.entry(name.clone()).or_default().0 += 1;
                drop(state);
                let _ = place.delete(&name, &quiet());
                world.state.lock().deletions.entry(name).or_default().1 += 1;
            }
            if place.prune(&quiet()).is_ok_and(|pruned| pruned.freed_bytes > 0) {
                world.state.lock().count("pruned");
            }
        }
        _ => {
            let result = restored(place, &name, world.dir.path());
            let mut state = world.state.lock();
            if let (Ok(found), Some(expected), true) = (result, before, is_undisturbed(&state)) {
                assert_eq!(found, expected, "{name}");
                state.count("restored");
            }
        }
    }
}

fn host(world: &Arc<World>, host: usize, replaces: bool) {
    /// Lets the others continue after a panic.
    struct Finish<'a>(&'a World, usize);
    impl Drop for Finish<'_> {
        fn drop(&mut self) {
            let mut state = self.0.state.lock();
            state.finished.insert(self.1);
            state.pass_turn();
            self.0.turns.notify_all();
        }
    }
    world.turns.wait_while(&mut world.state.lock(), |state| state.turn != host);
    let (_finish, source) = (Finish(world, host), world.dir.path().join(format!("source-{host}")));
    fs::create_dir(&source).expect("creates");
    for number in 0..COMMANDS_PER_HOST {
        let owner = Owner {
            hostname: format!("host-{host}"),
            boot_id: format!("boot-{number}"),
            ..Owner::default()
        };
        let (files, tuning) = (
            Arc::new(Faulty { world: world.clone(), host, replaces }),
            Tuning { pack_bytes: 10_000, threads: 0 },
        );
        command(world, &Place { files, owner, tuning, ..place(world.dir.path(), None) }, &source);
        let mut state = world.state.lock();
        state.killed.remove(&host);
        state.delayed.take_if(|delayed| *delayed == host);
        world.age_locks(&state, host);
        drop(state);
        // What a later backup could repair must not be broken now either.
        check_saved(world);
    }
}

fn check_saved(world: &World) {
    let place = place(world.dir.path(), None);
    // It writes no lock, which the other hosts would see.
    let (place, saved) = (restricted(place, false), world.state.lock().saved.clone());
    for (name, expected) in saved {
        let found = restored(&place, &name, world.dir.path())
            .unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(found, expected, "{name}");
    }
}

#[test]
fn every_backup_that_was_saved_and_not_deleted_restores_to_the_same_checksums() {
    let chosen = std::env::var("SKIFF_BACKUP_SEEDS").ok().map(|text| {
        let (from, to) = text.split_once("..").expect("FROM..TO");
        from.parse().expect("a seed")..to.parse().expect("a seed")
    });
    let mut counts = BTreeMap::<_, u64>::new();
    for seed in chosen.clone().unwrap_or(SEEDS) {
        eprintln!("seed {seed}");
        // In memory, because every file is synced.
        let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
        let (state, files) =
            (Mutex::new(State { random: seed, ..State::default() }), place(dir.path(), None).files);
        let world = &Arc::new(World { state, turns: Condvar::new(), files, dir });
        std::thread::scope(|scope| {
            (0..HOSTS)
                .for_each(|number| drop(scope.spawn(move || host(world, number, seed % 3 == 0))));
        });
        // Nothing that the commands have left disturbs the next ones.
        let place = place(world.dir.path(), None);
        for backup in
            place.list().expect("lists").finished.iter().filter(|backup| backup.damage.is_some())
        {
            assert!(world.state.lock().deletions.contains_key(&backup.name), "{backup:?}");
            place.delete(&backup.name, &quiet()).expect("deletes");
        }
        place.prune(&quiet()).expect("prunes");
        check_saved(world);
        world
            .state
            .lock()
            .counts
            .iter()
            .for_each(|(what, count)| *counts.entry(*what).or_default() += count);
    }
    eprintln!("{counts:?}");
    assert!(chosen.is_some() || counts.len() == 5, "{counts:?}");
}
