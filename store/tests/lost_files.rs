//! Every file and directory of a member is removed, emptied and truncated in turn. The member either
//! starts with all its data, or stops with an error that names the file and the way out.

use std::fs;
use std::path::{Path, PathBuf};

use skiff_store::kv::Kv as _;
use skiff_store::{Config, InitialState, OpenError, Store};

use crate::support::*;

const KEYS: usize = 60;

fn small_config(dir: &Path) -> Config {
    Config {
        max_request_bytes: 4 << 10,
        log_segment_bytes: 16 << 10,
        engine_segment_bytes: 16 << 10,
        ..config(dir)
    }
}

#[derive(Clone, Copy, PartialEq)]
enum History {
    /// Several log segments and no snapshot. The engine has everything.
    LogOnly,
    /// A snapshot, and then writes that only the log has, as after `kill -9`.
    Killed,
    /// Restored from a snapshot and never started.
    Restored,
}

async fn prepare(dir: &Path, history: History) {
    let running = dir.join("running");
    let store = Store::open(small_config(&running)).await.unwrap();
    for n in 0..KEYS {
        if history == History::Killed && n == KEYS / 3 {
            store.defragment().await.unwrap();
        }
        put(&store, &format!("k{n:02}"), &"x".repeat(1_000)).await;
    }
    match history {
        History::LogOnly => {
            store.shutdown().await;
            copy(&running.join("store"), &dir.join("store"));
        }
        History::Killed => copy(&running.join("store"), &dir.join("store")),
        History::Restored => {
            let backup = dir.join("backup");
            store.snapshot_to(fs::File::create(&backup).unwrap()).await.unwrap();
            Store::restore(&backup, &small_config(dir)).unwrap();
        }
    }
    store.shutdown().await;
}

/// Relative to `root`, parents first.
fn entries(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        found.push(name.clone());
        if entry.path().is_dir() {
            found.extend(entries(&entry.path()).into_iter().map(|child| name.join(child)));
        }
    }
    found
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in entries(from) {
        match from.join(&entry).is_dir() {
            true => fs::create_dir(to.join(&entry)).unwrap(),
            false => drop(fs::copy(from.join(&entry), to.join(&entry)).unwrap()),
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Damage {
    Removed,
    Emptied,
    Zeroed,
    TruncatedTo(usize),
}

fn damages(path: &Path) -> Vec<Damage> {
    let mut damages = vec![Damage::Removed, Damage::Emptied];
    let bytes = fs::read(path).unwrap_or_default();
    if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
        // A cut at the start of a log frame leaves no torn frame behind.
        let last_frame = bytes.windows(4).rposition(|magic| magic == b"SKW1");
        let lengths = [last / 2, last, bytes.len() - 1].into_iter().chain(last_frame);
        damages.extend(lengths.map(Damage::TruncatedTo).chain([Damage::Zeroed]));
    }
    damages
}

fn inflict(path: &Path, damage: Damage) {
    let bytes = fs::read(path).unwrap_or_default();
    match damage {
        Damage::Removed if path.is_dir() => fs::remove_dir_all(path),
        Damage::Emptied if path.is_dir() => {
            fs::remove_dir_all(path).and_then(|()| fs::create_dir(path))
        }
        Damage::Removed => fs::remove_file(path),
        Damage::Emptied => fs::write(path, []),
        Damage::Zeroed => fs::write(path, vec![0; bytes.len()]),
        Damage::TruncatedTo(length) => fs::write(path, &bytes[..length]),
    }
    .unwrap();
}

/// The files that cannot be rebuilt.
fn sources(store: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let is_source = |path: &PathBuf| {
        let extension = path.extension().unwrap_or_default();
        let bytes = fs::read(store.join(path)).unwrap_or_default();
        let has_content = bytes.iter().any(|byte| *byte != 0);
        has_content && (path == Path::new("member") || extension == "log" || extension == "snap")
    };
    let paths = entries(store).into_iter().filter(is_source);
    let mut files: Vec<_> =
        paths.map(|path| (path.clone(), fs::read(store.join(path)).unwrap())).collect();
    files.sort();
    files
}

async fn assert_complete(config: Config, case: &str) {
    let store = Store::open(config).await.unwrap_or_else(|error| panic!("{case}: {error}"));
    assert_eq!(store.range(prefix("k")).await.unwrap().kvs.len(), KEYS, "{case}");
    store.shutdown().await;
}

async fn no_lost_file_loses_a_write_silently(history: History) {
    let original = tempfile::tempdir().unwrap();
    prepare(original.path(), history).await;
    let original = original.path().join("store");
    for entry in entries(&original) {
        for damage in damages(&original.join(&entry)) {
            let case = format!("{} {damage:?}", entry.display());
            let dir = tempfile::tempdir().unwrap();
            let config = small_config(dir.path());
            copy(&original, &config.data_dir);
            let path = config.data_dir.join(&entry);
            inflict(&path, damage);
            let before = sources(&config.data_dir);
            match Store::open(config.clone()).await {
                Ok(store) => {
                    assert_eq!(store.range(prefix("k")).await.unwrap().kvs.len(), KEYS, "{case}");
                    store.shutdown().await;
                    drop(store);
                    // The log and the snapshot are complete again.
                    fs::remove_dir_all(config.data_dir.join("engine")).unwrap();
                    assert_complete(config, &case).await;
                }
                Err(error) => {
                    let is_snapshot = entry.starts_with("snapshots");
                    let is_source = entry == Path::new("member")
                        || entry == Path::new("log")
                        || entry.starts_with("log") && entry.extension().is_some()
                        || is_snapshot && history == History::Restored;
                    assert!(is_source, "{case} can be rebuilt: {error}");
                    // The name of a removed snapshot is not known.
                    let named = if is_snapshot { config.data_dir.join("snapshots") } else { path };
                    let text = error.to_string();
                    assert!(text.contains(named.to_str().unwrap()), "{case}: {text}");
                    assert!(text.contains("restore a snapshot"), "{case}: {text}");
                    assert!(before == sources(&config.data_dir), "{case}: files were changed");
                }
            }
        }
    }
}

cases!(async no_lost_file_loses_a_write_silently:
    log_only(History::LogOnly), killed(History::Killed), restored(History::Restored),
);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_rebuilds_its_identity_but_not_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        witness: true,
        initial_state: InitialState::Existing,
        cluster_id: Some(7),
        member_id: Some(8),
        ..small_config(dir.path())
    };
    for damage in [Damage::Removed, Damage::Emptied, Damage::TruncatedTo(9)] {
        let store = Store::open(config.clone()).await.unwrap();
        assert_eq!((store.identity().cluster_id, store.identity().member_id), (7, 8));
        store.shutdown().await;
        drop(store);
        inflict(&config.data_dir.join("member"), damage);
    }
    Store::open(config.clone()).await.unwrap().shutdown().await;
    inflict(&config.data_dir.join("log"), Damage::Removed);
    let error = Store::open(config).await.err().unwrap();
    assert!(matches!(error, OpenError::Missing { .. }), "{error}");
}
