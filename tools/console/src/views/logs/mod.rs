//! The merged logs of a pod's containers, or of a workload's pods. New pods and restarted containers
//! are added as they start.

mod buffer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use skiff_client::{Api, ListOptions, LogOptions, Target};
use skiff_inspect::fields::{items, name, namespace, text};
use skiff_proto::resource::PODS;
use skiff_proto::{ObjectKey, Status, Timestamp};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::cluster::{Address, Cluster, parse, pod_selector, pods_of};
use crate::live::{Feed, Update, is_unreadable};
use crate::socket::Socket;
use buffer::{Batch, MAX_LINES, Splitter};

const MAX_CONTAINERS: usize = 30;
const MAX_TAIL_LINES: usize = 1000;
const MAX_DOWNLOAD_MIB: usize = 64;
const SEND_INTERVAL: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Output {
    batch: Batch,
    /// The latest error of each container whose log cannot be read.
    errors: BTreeMap<Arc<str>, String>,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Output>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Output> {
        self.0.lock()
    }
}

/// One run of a container.
struct Instance {
    id: String,
    pod: Target,
    container: String,
    is_running: bool,
}

pub async fn send(
    cluster: &Cluster,
    address: &Address,
    container: &str,
    previous: bool,
    socket: &mut Socket,
) -> Result<(), Status> {
    let mut feed = follow_pods(cluster, address).await?;
    let mut pods: Option<BTreeMap<ObjectKey, Vec<Instance>>> = None;
    let mut readers = Readers {
        api: cluster.api.clone(),
        previous,
        output: Shared::default(),
        tasks: JoinSet::new(),
        running: BTreeMap::new(),
    };
    let mut ticks = interval(SEND_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reset = true;
    loop {
        tokio::select! {
            updates = feed.next() => {
                let entry = |pod: &skiff_proto::Object| (pod.key(), instances(&parse(pod), container, previous));
                for (_, update) in updates {
                    match (update, &mut pods) {
                        (Update::Listed(all), _) => pods = Some(all.iter().map(|pod| entry(pod)).collect()),
                        (Update::Put(pod), Some(pods)) => pods.extend([entry(&pod)]),
                        (Update::Removed(key), Some(pods)) => drop(pods.remove(&key)),
                        (Update::Failed(status), None) => return Err(status),
                        _ => {}
                    }
                }
                readers.sync(&pods.iter().flat_map(BTreeMap::values).flatten().collect::<Vec<_>>());
            }
            _ = ticks.tick(), if pods.is_some() => {
                let containers: usize = pods.iter().flat_map(BTreeMap::values).map(Vec::len).sum();
                let (batch, errors) = {
                    let mut output = readers.output.lock();
                    (std::mem::take(&mut output.batch), output.errors.clone())
                };
                let message = json!({"reset": reset, "batch": batch, "errors": errors, "containers": containers, "followed": readers.running.len()});
                match batch.lines.is_empty() && !reset {
                    true => socket.send(message).await,
                    false => socket.append(message).await,
                }
                reset = false;
            }
        }
    }
}

/// The complete logs. If there are several, each has a heading.
pub async fn download(
    cluster: &Cluster,
    target: &Target,
    container: &str,
    previous: bool,
) -> Result<String, Status> {
    let pods = pods_of(&*cluster.api, &cluster.get(target).await?).await?;
    let all: Vec<_> = pods.iter().flat_map(|pod| instances(pod, container, previous)).collect();
    let (has_headings, mut log) = (all.len() > 1, Vec::new());
    for Instance { pod, container, .. } in all {
        if has_headings {
            log.extend(format!("\n==> {}/{container} <==\n", pod.name).as_bytes());
        }
        let options = LogOptions { container, previous, timestamps: true, ..LogOptions::default() };
        let mut stream = cluster.api.logs(&pod, &options).await?;
        while let Some(chunk) = stream.next().await {
            log.extend_from_slice(&chunk?);
            if log.len() > MAX_DOWNLOAD_MIB << 20 {
                let logs = skiff_command::client(&pod.namespace, "logs").arg(&pod.name);
                let logs = logs.flag("-c", &options.container);
                let message = format!("the log exceeds {MAX_DOWNLOAD_MIB} MiB: use `{logs}`");
                return Err(Status::bad_request(message));
            }
        }
    }
    Ok(String::from_utf8_lossy(&log).into_owned())
}

async fn follow_pods(cluster: &Cluster, address: &Address) -> Result<Feed, Status> {
    let (_, target) = cluster.resolve(address)?;
    let (object, mut feed) = (cluster.get(&target).await?, Feed::new(&cluster.api));
    match pod_selector(&object) {
        Some(labels) => feed.follow(
            &Target::all(&PODS, &target.namespace),
            ListOptions { labels, ..ListOptions::default() },
        ),
        None if target.resource == PODS => feed.follow(&target, ListOptions::default()),
        None => return Err(Status::bad_request("this object selects no pods")),
    }
    Ok(feed)
}

/// The containers of a pod that have a log. An empty `wanted` means all.
fn instances(pod: &Value, wanted: &str, previous: bool) -> Vec<Instance> {
    let lists = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];
    let statuses = lists.iter().flat_map(|list| items(&pod["status"][list]));
    let instance = |status: &Value| {
        let last = status["lastState"]["terminated"]["containerID"].as_str();
        let id = if previous { last } else { status["containerID"].as_str().or(last) };
        let (pod, container) =
            (Target::one(&PODS, namespace(pod), name(pod)), text(status, &["name"]).to_owned());
        Some(Instance {
            id: id?.to_owned(),
            pod,
            container,
            is_running: status["state"]["running"].is_object(),
        })
    };
    statuses
        .filter(|status| wanted.is_empty() || status["name"] == wanted)
        .filter_map(instance)
        .collect()
}

