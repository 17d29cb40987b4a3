//! Serves the streams of an HTTP/2 connection, each in its own task.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Reason, RecvStream};
use http::{HeaderMap, StatusCode};
use tokio::io::AsyncReadExt;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use super::drain::{self, Drain, Grace};
use super::http1::LINGER_TIMEOUT;
use crate::dataplane::pipeline::{Downstream, Proxy};
use crate::dataplane::pool::Leases;
use crate::dataplane::transport::body::{Body, BodyError, Frame};
use crate::dataplane::transport::http2::{self, BodyWriter, MAX_STREAMS, SEND_BUFFER_BYTES};
use crate::dataplane::transport::message::Request;
use crate::dataplane::transport::{Io, tunnel};
use crate::model::client::Client;

/// What a client may send ahead of the backend: on one stream, and on all together.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// A stream that the client resets frees its slot before its task has ended.
const MAX_TASKS: usize = 4 * MAX_STREAMS as usize;
/// How long a connection may stay idle after its GOAWAY.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(5);

/// Each stream's task holds one reference, and the connection's task another.
struct Session {
    proxy: Rc<Proxy>,
    client: Client,
    leases: Leases,
    last_active: Cell<Instant>,
    last_read: Rc<Cell<std::time::Instant>>,
    drain: Rc<Drain>,
    /// Held until the first request.
    opening: Cell<Option<Grace>>,
    first_request: Notify,
    /// Held after a response during a drain, because its end may still be in the connection's buffers.
    flushing: Cell<Option<Grace>>,
}

pub async fn serve(
    mut io: Box<dyn Io>,
    proxy: Rc<Proxy>,
    client: Client,
    drain: &Rc<Drain>,
    opening: Grace,
) {
    let idle_timeout = proxy.limits.keep_alive_timeout;
    let handshake = Builder::new()
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(u32::try_from(proxy.limits.max_header_bytes).unwrap_or(u32::MAX))
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .handshake(&mut io);
    let Ok(Ok(mut connection)) = timeout(idle_timeout, handshake).await else { return };
    let session = Rc::new(Session {
        proxy,
        client,
        leases: Leases::default(),
        last_active: Cell::new(Instant::now()),
        last_read: Rc::new(Cell::new(std::time::Instant::now())),
        drain: drain.clone(),
        opening: Cell::new(Some(opening)),
        first_request: Notify::new(),
        flushing: Cell::new(None),
    });
    let first_request_by = Instant::now() + drain::IDLE_TIMEOUT;
    let draining = async {
        drain.started().await;
        // Some clients fail if a new connection begins with GOAWAY.
        let _ = timeout_at(first_request_by, session.first_request.notified()).await;
    };
    let idle_timeout = tokio::select! {
        () = session.accept(&mut connection) => return,
        () = draining => idle_timeout,
        () = session.idle(idle_timeout) => GOAWAY_TIMEOUT,
    };
    connection.graceful_shutdown();
    tokio::select! {
        () = session.accept(&mut connection) => {}
        () = session.idle(idle_timeout) => return,
    }
    drop(connection);
    // A client that still reads the last response sends window updates. A closed socket would
    // answer them with a reset, and discard what it has not sent.
    let mut buffer = vec![0; 512];
    let discard =
        async { while let Ok(Ok(1..)) = timeout(GOAWAY_TIMEOUT, io.read(&mut buffer)).await {} };
    let _ = timeout(idle_timeout, discard).await;
}

