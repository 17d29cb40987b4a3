//! What this node says of the way of a packet, for `skiff trace`, and of what went over it: the proxy asks the kernel,
//! the kubelet knows the pods, the ingress its rules.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use skiff_dns::FailedLookups;
use skiff_ingress::Inspector;
use skiff_kubelet::server::metrics::{IngressPage, ServicesError, ServicesPage};
use skiff_kubelet::server::trace::Tracer;
use skiff_proto::model::{NodeTraceStatus, PathReport, Records, TracedTraffic, UnavailableNode};
use skiff_proto::node::trace::NetworkOperation;
use skiff_proxy::Counters;
use skiff_proxy::diagnose::live::{Sandbox, look};
use skiff_proxy::pod_network::path_check::Checker;
use skiff_proxy::policy::Gate;
use tokio::runtime::Handle;

/// Answers on a thread of the runtime that may block.
pub fn tracer(
    counters: &Counters,
    inspector: &Inspector,
    paths: Option<Checker>,
    gate: Option<Gate>,
    lookups: FailedLookups,
) -> Tracer {
    let (counters, inspector) = (counters.clone(), inspector.clone());
    Arc::new(move |operation, location| match operation {
        NetworkOperation::Connections { namespace } => {
            let records = connections(namespace, &inspector, gate.as_ref(), &lookups);
            NodeTraceStatus { records: Some(records), ..Default::default() }
        }
        NetworkOperation::CheckPaths { peers } => check_paths(paths.as_ref(), peers),
        NetworkOperation::IngressReport => {
            NodeTraceStatus { ingress_report: inspector.report(), ..Default::default() }
        }
        NetworkOperation::Traffic { service } => traffic(&counters, service),
        NetworkOperation::Inspect { kernel, ingress } => {
            let sandbox = location.map(|pod| Sandbox { network: pod.network, pid: pod.pid });
            let mut status = look(kernel, sandbox.as_ref());
            if let Some(query) = ingress {
                let client = query.client.parse().unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
                status.ingress = inspector.ask(&query.url, client);
            }
            status
        }
    })
}

fn connections(
    namespace: &str,
    inspector: &Inspector,
    gate: Option<&Gate>,
    lookups: &FailedLookups,
) -> Records {
    let mut records = Records {
        lookups: lookups.list(namespace),
        responses: inspector.responses(namespace),
        ..Records::default()
    };
    let Some(gate) = gate else { return records };
    match gate.drops(namespace).and_then(|drops| Ok((drops, gate.filtered(namespace)?))) {
        Ok((drops, filtered)) => {
            records.drops = drops;
            records.filtered = filtered;
        }
        Err(error) => {
            let message = error.to_string();
            records.unavailable.push(UnavailableNode { message, ..Default::default() });
        }
    }
    records
}

/// A node without the built-in pod network has no checker.
fn check_paths(checker: Option<&Checker>, peers: &[String]) -> NodeTraceStatus {
    let report = match checker {
        Some(checker) => Handle::current().block_on(checker.check(peers.to_vec())),
        None => Ok(PathReport { disabled: true, ..Default::default() }),
    };
    match report {
        Ok(report) => NodeTraceStatus { path_report: Some(report), ..Default::default() },
        Err(error) => NodeTraceStatus { unknown: vec![error.to_string()], ..Default::default() },
    }
}

/// Of one Service, `shop/web`.
fn traffic(counters: &Counters, service: &str) -> NodeTraceStatus {
    let mut status = NodeTraceStatus::default();
    match Handle::current().block_on(counters.ask()) {
        Ok(traffic) => {
            let own = traffic.iter().filter(|(((key, _), _), _)| key.to_string() == service);
            let told = own.map(|(((_, port), endpoint), counts)| TracedTraffic {
                connections: counts.connections,
                port: port.clone(),
                endpoint: endpoint.to_string(),
                packets: counts.packets,
                bytes: counts.bytes,
            });
            status.traffic = told.collect();
        }
        Err(why) => status.unknown.push(why),
    }
    status
}

/// The page `/metrics/services` of the node.
pub fn services(counters: &Counters) -> ServicesPage {
    let counters = counters.clone();
    Arc::new(move || {
        let counters = counters.clone();
        Box::pin(async move { counters.page().await.map_err(ServicesError::new) })
    })
}

/// The page `/metrics/ingress` of the node.
pub fn ingress(inspector: &Inspector) -> IngressPage {
    let inspector = inspector.clone();
    Arc::new(move || inspector.metrics())
}
