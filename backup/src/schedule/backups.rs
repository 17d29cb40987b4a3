//! The backups with volumes that a server makes by itself.
//!
//! Each runs in a process of its own, so that the server never has its memory, and survives its failure.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use skiff_client::Api;
use skiff_client::event::Recorder;
use skiff_kit::backoff::Backoff;
use skiff_kit::clock::until_outside;
use skiff_kit::metrics::{self, Page};
use skiff_proto::ObjectReference;
use skiff_proto::Timestamp;
use skiff_proto::schedule::Schedule;
use skiff_store::Store;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tracing::Instrument;

use super::deadline::{self, Task};
use super::{MAX_WAIT_SECONDS, Reload, now, plan};
use crate::identity;
use crate::report::Line;
use crate::sealed::Passphrase;
use crate::snapshot::Source;
use crate::status::{self, Job};
use crate::target::Target;
use crate::volumes::{
    self, BackupError, Cluster, CreateRequest, Exclusion, Expiry, Place, Progress, Retention,
    Timeouts, format_bytes,
};

/// The command that calls [`Run::execute`].
pub const COMMAND: &str = "run-scheduled";
const SHARED_ID: &str = "a copy of this cluster makes backups in the same place";
const MAX_NAMED_LOSSES: usize = 10;
const STATE_FILE: &str = "backups.json";
const FIRST_RETRY: Duration = Duration::from_secs(60);
const LAST_RETRY: Duration = Duration::from_secs(3600);

pub struct Settings {
    pub node: String,
    pub data_dir: PathBuf,
    pub store_endpoint: String,
    pub schedule: Schedule,
    pub target: Reload<Target>,
    pub passphrase_file: Option<PathBuf>,
    pub exclude: Vec<Exclusion>,
    pub retention: Retention,
    pub timeouts: Timeouts,
}

/// The server sends it to the process as one line of JSON, and closes the pipe to interrupt it.
#[derive(Serialize, Deserialize)]
pub struct Run {
    pub data_dir: PathBuf,
    pub store_endpoint: String,
    name: String,
    cluster_id: u64,
    node: String,
    target: Target,
    passphrase: Option<Passphrase>,
    exclude: Vec<Exclusion>,
    retention: Retention,
    timeouts: Timeouts,
}

/// The process prints it as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub enum Outcome {
    Saved(String),
    /// The backup exists, but lacks volumes, or older ones could not be deleted. It is not retried.
    Incomplete(String),
    Failed(String),
    /// A copy of this cluster makes backups with the same cluster ID. Nothing was saved or deleted.
    SharedId,
}

impl Run {
    /// Blocks.
    pub fn execute(self, source: Source, progress: &Progress) -> Outcome {
        let Self { name, cluster_id, node, exclude, retention, timeouts, data_dir, .. } = self;
        let place = Place::new(self.target, self.passphrase);
        let cluster = match Cluster::connect(&data_dir, progress.interrupt.clone()) {
            Ok(cluster) => cluster,
            Err(error) => return Outcome::Failed(error.to_string()),
        };
        // `create` reports a place that cannot be read.
        let is_shared = || place.is_used_by_copy(&cluster, cluster_id).unwrap_or(false);
        if is_shared() {
            return Outcome::SharedId;
        }
        let request = CreateRequest {
            name,
            source,
            node,
            allow_incomplete: true,
            exclude,
            timeouts,
            is_scheduled: true,
        };
        let (name, target) = (&request.name, &place.target);
        let summary = match volumes::create(&place, &request, progress) {
            Err(BackupError::Exists(..)) if is_shared() => return Outcome::SharedId,
            // Another server has made it, or this one before it was stopped.
            Err(BackupError::Exists(..)) => place.summary(name),
            created => created,
        };
        let summary = match summary {
            Ok(summary) => summary,
            Err(error) => return Outcome::Failed(error.to_string()),
        };
        let (volumes, added, warnings) =
            (summary.volumes, format_bytes(summary.added_bytes), summary.warnings);
        let saved = format!(
            "Backup {name} saved in {target}. Volumes: {volumes}. Added: {added}. Warnings: {warnings}"
        );
        let mut problems = Vec::new();
        if let count @ 1.. = summary.skipped_volumes {
            let labels = place.skipped_labels(&summary).map(|labels| format!(" ({labels})"));
            problems.push(format!(
                "{name} has skipped {count} of its volumes{}: `{}` and the server's log say why",
                labels.unwrap_or_default(),
                skiff_command::host("backup verify").arg(name).with(&target.flags())
            ));
        }
        progress.begin("Checking the earlier backups".to_owned());
        let expired = place.plan_expiry(retention, name).and_then(|expiry| {
            problems.extend(describe_last_copies(&expiry, progress));
            place.expire(&expiry.deleted, progress)
        });
        if let Err(error) = place.update_catalog(&cluster, &request.node, &data_dir) {
            progress.warn(&format!("the cluster may still list deleted backups: {error}"));
        }
        let saved = match expired {
            Err(error) if error.io_kind() == Some(ErrorKind::PermissionDenied) => {
                format!("{saved}. Older backups stay, because the credentials may not delete")
            }
            // The next run frees the space.
            Ok(()) | Err(BackupError::Repository(skiff_restic::Error::Locked(_))) => saved,
            Err(error) => {
                problems.push(format!("{name} was saved, but older data was not deleted: {error}"));
                saved
            }
        };
        if problems.is_empty() {
            Outcome::Saved(saved)
        } else {
            Outcome::Incomplete(problems.join(". "))
        }
    }
}