impl Session {
    /// Drives the connection until it ends.
    async fn accept(self: &Rc<Self>, connection: &mut Connection<&mut Box<dyn Io>, Bytes>) {
        while let Some(accepted) = connection.accept().await {
            match accepted {
                Err(error) => return tracing::debug!(%error, "client connection ended"),
                Ok(_) if Rc::strong_count(self) > MAX_TASKS => {
                    connection.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM)
                }
                Ok((request, responder)) => {
                    let (session, active) = (self.clone(), self.drain.request());
                    if self.opening.take().is_some() {
                        self.first_request.notify_one();
                    }
                    // The client's next request can then use a renewed certificate.
                    if self.client.has_expired_certificate() {
                        connection.graceful_shutdown();
                    }
                    // Boxed, because spawning moves the future several times.
                    tokio::task::spawn_local(Box::pin(async move {
                        session.serve_stream(request, responder).await;
                        session.last_active.set(Instant::now());
                        if session.drain.is_started() {
                            session.flushing.set(Some(session.drain.grace()));
                        }
                        drop(active);
                    }));
                }
            }
        }
    }

    /// Returns once there has been no request for `timeout`. Pings do not count.
    async fn idle(self: &Rc<Self>, timeout: Duration) {
        loop {
            self.last_active.set(Instant::now());
            tunnel::idle(&self.last_active, timeout).await;
            if Rc::strong_count(self) == 1 {
                return;
            }
        }
    }

    async fn serve_stream(
        &self,
        request: http::Request<RecvStream>,
        responder: SendResponse<Bytes>,
    ) {
        let (http::request::Parts { method, uri, version, headers, .. }, stream) =
            request.into_parts();
        let mut body = http2::body(stream, &headers, ());
        let unread = (!body.is_empty()).then(|| share(&mut body));
        self.respond(
            Request { method, uri, version, headers, raw_head: Bytes::new(), body },
            responder,
        )
        .await;
        // Dropping an open stream resets it, and some versions of curl then discard the response.
        if let Some(mut unread) = unread.and_then(|unread| unread.take()) {
            let discard =
                async { while unread.frame().await.is_ok_and(|frame| !frame.is_end()) {} };
            let _ = timeout(LINGER_TIMEOUT, discard).await;
        }
    }

    async fn respond(&self, mut request: Request, responder: SendResponse<Bytes>) {
        let responder = RefCell::new(responder);
        let send_hints = |headers| {
            _ = responder.borrow_mut().send_informational(head(StatusCode::EARLY_HINTS, headers))
        };
        let downstream = Downstream {
            client: &self.client,
            leases: &self.leases,
            send_hints: Some(&send_hints),
        };
        let served = {
            let mut served = pin!(self.proxy.serve(downstream, Ok(&mut request)));
            poll_fn(|cx| {
                let is_reset = responder.borrow_mut().poll_reset(cx).is_ready();
                if is_reset { Poll::Ready(None) } else { served.as_mut().poll(cx).map(Some) }
            })
            .await
        };
        let Some((mut response, mut record)) = served else { return };
        let (headers, is_empty) = (std::mem::take(&mut response.headers), response.body.is_empty());
        let stream = responder.borrow_mut().send_response(head(response.status, headers), is_empty);
        let (Ok(mut writer), false) = (stream.map(BodyWriter::new), is_empty) else {
            return response.finish_upload().await;
        };
        writer.last_read = Some(self.last_read.clone());
        if let Err(error) = response.send_body(&mut writer, &mut record.sent_bytes).await {
            // gRPC clients derive the status from the backend's reason.
            let reason = if let BodyError::Http2(error) = error { error.reason() } else { None };
            let reason = reason.filter(|reason| *reason != Reason::NO_ERROR);
            return writer.stream.send_reset(reason.unwrap_or(Reason::INTERNAL_ERROR));
        }
        response.finish_upload().await;
    }
}

/// Returns a cell that keeps the rest of the body if its reader stops early.
fn share(body: &mut Body) -> Rc<Cell<Option<Body>>> {
    let length = body.length();
    let unread = Rc::new(Cell::new(Some(std::mem::take(body))));
    let cell = unread.clone();
    *body = Body::stream(length, move |cx| {
        let mut body = cell.take().ok_or(BodyError::Incomplete)?;
        let frame = body.poll_frame(cx);
        cell.set(matches!(frame, Poll::Pending | Poll::Ready(Ok(Frame::Data(_)))).then_some(body));
        frame
    });
    unread
}

fn head(status: StatusCode, headers: HeaderMap) -> http::Response<()> {
    let mut head = http::Response::new(());
    (*head.status_mut(), *head.headers_mut()) = (status, headers);
    head
}
