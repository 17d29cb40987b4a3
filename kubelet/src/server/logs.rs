//! Logs: which file is meant, and its stream, followed until the container ends.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::Stream;
use skiff_client::Target;
use skiff_kit::edge;
use skiff_proto::grpc::api::{LogChunk, LogOptions};
use skiff_proto::grpc::node::NodeLogsRequest;
use skiff_proto::model::Pod;
use skiff_proto::{Timestamp, resource};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::Service;
use super::log_watch::LogWatch;
use crate::host::cri_log::{Reader, Selection};
use crate::host::last_logs::{self, LastLogs};
use crate::ports::{ContainerState, Phase, PodRef, Runtime};
use crate::worker::ExitRecord;

pub type LogStream = Pin<Box<dyn Stream<Item = Result<LogChunk, Status>> + Send>>;

/// Chunks of up to 64 KiB ahead of a slow reader.
const CHUNKS: usize = 4;
/// The logger of an ended container writes what it still holds within this.
const LOGGER_PATIENCE: Duration = Duration::from_secs(5);

/// Returns once all that an ended container has said is in its log.
async fn settle(runtime: &dyn Runtime, container: &str) {
    let settled = tokio::time::timeout(LOGGER_PATIENCE, runtime.settle(container)).await;
    if !matches!(settled, Ok(Ok(()))) {
        tracing::debug!(container, "the container's log may be incomplete");
    }
}

fn internal(why: impl std::fmt::Display) -> Status {
    skiff_proto::Status::internal(why).into()
}

fn object(request: &NodeLogsRequest) -> String {
    format!("{}/{}", request.namespace, request.pod)
}

fn selection(options: &LogOptions) -> Result<Selection, Status> {
    let count = |n: Option<i64>| n.and_then(|n| u64::try_from(n).ok());
    let since = match (&options.since_time, options.since_seconds) {
        (text, _) if !text.is_empty() => Some(Timestamp::parse(text).ok_or_else(|| {
            Status::from(skiff_proto::Status::bad_request(format!(
                "sinceTime {text:?} is not an RFC 3339 time"
            )))
        })?),
        (_, Some(seconds)) => {
            let ago = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
            // A time that is too long ago to be written is from the beginning on.
            let since = SystemTime::now().checked_sub(ago);
            since.filter(|since| *since > SystemTime::UNIX_EPOCH).map(Timestamp::micros)
        }
        _ => None,
    };
    Ok(Selection {
        tail_lines: count(options.tail_lines),
        since,
        timestamps: options.timestamps,
        limit_bytes: count(options.limit_bytes),
        follow: options.follow,
    })
}

impl Service {
    pub async fn serve_logs(&self, request: NodeLogsRequest) -> Result<LogStream, Status> {
        let object = object(&request);
        edge::caught("kubelet-logs", &object, self.find_log(request)).await.map_err(internal)?
    }

