//! Forwarding with a route's mirrors, timeouts and retries.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http::header::UPGRADE;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};

use super::replay::MAX_REPLAY_BYTES;
use super::{Context, Downstream, answer, backend};
use crate::dataplane::pool::Leases;
use crate::dataplane::transport::body::{Body, BodyError};
use crate::dataplane::transport::message::{Request, Response};
use crate::model::route::Route;
use crate::model::route::filters::Filters;

/// Mirrored requests in progress on one worker, of which one namespace gets half. More are not mirrored.
pub const MAX_MIRRORED: usize = 256;
const MIRROR_TIMEOUT: Duration = Duration::from_secs(30);
/// A mirror that falls further behind the backend is cut off.
const MAX_MIRROR_LAG_FRAMES: usize = 16;

pub async fn forward(context: &Context<'_>, request: &mut Request) -> Response {
    let policy = &context.route.policy;
    if let Some(fallback) =
        policy.default_backend.as_ref().filter(|_| !context.route.target.backing().has_somebody())
    {
        // The filter phase requests an error page instead, if there is one for this status.
        if !policy.custom_errors.contains(&StatusCode::SERVICE_UNAVAILABLE) {
            return Box::pin(backend::send(&context.subrequest(fallback), request)).await;
        }
    }
    let Some(filters) = policy.filters.as_deref() else {
        return backend::send(context, request).await;
    };
    if !request.headers.contains_key(UPGRADE) {
        mirror(context, filters, request);
    }
    within(filters.request_timeout, context.route, Box::pin(attempts(context, filters, request)))
        .await
}

fn mirror(context: &Context<'_>, filters: &Filters, request: &mut Request) {
    for mirror in filters.mirrors.iter().filter(|mirror| mirror.takes_next()) {
        let permit = context.proxy.mirrored.try_acquire(&context.route.source.namespace);
        let (Some(proxy), Some(permit)) = (context.proxy.this.upgrade(), permit) else { return };
        let body = tee(&mut request.body);
        let (mut copy, mirror, client) =
            (request.with_body(body), mirror.clone(), context.downstream.client.clone());
        tokio::task::spawn_local(timeout(MIRROR_TIMEOUT, async move {
            let downstream =
                Downstream { client: &client, leases: &Leases::default(), send_hints: None };
            let context = Context {
                proxy: &proxy,
                table: &proxy.table(),
                downstream,
                route: &mirror.route,
                hash: None,
            };
            let mut response = backend::send(&context, &mut copy).await;
            // Reading the response keeps the connection usable.
            let mut poll_frame = |cx: &mut std::task::Context<'_>| {
                response.upload.advance(cx)?;
                response.body.poll_frame(cx)
            };
            while std::future::poll_fn(&mut poll_frame).await.is_ok_and(|frame| !frame.is_end()) {}
            drop(permit);
        }));
    }
}

/// A second body, which yields what is read from the first.
fn tee(body: &mut Body) -> Body {
    if let Body::Full(data) = body {
        return Body::Full(data.clone());
    }
    let (sender, mut receiver) = mpsc::channel(MAX_MIRROR_LAG_FRAMES);
    let (mut original, mut sender, mut has_yielded) = (std::mem::take(body), Some(sender), true);
    *body = Body::stream(original.length(), move |cx| {
        // The mirror's task is on this thread, and needs a turn after each frame.
        if sender.is_some() && !std::mem::replace(&mut has_yielded, true) {
            cx.waker().wake_by_ref();
            return std::task::Poll::Pending;
        }
        original.poll_frame(cx).map_ok(|frame| {
            sender.take_if(|sender| sender.try_send(frame.clone()).is_err());
            has_yielded = false;
            frame
        })
    });
    Body::stream(body.length(), move |cx| {
        receiver.poll_recv(cx).map(|frame| frame.ok_or(BodyError::Incomplete))
    })
}

async fn attempts(context: &Context<'_>, filters: &Filters, request: &mut Request) -> Response {
    let attempt = async |request: &mut Request| {
        within(filters.backend_timeout, context.route, Box::pin(backend::send(context, request)))
            .await
    };
    let can_repeat = request.body.length().is_some_and(|length| length <= MAX_REPLAY_BYTES);
    let Some(retry) = filters.retry.as_ref().filter(|_| can_repeat) else {
        return attempt(request).await;
    };
    let body = match collect(&mut request.body, context.proxy.limits.idle_timeout).await {
        Ok(body) => body,
        Err(error) => return answer::failed_body(&error),
    };
    let copy = || request.with_body(Body::Full(body.clone()));
    for _ in 0..retry.attempts {
        let response = attempt(&mut copy()).await;
        let has_failed = match response.endpoint {
            Some(_) => retry.codes.contains(&response.status.as_u16()),
            None => response.status.is_server_error(),
        };
        // Retries in a loop would multiply with each hop.
        if !has_failed || response.status == StatusCode::LOOP_DETECTED {
            return response;
        }
        drop(response);
        context.route.counts.retried();
        tokio::time::sleep(retry.backoff).await;
    }
    let mut response = attempt(&mut copy()).await;
    // The Gateway API's conformance tests expect 503 after the last connection error.
    if response.endpoint.is_none() && response.status == StatusCode::BAD_GATEWAY {
        response.status = StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}

async fn collect(body: &mut Body, idle_timeout: Duration) -> Result<Bytes, BodyError> {
    let mut data = Vec::new();
    loop {
        let frame =
            timeout(idle_timeout, body.frame()).await.map_err(|_| BodyError::TimedOut)??;
        data.extend_from_slice(frame.data());
        if frame.is_end() {
            return Ok(data.into());
        }
    }
}

/// Responds with 504 if the response does not begin in time, and breaks it off if it does not end in time.
async fn within(
    limit: Option<Duration>,
    route: &Route,
    response: impl Future<Output = Response>,
) -> Response {
    let Some(limit) = limit else { return response.await };
    let deadline = Instant::now() + limit;
    match timeout_at(deadline, response).await {
        Ok(mut response) => {
            response.deadline =
                Some(response.deadline.map_or(deadline, |other| other.min(deadline)));
            response
        }
        Err(_) => {
            route.counts.upstream_failed();
            answer::gateway_timeout(&route.target.service, &format!("no response within {limit:?}"))
        }
    }
}
