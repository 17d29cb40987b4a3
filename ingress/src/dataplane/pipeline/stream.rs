//! Forwarding whole connections, for TCP routes and TLS passthrough.

use std::io;

use tokio::io::AsyncWriteExt;

use super::Proxy;
use super::backend::connect;
use crate::dataplane::transport::Io;
use crate::dataplane::transport::tunnel::relay;
use crate::dataplane::{descriptors, pool};
use crate::model::balancer::InFlight;
use crate::model::client::Client;
use crate::model::route::Route;

/// Endpoints that are tried before the connection is closed.
const MAX_ENDPOINTS_TRIED: usize = 3;

impl Proxy {
    /// Joins a client's connection to a backend of the route. `early` was already read from the client.
    pub async fn forward_stream(
        &self,
        client: &Client,
        route: &Route,
        io: &mut dyn Io,
        early: Vec<u8>,
    ) {
        let (route, ip) = (route.pick(), client.ip);
        let policy = &route.policy;
        let is_closed = policy.closed.is_some() || policy.fault.is_some();
        if is_closed || policy.authenticates() || !policy.admits(ip) {
            return;
        }
        let limiter = &self.common.limiter;
        // A route that points back to this node would otherwise take all of its connections.
        let share = self.limits.max_connections.min(descriptors::max_clients()).div_ceil(2);
        let Ok(_share) = limiter.hold((&route.source, route.kind), share) else { return };
        let admit =
            || limiter.admit(&policy.limits, &(&route.source, route.kind), ip, self.routes.now());
        let Ok(_slot) = policy.limits.is_active().then(admit).transpose() else { return };
        match self.open_stream(route, early).await {
            Ok((mut backend, _in_flight)) => {
                let limit = policy.read_timeout.unwrap_or(self.limits.tunnel_timeout);
                relay(io, &mut *backend, limit).await;
            }
            Err(error) => {
                route.counts.upstream_failed();
                tracing::debug!(route = %route.source, %error, "cannot forward a connection");
            }
        }
    }

    async fn open_stream(
        &self,
        route: &Route,
        early: Vec<u8>,
    ) -> io::Result<(Box<dyn Io>, InFlight)> {
        let (backing, mut found) = (route.target.backing(), None);
        let balancer = backing.resolve(&mut found).await.map_err(io::Error::other)?;
        let mut tried = Vec::new();
        while let Some(endpoint) = balancer.pick(&tried, self.routes.now()) {
            let stream =
                match connect(self, &endpoint, &route.policy, pool::connect(endpoint.addr)).await {
                    Ok(stream) => stream,
                    Err(error) if tried.len() + 1 == MAX_ENDPOINTS_TRIED => return Err(error),
                    Err(_) => {
                        tried.push(endpoint.addr);
                        continue;
                    }
                };
            let mut stream: Box<dyn Io> = match &route.policy.backend_tls {
                Some(tls) => {
                    let handshake = tls.connect(stream, None);
                    Box::new(tokio::time::timeout(self.limits.connect_timeout, handshake).await??)
                }
                None => Box::new(stream),
            };
            tokio::time::timeout(self.limits.idle_timeout, stream.write_all(&early)).await??;
            return Ok((stream, endpoint.enter()));
        }
        Err(io::Error::other("no endpoint accepts connections"))
    }
}
