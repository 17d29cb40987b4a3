//! HTTP/1.1 clients: a single connection over any stream, a pooled client for URLs, redirect
//! resolution and bounded body reads.

mod pool;

use bytes::Bytes;
use http::uri::InvalidUri;
use http::{Response, Uri, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Incoming};
pub use hyper::client::conn::http1::{Builder as ConnectionOptions, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tower::BoxError;

pub use self::pool::{
    Client, ClientOptions, Dialer, Route, client, client_with_body, client_with_dialer, host_tls,
};

/// The same limit as in Go's client.
pub const MAX_REDIRECTS: usize = 10;

/// Starts a connection over `stream`, with support for protocol upgrades. Requests make progress
/// only while the caller polls the returned future, and dropping it closes the connection.
pub async fn handshake<B>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    options: ConnectionOptions,
) -> hyper::Result<(SendRequest<B>, impl Future<Output = hyper::Result<()>> + Send)>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    let (sender, connection) = options.handshake(TokioIo::new(stream)).await?;
    Ok((sender, connection.with_upgrades()))
}

/// Like [`handshake`], with default options and a background task that drives the connection.
pub async fn connect<B>(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> hyper::Result<SendRequest<B>>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    let (sender, connection) = handshake(stream, ConnectionOptions::new()).await?;
    // The request in flight reports a connection error, so the task's result is not needed.
    crate::spawn(connection);
    Ok(sender)
}

/// Reads a whole body. Fails as soon as it exceeds `max_bytes`.
pub async fn read_body(body: Incoming, max_bytes: usize) -> Result<Bytes, BoxError> {
    Ok(Limited::new(body, max_bytes).collect().await?.to_bytes())
}

/// Why a redirect to `url` cannot be followed.
#[derive(Debug, thiserror::Error)]
pub enum RedirectError {
    #[error("{error}")]
    Invalid { url: String, error: InvalidUri },
    #[error("it redirects to {url}, which does not use HTTPS")]
    Insecure { url: String },
}

/// The `Location` header, if the response is a redirect.
pub fn redirect_location<B>(response: &Response<B>) -> Option<&str> {
    let location = response.headers().get(header::LOCATION)?.to_str().ok()?;
    response.status().is_redirection().then_some(location)
}

/// Resolves `location`, which may be relative, against the URL that was requested.
/// A redirect from HTTPS must lead to HTTPS.
pub fn resolve_redirect(from: &Uri, location: &str) -> Result<Uri, RedirectError> {
    let (path, query) = location.split_at(location.find(['?', '#']).unwrap_or(location.len()));
    let has_scheme = path.split('/').next().is_some_and(|first| first.contains(':'));
    let url = match (from.scheme(), from.authority()) {
        (Some(scheme), _) if path.starts_with("//") => format!("{scheme}:{location}"),
        (Some(scheme), Some(host)) if !has_scheme => {
            format!("{scheme}://{host}{}{query}", resolve_path(from.path(), path))
        }
        _ => location.to_owned(),
    };
    let is_https = |uri: &Uri| uri.scheme_str() == Some("https");
    match url.parse() {
        Ok(to) if is_https(from) && !is_https(&to) => Err(RedirectError::Insecure { url }),
        Ok(to) => Ok(to),
        Err(error) => Err(RedirectError::Invalid { url, error }),
    }
}

/// RFC 3986, section 5.2.
fn resolve_path(base: &str, path: &str) -> String {
    let merged = match base.rsplit_once('/') {
        _ if path.is_empty() => base.to_owned(),
        Some((directory, _)) if !path.starts_with('/') => format!("{directory}/{path}"),
        _ => path.to_owned(),
    };
    let mut segments = Vec::new();
    for segment in merged.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => _ = segments.pop(),
            name => segments.push(name),
        }
    }
    segments.extend(matches!(merged.rsplit('/').next(), Some("." | "..")).then_some(""));
    format!("/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use http::Request;
    use http_body_util::Empty;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Sends one request to an in-memory server that replies with `response`.
    async fn exchange(response: &'static str) -> Response<Incoming> {
        let (client, mut server) = tokio::io::duplex(1024);
        crate::spawn(async move {
            server.read_buf(&mut Vec::with_capacity(1024)).await?;
            server.write_all(response.as_bytes()).await
        });
        let mut sender = connect(client).await.expect("a connection");
        sender.send_request(Request::new(Empty::new())).await.expect("a response")
    }

    #[tokio::test]
    async fn a_body_over_the_limit_is_an_error() {
        let response = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello";
        let body = read_body(exchange(response).await.into_body(), 5).await;
        assert_eq!(body.expect("a body"), "hello");
        let body = read_body(exchange(response).await.into_body(), 4).await;
        assert_eq!(body.expect_err("too long").to_string(), "length limit exceeded");
    }

    #[tokio::test]
    async fn an_upgrade_hands_over_the_stream() {
        let response = exchange("HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\nraw").await;
        let mut stream = TokioIo::new(hyper::upgrade::on(response).await.expect("an upgrade"));
        let mut rest = String::new();
        stream.read_to_string(&mut rest).await.expect("the rest");
        assert_eq!(rest, "raw");
    }

    #[test]
    fn only_a_redirect_has_a_location() {
        for (status, expected) in [(302, Some("/next")), (201, None)] {
            let response = Response::builder().status(status).header(header::LOCATION, "/next");
            assert_eq!(redirect_location(&response.body(()).expect("a response")), expected);
        }
    }

    #[test]
    fn redirects_resolve_and_never_leave_https() {
        let insecure = "it redirects to http://b.test/c, which does not use HTTPS";
        for (from, location, expected) in [
            ("https://a.test/x", "/y?z", Ok("https://a.test/y?z")),
            ("https://a.test/x", "https://b.test/c", Ok("https://b.test/c")),
            ("https://a.test/x", "//b.test/c", Ok("https://b.test/c")),
            ("https://a.test/x/y/z", "./../b:c?d/../e", Ok("https://a.test/x/b:c?d/../e")),
            ("https://a.test/x", "../../y/z/..", Ok("https://a.test/y/")),
            ("https://a.test/x?y", "?a:b", Ok("https://a.test/x?a:b")),
            ("http://a.test:81/x", "/y", Ok("http://a.test:81/y")),
            ("https://a.test/x", "http://b.test/c", Err(insecure)),
            ("https://a.test/x", "/a b", Err("invalid uri character")),
        ] {
            let to = resolve_redirect(&Uri::from_static(from), location);
            let to = to.map(|to| to.to_string()).map_err(|error| error.to_string());
            assert_eq!(to.as_deref().map_err(String::as_str), expected);
        }
    }
}
