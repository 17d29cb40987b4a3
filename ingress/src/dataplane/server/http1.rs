//! Serves the requests of an HTTP/1.1 connection, one after the other.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::EXPECT;
use http::{Method, StatusCode, Version};
use tokio::io::AsyncWriteExt;
use tokio_util::sync::WaitForCancellationFuture;

use super::drain::{self, Active, Drain, Grace};
use crate::dataplane::Limits;
use crate::dataplane::pipeline::{Downstream, Proxy};
use crate::dataplane::pool::Leases;
use crate::dataplane::transport::Io;
use crate::dataplane::transport::http1::{Connection, HeadError, parse};
use crate::dataplane::transport::message::{Rejection, Request, has_connection_option};
use crate::dataplane::transport::timer::Timer;
use crate::dataplane::transport::tunnel::relay;
use crate::model::client::Client;
use crate::model::route::listener::Socket;

/// The first bytes of HTTP/2 without TLS, which gRPC clients use.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\n";
/// A client that only closes its sending side, as netcat does, looks like one that has left. It
/// still gets a response that is complete within this time.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Closing a socket with unread input resets it, and the client may lose the response. So input is
/// discarded for up to this time first.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the connection if the client begins HTTP/2 on it.
pub async fn serve(
    io: Box<dyn Io>,
    proxy: &Proxy,
    client: &Client,
    drain: &Rc<Drain>,
    opening: Grace,
) -> Option<Box<dyn Io>> {
    let (connection, leases, mut timer) =
        (Connection::new(io), Leases::default(), Timer::default());
    // Many HTTP/1.1 clients would take 103 Early Hints for the final response.
    let downstream = Downstream { client, leases: &leases, send_hints: None };
    let (mut draining, mut opening, mut lingers) = (pin!(drain.started()), Some(opening), false);
    let has_gateway = || proxy.table().ports.contains_key(&Socket::tcp(client.bound.port));
    loop {
        // A client that has only just connected would not repeat its request on another connection.
        let draining = opening.is_none().then_some(draining.as_mut());
        let next = next_head(&connection, &proxy.limits, &mut timer, drain, draining);
        let Some((head, active)) = next.await else { break };
        opening = None;
        if head.as_deref() == Ok(HTTP2_PREFACE) && !client.is_secure() && has_gateway() {
            return Some(connection.take_io(HTTP2_PREFACE));
        }
        let mut request = head.and_then(|head| read_request(&connection, head));
        let (method, version, keeps_alive) = match &request {
            Ok(request) => (request.method.clone(), request.version, keeps_alive(request)),
            Err(_) => (Method::GET, Version::HTTP_11, false),
        };
        let (mut response, _slot) = {
            let exchange = pin!(async {
                let (mut response, mut record) =
                    proxy.serve(downstream, request.as_mut().map_err(|why| &*why)).await;
                response.closes |= !keeps_alive || connection.is_reading() || drain.is_started();
                response.closes |= client.has_expired_certificate();
                let mut writer = connection.start_response(&mut response, &method, version);
                response.send_body(&mut writer, &mut record.sent_bytes).await.ok()?;
                response.finish_upload().await;
                Some((response, record.slot.take()))
            });
            // The connection is not shut down after a failure, so that the response does not look complete.
            until_client_leaves(&connection, exchange).await??
        };
        if let Some(mut backend) = response.upgraded.take() {
            drop((request, active));
            Box::pin(relay(&mut *connection.take_io(&[]), &mut *backend, response.backend_timeout))
                .await;
            return None;
        }
        if response.closes {
            lingers = request.is_err()
                || connection.is_reading()
                || !connection.input_is(<[u8]>::is_empty);
            break;
        }
    }
    let (mut io, _closing) = (connection.take_io(&[]), drain.request());
    let close = async {
        if io.shutdown().await.is_ok() && lingers {
            let _ = tokio::io::copy(&mut io, &mut tokio::io::sink()).await;
        }
    };
    let _ = tokio::time::timeout(LINGER_TIMEOUT, close).await;
    None
}

/// `None` if the connection ends without another request. `draining` shortens its idle timeout.
async fn next_head(
    connection: &Connection,
    limits: &Limits,
    idle_timer: &mut Timer,
    drain: &Rc<Drain>,
    mut draining: Option<Pin<&mut WaitForCancellationFuture<'_>>>,
) -> Option<(Result<Bytes, Rejection>, Active)> {
    let (max_bytes, mut head_timer) = (limits.max_header_bytes, Timer::default());
    let (mut active, mut drain_timer) = (None, Timer::default());
    idle_timer.stop();
    let head = poll_fn(|cx| {
        let (status, message) = match connection.poll_head(cx, max_bytes) {
            Poll::Ready(Ok(head)) => return Poll::Ready(Some(Ok(head))),
            Poll::Ready(Err(HeadError::Closed | HeadError::Io(_))) => return Poll::Ready(None),
            Poll::Ready(Err(HeadError::TooLarge { has_first_line: true })) => (
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
                format!("the request headers may have at most {max_bytes} bytes"),
            ),
            Poll::Ready(Err(HeadError::TooLarge { has_first_line: false })) => (
                StatusCode::URI_TOO_LONG,
                format!("the request line is longer than {max_bytes} bytes"),
            ),
            Poll::Pending if connection.input_is(<[u8]>::is_empty) => {
                if draining.as_mut().is_some_and(|draining| draining.as_mut().poll(cx).is_ready())
                    && drain_timer.poll(cx, drain::IDLE_TIMEOUT).is_ready()
                {
                    return Poll::Ready(None);
                }
                return idle_timer.poll(cx, limits.keep_alive_timeout).map(|()| None);
            }
            Poll::Pending => {
                active.get_or_insert_with(|| drain.request());
                let timeout = limits.header_timeout;
                ready!(head_timer.poll(cx, timeout));
                (
                    StatusCode::REQUEST_TIMEOUT,
                    format!("the request headers did not arrive within {timeout:?}"),
                )
            }
        };
        Poll::Ready(Some(Err(Rejection::new(status, message))))
    })
    .await?;
    Some((head, active.unwrap_or_else(|| drain.request())))
}

fn read_request(connection: &Connection, head: Bytes) -> Result<Request, Rejection> {
    let (mut request, framing) = parse::request(head)?;
    request.body = connection.body(framing, |_| ());
    let expectation = request.headers.get(EXPECT).filter(|_| request.version == Version::HTTP_11);
    if expectation.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue")) {
        connection.expect_continue();
    }
    Ok(request)
}

fn keeps_alive(request: &Request) -> bool {
    !has_connection_option(&request.headers, "close")
        && (request.version == Version::HTTP_11
            || has_connection_option(&request.headers, "keep-alive"))
}

async fn until_client_leaves<F: Future>(
    connection: &Connection,
    mut work: Pin<&mut F>,
) -> Option<F::Output> {
    let (mut has_closed, mut timer) = (false, Timer::default());
    poll_fn(|cx| {
        if let Poll::Ready(output) = work.as_mut().poll(cx) {
            return Poll::Ready(Some(output));
        }
        if !has_closed {
            ready!(connection.poll_closed(cx));
            has_closed = true;
        }
        timer.poll(cx, HALF_CLOSE_TIMEOUT).map(|()| None)
    })
    .await
}
