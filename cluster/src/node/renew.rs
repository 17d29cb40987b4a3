//! New certificates in the running process, after two thirds of the old ones' life or when the cluster has another
//! authority: the node asks for them as itself.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use rustls::ClientConfig;
use rustls::client::Resumption;
use serde_json::json;
use skiff_client::grpc::Channel;
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_kit::backoff::Backoff;
use skiff_kit::clock;
use skiff_kit::pki::{self, certificates, signing::key_hash};
use skiff_kit::tls::{Live, TlsError, Trust, live};
use skiff_proto::grpc::join::TrustedRequest;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::model::AUTHORITY_KEY;
use skiff_proto::{Status, resource};
use tokio_util::sync::CancellationToken;

use super::credentials::Credentials;
use super::guard::Guard;
use super::join::{removed_if_revoked, renew_expired};
use crate::certificates::RotateSignal;
use crate::expired::{Rejected, Renewal, is_current};

/// To a machine whose clock is far ahead every certificate looks old. It asks no more often than this.
const LEAST_BETWEEN_RENEWALS: Duration = Duration::from_secs(20);

/// What the running process shows, and whom it believes.
pub struct NodeCertificates {
    pub client: Arc<Live>,
    pub serving: Arc<Live>,
    pub trust: Arc<Trust>,
}

impl NodeCertificates {
    /// For connections to servers. A session that was resumed would show the certificate of before.
    pub fn client(trust: &Arc<Trust>, shown: &Arc<Live>) -> Result<ClientConfig, TlsError> {
        let mut tls = live::client(trust.clone(), shown.clone())?;
        tls.resumption = Resumption::disabled();
        Ok(tls)
    }
}

/// Whom it asks.
pub struct Server {
    pub channel: Channel,
    pub api: Arc<dyn Api>,
    /// The value of `--server`, and the guard of `channel`. An expired certificate needs a
    /// connection of its own.
    pub urls: Vec<String>,
    pub guard: Arc<Guard>,
}

/// `on_attempt` gets the error of each attempt, or `None`. It fails if a server rejects the expired
/// certificate, with [`Removed`](super::removed::Removed) if that is revoked.
pub async fn forever(
    mut member: Credentials,
    shown: NodeCertificates,
    server: Server,
    on_attempt: impl Fn(Option<&anyhow::Error>),
    shutdown: CancellationToken,
) -> anyhow::Result<()> {
    let work = async {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
        // While two authorities are trusted the cluster waits to hear that this node has certificates of the new one.
        let mut due = certificates(&member.ca_pem).count() > 1 || !is_current(&member.client_pem);
        let mut asked = RotateSignal::listen();
        loop {
            tokio::select! {
                () = self::due(&member.client_pem), if !due => {}
                () = asked.received(), if !due => {}
                _ = others_trusted(&server.channel, &member.ca_pem), if !due => {}
                else => {}
            }
            let outcome = renew(&member, &shown, &server).await;
            on_attempt(outcome.as_ref().err());
            match outcome {
                Ok(renewed) => {
                    tracing::info!("renewed this node's certificates");
                    (member, due) = (renewed, false);
                    backoff.reset();
                }
                Err(error) if error.is::<Rejected>() => return removed_if_revoked(error),
                Err(error) => {
                    let wait = backoff.next();
                    tracing::warn!(?wait, "cannot renew certificates, retrying: {error:#}");
                    clock::sleep_or_step(wait).await;
                    due = true;
                }
            }
        }
    };
    shutdown.run_until_cancelled(work).await.map_or(Ok(()), Err)
}

/// Returns when a certificate that another machine has issued is to be renewed: it is old, or it is
/// not valid yet because a clock was ahead.
pub async fn due(cert_pem: &str) {
    tokio::time::sleep(LEAST_BETWEEN_RENEWALS).await;
    if let Ok(fresh) = pki::fresh_during(cert_pem) {
        clock::until_outside(fresh).await;
    }
}

/// Returns whom the cluster believes when these are not the same authorities any more.
pub async fn others_trusted(channel: &Channel, ca_pem: &str) -> String {
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));
    loop {
        let answer = JoinClient::new(channel.clone()).trusted(TrustedRequest {}).await;
        if let Ok(mut told) = answer.map(|answer| answer.into_inner()) {
            while let Ok(Some(trusted)) = told.message().await {
                backoff.reset();
                if trusted.ca_pem != ca_pem {
                    return trusted.ca_pem;
                }
            }
        }
        // A server of an older version does not tell.
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn renew(
    member: &Credentials,
    shown: &NodeCertificates,
    server: &Server,
) -> anyhow::Result<Credentials> {
    let request = member.renewal()?;
    let answer = if is_current(&member.client_pem) {
        let answer = JoinClient::new(server.channel.clone()).node(request).await;
        answer.map_err(Status::from)?.into_inner()
    } else {
        let mut urls = server.urls.clone();
        let learned = super::servers::kept_urls(&member.data_dir);
        urls.extend(learned.filter(|url| !server.urls.contains(url)));
        let renewal = Renewal {
            servers: &urls.join(","),
            ca_hash: &key_hash(&member.ca_pem)?,
            identity: &member.client(),
            reset: member.data_dir.join("agent").display().to_string(),
        };
        renew_expired(&renewal, &server.guard, request).await?
    };
    let renewed = member.renewed(answer)?;
    shown.trust.replace(&renewed.ca_pem)?;
    shown.client.replace(&renewed.client())?;
    shown.serving.replace(&renewed.serving())?;
    if renewed.ca_pem != member.ca_pem || certificates(&renewed.ca_pem).count() > 1 {
        let authority = key_hash(&renewed.ca_pem)?;
        let patch = json!({"metadata": {"annotations": {AUTHORITY_KEY: authority}}}).to_string();
        let target = Target::one(&resource::NODES, "", renewed.name()?.as_str());
        let patch = Patch::Merge(Bytes::from(patch));
        let told = server.api.patch(&target, patch, &WriteOptions::default()).await;
        told.context("record the new CA on the Node object")?;
    }
    Ok(renewed)
}
