//! The directory of a local cluster.
//!
//! ```text
//! cluster.json, kubeconfig, token    settings and credentials
//! control.sock, dial.sock, log       of the supervisor, which also locks the directory
//! cgroups                            the cgroups to remove after a crash
//! creator.lock, ports.lock           held by the command that created it, and by `port add`
//! ids                                the ID mapping of the nodes' files
//! bin/                               the skiff binaries that the nodes run
//! load-balancers.json                the Services' ports that the supervisor has published
//! ready-pods.json                    the pods that were Ready before a stop, which `start` waits for
//! registry/                          the images of `--registry`
//! nodes/NAME/{root,data,log}         a node's `/`, its `/var/lib/skiff` and its output
//! ```

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use skiff_cli::Global;
use skiff_cli::kubeconfig::{Files, entry};
use skiff_command::Flags;

use super::port::{Port, ServicePort};
use super::spec::{NodeId, Spec};

const STATE_VARIABLE: &str = "XDG_STATE_HOME";
const STATE_HOME: &str = ".local/state";
const SPEC_FILE: &str = "cluster.json";
pub const LOAD_BALANCERS_FILE: &str = "load-balancers.json";
pub const REGISTRY_DIR: &str = "registry";
const MAX_NAME_CHARS: usize = 40;

pub struct Cluster {
    pub name: String,
    pub dir: PathBuf,
    pub spec: Spec,
    pub(super) handle: File,
}

/// skiff's directory below one of the XDG base directories.
pub fn xdg(variable: &str, default: &str) -> anyhow::Result<PathBuf> {
    let set = std::env::var_os(variable).map(PathBuf::from).filter(|dir| dir.is_absolute());
    let base = set.or_else(|| Some(std::env::home_dir()?.join(default)));
    Ok(base.with_context(|| format!("set HOME or {variable}"))?.join("skiff"))
}

pub fn base() -> anyhow::Result<PathBuf> {
    // The variable may be set for this command only.
    let usual = std::env::home_dir().map(|home| home.join(STATE_HOME));
    let other = std::env::var(STATE_VARIABLE).ok().filter(|dir| Some(PathBuf::from(dir)) != usual);
    skiff_command::set_local_clusters(Flags::default().variable(STATE_VARIABLE, other));
    Ok(xdg(STATE_VARIABLE, STATE_HOME)?.join("clusters"))
}

pub fn image_cache() -> anyhow::Result<PathBuf> {
    Ok(xdg("XDG_CACHE_HOME", ".cache")?.join("images"))
}

pub fn directory(name: &str) -> anyhow::Result<PathBuf> {
    let is_plain = name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-'));
    ensure!(
        is_plain && !name.starts_with('-') && (1..=MAX_NAME_CHARS).contains(&name.len()),
        "invalid cluster name {name:?}: use at most {MAX_NAME_CHARS} lowercase letters, digits and dashes"
    );
    Ok(base()?.join(name))
}

/// For the message that no cluster has this name.
pub fn context_hint(name: &str) -> String {
    match name.strip_prefix("skiff-") {
        Some(own) if directory(own).is_ok_and(|dir| dir.exists()) => {
            format!(" ({name} is the context of the cluster {own})")
        }
        _ => String::new(),
    }
}

pub fn entries(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.flat_map(|entry| entry.file_name().into_string()).collect();
    names.sort();
    names
}

pub fn create_private(dir: &Path) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    dir.canonicalize()
}

impl Cluster {
    pub(super) fn create(name: &str, spec: Spec) -> anyhow::Result<Self> {
        let dir = directory(name)?;
        match create_private(&base()?).and_then(|_| DirBuilder::new().mode(0o700).create(&dir)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => bail!(
                "the cluster {name} already exists: choose another name, or run `{}` or `{}`",
                skiff_command::cluster("start").arg(name),
                skiff_command::cluster("delete").arg(name)
            ),
            Err(error) => bail!("create {}: {error}; set XDG_STATE_HOME", dir.display()),
            Ok(()) => Ok(Self { name: name.to_owned(), handle: File::open(&dir)?, dir, spec }),
        }
    }

    pub(super) fn open(name: &str) -> anyhow::Result<Self> {
        let dir = directory(name)?;
        ensure!(
            dir.exists(),
            "the cluster {name} does not exist{}: see `{}`",
            context_hint(name),
            skiff_command::cluster("list")
        );
        Self::at(dir).with_context(|| format!("the cluster {name} is damaged, so delete it"))
    }