struct Readers {
    api: Arc<dyn Api>,
    previous: bool,
    output: Shared,
    tasks: JoinSet<()>,
    /// By container ID, with the name of the source.
    running: BTreeMap<String, (Arc<str>, AbortHandle)>,
}

impl Readers {
    fn sync(&mut self, instances: &[&Instance]) {
        while self.tasks.try_join_next().is_some() {}
        let ids: BTreeSet<&str> = instances.iter().map(|instance| &*instance.id).collect();
        self.running.retain(|id, (source, task)| {
            let is_current = ids.contains(&**id);
            if !is_current {
                task.abort();
                self.output.lock().errors.remove(source);
            }
            is_current
        });
        let tail = (MAX_LINES / instances.len().clamp(1, 2 * MAX_CONTAINERS)).min(MAX_TAIL_LINES);
        // Containers that have ended get their own slots, so that they never displace a running one.
        let mut taken = [0, 0];
        for instance in instances.iter().filter(|instance| self.running.contains_key(&instance.id))
        {
            taken[usize::from(instance.is_running)] += 1;
        }
        for Instance { id, pod, container, is_running } in instances {
            let taken = &mut taken[usize::from(*is_running)];
            if *taken < MAX_CONTAINERS && !self.running.contains_key(id) {
                *taken += 1;
                let source: Arc<str> = format!("{}/{container}", pod.name).into();
                let options = LogOptions {
                    container: container.clone(),
                    follow: !self.previous,
                    previous: self.previous,
                    timestamps: true,
                    tail_lines: tail.try_into().ok(),
                    ..LogOptions::default()
                };
                let reader = Reader {
                    api: self.api.clone(),
                    pod: pod.clone(),
                    options,
                    source: source.clone(),
                    output: self.output.clone(),
                    latest: 0,
                };
                self.running.insert(id.clone(), (source, self.tasks.spawn(reader.run())));
            }
        }
    }
}

struct Reader {
    api: Arc<dyn Api>,
    pod: Target,
    options: LogOptions,
    source: Arc<str>,
    output: Shared,
    /// The time of the latest line, after which a broken stream resumes.
    latest: u64,
}

impl Reader {
    async fn run(mut self) {
        while let Err(status) = self.read().await {
            let is_final = is_unreadable(&status);
            self.output.lock().errors.insert(self.source.clone(), status.message);
            if is_final {
                return;
            }
            sleep(RETRY).await;
            if let Some(since) = Timestamp::from_unix((self.latest / 1_000_000).cast_signed())
                .filter(|_| self.latest > 0)
            {
                self.options.since_time = since.to_string();
                self.options.tail_lines = None;
            }
        }
    }

    async fn read(&mut self) -> Result<(), Status> {
        let mut stream = self.api.logs(&self.pod, &self.options).await?;
        self.output.lock().errors.remove(&self.source);
        let (mut splitter, resumed_after) = (Splitter::new(self.source.clone()), self.latest);
        while let Some(chunk) = stream.next().await {
            let (chunk, mut output) = (chunk?, self.output.lock());
            splitter.push(&chunk, |line| {
                if resumed_after == 0 || line.time > resumed_after {
                    self.latest = self.latest.max(line.time);
                    output.batch.push(line);
                }
            });
        }
        splitter.finish().into_iter().for_each(|line| self.output.lock().batch.push(line));
        Ok(())
    }
}
