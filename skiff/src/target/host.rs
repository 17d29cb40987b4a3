//! The nodes of this host, and whether a kubeconfig refers to their cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use serde_json::Value;
use skiff_cli::Global;
use skiff_cli::kubeconfig::Files;
use skiff_cli::kubeconfig::credentials::pem;
use skiff_cli::kubeconfig::selection::{self, Flag};
use skiff_cli::manifest::text;
use skiff_cluster::directories::{DATA_DIR, KUBECONFIG, is_data_dir};
use skiff_kit::pki::certificates;
use skiff_kit::pki::signing::key_hash;
use skiff_local::local_cluster::Cluster;

use crate::config::ServerArgs;

/// The data directory of this host's server or agent, if this user can administer it.
pub fn installation() -> Option<PathBuf> {
    let configured = ServerArgs::server_keys().ok().and_then(|keys| keys.data_dir);
    let mut dirs = configured.into_iter().chain([PathBuf::from(DATA_DIR)]);
    dirs.find(|dir| is_data_dir(dir) && access(dir.as_path(), AccessFlags::W_OK).is_ok())
}

/// The flag that selects this host's node.
pub fn data_dir_flag() -> Flag {
    let dir = installation().unwrap_or_else(|| DATA_DIR.into());
    Flag::new("--data-dir", &dir.to_string_lossy())
}

/// The first flag that chooses another cluster than that of the node in `data_dir`.
pub fn conflict(flags: &Global, data_dir: &Path) -> anyhow::Result<Option<Flag>> {
    let mut flags = flags.clone();
    let config = Files::load(&flags)?.merged();
    // Before a restore, and after a cleanup, there is no CA to compare.
    if data_dir == Path::new(DATA_DIR) {
        flags.kubeconfig.take_if(|path| path == Path::new(KUBECONFIG));
    }
    let local = Cluster::current(&flags);
    Ok(selection::conflict(&config, &flags, &|fields| has_node(fields, local.as_ref(), data_dir)))
}

/// True if a client with these flags would connect to another cluster than that of `data_dir`.
pub fn connects_elsewhere(flags: &Global, data_dir: &Path) -> anyhow::Result<bool> {
    let fields = selection::cluster(&Files::load(flags)?.merged(), flags);
    let has_server = !text(&fields, &["server"]).is_empty();
    Ok(has_server && !has_node(&fields, Cluster::current(flags).as_ref(), data_dir))
}

/// `fields` is a cluster of a kubeconfig.
fn has_node(fields: &Value, local: Option<&Cluster>, data_dir: &Path) -> bool {
    // A clone has the CA of its source.
    if let Some(cluster) = local.filter(|cluster| cluster.is_at(fields)) {
        let dirs = data_dir.canonicalize().ok().zip(cluster.dir.canonicalize().ok());
        return dirs.is_some_and(|(data_dir, own)| data_dir.starts_with(own));
    }
    let read = |file: &str| std::fs::read_to_string(data_dir.join(file)).unwrap_or_default();
    let trusted = pem(fields, "certificate-authority").unwrap_or_default();
    if trusted.is_empty() {
        return is_own_url(text(fields, &["server"]), &read("cluster.json"));
    }
    // During a CA rotation, either side may have several certificates.
    let own = keys(&(read("tls/cluster-ca.crt") + &read("agent/ca.crt")));
    keys(&trusted).iter().any(|key| own.contains(key))
}

fn keys(pem: &str) -> Vec<String> {
    certificates(pem).filter_map(|certificate| key_hash(&certificate).ok()).collect()
}

/// `record` is the file in which a server keeps its address.
fn is_own_url(url: &str, record: &str) -> bool {
    let record: Value = serde_json::from_str(record).unwrap_or_default();
    let Ok(address) = text(&record, &["address"]).parse::<SocketAddr>() else { return false };
    let loopback =
        ["127.0.0.1", "localhost", "[::1]"].map(|host| format!("{host}:{}", address.port()));
    let given = url.trim_start_matches("https://").trim_end_matches('/');
    given == address.to_string() || loopback.iter().any(|own| own == given)
}
