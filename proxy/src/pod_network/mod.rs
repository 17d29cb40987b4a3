//! The node's side of the built-in pod network: the CNI configuration, the routes to other nodes, the
//! repair of flushed rules, and the report of a firewall that blocks pods.

pub mod conf;
pub mod firewall;
mod nodes;
mod overlap;
pub mod path_check;
mod routes;
mod rules;
mod triggers;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use skiff_client::Api;
use skiff_cni::backend::Backend;
use skiff_kit::cidr::Ranges;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use overlap::check_routes;
pub use routes::{fail_closed, used_wireguard};

#[derive(Debug, Clone)]
pub struct Config {
    pub data_dir: PathBuf,
    pub node_name: String,
    pub node_ip: IpAddr,
    pub cluster_cidr: Ranges,
    pub service_cidr: Ranges,
    pub backend: Backend,
    /// `None` derives it from the MTU of the node's link.
    pub pod_mtu: Option<u32>,
    /// The servers that this node has joined, as `HOST:PORT`.
    pub servers: Vec<String>,
    pub firewall: firewall::Config,
    /// Has a message while the CNI plugin's rules cannot be written.
    pub rules_error: watch::Sender<Option<String>>,
}

/// Restores what other components lose when the pod network's rules are flushed. It may block.
pub type OnFlush = Arc<dyn Fn() -> anyhow::Result<()> + Send + Sync>;

/// Runs until `shutdown`. It is ready when the kubelet can call the CNI plugin.
pub fn run(
    api: Arc<dyn Api>,
    config: Config,
    on_flush: OnFlush,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async move {
        conf::prepare(&config)?;
        ready();
        let (config, mut tasks) = (Arc::new(config), JoinSet::new());
        tasks.spawn(rules::keep_rules(config.clone(), on_flush, shutdown.clone()));
        tasks.spawn(firewall::watch(api.clone(), config.clone()));
        tasks.spawn(routes::follow(api, config, shutdown.clone()));
        shutdown.cancelled().await;
        tasks.shutdown().await;
        Ok(())
    })
}
