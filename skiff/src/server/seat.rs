//! How a server joins others: once, with a token for servers. It gets a place in their store, what they have agreed on,
//! and the cluster's keys. What it keeps of that lies beside the store's data, and is gone with it: a server without its
//! log must not vote as the member that it was.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use skiff_client::grpc::channel;
use skiff_kit::pki::signing::{Asked, Key};
use skiff_kit::pki::{Request, write_private};
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::grpc::join::{ServerRequest, ServerResponse};

use super::members::{SHARED_FILES, peer_url};
use super::store::Seat;
use crate::agent::join::{Failure, refused, retried, trusted};
use crate::config::{ServerArgs, ServerConfig};
use crate::port;
use crate::token::Token;

const FILE: &str = "server.json";

#[derive(Debug, Serialize, Deserialize)]
struct Kept {
    settings: BTreeMap<String, String>,
    cluster_id: u64,
    member_id: u64,
}

/// The configuration of this server among the others, if there are any: joins them if that is still to be done.
pub async fn take(
    args: ServerArgs,
    config: ServerConfig,
) -> anyhow::Result<(ServerConfig, Option<Seat>)> {
    let dir = config.data_dir.join("store");
    let kept = match read(&dir.join(FILE))? {
        Some(kept) => kept,
        None if args.server.is_empty() => return Ok((config, None)),
        None => join(&args, &config, &dir).await?,
    };
    let seat = Seat { cluster_id: kept.cluster_id, member_id: kept.member_id };
    let effective = args.clone().of_cluster(&kept.settings);
    for flag in args.overridden_by(&effective) {
        tracing::warn!("ignoring --{flag}: a server that joins uses the cluster's value");
    }
    let config = ServerConfig::from_args(effective)?;
    // The member becomes a voter soon after its store starts. If it failed later, it could cost the cluster its quorum.
    if !dir.join("member").exists() {
        check_local_ports(&config).await?;
        port::check_api_port(config.api).await?;
    }
    Ok((config, Some(seat)))
}

/// Fails if one of the ports that each server chooses for itself is in use.
async fn check_local_ports(config: &ServerConfig) -> anyhow::Result<()> {
    port::bind(config.store_peer, "--store-peer-port").await?;
    port::bind(config.store_client, "--store-listen-port").await?;
    if config.enabled("kubelet") {
        port::bind(config.kubelet, "--kubelet-port").await?;
    }
    Ok(())
}

fn read(path: &Path) -> anyhow::Result<Option<Kept>> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("read {}", path.display()))?,
    };
    let kept = serde_json::from_str(&text);
    kept.map(Some).with_context(|| format!("parse {}", path.display()))
}

async fn join(args: &ServerArgs, config: &ServerConfig, store: &Path) -> anyhow::Result<Kept> {
    if let Some(datastore) = &config.datastore {
        bail!(
            "--server requires the embedded store: with --datastore-endpoint {}, copy the first server's \
             <data-dir>/tls to this server instead",
            datastore.endpoints.join(",")
        );
    }
    ensure!(
        !store.join("member").exists(),
        "{} already contains a cluster: run `skiff cleanup --data` before joining another one",
        config.data_dir.display()
    );
    let token: Token = args
        .join
        .token()?
        .context(
            "a server token is required to join: run `skiff token create --role server` on an existing server",
        )?
        .parse()?;
    // Before the other members record this server's peer port.
    check_local_ports(config).await?;
    let servers = args.server.join(",");
    let (machine, _) = machine_key(&config.data_dir, &config.node_name)?;
    let request = ServerRequest {
        token: token.bootstrap(),
        name: config.node_name.clone(),
        peer_url: peer_url(config),
        machine: machine.into(),
    };
    let seat = retried(|| ask(&servers, &token, request.clone())).await?;
    let tls = config.data_dir.join("tls");
    // Keys first: a certificate without its key would be taken for a whole authority.
    for name in SHARED_FILES {
        let text =
            seat.files.get(name).with_context(|| format!("the server did not send {name}"))?;
        write_private(&tls.join(name), text.as_bytes())?;
    }
    let kept = Kept {
        settings: seat.settings.into_iter().collect(),
        cluster_id: seat.cluster_id,
        member_id: seat.member_id,
    };
    // Last: without it the next start joins again, in this one's place.
    write_private(&store.join(FILE), serde_json::to_string_pretty(&kept)?.as_bytes())?;
    tracing::info!(server = config.node_name, address = %config.node_ip, "joined the other servers");
    Ok(kept)
}

