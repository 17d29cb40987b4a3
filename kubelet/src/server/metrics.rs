//! The node's figures as pages. `/stats/summary`, `/metrics` and `/metrics/{cadvisor,probes,resource,slis}`
//! are those of upstream's kubelet. `/metrics/volumes` tells how full volumes are;
//! `/metrics/services` is there if whoever wires the kubelet knows of connections to Services.
//! `/metrics/parts` has the metrics of the other parts of the process, such as cluster DNS.

use std::collections::HashSet;
use std::error::Error;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{Response, StatusCode};
use skiff_host::disk_usage::complete_disk_usage;
use skiff_kit::edge;
use skiff_kit::metrics::Page;
use tonic::body::Body;

use super::pages::{JSON, failure, not_found, page};
use crate::config::Config;
use crate::metrics;
use crate::ports::{InventoryEntry, Phase, PodRef, Runtime};
use crate::probe::metrics::ProbeMetrics;
use crate::stats::surroundings::Surroundings;
use crate::stats::{self, Stats, StatsError, cadvisor, render, volumes};

/// Makes the text of `/metrics/services`.
pub type ServicesPage =
    Arc<dyn Fn() -> BoxFuture<'static, Result<String, ServicesError>> + Send + Sync>;

/// Makes the text of `/metrics/ingress`, or `None` if no ingress is running.
pub type IngressPage = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// The cause is the service proxy's, whose types the kubelet does not know.
#[derive(Debug, thiserror::Error)]
#[error("count the connections to Services: {0}")]
pub struct ServicesError(Box<dyn Error + Send + Sync>);

impl ServicesError {
    pub fn new(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(cause.into())
    }
}

/// Prometheus' text format.
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

fn ingress(metrics: Option<&IngressPage>) -> Response<Body> {
    metrics.and_then(|metrics| metrics()).map_or_else(not_found, |text| page(METRICS, text))
}

/// The sources of the metrics pages.
pub struct MetricsPages {
    pub runtime: Arc<dyn Runtime>,
    pub config: Arc<Config>,
    pub stats: Arc<Stats>,
    pub probes: Arc<ProbeMetrics>,
    pub services: Option<ServicesPage>,
    pub ingress: Option<IngressPage>,
}

impl MetricsPages {
    pub async fn answer(&self, path: &str, query: &str) -> Response<Body> {
        if path == "/metrics/services"
            && let Some(services) = &self.services
        {
            return match services().await {
                Ok(text) => page(METRICS, text),
                Err(why) => failure(StatusCode::SERVICE_UNAVAILABLE, why),
            };
        }
        let made = match path {
            "/stats/summary" => self.summary(query).await.map(|summary| page(JSON, summary)),
            "/metrics/parts" => Ok(page(METRICS, skiff_kit::metrics::text())),
            "/metrics" => self.collect(path, kubelet).await,
            "/metrics/cadvisor" => {
                self.collect(path, |config, all| cadvisor::text(all, config.pods_cgroup())).await
            }
            "/metrics/probes" => Ok(page(METRICS, self.probes.text())),
            "/metrics/ingress" => Ok(ingress(self.ingress.as_ref())),
            "/metrics/slis" => Ok(page(METRICS, slis())),
            "/metrics/volumes" => self.collect(path, volume_usage).await,
            "/metrics/resource" => self.resources(path).await,
            _ => return not_found(),
        };
        made.unwrap_or_else(|why| failure(StatusCode::INTERNAL_SERVER_ERROR, why))
    }

    /// Makes a metrics page from the runtime's inventory, on a blocking thread.
    async fn collect(
        &self,
        path: &str,
        text: impl FnOnce(&Config, &[InventoryEntry]) -> String + Send + 'static,
    ) -> Result<Response<Body>, StatsError> {
        let (inventory, config) = (self.runtime.inventory().await?, self.config.clone());
        let text = edge::blocking("kubelet-stats", path.into(), move || text(&config, &inventory));
        Ok(page(METRICS, text.await?))
    }

    async fn resources(&self, path: &str) -> Result<Response<Body>, StatsError> {
        let report = stats::look(&*self.runtime).await?;
        self.collect(path, move |config, all| {
            render::metrics(&report, &Surroundings::read(all, config))
        })
        .await
    }

    async fn summary(&self, query: &str) -> Result<String, StatsError> {
        let is_full = !query.split('&').any(|pair| pair == "only_cpu_and_memory=true");
        let report = self.stats.measured(&self.runtime).await?;
        let (inventory, config) = (self.runtime.inventory().await?, self.config.clone());
        let read = edge::blocking("kubelet-stats", "the node".into(), move || {
            let mut around = Surroundings::read(&inventory, &config);
            (is_full.then(|| around.read_rest(&report, &config)), around, report, config)
        });
        let (targets, mut around, report, config) = read.await?;
        if let Some(targets) = targets {
            around.disk = self.stats.disk.get(targets, |t| t.measure(self.runtime.clone())).await;
        }
        let render = move || render::summary(&config.node_name, &report, &around).to_string();
        Ok(edge::blocking("kubelet-stats", "the node".into(), render).await?)
    }
}

fn kubelet(config: &Config, inventory: &[InventoryEntry]) -> String {
    metrics::text(&config.node_name, inventory)
        + &volume_usage(config, inventory)
        + &log_usage(config, inventory)
}

/// Rotation leaves only a few files for each container, so this needs no cache.
fn log_usage(config: &Config, inventory: &[InventoryEntry]) -> String {
    let running = inventory.iter().filter(|entry| entry.phase == Phase::Running);
    let containers: HashSet<_> =
        running.filter_map(|e| Some((&e.pod, e.container.as_deref()?))).collect();
    let mut page = Page::default();
    for (pod @ PodRef { namespace, name, uid }, container) in containers {
        let Ok(used) = complete_disk_usage(&config.pod_log_dir(pod).join(container)) else {
            continue;
        };
        let labels =
            [("container", container), ("namespace", namespace), ("pod", name), ("uid", uid)];
        page.gauge("kubelet_container_log_filesystem_used_bytes", "Log size.", &labels, used.bytes);
    }
    page.text()
}

fn volume_usage(config: &Config, inventory: &[InventoryEntry]) -> String {
    let sandboxes = inventory.iter().filter(|e| e.container.is_none() && e.phase == Phase::Running);
    let mut reader = volumes::Reader::default();
    let pods = sandboxes.map(|e| (e.pod.clone(), reader.read(&config.pod_dir(&e.pod.uid))));
    volumes::metrics(&pods.collect::<Vec<_>>())
}

/// `/healthz` has one check, which passes whenever the kubelet responds.
fn slis() -> String {
    let mut page = Page::default();
    page.health_check("healthz", "ping", true);
    page.text()
}
