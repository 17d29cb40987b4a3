//! Copies a cluster's files as they are at one moment.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use skiff_cli::manifest::text;
use skiff_cli::out::tell;
use skiff_client::{Api, ListOptions, Target};
use skiff_proto::resource;

use super::control::Request;
use super::pods::{self, ReadyPods};
use super::requirements::Problem;
use super::state::{self, Cluster, REGISTRY_DIR};
use super::{context, namespaces, private_volumes};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Below these, a node has the host's files and not its own.
const HOST_DIRS: [&str; 3] = ["/host", "/home", "/root"];

pub fn check_source(source: &Cluster) -> anyhow::Result<()> {
    ensure!(
        !source.spec.options.has_arg("--datastore-endpoint"),
        "the objects of {} are in an external etcd, which a clone would share",
        source.name
    );
    let is_complete = source.is_running() || !source.spec.is_temporary;
    ensure!(
        is_complete && source.dir.join("token").exists(),
        "the cluster {} is incomplete",
        source.name
    );
    Ok(())
}

/// Keeps a cluster's files from changing.
enum Hold {
    Stopped(#[expect(dead_code, reason = "it is a lock")] File),
    Frozen(UnixStream),
}

impl Hold {
    fn take(source: &Cluster) -> anyhow::Result<Self> {
        let dir = File::open(&source.dir)?;
        match dir.try_lock_shared() {
            Ok(()) => Ok(Self::Stopped(dir)),
            Err(_) if source.is_running() => Ok(Self::Frozen(source.exchange(&Request::Freeze)?.1)),
            Err(_) => bail!("another command is starting or deleting it"),
        }
    }

    fn release(self) -> anyhow::Result<()> {
        if let Self::Frozen(mut supervisor) = self {
            supervisor.set_nonblocking(true)?;
            let is_open =
                supervisor.read(&mut [0]).is_err_and(|e| e.kind() == ErrorKind::WouldBlock);
            ensure!(is_open, "it stopped during the copy");
        }
        Ok(())
    }
}

/// Returns the pods that were Ready, if that is known.
pub async fn copy(source: &Cluster, clone: &Cluster) -> anyhow::Result<Option<ReadyPods>> {
    // No shared layer is deleted meanwhile. A paused node might never give up this lock, so it comes first.
    let layers = File::open(state::layer_store(&source.dir)).ok();
    layers.iter().try_for_each(File::lock_shared)?;
    let ready =
        if source.is_running() { pods::ready(source).await } else { pods::recorded(source) };
    let hold = Hold::take(source)?;
    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg0("skiff").args(["cluster", "internal", "copy", &source.name, &clone.name]);
    let mut output = Box::pin(command.kill_on_drop(true).output());
    let output = loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut output).await {
            Ok(output) => break output?,
            Err(_) => tell(format_args!("Copying the files of {}\n", source.name)),
        }
    };
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", error.trim().trim_start_matches("error: "));
    hold.release().map(|()| ready)
}

/// Runs in a process of its own, because some files belong to subordinate IDs.
pub fn copy_files(source: &str, clone: &str) -> anyhow::Result<()> {
    let (source, clone) = (Cluster::open(source)?, Cluster::open(clone)?);
    namespaces::become_root()?;
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
    if let (_, Some(problem)) = namespaces::check_ids(&source.dir) {
        bail!("{problem}");
    }
    skiff_host::limits::allow_many_files();
    fs::copy(source.dir.join("token"), clone.dir.join("token"))?;
    for node in source.nodes() {
        fs::create_dir_all(clone.node_dir(node))?;
        for name in ["root", "data", private_volumes::DIR] {
            let [from, to] = [&source, &clone].map(|cluster| cluster.node_dir(node).join(name));
            ensure!(!from.is_symlink(), "{} is a symbolic link", from.display());
            if from.exists() {
                skiff_archive::clone_tree(&from, &to)?;
            }
        }
        private_volumes::copy(&source, &clone, node)?;
        let data_dir = clone.node_dir(node).join("data");
        if data_dir.join("store").is_dir() {
            skiff_backup::identity::mark_as_copy(&data_dir)?;
        }
    }
    if let Ok(registry) = File::open(source.dir.join(REGISTRY_DIR)) {
        registry.lock()?;
        link_tree(&source.dir.join(REGISTRY_DIR), &clone.dir.join(REGISTRY_DIR))
            .context("copy the registry")?;
    }
    Ok(())
}

/// The registry never changes a file in place.
fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    if !from.symlink_metadata()?.is_dir() {
        return fs::hard_link(from, to);
    }
    fs::create_dir(to)?;
    from.read_dir()?.try_for_each(|entry| {
        let name = entry?.file_name();
        link_tree(&from.join(&name), &to.join(name))
    })
}

/// A warning if the clone's pods can write to files of the host, which its source uses too.
pub async fn shared_files(clone: &Cluster) -> anyhow::Result<Option<Problem>> {
    let api = context::api(clone)?;
    let mut objects = Vec::new();
    for resource in [&resource::PODS, &resource::PERSISTENT_VOLUMES] {
        let list = api.list(&Target::all(resource, ""), &ListOptions::default()).await?;
        objects.extend(list.items.iter().flat_map(|object| object.parse::<Value>()));
    }
    let of_pods = objects.iter().flat_map(|pod| pod["spec"]["volumes"].as_array()).flatten();
    let volumes = of_pods.chain(objects.iter().map(|volume| &volume["spec"]));
    let paths =
        volumes.flat_map(|volume| ["hostPath", "local"].map(|kind| text(volume, &[kind, "path"])));
    let mounts =
        clone.spec.options.nodes.iter().flat_map(|node| &node.mounts).filter(|m| !m.read_only);
    let dirs = Vec::from_iter(
        HOST_DIRS.map(Path::new).into_iter().chain(mounts.map(|m| m.node.as_path())),
    );
    let mut shared = Vec::from_iter(
        paths.filter(|path| dirs.iter().any(|dir| Path::new(path).starts_with(dir))),
    );
    shared.sort_unstable();
    shared.dedup();
    Ok((!shared.is_empty()).then(|| {
        let what = format!("the clone shares these volumes with its source: {}", shared.join(", "));
        Problem::warning(what, "keep data that tests change in claims of the class skiff-local")
    }))
}