/// By which the other servers know this machine: a signing request with its own key, and the key's hash.
pub fn machine_key(data_dir: &Path, name: &str) -> anyhow::Result<(Vec<u8>, String)> {
    let key = Key::load_or_create(&data_dir.join("tls/machine.key"))?;
    let request = key.ask(&Request { common_name: name.to_owned(), ..Request::default() })?;
    let hash = Asked::read(&request)?.key_hash;
    Ok((request, hash))
}

async fn ask(
    servers: &str,
    token: &Token,
    request: ServerRequest,
) -> Result<ServerResponse, Failure> {
    let dialer = trusted(servers, &token.ca_hash, None).await?;
    let answer = JoinClient::new(channel(dialer)).server(request).await;
    Ok(answer.map_err(|status| refused(status.into()))?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::groups::{FolderArgs, MachineArgs, PodRangeArgs};

    #[tokio::test]
    async fn who_has_joined_has_the_clusters_settings_and_asks_nobody() {
        let dir = tempfile::tempdir().expect("a folder");
        let args = ServerArgs {
            folders: FolderArgs { data_dir: Some(dir.path().to_owned()), ..Default::default() },
            machine: MachineArgs {
                node_name: Some("s2".into()),
                node_ip: vec!["10.0.0.2".into()],
                ..Default::default()
            },
            pod_range: PodRangeArgs { cluster_cidr: vec!["10.9.0.0/16".into()] },
            disable: vec!["kubelet".into()],
            ..ServerArgs::default()
        };
        let config = ServerConfig::from_args(args.clone()).expect("reads");
        let (_, seat) = take(args.clone(), config.clone()).await.expect("alone");
        assert_eq!(seat, None);
        let first = ServerArgs {
            disable: vec!["dns".into()],
            load_balancer_pool: vec!["192.0.2.7".into()],
            ..ServerArgs::default()
        };
        let first = ServerConfig::from_args(first).expect("reads");
        let kept = Kept { settings: first.shared_settings(), cluster_id: u64::MAX, member_id: 7 };
        let text = serde_json::to_string(&kept).expect("JSON");
        write_private(&dir.path().join("store/member"), b"").expect("writes");
        write_private(&dir.path().join("store").join(FILE), text.as_bytes()).expect("writes");
        let (config, seat) = take(args.clone(), config).await.expect("joined");
        assert_eq!(seat, Some(Seat { cluster_id: u64::MAX, member_id: 7 }));
        assert_eq!(config.cluster_cidr, first.cluster_cidr);
        assert_eq!(config.shared_settings(), first.shared_settings());
        assert!(!config.enabled("dns") && !config.enabled("kubelet") && config.enabled("proxy"));
        assert_eq!(config.load_balancer_pool.to_string(), "192.0.2.7");
        let mut own_port = args.clone();
        own_port.api.https_listen_port = Some(7443);
        own_port.services.cluster_domain = Some(first.cluster_domain.clone());
        let effective = own_port.clone().of_cluster(&kept.settings);
        assert_eq!(own_port.overridden_by(&effective), ["https-listen-port", "cluster-cidr"]);
        let mut changed = args;
        changed.backend.network_backend = Some("host-gw".into());
        let (config, _) = take(changed, config).await.expect("joined");
        assert_eq!(config.network_backend.to_string(), "host-gw");
    }
}
