//! Follows the directory, the pod workers and the mirror pods. Each has its own loop, so that an
//! unreachable API server delays nothing else.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_client::event::Recorder;
use skiff_client::{Api, DeleteOptions, Target, WriteOptions};
use skiff_kit::backoff::Backoff;
use skiff_kit::edge;
use skiff_kit::manifest_dir::{self, Files, ManifestDir, Reporter};
use skiff_proto::{ObjectKey, Status, resource};
use tokio_util::sync::CancellationToken;

use super::StaticPods;
use super::manifest::StaticPod;
use super::plan::{MirrorAction, PodAction, Started, resumes};
use crate::config::Config;
use crate::orphans::Orphans;
use crate::pod::reference::about_node;
use crate::pod::source::is_static_uid;
use crate::worker::Workers;

const INVALID: &str = "InvalidStaticPod";
const MIRROR_FAILED: &str = "FailedMirrorPod";
const MOUNT_MARKER: &str = "pod-manifests-mounted";
/// How long the pods wait at startup for their last status and for the Service variables.
const API_WAIT: Duration = Duration::from_secs(3);
const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_FILE_RETRY: Duration = Duration::from_secs(300);
const LAST_MIRROR_RETRY: Duration = Duration::from_secs(30);
/// Earlier failures are usually a cache that lags, or a Node that is not registered yet.
const QUIET_MIRROR_FAILURES: u32 = 3;

/// The last valid pod of each file.
type Manifests = BTreeMap<String, Arc<StaticPod>>;

/// Runs the static pods and maintains their mirror pods.
pub struct StaticPodManager {
    pub api: Arc<dyn Api>,
    pub config: Arc<Config>,
    pub recorder: Recorder,
    pub static_pods: Arc<StaticPods>,
    pub workers: Arc<Workers>,
    pub orphans: Arc<Orphans>,
    pub shutdown: CancellationToken,
}

impl StaticPodManager {
    fn reporter(&self) -> Reporter {
        let recorder = self.recorder.clone();
        let node = about_node(&self.config);
        Reporter::new(move |reason, message| recorder.warning(&node, reason, message))
    }

    /// Runs until the kubelet stops.
    pub async fn run(&self) {
        tokio::join!(
            edge::forever("kubelet", "static pod manifests", || self.follow_directory()),
            edge::forever("kubelet", "static pods", || self.follow_workers()),
            edge::forever("kubelet", "mirror pods", || self.follow_mirrors()),
        );
    }

