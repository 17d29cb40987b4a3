//! The forwarding phase: sends a request on one connection, and waits for the head of the response.

use std::io;
use std::rc::Rc;
use std::task::{self, Poll, ready};
use std::time::{Duration, Instant};

use h2::client::ResponseFuture;
use http::header::{
    CONNECTION, CONTENT_LENGTH, HOST, HeaderMap, HeaderValue, TE, TRAILER, UPGRADE,
};
use http::{StatusCode, Uri, Version};

use super::Context;
use super::rewrite::{is_http_upgrade, strip_hop_by_hop};
use crate::dataplane::pool::{Channel, Idle, Key, Lease};
use crate::dataplane::transport::body::{BodyError, Side, Upload};
use crate::dataplane::transport::http1::parse::{self, InvalidResponse};
use crate::dataplane::transport::http1::{self, HeadError};
use crate::dataplane::transport::http2;
use crate::dataplane::transport::message::{Request, Response, ResponseParts, decimal, elements};
use crate::dataplane::transport::timer::Timer;
use crate::model::header_names::KEEP_ALIVE;

/// For `upstream-keepalive-timeout`.
const DEFAULT_KEEP_ALIVE: Duration = Duration::from_secs(30);
/// More 103 responses to one request are dropped, because nothing else limits their memory.
const MAX_HINTS: usize = 4;