    async fn find_log(&self, mut request: NodeLogsRequest) -> Result<LogStream, Status> {
        request.uid = self.static_pods.runtime_uid(&request.uid);
        let options = request.options.clone().unwrap_or_default();
        let selection = selection(&options)?;
        let (_, containers) = self.runtime.pod_state(&request.uid).await.map_err(internal)?;
        let (starting, mut containers): (Vec<ContainerState>, Vec<ContainerState>) = containers
            .into_iter()
            .filter(|c| c.name == request.container)
            .partition(|c| c.phase == Phase::Created);
        containers.sort_by_key(|c| (c.attempt, c.created_at));
        let is_removed = containers.is_empty() && starting.is_empty();
        // After the runtime is read, because the record is written before the containers go.
        let (path, follow) = if ExitRecord::exists(&self.config, &request.uid) {
            (self.of_finished_pod(&request, options.previous)?, None)
        } else if let Some(path) =
            self.of_deleted_pod(&request, options.previous).filter(|_| is_removed)
        {
            (path, None)
        } else if options.previous {
            (self.previous(&request, &containers).await?, None)
        } else {
            let newest = containers.last();
            if let Some(ended) = newest.filter(|state| state.phase == Phase::Exited) {
                settle(&*self.runtime, &ended.id).await;
            }
            match newest {
                Some(state) => (state.log_path.clone(), options.follow.then(|| state.clone())),
                None => (self.left_behind(&request, &starting)?, None),
            }
        };
        let events = follow.as_ref().map(|_| self.runtime.events());
        let (sender, receiver) = mpsc::channel(CHUNKS);
        let runtime = self.runtime.clone();
        let object = object(&request);
        skiff_kit::spawn(async move {
            let end = Following { runtime, container: follow, events };
            let streamed = stream(&path, selection, end, &sender);
            let streamed = edge::caught("kubelet-logs", &object, streamed).await;
            if let Err(why) = streamed.map_err(std::io::Error::other).flatten() {
                let _ =
                    sender.send(Err(internal(format!("read log {}: {why}", path.display())))).await;
            }
        });
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    fn folder(&self, request: &NodeLogsRequest) -> PathBuf {
        let pod = PodRef {
            namespace: request.namespace.clone(),
            name: request.pod.clone(),
            uid: request.uid.clone(),
        };
        self.config.pod_log_dir(&pod).join(&request.container)
    }

    /// The log of a container's last run or of the one before, even if it is empty.
    fn of_finished_pod(
        &self,
        request: &NodeLogsRequest,
        previous: bool,
    ) -> Result<PathBuf, Status> {
        let dir = self.folder(request);
        let is_plain = !request.container.contains(['/', '.']);
        let entries = is_plain.then(|| std::fs::read_dir(&dir).ok()).flatten();
        let attempts = entries.into_iter().flatten().flatten().filter_map(|entry| {
            entry.file_name().to_str()?.strip_suffix(".log")?.parse::<u32>().ok()
        });
        let attempt = attempts.max().and_then(|last| last.checked_sub(previous.into()));
        let path = attempt.map(|attempt| dir.join(format!("{attempt}.log")));
        path.filter(|path| path.exists())
            .ok_or_else(|| skiff_proto::Status::not_found(&resource::PODS, &request.pod).into())
    }

    /// The log itself while the node still has it, and later its end.
    fn of_deleted_pod(&self, request: &NodeLogsRequest, previous: bool) -> Option<PathBuf> {
        let container = &request.container;
        if container.contains(['/', '.'])
            || container.is_empty()
            || self.config.pod_dir(&request.uid).exists()
        {
            return None;
        }
        let logs = self.folder(request);
        let end = LastLogs::of(&self.config.root_dir).file(logs.parent()?, container, previous);
        last_logs::runs(&logs)
            .into_iter()
            .nth(previous.into())
            .or_else(|| end.exists().then_some(end))
    }

    /// The container before the present one; its record may be gone, its log may still be there.
    async fn previous(
        &self,
        request: &NodeLogsRequest,
        containers: &[ContainerState],
    ) -> Result<PathBuf, Status> {
        let missing = || {
            let (container, pod) = (&request.container, &request.pod);
            let text =
                format!("previous terminated container {container:?} in pod {pod:?} not found");
            Status::from(skiff_proto::Status::bad_request(text))
        };
        let newest = containers.last().ok_or_else(missing)?;
        if newest.phase == Phase::Exited && self.is_last_state(request, &newest.id).await {
            settle(&*self.runtime, &newest.id).await;
            return Ok(newest.log_path.clone());
        }
        let before = newest.attempt.checked_sub(1).ok_or_else(missing)?;
        let path = self.folder(request).join(format!("{before}.log"));
        if path.exists() { Ok(path) } else { Err(missing()) }
    }

    /// True if the pod's status shows this container under `lastState`, as it does while a restart
    /// is backed off.
    async fn is_last_state(&self, request: &NodeLogsRequest, id: &str) -> bool {
        let target = Target::one(&resource::PODS, &request.namespace, &request.pod);
        let pod = self.api.get(&target).await.ok().and_then(|pod| pod.parse::<Pod>().ok());
        let Some(Pod { status, .. }) = pod else { return false };
        let statuses = status.init_container_statuses.iter().chain(&status.container_statuses);
        let mut exits = statuses.filter_map(|container| container.last_state.terminated.as_ref());
        exits.any(|exit| exit.container_id.strip_prefix("containerd://") == Some(id))
    }

    /// The last log of a container whose record is gone. A container that is about to start has its
    /// file already, even before its record; whoever took that file would miss all that follows.
    fn left_behind(
        &self,
        request: &NodeLogsRequest,
        starting: &[ContainerState],
    ) -> Result<PathBuf, Status> {
        // The name is part of a path below the pod's own folder.
        let plain = !request.container.is_empty()
            && !request.container.contains(['/', '\0'])
            && !request.container.starts_with('.');
        let entries = plain.then(|| std::fs::read_dir(self.folder(request)).ok()).flatten();
        let attempts = entries.into_iter().flatten().flatten().filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            let attempt = name.strip_suffix(".log")?.parse::<u32>().ok()?;
            let is_starting = starting.iter().any(|c| c.attempt == attempt);
            (!is_starting && entry.metadata().ok()?.len() > 0).then_some(attempt)
        });
        match attempts.max() {
            Some(attempt) => Ok(self.folder(request).join(format!("{attempt}.log"))),
            None => Err(skiff_proto::Status::not_found(&resource::PODS, &request.pod).into()),
        }
    }
}

