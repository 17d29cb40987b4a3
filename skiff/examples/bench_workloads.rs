//! How fast workloads come to be on nodes that run nothing: store, API server, controllers and scheduler are the
//! real ones and in this process, and the nodes are those of `skiff simulate`.
//!
//! `cargo run --release -p skiff --example bench_workloads -- [job|cronjobs|statefulset|daemonset|idle]...`
//!
//! Each case begins with an empty cluster. On a busy machine the processor time holds where the clock does not; or
//! `chrt -r 1 PROGRAM` has it go before all others.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::{Api, ListOptions, Target, WriteOptions};
use skiff_proto::Resource;
use skiff_proto::resource::{CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, STATEFUL_SETS};
use skiff_store::Store;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

const PATIENCE: Duration = Duration::from_secs(120);
const CASES: [&str; 5] = ["job", "cronjobs", "statefulset", "daemonset", "idle"];
/// After so long the server has forgotten its watch history (75 s) and given the memory back (every 15 s).
const REST: Duration = Duration::from_secs(120);

#[global_allocator]
static ALLOCATOR: skiff_kit::memory::Allocator = skiff_kit::memory::Allocator;

/// The workers and allocator settings are the same as the server's.
fn main() -> Result<()> {
    skiff_kit::memory::server_runtime()?.block_on(cases())
}

async fn cases() -> Result<()> {
    skiff_kit::telemetry::init("error");
    let mut wanted: Vec<String> = std::env::args().skip(1).collect();
    if wanted.is_empty() {
        wanted = CASES.map(str::to_owned).to_vec();
    }
    for case in wanted {
        match case.as_str() {
            "job" => job().await?,
            "cronjobs" => cron_jobs().await?,
            "statefulset" => stateful_set().await?,
            "daemonset" => daemon_set().await?,
            "idle" => idle().await?,
            other => bail!("{other} is none of {}", CASES.join(", ")),
        }
    }
    Ok(())
}

struct Cluster {
    api: Arc<dyn Api>,
    shutdown: CancellationToken,
    _dir: tempfile::TempDir,
}

impl Cluster {
    async fn start(nodes: u32) -> Result<Self> {
        let (dir, shutdown) = (tempfile::tempdir()?, CancellationToken::new());
        let store =
            Store::open(skiff_store::Config::new("bench", dir.path().join("store"))).await?;
        let core =
            skiff_apiserver::core::Config { shutdown: shutdown.clone(), ..Default::default() };
        let core = skiff_apiserver::Core::new(store, core).await?;
        let user =
            |name: &str| core.as_user(skiff_apiserver::authn::User::new(name, &["system:masters"]));
        let cluster = Self { api: user("bench"), shutdown, _dir: dir };
        let (ready, mut is_ready) = mpsc::channel::<()>(3);
        let tell = || {
            let ready = ready.clone();
            Box::new(move || {
                // Said once already.
                let _ = ready.try_send(());
            })
        };
        let controllers = skiff_controllers::Config { cluster_cidr: None, ..Default::default() };
        let running = skiff_controllers::run(
            user("system:kube-controller-manager"),
            controllers,
            cluster.shutdown.clone(),
            tell(),
        );
        tokio::spawn(running);
        let scheduler = skiff_scheduler::Config::default();
        let running = skiff_scheduler::run(
            user("system:kube-scheduler"),
            scheduler,
            cluster.shutdown.clone(),
            tell(),
        );
        tokio::spawn(running);
        let nodes = skiff_simulator::Config { nodes, taint: false, ..Default::default() };
        tokio::spawn(skiff_simulator::run(user("nodes"), nodes, cluster.shutdown.clone(), tell()));
        let all = async {
            for _ in 0..3 {
                is_ready.recv().await;
            }
        };
        tokio::time::timeout(PATIENCE, all)
            .await
            .context("the controllers, scheduler and nodes did not start")?;
        Ok(cluster)
    }

    async fn create(&self, resource: &Resource, object: Value) -> Result<()> {
        let (target, body) = (Target::all(resource, "default"), Bytes::from(object.to_string()));
        self.api.create(&target, body, &WriteOptions::default()).await?;
        Ok(())
    }

