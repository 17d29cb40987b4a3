//! Renews a node's or a witness's certificates after their expiry, or before they are valid.
//!
//! Servers reject such a certificate in the TLS handshake. So the machine connects without it, and
//! sends it in the request, with a proof that it holds the key.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_client::dial::Dialer;
use skiff_client::grpc::Channel;
use skiff_kit::pki::signing::Key;
use skiff_kit::pki::{Identity, Request, Validity};
use skiff_proto::Status;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::grpc::join::{ClusterRequest, ExpiredCertificate};

use crate::join::{Failure, OtherCa, failed, short, trusted};

const TIMEOUT: Duration = Duration::from_secs(30);

/// The response of a server that this machine has verified. Only a token helps.
#[derive(Debug, thiserror::Error)]
pub enum Rejected {
    #[error("the server does not renew this machine's expired certificate: {0}")]
    ByServer(Status),
    #[error(
        "this machine's certificate has expired, and the server's version cannot renew it: upgrade the servers, or \
         start this machine with a new token from `skiff token create`"
    )]
    Unsupported,
}

/// It is reported before the server is verified, so anyone on the network can cause it.
#[derive(Debug, thiserror::Error)]
#[error(
    "the server's CA is {server}, but this machine's expired certificate is from the CA {own}: the CA was rotated \
     without this machine, or --server names another cluster. To join again, remove {reset}, and start this machine \
     with a new token from `skiff token create`"
)]
pub struct RetiredCa {
    server: String,
    own: String,
    reset: String,
}

/// False if a server whose clock agrees with this host's would reject the certificate.
pub fn is_current(cert_pem: &str) -> bool {
    Validity::of(cert_pem).is_ok_and(|validity| validity.contains(SystemTime::now()))
}

pub struct Renewal<'a> {
    /// Comma-separated URLs.
    pub servers: &'a str,
    /// The hash of the key of the CA that this machine trusts.
    pub ca_hash: &'a str,
    pub identity: &'a Identity,
    /// What to remove before this machine can join under another CA.
    pub reset: String,
}

impl Renewal<'_> {
    /// One attempt. `call` must put the certificate in its request, and use the given client.
    pub async fn attempt<T, F>(
        &self,
        channel: impl FnOnce(Arc<Dialer>) -> Channel,
        call: impl FnOnce(JoinClient<Channel>, ExpiredCertificate) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let attempt = async {
            let dialer = trusted(self.servers, self.ca_hash, None).await;
            let dialer = dialer.map_err(|failure| self.explain(failure))?;
            let mut client = JoinClient::new(channel(dialer));
            let expired = self.prove(&mut client).await?;
            Ok(call(client, expired).await.map_err(rejected)?.into_inner())
        };
        let timed_out = || Failure::Later(format!("{} did not respond in time", self.servers));
        tokio::time::timeout(TIMEOUT, attempt).await.unwrap_or_else(|_| Err(timed_out()))
    }

    async fn prove(&self, client: &mut JoinClient<Channel>) -> Result<ExpiredCertificate, Failure> {
        let request = ClusterRequest { wants_renewal_nonce: true, ..ClusterRequest::default() };
        let response = client.cluster(request).await;
        let response =
            response.map_err(|status| Failure::Later(Status::from(status).to_string()))?;
        let nonce = response.into_inner().renewal_nonce;
        if nonce.is_empty() {
            return Err(failed(Rejected::Unsupported));
        }
        let key = Key::from_pem(&self.identity.key_pem).map_err(failed)?;
        let proof =
            key.ask(&Request { common_name: nonce, ..Request::default() }).map_err(failed)?;
        Ok(ExpiredCertificate { cert_pem: self.identity.cert_pem.clone(), proof: proof.into() })
    }

    fn explain(&self, failure: Failure) -> Failure {
        let Failure::Final(error) = &failure else { return failure };
        let Some(other) = error.downcast_ref::<OtherCa>() else { return failure };
        failed(RetiredCa {
            server: short(&other.server_hash).to_owned(),
            own: short(self.ca_hash).to_owned(),
            reset: self.reset.clone(),
        })
    }
}

fn rejected(status: tonic::Status) -> Failure {
    let status = Status::from(status);
    // A server of an earlier release that a lost connection has led to.
    let ignored_certificate = status == skiff_apiserver::authn::unauthorized();
    let is_busy = status.code == 429;
    if (400..500).contains(&status.code) && !ignored_certificate && !is_busy {
        failed(Rejected::ByServer(status))
    } else {
        Failure::Later(status.to_string())
    }
}