    pub(super) fn at(dir: PathBuf) -> anyhow::Result<Self> {
        let json = fs::read(dir.join(SPEC_FILE)).context(SPEC_FILE)?;
        let spec = serde_json::from_slice(&json).context(SPEC_FILE)?;
        let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Self { name, spec, handle: File::open(&dir)?, dir })
    }

    /// The local cluster that the client's kubeconfig refers to.
    pub fn current(global: &Global) -> Option<Self> {
        let names = Some(entries(&base().ok()?)).filter(|names| !names.is_empty())?;
        // Connecting would run the credential plugin of an unrelated context.
        let config = Files::load(global).ok()?.merged();
        let of_context = || {
            let context = global.context.as_deref().or(config["current-context"].as_str())?;
            entry(&config, "contexts", context)?["cluster"].as_str()
        };
        let name = global.cluster.as_deref().or_else(of_context)?;
        let url =
            global.server.as_deref().or(entry(&config, "clusters", name)?["server"].as_str())?;
        // A stopped cluster's port may have gone to another cluster.
        let named = name.strip_prefix("skiff-").into_iter().chain(names.iter().map(String::as_str));
        named.flat_map(Self::open).find(|cluster| cluster.spec.api_url() == url)
    }

    /// True if these fields of a kubeconfig's cluster have this cluster's URL.
    pub fn is_at(&self, fields: &serde_json::Value) -> bool {
        fields["server"] == self.spec.api_url()
    }

    pub(super) fn load_balancers(&self) -> Vec<ServicePort> {
        let json = self.is_running().then(|| fs::read(self.dir.join(LOAD_BALANCERS_FILE)).ok());
        json.flatten().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    /// The ports of `--port`, of `skiff cluster port add` and of LoadBalancer Services.
    pub fn published_ports(&self) -> Vec<Port> {
        let of_services = self.load_balancers().into_iter().map(|published| published.port);
        self.spec.options.ports.iter().copied().chain(of_services).collect()
    }

    pub(super) fn save(&self) -> anyhow::Result<()> {
        let json = serde_json::to_vec_pretty(&self.spec)?;
        Ok(skiff_kit::pki::write_private(&self.dir.join(SPEC_FILE), &json)?)
    }

    /// A path that fits in a socket address, however long the directory's is.
    pub fn socket(&self, name: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{name}.sock", self.handle.as_raw_fd()).into()
    }

    pub(super) fn node_dir(&self, node: NodeId) -> PathBuf {
        self.dir.join(format!("nodes/{node}"))
    }

    /// Servers come first.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        let names = entries(&self.dir.join("nodes"));
        let mut nodes: Vec<NodeId> = names.iter().flat_map(|name| name.parse()).collect();
        nodes.sort();
        nodes
    }

    pub(super) fn require(&self, node: NodeId) -> anyhow::Result<()> {
        let nodes = Vec::from_iter(self.nodes().iter().map(NodeId::to_string)).join(", ");
        ensure!(
            self.node_dir(node).exists(),
            "the cluster {} has no {node}, only {nodes}",
            self.name
        );
        Ok(())
    }
}

/// The layers that the cluster in this directory shares with the others.
pub fn layer_store(cluster_dir: &Path) -> PathBuf {
    let clusters = skiff_host::file::parent(cluster_dir);
    clusters.canonicalize().as_deref().unwrap_or(clusters).with_file_name(skiff_layer::store::NAME)
}

/// Deletes the shared layers that no node uses. The cluster need not exist any more.
pub fn collect_layers(cluster_dir: &Path) -> anyhow::Result<()> {
    let store = layer_store(cluster_dir);
    skiff_layer::store::collect(&store)
        .with_context(|| format!("delete unused layers in {}", store.display()))
}

pub fn remove_tree(dir: &Path) -> anyhow::Result<()> {
    remove_when_unused(|| skiff_host::tree::remove(dir))
        .with_context(|| format!("remove {}", dir.display()))
}

/// After a crash of the supervisor, the nodes' processes take a moment to end.
pub fn remove_when_unused(remove: impl Fn() -> io::Result<()>) -> io::Result<()> {
    for _ in 0..1500 {
        match remove().map_err(|error| error.kind()) {
            Ok(()) | Err(ErrorKind::NotFound) => return Ok(()),
            Err(ErrorKind::DirectoryNotEmpty | ErrorKind::ResourceBusy) => {}
            Err(_) => break,
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    remove()
}
