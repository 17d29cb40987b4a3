//! Request rates and certificates, from the ingress metrics of each node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde::Serialize;
use serde_json::{Value, json};
use skiff_client::{ListOptions, Target};
use skiff_inspect::snapshot::list;
use skiff_proto::Status;
use skiff_proto::resource::NODES;
use tokio::time::sleep;
use x509_parser::pem::Pem;

use super::{POLL_TIMEOUT, within};
use crate::cluster::Cluster;
use crate::socket::Socket;

const TRAFFIC_INTERVAL: Duration = Duration::from_secs(2);
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(30);
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_NODES: usize = 100;
const REQUESTS: &str = "nginx_ingress_controller_requests";
const ROUTE_REQUESTS: &str = "skiff_gateway_requests_total";
const EXPIRY: &str = "nginx_ingress_controller_ssl_expire_time_seconds";

/// The metrics of each node that responds. Fails only if the user may not read them.
async fn scrape(cluster: &Cluster) -> Result<BTreeMap<String, String>, Status> {
    let (target, options) = (
        Target::all(&NODES, ""),
        ListOptions { resource_version: "0".to_owned(), ..ListOptions::default() },
    );
    let (nodes, _) = within(POLL_TIMEOUT, list::all(&*cluster.api, &target, options)).await?;
    let page = async |node: &str| {
        let path = format!("/api/v1/nodes/{node}/proxy/metrics/ingress");
        within(NODE_TIMEOUT, cluster.rest.get(&path)).await
    };
    let responses = join_all(nodes.iter().take(MAX_NODES).map(|node| page(node.name()))).await;
    let mut pages = BTreeMap::new();
    for (node, response) in nodes.iter().zip(responses) {
        match response {
            Ok(page) => drop(
                pages.insert(node.name().to_owned(), String::from_utf8_lossy(&page).into_owned()),
            ),
            Err(status) if status.code == 403 => return Err(status),
            Err(_) => {}
        }
    }
    Ok(pages)
}

/// The samples of one metric. Its label values are names, which need no escaping.
fn samples<'a>(
    page: &'a str,
    metric: &'a str,
) -> impl Iterator<Item = (BTreeMap<&'a str, &'a str>, u64)> {
    page.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(metric)?.strip_prefix('{')?.rsplit_once("} ")?;
        let labels = labels.split(',').filter_map(|label| label.split_once('='));
        Some((
            labels.map(|(name, value)| (name, value.trim_matches('"'))).collect(),
            value.parse().ok()?,
        ))
    })
}

/// Per second.
#[derive(Debug, Default, PartialEq, Serialize)]
struct Rates {
    requests: f64,
    errors: f64,
}

/// By `Kind/namespace/name` of the Ingress or route. A node counts only if it is in both scrapes.
fn rates(
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
    elapsed: Duration,
) -> BTreeMap<String, Rates> {
    let mut rates: BTreeMap<String, Rates> = BTreeMap::new();
    for (before, after) in after.iter().filter_map(|(node, page)| Some((before.get(node)?, page))) {
        let requests = |page| samples(page, REQUESTS).chain(samples(page, ROUTE_REQUESTS));
        let before: BTreeMap<_, _> = requests(before).collect();
        for (labels, count) in requests(after) {
            // A counter that fell was reset by a restart.
            let added =
                count.checked_sub(before.get(&labels).copied().unwrap_or(0)).unwrap_or(count);
            let label = |name| labels.get(name).copied().unwrap_or_default();
            let (kind, name) = match label("kind") {
                "" => ("Ingress", label("ingress")),
                kind => (kind, label("route")),
            };
            let sum = rates.entry(format!("{kind}/{}/{name}", label("namespace"))).or_default();
            let rate = added as f64 / elapsed.as_secs_f64();
            sum.requests += rate;
            sum.errors += if label("status") == "5xx" { rate } else { 0.0 };
        }
    }
    rates
}

