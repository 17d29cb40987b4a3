//! Puts the parts together.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use skiff_client::Api;
use skiff_kit::backoff::Backoff;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::error::DnsError;
use crate::forward::Forwarder;
use crate::resolver::Resolver;
use crate::server::{self, tcp, udp};
use crate::zone::Zone;
use crate::{driver, host};

/// For the first look at all objects. Questions wait in the sockets meanwhile; after it, names
/// outside of the cluster are answered, and those inside as far as they are known.
const SEEN_WITHIN: Duration = Duration::from_secs(5);

/// Where it answers, bound and not yet served.
pub struct Sockets {
    udp: Vec<Arc<UdpSocket>>,
    tcp: Vec<TcpListener>,
}

impl Sockets {
    pub async fn bind(config: &Config) -> Result<Self, DnsError> {
        let mut sockets = Self { udp: Vec::new(), tcp: Vec::new() };
        for at in &config.listen {
            let udp = udp::bind(*at, config.threads)?;
            let at = udp.first().and_then(|socket| socket.local_addr().ok()).unwrap_or(*at);
            sockets.tcp.push(tcp::bind(at).await?);
            sockets.udp.extend(udp);
        }
        Ok(sockets)
    }

    /// With the ports that were given.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.tcp.iter().filter_map(|listener| listener.local_addr().ok()).collect()
    }
}

/// Before a port that another program has is asked for again.
const PORT_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// Answers until `shutdown`, and calls `ready` once it does.
/// While another program has the port, cluster DNS waits for it: that may be a pod on the host's
/// network, which only a server that runs can remove.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run(
    api: Arc<dyn Api>,
    config: Config,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, Result<(), DnsError>> {
    Box::pin(async move {
        config.read()?;
        if config.own_addresses {
            let addresses: Vec<IpAddr> = config.listen.iter().map(|at| at.ip()).collect();
            let prepared = tokio::task::spawn_blocking(move || host::prepare(&addresses)).await;
            prepared.unwrap_or_else(|error| {
                let operation = "prepare this host".to_owned();
                Err(DnsError::Host { operation, detail: error.to_string() })
            })?;
        }
        let mut retry = PORT_RETRY;
        let sockets = loop {
            match Sockets::bind(&config).await {
                Err(error) if error.is_port_taken() => {
                    let pause = retry.next();
                    tracing::warn!(%error, retry_s = pause.as_secs(), "cluster DNS cannot start, retrying");
                    let waited = shutdown.run_until_cancelled(tokio::time::sleep(pause)).await;
                    if waited.is_none() {
                        return Ok(());
                    }
                }
                bound => break bound?,
            }
        };
        serve(api, config, sockets, shutdown, ready).await
    })
}

/// The same on sockets that are there.
pub async fn serve(
    api: Arc<dyn Api>,
    config: Config,
    sockets: Sockets,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> Result<(), DnsError> {
    let resolver = Arc::new(resolver(&config)?);
    let shown = resolver.clone();
    let _registration = skiff_kit::metrics::register(move |page| shown.metrics.write(page));
    let mut left = driver::start(&api, &resolver, &config, &shutdown);
    let seen = tokio::time::timeout(SEEN_WITHIN, left.wait_for(|left| *left == 0));
    let in_time = match shutdown.run_until_cancelled(seen).await {
        None => return Ok(()),
        Some(seen) => seen.is_ok(),
    };
    resolver.change().synced = in_time;
    let (jobs, waiting) = server::queue();
    let mut threads = Vec::new();
    for socket in &sockets.udp {
        threads.push(udp::start(resolver.clone(), socket.clone(), jobs.clone())?);
    }
    drop(jobs);
    let listening =
        sockets.tcp.into_iter().map(|at| skiff_kit::spawn(tcp::serve(resolver.clone(), at)));
    let listening: Vec<_> = listening.collect();
    skiff_kit::spawn(server::work(resolver.clone(), waiting));
    tracing::info!(domain = config.domain, address = ?config.listen, "cluster DNS started");
    ready();
    if !in_time {
        tracing::warn!("caches have not synced yet: queries for unknown names get SERVFAIL");
        if shutdown.run_until_cancelled(left.wait_for(|left| *left == 0)).await.is_some() {
            resolver.change().synced = true;
        }
    }
    shutdown.cancelled().await;
    sockets.udp.iter().for_each(|socket| udp::stop(socket));
    listening.iter().for_each(|task| task.abort());
    // They end with what they are at, which takes no time.
    let _ = tokio::task::spawn_blocking(|| threads.into_iter().for_each(|t| drop(t.join()))).await;
    Ok(())
}

/// One that knows nothing yet.
pub fn resolver(config: &Config) -> Result<Resolver, DnsError> {
    let (domain, ranges) = config.read()?;
    let own: Vec<IpAddr> = config.listen.iter().map(|at| at.ip()).collect();
    // Later starts have later numbers; that it ends in 2106 does no harm, since it goes round.
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let zone = Zone::new(domain, own.clone(), ranges, now.as_secs() as u32);
    let upstreams = Forwarder::new(config.resolv_conf.clone(), own);
    Ok(Resolver::new(zone, config.cache_bytes, upstreams))
}