    async fn follow_directory(&self) {
        let (shared, path) = (&self.static_pods, &self.config.static_pod_dir());
        let mut reporter = self.reporter();
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_FILE_RETRY);
        let (mut watched, mut manifests) = (None, Manifests::new());
        loop {
            let files = self.read(&mut watched).await;
            let is_readable = files.is_ok();
            let errors = match files {
                Ok(files) => self.parse(files, &mut manifests),
                Err(why) => vec![(INVALID, format!("cannot read {}: {why}", path.display()))],
            };
            reporter.report(&errors);
            if is_readable {
                shared.state().desired =
                    manifests.values().map(|pod| (pod.key(), pod.clone())).collect();
                if !shared.listed.is_cancelled() {
                    self.remove_leftovers(&manifests).await;
                    if !manifests.is_empty() {
                        let _ =
                            tokio::time::timeout(API_WAIT, shared.mirrors_known.cancelled()).await;
                    }
                }
                self.sync_workers();
                shared.listed.cancel();
            }
            shared.loaded.cancel();
            if errors.is_empty() {
                backoff.reset();
            }
            match &mut watched {
                Some(dir) => dir.wait((!errors.is_empty()).then(|| backoff.next())).await,
                None => tokio::time::sleep(backoff.next()).await,
            }
        }
    }

    async fn read(&self, watched: &mut Option<ManifestDir>) -> io::Result<Files> {
        let path = &self.config.static_pod_dir();
        let (disks, marker) = (self.config.disks(), self.config.root_dir.join(MOUNT_MARKER));
        manifest_dir::require_mounted(path, &disks, &marker)?;
        // Creating the directory again would stop the pods that it defined.
        if self.pod_uids().iter().any(|uid| is_static_uid(uid)) {
            manifest_dir::require(path)?;
        } else {
            manifest_dir::create(path)?;
        }
        let dir = match watched {
            Some(dir) => dir,
            None => watched.insert(ManifestDir::new(path, false)?),
        };
        let files = dir.read().await?;
        manifest_dir::require_mounted(path, &disks, &marker)?;
        Ok(files)
    }

    /// The pods that have a directory on this node.
    fn pod_uids(&self) -> Vec<String> {
        let dirs =
            std::fs::read_dir(self.config.root_dir.join("pods")).into_iter().flatten().flatten();
        dirs.map(|dir| dir.file_name().to_string_lossy().into_owned()).collect()
    }

    /// Updates `manifests` and returns the errors. A file with an error keeps its last valid pod.
    fn parse(&self, files: Files, manifests: &mut Manifests) -> Vec<(&'static str, String)> {
        let mut before = std::mem::take(manifests);
        let mut errors = Vec::new();
        for (file, text) in files {
            let path = self.config.static_pod_dir().join(&file);
            let mut reject =
                |why: String| errors.push((INVALID, format!("{}: {why}", path.display())));
            let parsed = text.map_err(|why| why.to_string()).and_then(|text| {
                let pod = StaticPod::parse(&text, &self.config.node_name, SystemTime::now());
                pod.map(Arc::new).map_err(|why| why.to_string())
            });
            let Some(pod) = parsed.map_err(&mut reject).ok().or_else(|| before.remove(&file))
            else {
                continue;
            };
            match manifests.iter().find(|(_, other)| other.key() == pod.key()) {
                Some((first, _)) => {
                    reject(format!("{first} already defines the pod {}", pod.key()))
                }
                None => drop(manifests.insert(file, pod)),
            }
        }
        errors
    }

    /// Removes static pods whose manifest changed or went away while the kubelet was stopped. The
    /// general sweep for orphans needs the API server, and their successors need their ports now.
    async fn remove_leftovers(&self, manifests: &Manifests) {
        let keep =
            |uid: &str| !is_static_uid(uid) || manifests.values().any(|pod| pod.uid() == uid);
        if self.pod_uids().iter().any(|uid| !keep(uid)) {
            self.orphans.sweep(&keep).await;
        }
    }

    async fn follow_workers(&self) {
        loop {
            self.workers.static_pod_ended.notified().await;
            self.sync_workers();
        }
    }

    fn sync_workers(&self) {
        // Workers also end when the kubelet stops, but their pods keep running.
        if self.shutdown.is_cancelled() {
            return;
        }
        let is_startup = !self.static_pods.listed.is_cancelled();
        let mut state = self.static_pods.state();
        state.started.retain(|_, started| self.workers.has(started.pod.uid()));
        for action in state.pod_actions() {
            match action {
                PodAction::Stop(key) => {
                    let Some(started) = state.started.get_mut(&key) else { continue };
                    tracing::info!(pod = %key, "stopping a static pod");
                    started.stopping = true;
                    self.workers.remove_static(started.pod.uid());
                }
                PodAction::Start(key) => {
                    let Some(desired) = state.desired.get(&key).cloned() else { continue };
                    let (mut pod, mut outdated_mirror) = (desired.pod.clone(), None);
                    match state.mirrors.get(&key) {
                        Some(mirror) if is_startup && resumes(&desired, mirror) => {
                            pod.status = mirror.status.clone();
                        }
                        Some(mirror) => outdated_mirror = Some(mirror.metadata.uid.clone()),
                        None => {}
                    }
                    tracing::info!(pod = %key, "starting a static pod");
                    self.workers.add_static(Arc::new(pod));
                    let started = Started { pod: desired, stopping: false, outdated_mirror };
                    state.started.insert(key, started);
                }
            }
        }
        self.static_pods.wake_mirrors.notify_one();
    }

    async fn follow_mirrors(&self) {
        let shared = &self.static_pods;
        shared.mirrors_known.cancelled().await;
        shared.listed.cancelled().await;
        let mut reporter = self.reporter();
        let (mut backoff, mut failures) = (Backoff::new(FIRST_RETRY, LAST_MIRROR_RETRY), 0_u32);
        loop {
            let actions = {
                let state = shared.state();
                for (key, started) in &state.started {
                    if let Some(mirror) = state.current_mirror(key) {
                        self.workers.set_mirror(started.pod.uid(), mirror);
                    }
                }
                state.mirror_actions()
            };
            let (mut errors, mut failed) = (Vec::new(), false);
            for action in actions {
                let (verb, key, result) = match &action {
                    MirrorAction::Create(key) => ("create", key, self.create_mirror(key).await),
                    MirrorAction::Delete { key, uid } => {
                        ("delete", key, self.delete_mirror(key, uid).await)
                    }
                };
                let Err(why) = result else { continue };
                failed = true;
                if failures >= QUIET_MIRROR_FAILURES && !why.is_unavailable() {
                    errors.push((
                        MIRROR_FAILED,
                        format!("cannot {verb} the mirror pod {key}: {why}"),
                    ));
                }
            }
            reporter.report(&errors);
            if failed {
                failures = failures.saturating_add(1);
                let _ = tokio::time::timeout(backoff.next(), shared.wake_mirrors.notified()).await;
            } else {
                failures = 0;
                backoff.reset();
                shared.wake_mirrors.notified().await;
            }
        }
    }

    async fn create_mirror(&self, key: &ObjectKey) -> Result<(), Status> {
        let pod = self.static_pods.state().started.get(key).map(|started| started.pod.clone());
        let Some(pod) = pod else { return Ok(()) };
        let node = self.api.get(&Target::one(&resource::NODES, "", &self.config.node_name)).await?;
        let body = pod.mirror(node.uid()).to_string();
        let target = Target::all(&resource::PODS, &key.namespace);
        self.api.create(&target, body.into(), &WriteOptions::default()).await.map(drop)
    }

    async fn delete_mirror(&self, key: &ObjectKey, uid: &str) -> Result<(), Status> {
        let target = Target::one(&resource::PODS, &key.namespace, &key.name);
        let options =
            DeleteOptions { grace_period_seconds: Some(0), uid: uid.into(), ..Default::default() };
        match self.api.delete(&target, &options).await {
            Err(why) if !why.is_not_found() && !why.is_conflict() => Err(why),
            _ => Ok(()),
        }
    }
}
