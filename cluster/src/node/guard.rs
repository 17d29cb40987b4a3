//! Keeps a node away from servers that a restore or a recovery has replaced. They have valid
//! certificates, and would make the node remove its pods.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use skiff_client::dial::{Connection, Dialer};
use skiff_client::grpc::{Channel, channel_over};
use skiff_client::tunnel::Link;
use skiff_kit::pki::write_private;
use skiff_kit::tls::unverified;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::grpc::join::{ClusterRequest, Epoch};

use crate::offline_cache;

pub(super) const FILE: &str = "agent/epoch.json";
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Saved {
    cluster_id: u64,
    epoch: u64,
    /// In base64.
    proof: String,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{} is damaged ({source}). It records which cluster is current after a restore. Make sure that no server from \
     before a restore is running, then delete the file",
    path.display()
)]
pub struct DamagedEpoch {
    path: PathBuf,
    source: io::Error,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Current,
    Newer,
    Replaced,
}

/// Compares a server's epoch with the newest known one. Earlier releases and servers with an
/// external datastore report none.
fn compare(known: Option<&Epoch>, offered: Option<&Epoch>) -> Verdict {
    match (known, offered) {
        (None, None) => Verdict::Current,
        (None, Some(_)) => Verdict::Newer,
        (Some(known), None) if known.number == 0 => Verdict::Current,
        (Some(known), Some(offered)) if offered.cluster_id == known.cluster_id => Verdict::Current,
        (Some(known), Some(offered)) if offered.number > known.number => Verdict::Newer,
        _ => Verdict::Replaced,
    }
}

#[derive(Default)]
pub struct Guard {
    /// Where the epoch is saved. Without it, the epoch is kept until the process ends.
    data_dir: Option<PathBuf>,
    known: Mutex<Option<Epoch>>,
    connections: Arc<AtomicU64>,
}

impl Guard {
    pub fn load(data_dir: &Path) -> Result<Arc<Self>, DamagedEpoch> {
        let path = data_dir.join(FILE);
        let parse = |text: Vec<u8>| {
            let Saved { cluster_id, epoch, proof } = serde_json::from_slice(&text)?;
            let proof = BASE64_STANDARD.decode(proof).map_err(io::Error::other)?;
            Ok(Epoch { cluster_id, number: epoch, proof: proof.into() })
        };
        let known = match std::fs::read(&path).and_then(parse) {
            Ok(epoch) => Some(epoch),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(DamagedEpoch { path, source }),
        };
        Ok(Arc::new(Self {
            data_dir: Some(data_dir.to_owned()),
            known: Mutex::new(known),
            ..Self::default()
        }))
    }

    /// A channel whose connections go only to servers of the current cluster.
    pub fn channel(self: &Arc<Self>, dialer: Arc<Dialer>) -> Channel {
        let guard = self.clone();
        channel_over(move || {
            let (guard, dialer) = (guard.clone(), dialer.clone());
            async move {
                let link = guard.dial(&dialer).await?;
                guard.connections.fetch_add(1, Ordering::Relaxed);
                Ok(link)
            }
        })
    }

    /// Counts the connections that `channel` has made.
    pub fn connections(&self) -> Arc<AtomicU64> {
        self.connections.clone()
    }

    /// Checks a server on one connection, and returns a second connection to it.
    pub async fn dial(&self, dialer: &Dialer) -> io::Result<Link> {
        let mut last_error = io::Error::from(io::ErrorKind::NotFound);
        for _ in 0..dialer.servers() {
            let probe = dialer.dial().await?;
            let checked = certificate(&probe);
            last_error = match self.check(probe).await {
                Ok(()) => {
                    let connection = dialer.dial().await?;
                    // A load balancer may choose another server each time.
                    if certificate(&connection) == checked {
                        return Ok(Link::new(connection.into_inner()));
                    }
                    match self.find(dialer, checked).await? {
                        Some(link) => return Ok(link),
                        None => io::Error::other("cannot reach the same server twice"),
                    }
                }
                Err(error) => error,
            };
            dialer.pass_over();
        }
        Err(last_error)
    }

    /// Connects until the server with this certificate responds.
    async fn find(
        &self,
        dialer: &Dialer,
        wanted: Option<CertificateDer<'static>>,
    ) -> io::Result<Option<Link>> {
        const MAX_ATTEMPTS: usize = 16;
        for _ in 0..MAX_ATTEMPTS {
            let connection = dialer.dial().await?;
            if certificate(&connection) == wanted {
                return Ok(Some(Link::new(connection.into_inner())));
            }
        }
        Ok(None)
    }

    /// A replaced server stops when it receives this request.
    async fn exchange(&self, probe: Connection) -> Result<Option<Epoch>, tonic::Status> {
        let link = Mutex::new(Some(Link::new(probe.into_inner())));
        let mut client = JoinClient::new(channel_over(move || {
            let link = link.lock().take();
            std::future::ready(link.ok_or_else(|| io::ErrorKind::ConnectionReset.into()))
        }));
        let epoch = self.known.lock().clone();
        let request = ClusterRequest { epoch, ..ClusterRequest::default() };
        match client.cluster(request).await {
            // envtest's API server has no join service.
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(None),
            response => Ok(response?.into_inner().epoch),
        }
    }

