//! What went to each endpoint of each Service, for `/metrics` and `skiff describe service`: the kernel counts, and is
//! asked when somebody wants to know.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skiff_kit::metrics::{MetricType, Page};
use skiff_proto::ObjectKey;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use crate::model::table::Table;
use crate::model::{Front, Protocol};

/// The proxy may be writing many services.
const PATIENCE: Duration = Duration::from_secs(10);

/// Name, help, and how to read one of the numbers.
type Metric = (&'static str, &'static str, fn(&Counts) -> Option<u64>);

const METRICS: [Metric; 3] = [
    (
        "skiff_service_connections_total",
        "Connections to a Service that went to an endpoint, since its rules were written.",
        |counts| Some(counts.connections),
    ),
    (
        "skiff_service_packets_total",
        "Packets between clients of a Service and an endpoint, both ways.",
        |counts| counts.packets,
    ),
    (
        "skiff_service_bytes_total",
        "Bytes between clients of a Service and an endpoint, both ways.",
        |counts| counts.bytes,
    ),
];

/// A port of a Service, by its name.
pub type Port = (ObjectKey, String);

/// What went to an endpoint and came back; none: the mode does not count it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub connections: u64,
    pub packets: Option<u64>,
    pub bytes: Option<u64>,
}

impl Counts {
    pub fn add_traffic(&mut self, packets: u64, bytes: u64) {
        *self.packets.get_or_insert(0) += packets;
        *self.bytes.get_or_insert(0) += bytes;
    }
}

/// By who was asked for and who answered.
pub type Traffic = BTreeMap<(Port, SocketAddr), Counts>;

/// Whose an address and port, or a node port, is.
pub struct Owners(HashMap<Front, Port>);

impl Owners {
    pub fn new(table: &Table) -> Owners {
        let mut owners = HashMap::new();
        for port in table.ports() {
            let owner = (port.key.clone(), port.port.name.clone());
            owners.extend(port.fronts().into_iter().map(|(front, _)| (front, owner.clone())));
        }
        Owners(owners)
    }

    pub fn of(&self, front: &Front) -> Option<&Port> {
        self.0.get(front)
    }

    /// Of an address that may be the node's, where only the port says it.
    pub fn at(&self, protocol: Protocol, at: SocketAddr) -> Option<&Port> {
        let front = Front { address: Some(at.ip()), protocol, port: at.port() };
        self.of(&front).or_else(|| self.of(&Front { address: None, ..front }))
    }
}

/// In Prometheus' text format.
pub fn page(traffic: &Traffic) -> String {
    let mut page = Page::default();
    for (metric, help, read) in METRICS {
        let mut family = page.family(metric, help, MetricType::Counter);
        for (((service, port), endpoint), counts) in traffic {
            let Some(count) = read(counts) else { continue };
            let endpoint = endpoint.to_string();
            let labels: [(&str, &str); 4] = [
                ("namespace", &service.namespace),
                ("service", &service.name),
                ("port", port),
                ("endpoint", &endpoint),
            ];
            family.sample(&labels, &count);
        }
    }
    page.text()
}

/// What was asked for, or why it is not known.
type Answer = Result<Arc<Traffic>, String>;

/// Where others ask the running proxy.
#[derive(Clone, Debug, Default)]
pub struct Counters(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// All of them get the same answer.
    waiting: Mutex<Vec<oneshot::Sender<Answer>>>,
    wake: Notify,
}

impl Counters {
    /// The page of metrics.
    pub async fn page(&self) -> Result<String, String> {
        self.ask().await.map(|traffic| page(&traffic))
    }

    pub async fn ask(&self) -> Answer {
        let (sender, answer) = oneshot::channel();
        self.waiting().push(sender);
        self.0.wake.notify_one();
        match timeout(PATIENCE, answer).await {
            Ok(Ok(answer)) => answer,
            _ => Err("the service proxy on this node is not responding: see its log".to_owned()),
        }
    }

    pub(crate) async fn asked(&self) {
        self.0.wake.notified().await;
    }

    pub(crate) fn answer(&self, answer: &Answer) {
        for waiting in std::mem::take(&mut *self.waiting()) {
            // Whoever asked may have given up.
            let _ = waiting.send(answer.clone());
        }
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<oneshot::Sender<Answer>>> {
        let mut waiting = self.0.waiting.lock();
        waiting.retain(|sender| !sender.is_closed());
        waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_an_endpoint_of_what_is_counted() {
        let port = (ObjectKey::new("shop", "web"), "http".to_owned());
        let endpoint = "10.42.0.5:8080".parse().unwrap();
        let mut counts = Counts { connections: 7, ..Counts::default() };
        let lines = |counts: Counts| {
            let text = page(&Traffic::from([((port.clone(), endpoint), counts)]));
            let lines = text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned);
            lines.collect::<Vec<_>>()
        };
        let labels = r#"{namespace="shop",service="web",port="http",endpoint="10.42.0.5:8080"}"#;
        assert_eq!(lines(counts), [format!("skiff_service_connections_total{labels} 7")]);
        counts.add_traffic(20, 3000);
        assert_eq!(
            lines(counts),
            [
                format!("skiff_service_bytes_total{labels} 3000"),
                format!("skiff_service_connections_total{labels} 7"),
                format!("skiff_service_packets_total{labels} 20"),
            ]
        );
    }
}
