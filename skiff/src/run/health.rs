//! `/livez`, `/readyz` and `/metrics` of a part that runs alone: for probes and monitors, so without certificate, and
//! on loopback unless it is told otherwise. The metrics are counts, and name no object.

use std::net::Ipv4Addr;

use http::{Method, Response, StatusCode};
use skiff_kit::health::text;
use skiff_proto::node::conditions::Problems;
use tokio::net::TcpListener;

/// The kubelet's own health port, which node-problem-detector checks. The node works without it, so
/// a port that is in use is only logged.
pub async fn serve_kubelet(port: u16) {
    let respond = |_: &Method, path: &str| match path {
        "/healthz" => text(StatusCode::OK, "ok"),
        _ => text(StatusCode::NOT_FOUND, "not found: the only endpoint is /healthz"),
    };
    match TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
        Ok(listener) => {
            match skiff_kit::health::serve("kubelet health", listener, respond).await {}
        }
        Err(error) => {
            tracing::warn!(%error, "cannot listen on port {port}: free it, or set --kubelet-health-port");
        }
    }
}

/// `left` is how many components are not ready yet.
pub fn respond(method: &Method, path: &str, left: usize, failing: &Problems) -> Response<String> {
    if method != Method::GET {
        return text(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported");
    }
    match (path, left) {
        // Without the messages, because the endpoint needs no credentials.
        ("/readyz", 0) if !failing.is_empty() => {
            let kinds = Vec::from_iter(failing.keys().copied()).join(", ");
            text(StatusCode::SERVICE_UNAVAILABLE, format!("failing: {kinds}"))
        }
        ("/livez" | "/healthz", _) | ("/readyz", 0) => text(StatusCode::OK, "ok"),
        ("/readyz", left) => {
            text(StatusCode::SERVICE_UNAVAILABLE, format!("components not ready: {left}"))
        }
        ("/metrics", _) => {
            let mut page = skiff_kit::metrics::Page::default();
            skiff_kit::metrics::process::write(&mut page);
            text(StatusCode::OK, page.text() + &skiff_kit::metrics::text())
        }
        _ => {
            text(StatusCode::NOT_FOUND, "not found: the endpoints are /livez, /readyz and /metrics")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_from_the_start_and_ready_when_all_is() {
        let status =
            |method, path, left| respond(&method, path, left, &Problems::new()).status().as_u16();
        assert_eq!(status(Method::GET, "/livez", 2), 200);
        assert_eq!(status(Method::GET, "/readyz", 2), 503);
        assert_eq!(status(Method::GET, "/readyz", 0), 200);
        assert_eq!(status(Method::GET, "/metrics", 2), 200);
        assert_eq!(status(Method::GET, "/pods", 0), 404);
        assert_eq!(status(Method::POST, "/readyz", 0), 405);
        let failing = [("DNSUnavailable", "no port".to_owned())].into();
        let statuses = ["/livez", "/readyz"]
            .map(|path| respond(&Method::GET, path, 0, &failing).status().as_u16());
        assert_eq!(statuses, [200, 503]);
    }
}
