//! A plain HTTP server for probes, load balancers and metrics scrapers. It serves one request on
//! each connection.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};

const MAX_CONNECTIONS: usize = 32;
const MAX_HEADER_BYTES: usize = 16 << 10;
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

type Respond = dyn Fn(&Method, &str) -> Response<String> + Send + Sync;

/// Serves until it is dropped. `respond` gets the method, and the path without the query. `server`
/// is a name for the log.
pub fn serve(
    server: &'static str,
    listener: TcpListener,
    respond: impl Fn(&Method, &str) -> Response<String> + Send + Sync + 'static,
) -> Pin<Box<dyn Future<Output = Infallible> + Send>> {
    let respond: Arc<Respond> = Arc::new(respond);
    let handle = move |stream, _| serve_connection(stream, respond.clone());
    Box::pin(crate::accept::serve(server, listener, MAX_CONNECTIONS, handle))
}

/// A plain text response. Its content type also suits Prometheus.
pub fn text(status: StatusCode, body: impl Into<String>) -> Response<String> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}

async fn serve_connection(stream: TcpStream, respond: Arc<Respond>) {
    let service = service_fn(move |request| {
        std::future::ready(Ok::<_, Infallible>(respond(request.method(), request.uri().path())))
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .keep_alive(false)
        .half_close(true)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service);
    // An error means that the client was too slow or has gone.
    let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_request_gets_one_response_and_the_connection_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address");
        let echo = |method: &Method, path: &str| text(StatusCode::OK, format!("{method} {path}"));
        tokio::spawn(serve("test", listener, echo));
        for (request, status, body) in [
            ("GET /readyz?verbose HTTP/1.1\r\nHost: x", "HTTP/1.1 200 OK", "GET /readyz"),
            ("OPTIONS / HTTP/1.0", "HTTP/1.0 200 OK", "OPTIONS /"),
            ("HEAD / HTTP/1.1", "HTTP/1.1 200 OK", ""),
            ("not HTTP", "HTTP/1.1 400 Bad Request", ""),
        ] {
            let mut stream = TcpStream::connect(address).await.expect("connects");
            stream.write_all(format!("{request}\r\n\r\n").as_bytes()).await.expect("writes");
            let mut response = String::new();
            stream.read_to_string(&mut response).await.expect("a response");
            let (head, rest) = response.split_once("\r\n\r\n").expect("a head");
            assert_eq!((head.lines().next(), rest), (Some(status), body));
        }
    }
}