/// What tells that a followed log has ended.
struct Following {
    runtime: std::sync::Arc<dyn Runtime>,
    container: Option<ContainerState>,
    events: Option<mpsc::Receiver<crate::ports::RuntimeEvent>>,
}

impl Following {
    async fn still_runs(&self) -> bool {
        let Some(container) = &self.container else { return false };
        // An unknown state ends nothing.
        let Ok((_, all)) = self.runtime.pod_state(&container.pod.uid).await else { return true };
        let runs = all.iter().any(|c| c.id == container.id && c.phase == Phase::Running);
        if !runs {
            settle(&*self.runtime, &container.id).await;
        }
        runs
    }

    /// Something about this pod changed in the runtime.
    async fn event(&mut self) {
        let (Some(events), Some(container)) = (&mut self.events, &self.container) else {
            return std::future::pending().await;
        };
        while let Some(event) = events.recv().await {
            if event.pod.is_none_or(|pod| pod.uid == container.pod.uid) {
                return;
            }
        }
        self.events = None;
        std::future::pending().await
    }
}

async fn stream(
    path: &Path,
    selection: Selection,
    mut following: Following,
    sender: &mpsc::Sender<Result<LogChunk, Status>>,
) -> std::io::Result<()> {
    let watch = match (&following.container, path.parent()) {
        // Before the first read, so that nothing written after it is missed.
        (Some(container), Some(folder)) => Some(LogWatch::new(folder, &container.pod.namespace)),
        _ => None,
    };
    let from = path.to_path_buf();
    let opened = tokio::task::spawn_blocking(move || Reader::open(&from, &selection)).await;
    let mut reader = opened.map_err(std::io::Error::other)??;
    loop {
        // Asked before the read: what was written until then is shown.
        let goes_on = following.still_runs().await;
        loop {
            let read = tokio::task::spawn_blocking(move || (reader.read_lines(), reader)).await;
            let (chunk, back) = read.map_err(std::io::Error::other)?;
            reader = back;
            let Some(data) = chunk? else { break };
            if sender.send(Ok(LogChunk { data: Bytes::from(data) })).await.is_err() {
                return Ok(());
            }
        }
        let Some(watch) = watch.as_ref().filter(|_| goes_on && !reader.is_done()) else {
            return Ok(());
        };
        tokio::select! {
            changed = watch.changed() => changed?,
            () = following.event() => {}
            () = sender.closed() => return Ok(()),
        }
    }
}
