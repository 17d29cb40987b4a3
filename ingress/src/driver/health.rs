//! `/healthz` and `/metrics`, on a port of their own and in plain HTTP, as ingress-nginx has them.

use std::net::SocketAddr;
use std::sync::Arc;

use http::StatusCode;
use skiff_kit::health::{self, text};
use tokio::net::TcpListener;

use crate::model::metrics::Metrics;

/// Without this port clients are served all the same.
pub async fn serve(addr: SocketAddr, metrics: Arc<Metrics>) {
    let listener = match TcpListener::bind(addr).await {
        Ok(listener) => listener,
        Err(error) => {
            return tracing::warn!(%addr, %error, "the ingress cannot serve /healthz and /metrics");
        }
    };
    health::serve("ingress health", listener, move |_, path| match path {
        "/healthz" | "/readyz" | "/livez" => text(StatusCode::OK, "ok"),
        "/metrics" => text(StatusCode::OK, metrics.render()),
        _ => text(StatusCode::NOT_FOUND, "not found: try /healthz or /metrics\n"),
    })
    .await;
}
