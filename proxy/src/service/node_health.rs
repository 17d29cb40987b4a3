//! kube-proxy's ports: 10256, where external load balancers check a node, and 10249 for metrics.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Response, StatusCode};
use parking_lot::Mutex;
use serde_json::json;
use skiff_kit::health::text;
use skiff_kit::metrics::{DEFAULT_BUCKETS, HistogramVec, Page, process};
use skiff_proto::Timestamp;

use crate::model::mode::Mode;

static SYNC_DURATION: HistogramVec<0> = HistogramVec::new(
    "kubeproxy_sync_proxy_rules_duration_seconds",
    "Time taken to write the Service rules.",
    [],
    DEFAULT_BUCKETS,
);

#[derive(Default)]
pub struct NodeHealth {
    /// The node is about to be deleted, so load balancers should stop using it.
    pub is_draining: AtomicBool,
    last_sync: Mutex<Option<SystemTime>>,
}

impl NodeHealth {
    pub fn record_sync(&self, duration: Duration) {
        SYNC_DURATION.observe([], duration);
        *self.last_sync.lock() = Some(SystemTime::now());
    }

    fn last_sync(&self) -> SystemTime {
        self.last_sync.lock().unwrap_or(UNIX_EPOCH)
    }

    pub fn health(&self, path: &str, is_healthy: bool) -> Response<String> {
        let [updated, now] = [self.last_sync(), SystemTime::now()].map(Timestamp::micros);
        let mut body = json!({"lastUpdated": updated, "currentTime": now, "healthy": is_healthy});
        match path {
            "/healthz" => body["nodeEligible"] = (!self.is_draining.load(Ordering::Relaxed)).into(),
            "/livez" => {}
            _ => return text(StatusCode::NOT_FOUND, "not found: use /healthz or /livez"),
        }
        let passes = is_healthy && body["nodeEligible"] != false;
        let status = if passes { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let mut response = text(status, body.to_string());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }

    pub fn metrics(&self, path: &str, mode: Mode) -> Response<String> {
        match path {
            "/metrics" => {
                let mut page = Page::default();
                process::write(&mut page);
                SYNC_DURATION.write(&mut page);
                page.gauge(
                    "kubeproxy_sync_proxy_rules_last_timestamp_seconds",
                    "When the Service rules were last written.",
                    &[],
                    self.last_sync().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
                );
                text(StatusCode::OK, page.text())
            }
            "/proxyMode" => text(StatusCode::OK, mode.to_string()),
            "/healthz" => text(StatusCode::OK, "ok"),
            _ => text(StatusCode::NOT_FOUND, "not found: use /metrics, /proxyMode or /healthz"),
        }
    }
}