pub async fn send_traffic(cluster: &Cluster, socket: &mut Socket) -> Result<(), Status> {
    let (mut started, mut before) = (Instant::now(), scrape(cluster).await?);
    loop {
        sleep(TRAFFIC_INTERVAL).await;
        let (now, after) = (Instant::now(), scrape(cluster).await?);
        match after.is_empty() {
            true => {
                socket
                    .error(&Status::unavailable("no node reports the metrics of an ingress"))
                    .await
            }
            false => socket.send(rates(&before, &after, now - started)).await,
        }
        (started, before) = (now, after);
    }
}

/// When the first certificate of a PEM bundle expires.
fn expiry(pem: &str) -> Option<i64> {
    let first = Pem::iter_from_buffer(pem.as_bytes()).next()?.ok()?;
    Some(first.parse_x509().ok()?.validity().not_after.timestamp())
}

pub async fn send_certificates(cluster: &Cluster, socket: &mut Socket) -> Result<(), Status> {
    let server = &cluster.settings.server;
    let rotate = format!("Rotate it with `{}`.", skiff_command::admin("cert rotate-ca"));
    let own = [
        (
            "The client certificate of your kubeconfig",
            &server.cert_pem,
            "Create a new kubeconfig with `skiff kubeconfig` on a server.",
        ),
        ("The cluster's CA", &server.ca_pem, rotate.as_str()),
    ];
    let certificate =
        |name: &str, expires: i64, fix: &str| json!({"name": name, "expires": expires, "fix": fix});
    let own: Vec<Value> = own
        .iter()
        .filter_map(|(name, pem, fix)| Some(certificate(name, expiry(pem)?, fix)))
        .collect();
    loop {
        // A user who may not read the nodes' metrics still sees the kubeconfig's certificates.
        let pages = scrape(cluster).await.unwrap_or_default();
        let hosts = pages.values().flat_map(|page| samples(page, EXPIRY));
        let hosts: BTreeMap<&str, u64> =
            hosts.filter_map(|(labels, expires)| Some((*labels.get("host")?, expires))).collect();
        let hosts = hosts.iter().map(|(host, expires)| {
            let fix = "Renew it in the Secret that the Ingress names.";
            certificate(&format!("The certificate of {host}"), expires.cast_signed(), fix)
        });
        socket.send(own.iter().cloned().chain(hosts).collect::<Vec<_>>()).await;
        sleep(CERTIFICATE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_add_up_nodes_and_survive_restarts() {
        let scrape = |nodes: &[(&str, u64, u64)]| -> BTreeMap<String, String> {
            let line = |status, count| {
                format!(
                    "{REQUESTS}{{namespace=\"shop\",ingress=\"web\",status=\"{status}\"}} {count}\n"
                )
            };
            nodes
                .iter()
                .map(|(node, ok, failed)| {
                    ((*node).to_owned(), line("2xx", ok) + &line("5xx", failed))
                })
                .collect()
        };
        let before = scrape(&[("steady", 100, 10), ("restarted", 500, 50)]);
        let after = scrape(&[("steady", 110, 12), ("restarted", 4, 0), ("new", 9000, 9000)]);
        let expected = Rates { requests: 8.0, errors: 1.0 };
        assert_eq!(
            rates(&before, &after, Duration::from_secs(2)),
            [("Ingress/shop/web".to_owned(), expected)].into()
        );
    }

    #[test]
    fn a_route_is_counted_apart_from_an_ingress_of_the_same_name() {
        let page = format!(
            "{REQUESTS}{{namespace=\"shop\",ingress=\"web\",status=\"2xx\"}} 1\n\
             {ROUTE_REQUESTS}{{namespace=\"shop\",kind=\"HTTPRoute\",route=\"web\",status=\"5xx\"}} 2\n"
        );
        let [before, after] = [String::new(), page].map(|page| [("n1".to_owned(), page)].into());
        let rates = rates(&before, &after, Duration::from_secs(1));
        assert_eq!(rates["Ingress/shop/web"], Rates { requests: 1.0, errors: 0.0 });
        assert_eq!(rates["HTTPRoute/shop/web"], Rates { requests: 2.0, errors: 2.0 });
    }
}
