//! The way back to this node for servers that cannot call it: with each of them it keeps a connection ready, which
//! the server takes when it has something to ask, and then the node makes the next.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use skiff_client::dial::Dialer;
use skiff_client::grpc::{Channel, channel_over};
use skiff_client::tunnel::{Link, WAITING_PIECES};
use skiff_kit::backoff::Backoff;
use skiff_proto::Status;
use skiff_proto::grpc::node::TunnelBytes;
use skiff_proto::grpc::node::tunnel_client::TunnelClient;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tonic::Streaming;

use super::guard::Guard;

/// After a break of the network no attempt from before it holds up the next one for longer.
const CONNECTS_WITHIN: Duration = Duration::from_secs(3);
const LINGER_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_RETRY: Duration = Duration::from_millis(200);
const LAST_RETRY: Duration = Duration::from_secs(2);

/// To whom connections are kept ready.
pub struct Servers {
    /// As the node was told of them at its start.
    pub given: String,
    /// As the cluster names them.
    pub learned: watch::Receiver<Vec<SocketAddr>>,
    pub tls: rustls::ClientConfig,
    pub guard: Arc<Guard>,
}

/// Until `shutdown`. What a server has taken goes to `links`.
pub async fn keep(mut servers: Servers, links: mpsc::Sender<Link>, shutdown: CancellationToken) {
    let work = async {
        let (mut tasks, mut kept) = (JoinSet::new(), HashMap::<String, AbortHandle>::new());
        loop {
            let wanted = servers.urls();
            kept.retain(|urls, task| {
                let stays = wanted.contains(urls);
                if !stays {
                    task.abort();
                }
                stays
            });
            for urls in wanted {
                if kept.contains_key(&urls) {
                    continue;
                }
                match Dialer::new(&urls, servers.tls.clone(), "") {
                    Ok(dialer) => {
                        let task =
                            tasks.spawn(with_one(servers.guard.clone(), dialer, links.clone()));
                        kept.insert(urls, task);
                    }
                    Err(why) => {
                        tracing::warn!("cannot open a tunnel for requests from the server: {why}")
                    }
                }
            }
            tokio::select! {
                changed = servers.learned.changed() => if changed.is_err() { return },
                // Those that were aborted are taken out, one by one.
                Some(_) = tasks.join_next() => {}
            }
        }
    };
    shutdown.run_until_cancelled(work).await;
}

impl Servers {
    /// One connection for each. A server that is alone may be behind a NAT itself, so that only the way that was given
    /// leads to it.
    fn urls(&mut self) -> Vec<String> {
        let learned = self.learned.borrow_and_update();
        let urls = learned.iter().map(|place| format!("https://{place}"));
        match learned.len() {
            0 => vec![self.given.clone()],
            1 => urls.map(|url| format!("{url},{}", self.given)).collect(),
            _ => urls.collect(),
        }
    }
}

async fn with_one(guard: Arc<Guard>, dialer: Arc<Dialer>, links: mpsc::Sender<Link>) {
    let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
    let connection = || {
        let (guard, dialer) = (guard.clone(), dialer.clone());
        channel_over(move || {
            let (guard, dialer) = (guard.clone(), dialer.clone());
            async move {
                let dialled = tokio::time::timeout(CONNECTS_WITHIN, guard.dial(&dialer)).await;
                dialled.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            }
        })
    };
    let mut channel = connection();
    loop {
        match taken(&channel).await {
            Ok(link) => {
                backoff.reset();
                if links.send(link).await.is_err() {
                    return;
                }
            }
            Err(status) => {
                let wait = backoff.next();
                tracing::debug!(server = ?dialer, ?wait, "cannot open the tunnel, retrying: {status}");
                tokio::time::sleep(wait).await;
                channel = connection();
            }
        }
    }
}

/// Returns when the server has begun to speak.
async fn taken(channel: &Channel) -> Result<Link, Status> {
    let (output, mut pieces) = mpsc::channel(WAITING_PIECES);
    let pieces = futures_util::stream::poll_fn(move |context| pieces.poll_recv(context));
    let mut input = TunnelClient::new(channel.clone()).open(pieces).await?.into_inner();
    let first = input.message().await?;
    let first = first.ok_or_else(|| Status::unavailable("the server is shutting down"))?;
    let mut input = Lingering(Some(input));
    let rest = futures_util::stream::poll_fn(move |context| input.poll_next(context));
    let input = futures_util::stream::iter([Ok(first)]).chain(rest);
    let input = input.map(|piece| piece.map(|piece| piece.data).map_err(io::Error::other));
    Ok(Link::through(input, output, |data| TunnelBytes { data }))
}

/// What the server sends through a tunnel. Dropping that stream would cancel the call, and discard
/// the kubelet's last bytes. So it stays open until the server has read them and closes it.
struct Lingering(Option<Streaming<TunnelBytes>>);

impl Lingering {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<tonic::Result<TunnelBytes>>> {
        self.0.as_mut().map_or(Poll::Ready(None), |input| input.poll_next_unpin(context))
    }
}

impl Drop for Lingering {
    fn drop(&mut self) {
        let Some(mut input) = self.0.take() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let drain = async move { while let Ok(Some(_)) = input.message().await {} };
        runtime.spawn(async move { tokio::time::timeout(LINGER_TIMEOUT, drain).await });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_kit::pki::Ca;
    use skiff_kit::tls::client_config;

    #[test]
    fn each_server_has_its_connection_and_a_lone_one_is_also_found_as_given() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let (tell, learned) = watch::channel(Vec::new());
        let tls = client_config(&ca.cert_pem, None).expect("a client");
        let mut servers =
            Servers { given: "https://lab:6443".into(), learned, tls, guard: Arc::default() };
        assert_eq!(servers.urls(), ["https://lab:6443"]);
        let place = |last: u8| SocketAddr::from(([10, 0, 0, last], 6443));
        tell.send_replace(vec![place(1)]);
        assert_eq!(servers.urls(), ["https://10.0.0.1:6443,https://lab:6443"]);
        tell.send_replace(vec![place(1), place(2)]);
        assert_eq!(servers.urls(), ["https://10.0.0.1:6443", "https://10.0.0.2:6443"]);
    }
}