/// Each message follows the endpoint's address.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("cannot be reached: {0}")]
    Unreachable(io::Error),
    #[error("broke the connection: {0}")]
    Closed(#[from] io::Error),
    #[error("broke the connection: {0}")]
    Invalid(#[from] InvalidResponse),
    #[error("sent 101 Switching Protocols without an upgrade request for that protocol")]
    Switched,
    #[error("did not answer within {0:?}")]
    NoResponse(Duration),
    #[error("did not read the request in time")]
    NotRead,
    #[error("did not get the client's body: {0}")]
    Client(#[from] BodyError),
}

enum Pending {
    Http1(http1::Connection),
    Http2(ResponseFuture, Rc<Lease>),
}

/// With `may_repeat`, the request keeps its headers.
pub async fn exchange(
    context: &Context<'_>,
    key: Key,
    channel: Channel,
    request: &mut Request,
    may_repeat: bool,
) -> Result<Response, Failure> {
    let (policy, limits) = (&*context.route.policy, &context.proxy.limits);
    // A gRPC client may be quiet for as long as its backend.
    let stream_timeout =
        policy.read_timeout.max(policy.send_timeout).filter(|_| key.protocol.is_http2());
    let client_timeout =
        policy.body_timeout.or(stream_timeout).unwrap_or_default().max(limits.idle_timeout);
    let keep_for = context.table.settings.upstream_keep_alive.unwrap_or(DEFAULT_KEEP_ALIVE);
    let (mut upload, mut pending) = start(key, channel, request, may_repeat)?;
    let (mut timer, mut hints) = (Timer::default(), 0..MAX_HINTS);
    let mut response = std::future::poll_fn(|cx| {
        if upload.advance(cx)? {
            timer.stop();
        }
        while let Poll::Ready(mut response) = match &mut pending {
            Pending::Http1(connection) => {
                poll_http1(cx, context, key, connection, request, keep_for)
            }
            Pending::Http2(response, lease) => poll_http2(cx, response, lease, keep_for),
        }? {
            if response.upgraded.is_some() {
                return Poll::Ready(Ok(response));
            }
            strip_hop_by_hop(&mut response.headers, |_| false);
            if !response.status.is_informational() {
                return Poll::Ready(Ok(response));
            }
            if let Some(send_hints) = context.downstream.send_hints
                && response.status == StatusCode::EARLY_HINTS
                && hints.next().is_some()
            {
                response.headers.remove(CONTENT_LENGTH);
                send_hints(response.headers);
            }
        }
        let (timeout, failure) = match upload.waits_for() {
            Some(Side::Sender) => (client_timeout, BodyError::TimedOut.into()),
            Some(Side::Receiver) => (
                policy.send_timeout.or(stream_timeout).unwrap_or(limits.idle_timeout),
                Failure::NotRead,
            ),
            None => {
                let timeout = policy.read_timeout.unwrap_or(limits.response_timeout);
                (timeout, Failure::NoResponse(timeout))
            }
        };
        timer.poll(cx, timeout).map(|()| Err(failure))
    })
    .await?;
    let idle =
        if response.upgraded.is_some() { limits.tunnel_timeout } else { limits.idle_timeout };
    response.backend_timeout = policy.read_timeout.unwrap_or(idle);
    (response.client_timeout, response.upload) = (client_timeout, upload);
    Ok(response)
}

fn start(
    key: Key,
    channel: Channel,
    request: &mut Request,
    may_repeat: bool,
) -> io::Result<(Upload, Pending)> {
    match channel {
        Channel::Http1(connection) => {
            let writer = connection.start_request(request);
            Ok((Upload::new(std::mem::take(&mut request.body), writer), Pending::Http1(connection)))
        }
        Channel::Http2(lease) => {
            let (head, mut body) =
                (http2_head(key, request, may_repeat)?, std::mem::take(&mut request.body));
            let sent = lease.connection.sender.clone().send_request(head, body.is_empty());
            let (response, stream) = sent.map_err(io::Error::other)?;
            let upload = (!body.is_empty()).then(|| {
                // The upload may outlast the response.
                let lease = lease.clone();
                body.filter(move |frame| {
                    let _lease = &lease;
                    Ok(frame)
                });
                Upload::new(body, http2::BodyWriter::new(stream))
            });
            Ok((upload.unwrap_or_default(), Pending::Http2(response, lease)))
        }
    }
}

fn http2_head(key: Key, request: &mut Request, may_repeat: bool) -> io::Result<http::Request<()>> {
    let mut headers = match may_repeat {
        true => request.headers.clone(),
        false => std::mem::take(&mut request.headers),
    };
    let host = headers.remove(HOST).filter(|host| !host.is_empty());
    if headers.remove(UPGRADE).is_some() {
        headers.remove(CONNECTION);
    }
    // gRPC servers require it.
    headers.insert(TE, HeaderValue::from_static("trailers"));
    let uri = Uri::builder()
        .scheme(if key.protocol.is_secure() { "https" } else { "http" })
        .authority(host.as_ref().map_or(&b"localhost"[..], HeaderValue::as_bytes))
        .path_and_query(request.target());
    let mut head = http::Request::new(());
    *head.uri_mut() = uri.build().map_err(io::Error::other)?;
    (*head.method_mut(), *head.version_mut()) = (request.method.clone(), Version::HTTP_2);
    *head.headers_mut() = headers;
    Ok(head)
}

/// The next interim or final response.
fn poll_http1(
    cx: &mut task::Context<'_>,
    context: &Context<'_>,
    key: Key,
    connection: &http1::Connection,
    request: &Request,
    keep_for: Duration,
) -> Poll<Result<Response, Failure>> {
    let head = connection.poll_head(cx, context.proxy.limits.max_header_bytes);
    // A backend with another protocol may never send an empty line.
    if head.is_pending()
        && connection.input_is(|input| input.iter().zip(b"HTTP/").any(|(got, want)| got != want))
    {
        return Poll::Ready(Err(InvalidResponse::Syntax(httparse::Error::Version).into()));
    }
    let head = ready!(head).map_err(|error| match error {
        HeadError::Io(error) => Failure::Closed(error),
        HeadError::Closed => io::Error::other("closed before the response").into(),
        HeadError::TooLarge { .. } => InvalidResponse::TooLarge.into(),
    })?;
    let (mut response, framing, keeps_alive) = parse::response(head, &request.method)?;
    if response.status == StatusCode::SWITCHING_PROTOCOLS {
        if !request.headers.contains_key(UPGRADE) || is_http_upgrade(&response.headers) {
            return Poll::Ready(Err(Failure::Switched));
        }
        response.upgraded = Some(connection.take_io(&[]));
    } else if !response.status.is_informational() {
        let announced = if keeps_alive {
            announced_keep_alive(&response.headers)
        } else {
            Some(Duration::ZERO)
        };
        // The backend's time may start now, if all of its response is in the sockets' buffers.
        let (pool, announced) =
            (context.proxy.pool.clone(), announced.map(|time| (time, Instant::now())));
        response.body = connection.body(framing, move |connection| {
            let left =
                announced.map_or(keep_for, |(time, start)| time.saturating_sub(start.elapsed()));
            pool.put(key, Idle::Http1(connection.clone()), left.min(keep_for));
        });
    }
    Poll::Ready(Ok(response))
}

/// The time in `Keep-Alive: timeout=SECONDS`, less a margin for the next request to arrive.
fn announced_keep_alive(headers: &HeaderMap) -> Option<Duration> {
    let seconds = elements(headers, &KEEP_ALIVE).find_map(|element| {
        let (name, value) = element.split_at_checked("timeout=".len())?;
        decimal(value).filter(|_| name.eq_ignore_ascii_case(b"timeout="))
    });
    let timeout = Duration::from_secs(seconds?);
    Some(timeout - Duration::from_secs(1).min(timeout / 2))
}

/// The next interim or final response.
fn poll_http2(
    cx: &mut task::Context<'_>,
    response: &mut ResponseFuture,
    lease: &Rc<Lease>,
    keep_for: Duration,
) -> Poll<Result<Response, Failure>> {
    let (head, body) = match ready!(response.poll_informational(cx)) {
        Some(interim) => (interim.map_err(io::Error::other)?.into_parts().0, Default::default()),
        None => {
            let response =
                ready!(std::pin::Pin::new(response).poll(cx)).map_err(io::Error::other)?;
            let (mut head, stream) = response.into_parts();
            // HTTP/1.1 has trailers only after a body without a length.
            if !stream.is_end_stream() && head.headers.contains_key(TRAILER) {
                head.headers.remove(CONTENT_LENGTH);
            }
            lease.keep_for.set(keep_for);
            let body = http2::body(stream, &head.headers, lease.clone());
            (head, body)
        }
    };
    Poll::Ready(Ok(Box::new(ResponseParts {
        status: head.status,
        headers: head.headers,
        body,
        ..Default::default()
    })))
}
