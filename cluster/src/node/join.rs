//! Obtains an agent's credentials: from its data directory, by renewal, or by joining with a token.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::Context;
use skiff_client::dial::Dialer;
use skiff_client::grpc::{Channel, channel};
use skiff_kit::pki::Identity;
use skiff_kit::pki::signing::key_hash;
use skiff_kit::tls::client_config;
use skiff_proto::Status;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::grpc::join::{NodeRequest, NodeResponse};
use skiff_proto::model::Taint;

use super::credentials::{self, Credentials, Stored};
use super::guard::Guard;
use super::removed::Removed;
use crate::expired::{Rejected, Renewal, RetiredCa, is_current};
use crate::join::{
    ANSWER_WITHIN, Failure, clock_difference, refused, retried, seconds_now, server_clock, short,
    trusted, trusted_ca,
};
use crate::token::Token;

pub struct NodeSettings {
    pub data_dir: PathBuf,
    pub node_name: String,
    pub node_ip: IpAddr,
    /// How `node_ip` was chosen, for the log.
    pub address_source: String,
    pub node_taints: Vec<Taint>,
    /// Comma-separated URLs.
    pub servers: String,
    pub token: Option<Token>,
    pub guard: Arc<Guard>,
}

/// By what this machine asks to be taken in: a token, or the certificate that it has from before.
struct Standing {
    /// The hash of the key of the authority that it believes.
    ca_hash: String,
    token: String,
    identity: Option<Identity>,
}

/// Fails with [`Removed`] if a server rejects the stored certificate.
pub async fn credentials(config: &NodeSettings) -> anyhow::Result<Credentials> {
    let error = match stored_credentials(config).await.map_err(removed_if_revoked) {
        Ok(Some(member)) => return Ok(member),
        Ok(None) => return with_token(config).await,
        Err(error) => error,
    };
    if config.token.is_none() || !(error.is::<Rejected>() || error.is::<RetiredCa>()) {
        return Err(error);
    }
    let why = error.root_cause().to_string();
    tracing::warn!("{why}; trying the token");
    with_token(config).await.with_context(|| format!("{why}. The configured token failed too"))
}

/// `None` if only a token helps.
async fn stored_credentials(config: &NodeSettings) -> anyhow::Result<Option<Credentials>> {
    match Credentials::load(&config.data_dir) {
        Stored::None => {}
        Stored::Complete(member) => {
            check_cluster(&member, config.token.as_ref())?;
            return by_certificate(config, *member).await;
        }
        Stored::Renewable { ca_hash, identity, damage } => {
            tracing::warn!("{damage}; requesting it from a server");
            let standing = Standing { ca_hash, token: String::new(), identity: Some(identity) };
            return retried(|| join(config, &standing)).await.map(Some);
        }
        Stored::Damaged(damage) if config.token.is_none() => anyhow::bail!(
            "{damage}. Nothing was changed. Put the file back, or start the agent with a token from `skiff token create`"
        ),
        Stored::Damaged(damage) => {
            tracing::warn!("{damage}; rejoining with the token");
            credentials::remove_damaged_key(&config.data_dir);
        }
    }
    Ok(None)
}

async fn with_token(config: &NodeSettings) -> anyhow::Result<Credentials> {
    let token = config.token.clone().context(
        "a token is required to join: run `skiff token create` on a server and pass the result as --token",
    )?;
    let ca_hash = retried(|| trusted_ca(&config.servers, &token)).await?;
    let standing = Standing { token: token.bootstrap(), ca_hash, identity: None };
    retried(|| join(config, &standing)).await
}

pub(super) fn removed_if_revoked(error: anyhow::Error) -> anyhow::Error {
    match revocation(&error) {
        Some(status) => Removed(status.to_string()).into(),
        None => error,
    }
}

/// Refuses a token of another cluster than the one that this machine is in.
fn check_cluster(member: &Credentials, token: Option<&Token>) -> anyhow::Result<()> {
    let ca_hash = key_hash(&member.ca_pem)?;
    match token.and_then(|token| token.ca_hash.as_ref()) {
        Some(other) if *other != ca_hash && !member.knew(other) => anyhow::bail!(
            "this node belongs to the cluster with CA {}, but the token is for another cluster (CA {}): run `{}` \
             to leave the current cluster",
            short(&ca_hash),
            short(other),
            skiff_command::erase_node()
        ),
        _ => Ok(()),
    }
}

