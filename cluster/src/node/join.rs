//! Obtains an agent's credentials: from its data directory, by renewal, or by joining with a token.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::Context;
use skiff_client::dial::Dialer;
use skiff_client::grpc::channel;
use skiff_kit::pki::Identity;
use skiff_kit::pki::signing::key_hash;
use skiff_kit::tls::client_config;
use skiff_proto::Status;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::model::Taint;

use super::credentials::{self, Credentials, Stored};
use super::guard::Guard;
use super::removed::Removed;
use crate::join::{
    ANSWER_WITHIN, Failure, MAX_CLOCK_DIFFERENCE, clock_difference, refused, retried, seconds_now,
    server_clock, short, trusted, trusted_ca,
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
    match Credentials::load(&config.data_dir) {
        Stored::None => {}
        Stored::Complete(member) => {
            check_cluster(&member, config.token.as_ref())?;
            if let Some(member) =
                by_certificate(config, *member).await.map_err(removed_if_revoked)?
            {
                return Ok(member);
            }
        }
        Stored::Renewable { ca_hash, identity, damage } => {
            tracing::warn!("{damage}; requesting it from a server");
            let standing = Standing { ca_hash, token: String::new(), identity: Some(identity) };
            return retried(|| join(config, &standing)).await.map_err(removed_if_revoked);
        }
        Stored::Damaged(damage) if config.token.is_none() => anyhow::bail!(
            "{damage}. Nothing was changed. Put the file back, or start the agent with a token from `skiff token create`"
        ),
        Stored::Damaged(damage) => {
            tracing::warn!("{damage}; rejoining with the token");
            credentials::remove_damaged_key(&config.data_dir);
        }
    }
    let token = config.token.clone().context(
        "a token is required to join: run `skiff token create` on a server and pass the result as --token",
    )?;
    let ca_hash = retried(|| trusted_ca(&config.servers, &token)).await?;
    let standing = Standing { token: token.bootstrap(), ca_hash, identity: None };
    retried(|| join(config, &standing)).await
}

fn removed_if_revoked(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<Status>() {
        Some(status) if is_revoked(&error) => Removed(status.to_string()).into(),
        _ => error,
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

/// Goes on with the certificate of before. `None`: it has expired, is not valid yet, or is for another name.
async fn by_certificate(
    config: &NodeSettings,
    member: Credentials,
) -> anyhow::Result<Option<Credentials>> {
    if member.has_expired()? {
        // It may only look so.
        retried(|| async {
            clock_fault(config).await.map_or(Ok(()), |why| Err(Failure::Later(why)))
        })
        .await?;
    }
    let valid = !member.has_expired()?;
    if valid && member.serves_as(&config.node_name, config.node_ip)? {
        let (member, server) =
            tokio::join!(up_to_date(config, member), server_clock(&config.servers));
        let member = member?;
        // Without a server nobody can tell whether the certificate or this machine's clock is wrong.
        let Some(server) = server else { return Ok(Some(member)) };
        if let Some(why) = clock_difference(seconds_now(), server) {
            tracing::warn!("{why}");
        } else if member.valid_in(SystemTime::now() + MAX_CLOCK_DIFFERENCE)?.is_some() {
            tracing::warn!(
                "this node's certificate is not valid yet because it was signed while the clocks were ahead; the \
                 node must rejoin"
            );
            return Ok(None);
        }
        return Ok(Some(member));
    }
    tracing::info!("this node's name or address has changed, or its certificate has expired");
    if !valid || !member.is_named(&config.node_name)? {
        return Ok(None);
    }
    let (ca_hash, identity) = (key_hash(&member.ca_pem)?, Some(member.client()));
    let standing = Standing { ca_hash, token: String::new(), identity };
    retried(|| join(config, &standing)).await.map(Some)
}

/// Whether a server has refused this machine's certificate, as after `skiff delete node`.
fn is_revoked(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| status.code == 401)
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
    let dialer = trusted(&config.servers, &standing.ca_hash, standing.identity.as_ref()).await?;
    let (name, address) = (&config.node_name, config.node_ip);
    let request = credentials::request(&config.data_dir, &standing.token, name, &[address]);
    let mut request = request.map_err(Failure::Final)?;
    request.taints = config.node_taints.iter().map(taint).collect();
    let answer = JoinClient::new(channel(dialer)).node(request).await;
    let answer = answer.map_err(|status| refused(status.into()))?.into_inner();
    let member = Credentials::keep(&config.data_dir, answer, SystemTime::now());
    let member = member.map_err(Failure::Final)?;
    tracing::info!(node = name, %address, address_source = config.address_source, "joined the cluster");
    Ok(member)
}

fn taint(taint: &Taint) -> String {
    format!("{}={}:{}", taint.key, taint.value, taint.effect)
}

/// What is wrong with this machine's clock, if a server answers soon.
async fn clock_fault(config: &NodeSettings) -> Option<String> {
    let server = server_clock(&config.servers).await?;
    clock_difference(seconds_now(), server)
}