    async fn offered_epoch(
        &self,
        probe: Connection,
        address: SocketAddr,
    ) -> io::Result<Option<Epoch>> {
        let verified = certificate(&probe);
        let mut response = self.exchange(probe).await;
        // Only a current server may tell this node that it was removed, so ask without credentials.
        if response.as_ref().is_err_and(|status| status.code() == tonic::Code::Unauthenticated) {
            let tls = unverified::client().map_err(io::Error::other)?;
            let dialer =
                Dialer::new(&format!("https://{address}"), tls, "").map_err(io::Error::other)?;
            let anonymous = dialer.dial().await?;
            if certificate(&anonymous) == verified {
                response = self.exchange(anonymous).await;
            }
        }
        if let Err(status) = &response
            && status.code() == tonic::Code::PermissionDenied
        {
            tracing::warn!("the server at {address} rejects this machine: {}", status.message());
        }
        response.map_err(|status| io::Error::other(format!("{address}: {}", status.message())))
    }

    async fn check(&self, probe: Connection) -> io::Result<()> {
        let address = probe.inner().get_ref().0.get_ref().peer_addr()?;
        let offered =
            tokio::time::timeout(CHECK_TIMEOUT, self.offered_epoch(probe, address)).await??;
        let mut known = self.known.lock();
        match (compare(known.as_ref(), offered.as_ref()), offered) {
            (Verdict::Replaced, _) => {
                let file = self.data_dir.as_ref().map(|dir| dir.join(FILE).display().to_string());
                let reset = file.map(|file| format!("delete {file} and ")).unwrap_or_default();
                let message = format!(
                    "the server at {address} is not part of the newest cluster that this node has seen, so it is not \
                     used. If that server is the right one, {reset}restart skiff on this host"
                );
                tracing::warn!("{message}");
                Err(io::Error::other(message))
            }
            (Verdict::Newer, Some(offered)) => {
                self.adopt(&offered, known.is_some());
                *known = Some(offered);
                Ok(())
            }
            // A connection without a client certificate got the epoch without its proof.
            (Verdict::Current, Some(offered))
                if !offered.proof.is_empty()
                    && known.as_ref().is_some_and(|known| known.proof.is_empty()) =>
            {
                self.adopt(&offered, false);
                *known = Some(offered);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn adopt(&self, epoch: &Epoch, replaces: bool) {
        if replaces {
            tracing::info!(epoch = epoch.number, "the cluster was restored or recovered");
        }
        let Some(data_dir) = &self.data_dir else { return };
        if replaces {
            offline_cache::discard_pods(data_dir);
        }
        let proof = BASE64_STANDARD.encode(&epoch.proof);
        let saved = Saved { cluster_id: epoch.cluster_id, epoch: epoch.number, proof };
        let text = serde_json::to_string_pretty(&saved).unwrap_or_default();
        if let Err(error) = write_private(&data_dir.join(FILE), text.as_bytes()) {
            tracing::warn!("cannot save the cluster's epoch: {error}");
        }
    }
}

fn certificate(connection: &Connection) -> Option<CertificateDer<'static>> {
    connection.inner().get_ref().1.peer_certificates()?.first().cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epoch(cluster_id: u64, number: u64) -> Epoch {
        Epoch { cluster_id, number, proof: "proof".into() }
    }

    #[test]
    fn a_node_moves_only_forward() {
        let (original, restored) = (epoch(1, 0), epoch(2, 50));
        assert_eq!(compare(None, Some(&original)), Verdict::Newer);
        assert_eq!(compare(Some(&original), Some(&restored)), Verdict::Newer);
        assert_eq!(compare(Some(&restored), Some(&restored)), Verdict::Current);
        assert_eq!(compare(Some(&restored), Some(&original)), Verdict::Replaced);
        assert_eq!(compare(Some(&restored), None), Verdict::Replaced);
        assert_eq!(compare(Some(&original), None), Verdict::Current, "an earlier release");
        let empty_with_same_ca = epoch(3, 0);
        assert_eq!(compare(Some(&original), Some(&empty_with_same_ca)), Verdict::Replaced);
    }

    #[test]
    fn the_epoch_survives_a_restart_and_damage_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        Guard::load(dir.path()).expect("loads").adopt(&epoch(2, 50), false);
        let known = Guard::load(dir.path()).expect("loads").known.lock().clone();
        assert_eq!(known, Some(epoch(2, 50)));
        std::fs::write(dir.path().join(FILE), "{").expect("writes");
        let error = Guard::load(dir.path()).err().expect("damaged").to_string();
        assert!(error.contains("agent/epoch.json is damaged"), "{error}");
    }
}
