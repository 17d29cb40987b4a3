//! A local cluster's own kubeconfig, and its context in the user's.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use skiff_admin::user::{merge, plan};
use skiff_cli::Global;
use skiff_cli::kubeconfig::credentials::pem;
use skiff_cli::kubeconfig::{Files, LISTS, edit, entry, selection};
use skiff_client::RestApi;
use skiff_client::grpc::Server;
use skiff_client::kubeconfig::Kubeconfig;
use skiff_cluster::directories::KUBECONFIG;
use skiff_kit::pki::certificates;

use super::spec::{API_PORT, NodeId};
use super::state::{Cluster, create_private};

/// The kubeconfig for shells on agents, in the cluster's directory.
pub const FOR_AGENTS: &str = "kubeconfig-internal";

/// The file that kubectl reads first.
pub fn file(global: &Global) -> anyhow::Result<PathBuf> {
    let path = std::path::absolute(merge::paths(global, None)?.remove(0))?;
    let path = path.canonicalize().unwrap_or(path);
    ensure!(
        path != Path::new(KUBECONFIG) && !path.symlink_metadata().is_ok_and(|file| !file.is_file()),
        "cannot add a context to {}: choose another file with --kubeconfig, or pass --no-context",
        path.display()
    );
    Ok(path)
}

pub fn name(cluster: &Cluster) -> String {
    format!("skiff-{}", cluster.name)
}

/// The administrator's credentials, with the published address of the API.
pub fn endpoint(cluster: &Cluster) -> anyhow::Result<Server> {
    let path = cluster.node_dir(NodeId::FIRST).join(format!("root{KUBECONFIG}"));
    Ok(Server { url: cluster.spec.api_url(), ..Kubeconfig::load(&path)?.to_endpoint("")? })
}

pub fn api(cluster: &Cluster) -> anyhow::Result<Arc<RestApi>> {
    Ok(RestApi::new(&endpoint(cluster)?, &Default::default())?)
}

pub fn text(cluster: &Cluster) -> anyhow::Result<String> {
    Ok(Kubeconfig::single(&name(cluster), &endpoint(cluster)?).text()?)
}

pub fn write_own(cluster: &Cluster) -> anyhow::Result<PathBuf> {
    let (path, mut server) = (cluster.dir.join("kubeconfig"), endpoint(cluster)?);
    Kubeconfig::single(&name(cluster), &server).write(&path)?;
    server.url = format!("https://{}:{API_PORT}", cluster.spec.options.ipv4(NodeId::FIRST.byte()));
    fs::write(cluster.dir.join(FOR_AGENTS), Kubeconfig::single(&name(cluster), &server).text()?)?;
    Ok(path)
}

impl Cluster {
    /// True if the client's kubeconfig has none of the cluster's CAs, as after a CA rotation.
    pub(crate) fn has_other_ca(&self, global: &Global) -> bool {
        let Ok(files) = Files::load(global) else { return false };
        let Ok(server) = endpoint(self) else { return false };
        let fields = selection::cluster(&files.merged(), global);
        let trusted = pem(&fields, "certificate-authority").unwrap_or_default();
        let own: Vec<_> = certificates(&server.ca_pem).collect();
        !trusted.is_empty() && !certificates(&trusted).any(|ca| own.contains(&ca))
    }
}

/// False if the user has given the name to another cluster.
fn is_ours(config: &Value, cluster: &Cluster) -> bool {
    let name = name(cluster);
    entry(config, "clusters", &name).is_some_and(|found| found["server"] == cluster.spec.api_url())
        || endpoint(cluster).is_ok_and(|server| plan::is_available(config, &name, &server.ca_pem))
}

pub fn add(cluster: &Cluster) -> anyhow::Result<()> {
    let (Some(path), name) = (&cluster.spec.kubeconfig, name(cluster)) else { return Ok(()) };
    update(path, |config| {
        ensure!(
            is_ours(config, cluster),
            "another cluster uses the name {name}: remove its context, cluster and user, or choose \
             another name"
        );
        plan::merge(config, &name, &endpoint(cluster)?, None)
    })
}

/// It selects no other context, because the next command might then reach a production cluster.
pub fn remove(cluster: &Cluster) -> anyhow::Result<()> {
    let path = cluster.spec.kubeconfig.as_ref().filter(|path| path.exists());
    let (Some(path), name) = (path, name(cluster)) else { return Ok(()) };
    update(path, |config| {
        if is_ours(config, cluster) {
            LISTS.iter().for_each(|(list, _)| _ = edit::remove(config, list, &name));
            if config["current-context"] == name {
                config["current-context"] = json!("");
            }
        }
        Ok(())
    })
}

fn update(path: &Path, change: impl Fn(&mut Value) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let update = || -> anyhow::Result<()> {
        // Clusters are often created in parallel.
        let dir = File::open(create_private(path.parent().unwrap_or(path))?)?;
        dir.lock()?;
        let (before, old_file) = (merge::load(path)?, path.metadata());
        let mut config = before.clone();
        change(&mut config)?;
        if config == before {
            return Ok(());
        }
        if LISTS.iter().all(|(list, _)| config[list][0].is_null()) && config["extensions"].is_null()
        {
            return Ok(fs::remove_file(path)?);
        }
        skiff_kit::pki::write_private(path, skiff_cli::output::yaml(&config).as_bytes())?;
        // Under sudo, the file must stay its owner's. Other users cannot change that anyway.
        let _ = old_file.and_then(|old| chown(path, Some(old.uid()), Some(old.gid())));
        Ok(())
    };
    update().with_context(|| format!("update the kubeconfig {}", path.display()))
}
