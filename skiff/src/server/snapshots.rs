//! Snapshots by the clock: `--snapshot-schedule`, of which the newest stay. Every server saves its own, so that the loss
//! of one takes none of them all.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use skiff_cluster::clock::until;
use skiff_kit::graph::Graph;
use skiff_proto::Timestamp;
use skiff_proto::schedule::Schedule;
use skiff_proto::time_zone::TimeZone;

use super::Wiring;
use crate::config::ServerConfig;
use crate::snapshot;

const ENDING: &str = ".skiff";

/// When snapshots are saved, and how many stay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshots {
    pub schedule: Schedule,
    pub keep: usize,
    pub dir: PathBuf,
    /// With which they are encrypted.
    pub passphrase_file: Option<PathBuf>,
}

pub(super) fn add(graph: &mut Graph, wiring: Wiring, snapshots: Snapshots) {
    let config = wiring.config;
    graph.add("snapshots", &["store"], move |part| async move {
        part.ready()();
        part.shutdown.run_until_cancelled(by_the_clock(&config, &snapshots)).await;
        part.shutdown.cancelled().await;
        Ok(())
    });
}

async fn by_the_clock(config: &ServerConfig, snapshots: &Snapshots) {
    let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    while let Some(next) =
        snapshots.schedule.after(seconds(SystemTime::now()) as i64, &TimeZone::UTC)
    {
        until(UNIX_EPOCH + Duration::from_secs(next.unsigned_abs())).await;
        let file = snapshots.dir.join(name(&config.node_name, SystemTime::now()));
        match save(config, snapshots, &file).await {
            Ok(()) => tracing::info!(file = %file.display(), "snapshot saved"),
            Err(error) => {
                tracing::error!(
                    "scheduled snapshot failed; the next one runs on schedule: {error:#}"
                )
            }
        }
    }
}

async fn save(config: &ServerConfig, snapshots: &Snapshots, file: &Path) -> anyhow::Result<()> {
    let dir = &snapshots.dir;
    std::fs::create_dir_all(dir).with_context(|| format!("create directory {}", dir.display()))?;
    let (store, passphrase) =
        (format!("https://{}", config.store_client), snapshots.passphrase_file.clone());
    snapshot::save_server(&config.data_dir, store, file, passphrase).await?;
    let entries = std::fs::read_dir(dir).with_context(|| format!("read {}", dir.display()))?;
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    for old in surplus(names.collect(), &config.node_name, snapshots.keep) {
        let old = dir.join(old);
        std::fs::remove_file(&old).with_context(|| format!("remove {}", old.display()))?;
    }
    Ok(())
}

/// Names sort as their times do.
fn name(node: &str, now: SystemTime) -> String {
    let time = Timestamp::seconds(now).to_string().replace(':', "");
    format!("{node}_{time}{ENDING}")
}

/// The oldest of this server's, beyond those that stay. Other files are somebody else's.
fn surplus(mut names: Vec<String>, node: &str, keep: usize) -> Vec<String> {
    names.retain(|name| {
        let time = name.strip_prefix(node).and_then(|rest| rest.strip_prefix('_'));
        time.and_then(|time| time.strip_suffix(ENDING)).is_some_and(is_time)
    });
    names.sort();
    names.truncate(names.len().saturating_sub(keep));
    names
}

/// `2026-12-18T190000Z`
fn is_time(text: &str) -> bool {
    text.bytes().zip(*b"0000-00-00T000000Z").all(|(byte, form)| match form {
        b'0' => byte.is_ascii_digit(),
        mark => byte == mark,
    }) && text.len() == 18
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_of_this_server_stay() {
        let at = |day: u64| UNIX_EPOCH + Duration::from_secs(day * 86_400);
        let mut names: Vec<_> = (0..4).map(|day| name("n1", at(day))).collect();
        assert_eq!(names[1], "n1_1970-01-02T000000Z.skiff");
        names.extend([name("n2", at(0)), "n1_before-the-upgrade.skiff".into(), "notes".into()]);
        names.reverse();
        assert_eq!(surplus(names.clone(), "n1", 3), ["n1_1970-01-01T000000Z.skiff"]);
        assert!(surplus(names, "n1", 4).is_empty());
    }
}