    /// Waits until a field of an object is this number; returns how long it took since `begin`.
    async fn until(
        &self,
        target: &Target,
        field: &str,
        wanted: i64,
        begin: Instant,
    ) -> Result<Duration> {
        loop {
            let object: Value = self.api.get(target).await?.parse()?;
            let found = object.pointer(field).and_then(Value::as_i64).unwrap_or(0);
            if found >= wanted {
                return Ok(begin.elapsed());
            }
            if begin.elapsed() > PATIENCE {
                bail!("{field} of {} is {found}, not {wanted}, after {PATIENCE:?}", target.name);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

fn template(app: &str, restart: &str) -> Value {
    json!({"metadata": {"labels": {"app": app}}, "spec": {"restartPolicy": restart,
        "terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "image": "i"}]}})
}

/// What the process has used of processors, in seconds, and its resident memory, in MiB.
fn used() -> (f64, f64) {
    let read = |file: &str| std::fs::read_to_string(file).unwrap_or_default();
    let stat = read("/proc/self/stat");
    let fields: Vec<&str> =
        stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |at: usize| fields.get(at).and_then(|text| text.parse::<f64>().ok()).unwrap_or(0.0);
    let status = read("/proc/self/status");
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let resident = resident.and_then(|text| text.split_whitespace().next()?.parse::<f64>().ok());
    ((ticks(11) + ticks(12)) / 100.0, resident.unwrap_or(0.0) / 1024.0)
}

fn tell(what: &str, goal: &str, took: Duration, before: f64) {
    let cpu = used().0 - before;
    println!("{what:<58} {:>7.2} s, {cpu:>6.2} s of CPU time   goal {goal}", took.as_secs_f64());
}

async fn job() -> Result<()> {
    let cluster = Cluster::start(100).await?;
    let (begin, before) = (Instant::now(), used().0);
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "many"},
        "spec": {"completions": 1000, "parallelism": 100, "template": template("many", "Never")}});
    cluster.create(&JOBS, job).await?;
    let target = Target::one(&JOBS, "default", "many");
    let took = cluster.until(&target, "/status/succeeded", 1000, begin).await?;
    tell("Job of 1,000 pods, 100 at a time", "10 s", took, before);
    Ok(())
}

async fn cron_jobs() -> Result<()> {
    const COUNT: usize = 500;
    let cluster = Cluster::start(100).await?;
    // All are there well before the minute begins.
    let second =
        || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64() % 60.0;
    if second() > 40.0 {
        tokio::time::sleep(Duration::from_secs_f64(60.5 - second())).await;
    }
    for number in 0..COUNT {
        let job = json!({"spec": {"template": template("cron", "Never")}});
        let cron = json!({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": format!("c{number}")},
            "spec": {"schedule": "* * * * *", "jobTemplate": job}});
        cluster.create(&CRON_JOBS, cron).await?;
    }
    tokio::time::sleep(Duration::from_secs_f64(60.0 - second())).await;
    let (begin, before) = (Instant::now(), used().0);
    loop {
        let jobs =
            cluster.api.list(&Target::all(&JOBS, "default"), &ListOptions::default()).await?;
        if jobs.items.len() >= COUNT {
            break;
        }
        if begin.elapsed() > PATIENCE {
            bail!("{} of {COUNT} Jobs were made", jobs.items.len());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    tell("500 CronJobs due in the same second: all Jobs are there", "2 s", begin.elapsed(), before);
    Ok(())
}

async fn stateful_set() -> Result<()> {
    let cluster = Cluster::start(100).await?;
    let (begin, before) = (Instant::now(), used().0);
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "row"},
        "spec": {"replicas": 100, "serviceName": "row", "selector": {"matchLabels": {"app": "row"}},
            "template": template("row", "Always")}});
    cluster.create(&STATEFUL_SETS, set).await?;
    let target = Target::one(&STATEFUL_SETS, "default", "row");
    let took = cluster.until(&target, "/status/readyReplicas", 100, begin).await?;
    tell("StatefulSet of 100, one after another", "10 s", took, before);
    Ok(())
}

async fn daemon_set() -> Result<()> {
    let cluster = Cluster::start(1000).await?;
    let (begin, before) = (Instant::now(), used().0);
    let set = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "everywhere"},
        "spec": {"selector": {"matchLabels": {"app": "every"}}, "template": template("every", "Always")}});
    cluster.create(&DAEMON_SETS, set).await?;
    let target = Target::one(&DAEMON_SETS, "default", "everywhere");
    let took = cluster.until(&target, "/status/numberReady", 1000, begin).await?;
    tell("DaemonSet over 1,000 nodes", "5 s", took, before);
    Ok(())
}

/// Workloads that have nothing to do. With their ReplicaSets and ControllerRevisions they are 8,000 objects.
/// Run it alone: what earlier cases leave in the process would count as the empty cluster.
async fn idle() -> Result<()> {
    const EACH: usize = 1000;
    let cluster = Cluster::start(0).await?;
    let settle = Duration::from_secs(20);
    tokio::time::sleep(settle).await;
    let (_, memory) = used();
    for number in 0..EACH {
        let name = json!({"name": format!("idle-{number}")});
        let pods = |restart: &str| template("idle", restart);
        let selector = json!({"matchLabels": {"app": "idle"}});
        let job = json!({"suspend": true, "template": pods("Never")});
        for (resource, version, kind, spec) in [
            (
                &DEPLOYMENTS,
                "apps/v1",
                "Deployment",
                json!({"replicas": 0, "selector": selector, "template": pods("Always")}),
            ),
            (
                &STATEFUL_SETS,
                "apps/v1",
                "StatefulSet",
                json!({"replicas": 0, "selector": selector, "template": pods("Always")}),
            ),
            (&DAEMON_SETS, "apps/v1", "DaemonSet", {
                let mut template = pods("Always");
                template["spec"]["nodeSelector"] = json!({"none": "such"});
                json!({"selector": selector, "template": template})
            }),
            (&JOBS, "batch/v1", "Job", job.clone()),
            (
                &CRON_JOBS,
                "batch/v1",
                "CronJob",
                json!({"schedule": "0 0 1 1 *", "jobTemplate": {"spec": job}}),
            ),
        ] {
            cluster
                .create(
                    resource,
                    json!({"apiVersion": version, "kind": kind, "metadata": name, "spec": spec}),
                )
                .await?;
        }
    }
    tokio::time::sleep(REST).await;
    let before = used().0;
    tokio::time::sleep(settle).await;
    let (cpu, now) = used();
    println!(
        "5,000 idle workloads: {:.1} MiB more, {:.0} ms of CPU time in {settle:?}   goal 12 MiB, none",
        now - memory,
        (cpu - before) * 1000.0
    );
    Ok(())
}
