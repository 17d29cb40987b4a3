//! The phase that chooses a backend's endpoint and a connection to it, and tries others where that is safe.

use std::io;
use std::net::SocketAddr;

use http::header::{HeaderValue, SET_COOKIE};

use super::forward::{self, Failure};
use super::replay::Replay;
use super::{Context, Proxy, answer};
use crate::dataplane::pool::Key;
use crate::dataplane::transport::message::{Request, Response};
use crate::model::affinity;
use crate::model::balancer::Endpoint;
use crate::model::retry::Outcome;
use crate::model::route::policy::Policy;

/// Sends the request to an endpoint of the route. This consumes its body.
pub async fn send(context: &Context<'_>, request: &mut Request) -> Response {
    let Context { proxy, downstream, route, .. } = context;
    let (policy, backing, mut found) = (&*route.policy, route.target.backing(), None);
    let balancer = match backing.resolve(&mut found).await {
        Ok(balancer) => balancer,
        Err(why) => {
            route.counts.upstream_failed();
            return answer::unavailable(why);
        }
    };
    let protocol = route.protocol(&backing, downstream.client);
    let sticky = policy.affinity.as_ref().and_then(|affinity| affinity.known(&request.headers));
    let choose = |tried: &[SocketAddr], now| {
        let endpoint = sticky.and_then(|id| balancer.known(id, tried, now));
        let endpoint = endpoint.or_else(|| balancer.by_hash(context.hash?, tried, now));
        endpoint.or_else(|| balancer.pick(tried, now))
    };
    let (rules, budget, start) = (&policy.next_upstream, &route.target.retry_budget, proxy.now());
    budget.count_request(start);
    // A route with its own number of retries repeats requests in `attempts`.
    let may_repeat = rules.may_repeat(&request.method)
        && policy.filters.as_ref().is_none_or(|filters| filters.retry.is_none());
    let replay = if may_repeat { Replay::record(&mut request.body) } else { Replay::Impossible };
    let (mut tried, mut may_reuse, mut is_refundable) = (Vec::new(), true, false);
    let mut next = choose(&tried, start);
    while let Some(endpoint) = next.take() {
        let (in_flight, addr, tls) =
            (endpoint.enter(), endpoint.addr, policy.backend_tls.as_deref());
        let key = Key { addr, protocol, tls: tls.map(|tls| tls.id) };
        let pooled = may_reuse.then(|| proxy.pool.take(key, downstream.leases)).flatten();
        let is_reused = pooled.is_some();
        let channel = match pooled {
            Some(channel) => Ok(channel),
            None => {
                // Boxed: a TLS handshake would make the future of every request many times larger.
                let opening = Box::pin(proxy.pool.open(key, tls, downstream.leases));
                connect(proxy, &endpoint, policy, opening).await
            }
        };
        let is_sent = channel.is_ok();
        let result = match channel {
            Ok(channel) => forward::exchange(context, key, channel, request, may_repeat).await,
            Err(error) => Err(Failure::Unreachable(error)),
        };
        let (response, outcome) = match result {
            Ok(mut response) => {
                response.endpoint = Some(in_flight);
                if let Some(cookie) = affinity_cookie(context, sticky, addr) {
                    response.headers.append(SET_COOKIE, cookie);
                }
                let outcome = Outcome::Status(response.status);
                (response, outcome)
            }
            // A backend may close an idle connection just as it is reused. That does not count as a try.
            Err(Failure::Closed(_)) if is_reused && replay.rewind(&mut request.body) => {
                (may_reuse, next) = (false, Some(endpoint));
                continue;
            }
            Err(Failure::Client(error)) => return answer::failed_body(&error),
            Err(failure) => {
                route.counts.upstream_failed();
                failed(&route.target.service, addr, &failure)
            }
        };
        if !rules.is_failure(outcome) {
            if is_refundable && !response.status.is_server_error() {
                budget.refund(proxy.now());
            }
            return response;
        }
        tried.push(addr);
        // Another endpoint does not have the client's state, and one failed request must not end a session.
        let is_pinned = context.hash.is_some() || sticky == Some(affinity::id(addr));
        let now = proxy.now();
        if rules.has_tries_left(tried.len(), now.saturating_sub(start))
            && (!is_sent || !is_pinned && replay.rewind(&mut request.body))
        {
            next = choose(&tried, now);
        }
        if next.is_none() {
            return response;
        }
        // A request that has reached no backend has added no load.
        if is_sent {
            if !budget.withdraw(now) {
                route.counts.retry_denied();
                return response;
            }
            // After a timeout, the first backend may still be working on the request.
            is_refundable = outcome != Outcome::Timeout;
        }
        route.counts.retried();
    }
    answer::bad_gateway(&route.target.service, "no endpoint is available")
}

/// The response to the client if this attempt is the last.
fn failed(service: &str, endpoint: SocketAddr, failure: &Failure) -> (Response, Outcome) {
    let why = format!("endpoint {endpoint} {failure}");
    let outcome = match failure {
        Failure::NoResponse(_) | Failure::NotRead => {
            return (answer::gateway_timeout(service, &why), Outcome::Timeout);
        }
        Failure::Unreachable(error) if error.kind() == io::ErrorKind::TimedOut => Outcome::Timeout,
        Failure::Invalid(_) | Failure::Switched => Outcome::InvalidHeader,
        Failure::Unreachable(_) | Failure::Closed(_) | Failure::Client(_) => Outcome::Error,
    };
    (answer::bad_gateway(service, &why), outcome)
}

/// Applies the connect timeout, and records the result for the balancer.
pub async fn connect<T>(
    proxy: &Proxy,
    endpoint: &Endpoint,
    policy: &Policy,
    connecting: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let timeout = policy.connect_timeout.unwrap_or(proxy.limits.connect_timeout);
    let connected = tokio::time::timeout(timeout, connecting).await.unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {timeout:?}")))
    });
    endpoint.tried(connected.is_ok(), proxy.now());
    connected
}

/// The cookie that sends the client back to this endpoint, unless it has that cookie.
fn affinity_cookie(
    context: &Context<'_>,
    sticky: Option<u64>,
    endpoint: SocketAddr,
) -> Option<HeaderValue> {
    let affinity = context.route.policy.affinity.as_ref()?;
    let id = Some(affinity::id(endpoint)).filter(|id| sticky != Some(*id))?;
    affinity
        .set_cookie(id, &context.route.path, context.downstream.client.is_secure())
        .try_into()
        .ok()
}
