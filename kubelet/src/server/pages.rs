//! What upstream's kubelet serves over plain HTTP: `/healthz`, `/pods`, `/logs/` and the figures. The
//! caller has authorized the request. `auth::subresources` names the permission that each path needs.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use http::request::Parts;
use http::{Method, Response, StatusCode, Uri, header};
use http_body_util::Full;
use serde_json::json;
use skiff_client::{Api, ListOptions, Target};
use skiff_kit::edge;
use skiff_proto::{FieldSelector, resource};
use tonic::body::Body;

use super::log_files;
use super::metrics::MetricsPages;
use crate::config::Config;
use crate::ports::{InventoryEntry, Phase};

pub const JSON: &str = "application/json";
pub const TEXT: &str = "text/plain; charset=utf-8";

/// The sources of the HTTP pages.
pub struct Pages {
    pub api: Arc<dyn Api>,
    pub config: Arc<Config>,
    pub metrics: MetricsPages,
}

impl Pages {
    pub async fn answer(&self, head: &Parts) -> Response<Body> {
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return failure(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are supported");
        }
        let made = edge::caught("kubelet-stats", head.uri.path(), self.made(&head.uri)).await;
        made.unwrap_or_else(|panicked| failure(StatusCode::INTERNAL_SERVER_ERROR, panicked))
    }

    async fn made(&self, uri: &Uri) -> Response<Body> {
        let has = |key| {
            let mut pairs = uri.query().unwrap_or_default().split('&');
            pairs.any(|pair| pair.split('=').next() == Some(key))
        };
        let path = uri.path().trim_end_matches('/');
        match path {
            "/healthz" if has("verbose") => page(TEXT, "[+]ping ok\nhealthz check passed\n"),
            "/healthz" | "/healthz/ping" => page(TEXT, "ok"),
            "/pods" => pods(&*self.api, &self.config).await,
            "/runningpods" => match self.metrics.runtime.inventory().await {
                Ok(inventory) => page(JSON, running_pods(&inventory)),
                Err(error) => failure(StatusCode::INTERNAL_SERVER_ERROR, error),
            },
            "/configz" => page(JSON, super::configz::render(&self.config).to_string()),
            "/logs" if has("query") => failure(
                StatusCode::NOT_IMPLEMENTED,
                "the logs of the node's services are not served: use journalctl on the node",
            ),
            _ if path == "/logs" || path.starts_with("/logs/") => {
                log_files::answer(&self.config.log_dir, path).await
            }
            _ => self.metrics.answer(path, uri.query().unwrap_or_default()).await,
        }
    }
}

/// The pods of this node as a `PodList`. They are read from the API, since the kubelet keeps only
/// the fields that it acts on.
async fn pods(api: &dyn Api, config: &Config) -> Response<Body> {
    let fields = FieldSelector::equal("spec.nodeName", &config.node_name);
    let options = ListOptions { fields, ..ListOptions::default() };
    match api.list(&Target::all(&resource::PODS, ""), &options).await {
        Ok(list) => {
            let items: Vec<_> = list.items.iter().map(|pod| pod.json.bytes().to_vec()).collect();
            let head = br#"{"kind":"PodList","apiVersion":"v1","metadata":{},"items":["#;
            page(JSON, [&head[..], &items.join(&b','), b"]}\n"].concat())
        }
        Err(why) => {
            failure(StatusCode::SERVICE_UNAVAILABLE, format!("list the pods of this node: {why}"))
        }
    }
}

/// A `PodList` of what runs in the runtime, regardless of what the API has.
fn running_pods(inventory: &[InventoryEntry]) -> String {
    let mut pods = BTreeMap::new();
    for entry in inventory.iter().filter(|entry| entry.phase == Phase::Running) {
        let (_, containers) = pods.entry(&entry.pod.uid).or_insert((&entry.pod, Vec::new()));
        containers.extend(entry.container.iter().map(|c| json!({"name": c, "image": entry.image})));
    }
    let pod = |(pod, containers)| json!({"metadata": pod, "spec": {"containers": containers}});
    let items: Vec<_> = pods.into_values().map(pod).collect();
    json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}).to_string()
}

pub fn page(kind: &'static str, content: impl Into<bytes::Bytes>) -> Response<Body> {
    with_body(kind, Body::new(Full::new(content.into())))
}

pub fn with_body(kind: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    response
}

pub fn failure(code: StatusCode, why: impl Display) -> Response<Body> {
    let mut response = page(TEXT, format!("{why}\n"));
    *response.status_mut() = code;
    response
}

pub fn not_found() -> Response<Body> {
    failure(StatusCode::NOT_FOUND, "404 page not found")
}