/// The log gets every volume that loses its last copy, and the result the first few.
fn describe_last_copies(expiry: &Expiry, progress: &Progress) -> Vec<String> {
    let mut sentences = Vec::new();
    for label in &expiry.lost {
        progress.warn(&format!("the retention deletes the last copy of {label}"));
    }
    if !expiry.lost.is_empty() {
        let labels: Vec<_> = expiry.lost.iter().take(MAX_NAMED_LOSSES).cloned().collect();
        sentences.push(format!(
            "The retention deletes the last copy of {} of them: {}",
            expiry.lost.len(),
            labels.join(", ")
        ));
    }
    if !expiry.kept.is_empty() {
        let names: Vec<_> = expiry.kept.iter().cloned().collect();
        sentences.push(format!("Kept for their last copies: {}", names.join(", ")));
    }
    sentences
}

/// `<data-dir>/backups.json`. The times are Unix seconds.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct State {
    /// The last scheduled time that needs no further attempt.
    done: i64,
    last_run: i64,
    last_success: i64,
    has_failed: bool,
}

impl State {
    fn write_metrics(self, page: &mut Page) {
        let help = "When the last scheduled backup ended without a failure, or 0.";
        page.gauge("skiff_backup_last_success_timestamp_seconds", help, &[], self.last_success);
        let help = "When the last scheduled backup ended, or 0.";
        page.gauge("skiff_backup_last_run_timestamp_seconds", help, &[], self.last_run);
        let help = "1 if the last scheduled backup failed or was incomplete.";
        page.gauge("skiff_backup_last_run_failed", help, &[], u8::from(self.has_failed));
    }
}

/// Follows the schedule, and never returns.
pub fn run(settings: Settings, store: Arc<Store>, api: Arc<dyn Api>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let path = settings.data_dir.join(STATE_FILE);
        let stored = std::fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let state =
            Arc::new(Mutex::new(stored.unwrap_or(State { done: now(), ..State::default() })));
        let shown = state.clone();
        let _metrics = metrics::register(move |page| shown.lock().write_metrics(page));
        // From now on, a backup fails instead of filling the mount point of a disk that is mounted now.
        if let Ok(target) = (settings.target)() {
            let data_dir = settings.data_dir.clone();
            tokio::task::spawn_blocking(move || target.require_mounted(&data_dir));
        }
        let recorder = Recorder::new(api.clone(), "skiff-backup", &settings.node);
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        let mut not_before = now() + plan::BACKUP_START_DELAY_SECONDS * i64::from(stored.is_some());
        loop {
            let (mut current, from) = (*state.lock(), now());
            let json = serde_json::to_vec(&current).unwrap_or_default();
            if let Err(error) = skiff_kit::pki::write_private(&path, &json) {
                tracing::warn!("cannot store the state of the backup schedule: {error}");
            }
            // After the clock is set back, the schedule continues from the new time.
            let done = current.done.min(from);
            // A long backup delays the next one, which is no fault of that one.
            let due = plan::next_backup(&settings.schedule, done, current.last_run.min(from));
            let deadline = plan::deadline(&settings.schedule, due, plan::MAX_BACKUP_SECONDS);
            let record =
                deadline::record(&*api, &store, &settings.node, Task::Backup, Some(deadline));
            let mut wake_at = from + MAX_WAIT_SECONDS;
            if let Err(status) = record.await {
                tracing::warn!(
                    "cannot record when the next backup is due, and will retry: {status}"
                );
                wake_at = from + FIRST_RETRY.as_secs().cast_signed();
            }
            let at = |seconds: i64| UNIX_EPOCH + Duration::from_secs(seconds.max(0).unsigned_abs());
            until_outside(
                at(from)..at(plan::next_backup(&settings.schedule, done, not_before).min(wake_at)),
            )
            .await;
            let Some(slot) =
                plan::due_backup(&settings.schedule, done, now()).filter(|_| now() >= not_before)
            else {
                (state.lock().done, not_before) = (done.min(now()), not_before.min(now()));
                continue;
            };
            let mut cluster_id = identity::refresh(&store, &settings.data_dir).await;
            let (mut outcome, mut span) = start_in_span(&settings, slot, cluster_id).await;
            if matches!(outcome, Outcome::SharedId) {
                cluster_id = identity::renew(&store, &settings.data_dir, SHARED_ID).await;
                (outcome, span) = start_in_span(&settings, slot, cluster_id).await;
            }
            (current.last_run, current.has_failed) = (now(), !matches!(outcome, Outcome::Saved(_)));
            current.last_success = if current.has_failed { current.last_success } else { now() };
            if let Outcome::Failed(_) = outcome {
                let retry_at = now() + backoff.next().as_secs().cast_signed();
                not_before = retry_at.min(plan::next_backup(&settings.schedule, slot, 0));
            } else {
                backoff.reset();
                (current.done, not_before) = (slot, 0);
            }
            *state.lock() = current;
            report(&*api, &recorder, &settings.node, &outcome).instrument(span).await;
        }
    })
}

