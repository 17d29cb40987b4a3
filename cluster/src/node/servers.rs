//! Which servers the cluster has: the Service `kubernetes` says it. An agent keeps the list, so that it finds its way
//! also after a start at which the server that it joined through is gone. Parts that run alone learn it as well.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skiff_client::dial::Dialer;
use skiff_client::{Api, Cache, ListOptions, Target};
use skiff_kit::pki::write_private;
use skiff_proto::model::EndpointSlice;
use skiff_proto::{FieldSelector, resource};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const FILE: &str = "agent/servers";
const MAX_SERVERS: usize = 32;
/// With several servers the one in use is asked so often whether it can still answer.
const ASK: Duration = Duration::from_secs(5);
/// So many times it may fail. A new leader is there after one.
const PATIENCE: u32 = 2;

/// Runs until `shutdown`; `data_dir` is where the list is kept.
pub async fn follow(
    api: Arc<dyn Api>,
    dialer: Arc<Dialer>,
    data_dir: Option<PathBuf>,
    shutdown: CancellationToken,
) {
    let kept = data_dir.as_deref().map(read).unwrap_or_default();
    // Also none: from now on the dialer can leave a server.
    dialer.learn(&kept);
    if shutdown.run_until_cancelled(may_learn(&*api)).await != Some(true) {
        // Some users may not know more than they were told.
        let watched = async {
            match dialer.servers() {
                0 | 1 => std::future::pending().await,
                _ => watch_over(&*api, &dialer).await,
            }
        };
        shutdown.run_until_cancelled(watched).await;
        return;
    }
    let (tell, mut told) = watch::channel(kept.clone());
    let _slices = Cache::<EndpointSlice>::typed(api.clone(), &resource::ENDPOINT_SLICES)
        .namespace("default")
        .fields(FieldSelector::equal("metadata.name", "kubernetes"))
        .on_change(move |change| {
            let servers = change.new.map(|slice| places(&slice.value)).unwrap_or_default();
            // Without any it has just been deleted, and comes back.
            if !servers.is_empty() {
                tell.send_if_modified(|known| std::mem::replace(known, servers.clone()) != servers);
            }
        })
        .start(&shutdown);
    let work = async {
        let mut known = kept;
        loop {
            let servers = told.borrow_and_update().clone();
            if servers != known {
                tracing::info!(?servers, "updated the server list");
                dialer.learn(&servers);
                if let Some(data_dir) = &data_dir {
                    keep(data_dir, &servers);
                }
                known = servers;
            }
            tokio::select! {
                changed = told.changed() => if changed.is_err() { return },
                () = watch_over(&*api, &dialer), if known.len() > 1 => {}
            }
        }
    };
    shutdown.run_until_cancelled(work).await;
}

/// Whether roles let this user read where the servers are.
async fn may_learn(api: &dyn Api) -> bool {
    let target = Target::all(&resource::ENDPOINT_SLICES, "default");
    let fields = FieldSelector::equal("metadata.name", "kubernetes");
    let options = ListOptions { fields, ..ListOptions::default() };
    loop {
        match timeout(ASK, api.list(&target, &options)).await {
            Ok(Ok(_)) => return true,
            Ok(Err(status)) if (400..500).contains(&status.code) => return false,
            // It is not there yet, or not any more.
            _ => sleep(ASK).await,
        }
    }
}

/// A server that has lost touch with the others still takes connections, and refuses everything. Never returns.
pub(super) async fn watch_over(api: &dyn Api, dialer: &Dialer) {
    let target = Target::one(&resource::ENDPOINT_SLICES, "default", "kubernetes");
    let (mut failures, mut told) = (0, false);
    loop {
        sleep(ASK).await;
        let answered = match timeout(ASK, api.get(&target)).await {
            Ok(Ok(_)) => true,
            // Whatever it refuses, it can look.
            Ok(Err(status)) => (400..500).contains(&status.code),
            Err(_) => false,
        };
        failures = if answered { 0 } else { failures + 1 };
        told &= !answered;
        if failures >= PATIENCE {
            if !std::mem::replace(&mut told, true) {
                tracing::warn!("the current server is not responding, switching to another");
            }
            dialer.pass_over();
            failures = 0;
        }
    }
}

fn places(slice: &EndpointSlice) -> Vec<SocketAddr> {
    let Some(port) = slice.ports.first().map(|port| port.port) else {
        return Vec::new();
    };
    let addresses = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    let addresses = addresses.filter_map(|address| address.parse::<IpAddr>().ok());
    addresses.take(MAX_SERVERS).map(|address| SocketAddr::new(address, port)).collect()
}

/// The servers of the last run, as `--server` takes them.
pub fn kept_urls(data_dir: &Path) -> impl Iterator<Item = String> + use<> {
    read(data_dir).into_iter().map(|server| format!("https://{server}"))
}

/// The servers of the last run.
pub fn read(data_dir: &Path) -> Vec<SocketAddr> {
    let text = std::fs::read_to_string(data_dir.join(FILE)).unwrap_or_default();
    text.lines().take(MAX_SERVERS).filter_map(|line| line.parse().ok()).collect()
}

fn keep(data_dir: &Path, servers: &[SocketAddr]) {
    let text: String = servers.iter().map(|server| format!("{server}\n")).collect();
    if let Err(error) = write_private(&data_dir.join(FILE), text.as_bytes()) {
        tracing::warn!("cannot save the server list; the next start will use the old one: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_read_from_their_slice_and_kept() {
        let slice = serde_json::json!({
            "endpoints": [{"addresses": ["10.0.0.1"]}, {"addresses": ["10.0.0.2", "x"]}],
            "ports": [{"port": 6443}],
        });
        let found = places(&serde_json::from_value(slice).expect("a slice"));
        let wanted: Vec<SocketAddr> =
            ["10.0.0.1:6443", "10.0.0.2:6443"].map(|at| at.parse().expect("a place")).into();
        assert_eq!(found, wanted);
        let dir = tempfile::tempdir().expect("a folder");
        assert!(read(dir.path()).is_empty());
        keep(dir.path(), &found);
        assert_eq!(read(dir.path()), wanted);
        assert!(places(&EndpointSlice::default()).is_empty());
    }
}