/// Uses or renews the stored certificate. `None` if it is for another name.
async fn by_certificate(
    config: &NodeSettings,
    member: Credentials,
) -> anyhow::Result<Option<Credentials>> {
    if !member.is_named(&config.node_name)? {
        tracing::info!("this node's name has changed");
        return Ok(None);
    }
    if !member.serves_as(&config.node_name, config.node_ip)? {
        tracing::info!("this node's address has changed");
    } else if is_current(&member.client_pem) {
        let (member, fault) = tokio::join!(up_to_date(config, member), clock_fault(config));
        if let Some(why) = fault {
            tracing::warn!("{why}");
        }
        return member.map(Some);
    } else if !has_server_with_same_time(config).await {
        // The pods must not wait for a server or for NTP. The running agent renews the certificate.
        tracing::warn!(
            "this node's certificate is not valid at this host's time, and will be renewed when a server with the \
             same time responds"
        );
        return Ok(Some(member));
    }
    let (ca_hash, identity) = (key_hash(&member.ca_pem)?, Some(member.client()));
    let standing = Standing { ca_hash, token: String::new(), identity };
    retried(|| join(config, &standing)).await.map(Some)
}

/// Whether a server has refused this machine's certificate, as after `skiff delete node`.
fn is_revoked(error: &anyhow::Error) -> bool {
    revocation(error).is_some()
}

fn revocation(error: &anyhow::Error) -> Option<&Status> {
    let status = match error.downcast_ref::<Rejected>() {
        Some(Rejected::ByServer(status)) => status,
        _ => error.downcast_ref::<Status>()?,
    };
    Some(status).filter(|status| status.code == 401)
}

/// With the settings that the cluster has now: its servers may have been started with others since the machine joined.
/// Where none answers soon, those of before hold. Fails only if the certificate is revoked.
async fn up_to_date(config: &NodeSettings, member: Credentials) -> anyhow::Result<Credentials> {
    let ask = async {
        let tls = client_config(&member.ca_pem, Some(&member.client()))?;
        let dialer = Dialer::new(&config.servers, tls, "").map_err(anyhow::Error::msg)?;
        let answer = JoinClient::new(config.guard.channel(dialer)).node(member.renewal()?).await;
        member.renewed(answer.map_err(Status::from)?.into_inner())
    };
    match tokio::time::timeout(ANSWER_WITHIN, ask).await {
        Ok(Ok(now)) => {
            let changed =
                now.settings.iter().filter(|(key, value)| member.settings.get(*key) != Some(value));
            for (key, value) in changed {
                tracing::info!("cluster setting changed: {key} {value}");
            }
            Ok(now)
        }
        Ok(Err(why)) if is_revoked(&why) => Err(why),
        Ok(Err(why)) => {
            tracing::info!(
                "cannot refresh the certificate and cluster settings, using the saved ones: {why:#}"
            );
            Ok(member)
        }
        Err(_) => Ok(member),
    }
}

async fn join(config: &NodeSettings, standing: &Standing) -> Result<Credentials, Failure> {
    let (name, address) = (&config.node_name, config.node_ip);
    let request = credentials::request(&config.data_dir, &standing.token, name, &[address]);
    let mut request = request.map_err(Failure::Final)?;
    request.taints = config.node_taints.iter().map(taint).collect();
    let answer = match standing.identity.as_ref() {
        Some(identity) if !is_current(&identity.cert_pem) => {
            let renewal = Renewal {
                servers: &config.servers,
                ca_hash: &standing.ca_hash,
                identity,
                reset: config.data_dir.join("agent").display().to_string(),
            };
            renew_expired(&renewal, &config.guard, request).await?
        }
        identity => {
            let dialer = trusted(&config.servers, &standing.ca_hash, identity).await?;
            let answer = JoinClient::new(channel(dialer)).node(request).await;
            answer.map_err(|status| refused(status.into()))?.into_inner()
        }
    };
    let member = Credentials::keep(&config.data_dir, answer, SystemTime::now());
    let member = member.map_err(Failure::Final)?;
    tracing::info!(node = name, %address, address_source = config.address_source, "joined the cluster");
    Ok(member)
}

/// It goes through the guard, because only a current server may say that this node was removed.
pub(super) async fn renew_expired(
    renewal: &Renewal<'_>,
    guard: &Arc<Guard>,
    request: NodeRequest,
) -> Result<NodeResponse, Failure> {
    let call = |mut client: JoinClient<Channel>, expired| async move {
        client.node(NodeRequest { expired: Some(expired), ..request }).await
    };
    let response = renewal.attempt(|dialer| guard.channel(dialer), call).await?;
    tracing::info!("renewed this node's expired certificate");
    Ok(response)
}

fn taint(taint: &Taint) -> String {
    format!("{}={}:{}", taint.key, taint.value, taint.effect)
}

/// What is wrong with this machine's clock, if a server answers soon.
async fn clock_fault(config: &NodeSettings) -> Option<String> {
    let server = server_clock(&config.servers).await?;
    clock_difference(seconds_now(), server)
}

async fn has_server_with_same_time(config: &NodeSettings) -> bool {
    let server = server_clock(&config.servers).await;
    server.is_some_and(|server| clock_difference(seconds_now(), server).is_none())
}