async fn start_in_span(
    settings: &Settings,
    slot: i64,
    cluster_id: u64,
) -> (Outcome, tracing::Span) {
    // Servers with one bucket choose the same name, and so only one of them makes the backup.
    let time = Timestamp::from_unix(slot)
        .map(|time| time.to_string().replace(':', ""))
        .unwrap_or_default();
    let name = format!("scheduled_{time}_{cluster_id:x}");
    let span = tracing::info_span!("backup", object = %name);
    let outcome = start(settings, slot, name, cluster_id).instrument(span.clone()).await;
    (outcome.unwrap_or_else(|error| Outcome::Failed(error.to_string())), span)
}

async fn start(
    settings: &Settings,
    slot: i64,
    name: String,
    cluster_id: u64,
) -> io::Result<Outcome> {
    let passphrase = settings.passphrase_file.as_deref().map(Passphrase::read).transpose();
    let mut timeouts = settings.timeouts;
    timeouts.volume.get_or_insert_with(|| plan::volume_timeout(&settings.schedule, slot));
    let run = Run {
        data_dir: settings.data_dir.clone(),
        store_endpoint: settings.store_endpoint.clone(),
        name,
        cluster_id,
        node: settings.node.clone(),
        target: (settings.target)().map_err(io::Error::other)?,
        passphrase: passphrase.map_err(io::Error::other)?,
        exclude: settings.exclude.clone(),
        retention: settings.retention,
        timeouts,
    };
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0("skiff").args(["backup", COMMAND]);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (mut input, log) =
        child.stdin.take().zip(child.stderr.take()).ok_or(ErrorKind::BrokenPipe)?;
    input.write_all(&[serde_json::to_vec(&run)?, b"\n".into()].concat()).await?;
    let (mut lines, mut last_line) = (BufReader::new(log).lines(), String::new());
    while let Ok(Some(line)) = lines.next_line().await {
        match Line::parse(&line) {
            Line::Warning(warning) => tracing::warn!(backup = run.name, "{warning}"),
            Line::Progress(step) => tracing::debug!(backup = run.name, "{step}"),
        }
        last_line = line;
    }
    let output = child.wait_with_output().await?;
    let failed =
        || Outcome::Failed(format!("the backup process ended with {}: {last_line}", output.status));
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_else(|_| failed()))
}

async fn report(api: &dyn Api, recorder: &Recorder, node: &str, outcome: &Outcome) {
    let about = ObjectReference {
        api_version: "v1".into(),
        kind: "ConfigMap".into(),
        namespace: status::NAMESPACE.into(),
        name: status::NAME.into(),
        ..ObjectReference::default()
    };
    let error = match outcome {
        Outcome::Saved(message) => {
            tracing::info!("{message}");
            recorder.normal(&about, "BackupCompleted", message);
            None
        }
        Outcome::Incomplete(error) | Outcome::Failed(error) => {
            tracing::error!("scheduled backup failed: {error}");
            recorder.warning(&about, "BackupFailed", error);
            Some(error.as_str())
        }
        Outcome::SharedId => Some(SHARED_ID),
    };
    let mut backoff = Backoff::new(Duration::from_secs(1), FIRST_RETRY);
    while let Err(status) = status::record_outcome(api, (node, Job::ScheduledBackup), error).await {
        tracing::warn!("cannot record the result of the backup, and will retry: {status}");
        tokio::time::sleep(backoff.next()).await;
    }
}
