//! The commands that list clusters, nodes and ports, and those that change ports.

use std::fs::File;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use skiff_cli::out::print;

use super::args::{Format, Listing};
use super::control::{NodeStatus, Request};
use super::port::{Change, HostPort, Port};
use super::spec::{HOST_NAME, NodeId};
use super::state::{self, Cluster};
use super::{context, supervisor};

const MAX_PORTS_SHOWN: usize = 8;
/// For the supervisor to publish a Service that was just created.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(5);

/// Prints the rows as a table, or their objects as a JSON array.
fn show(listing: &Listing, header: &[&str], rows: Vec<(Vec<String>, Value)>) -> anyhow::Result<()> {
    let (rows, objects): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
    let text = match listing.output {
        Format::Table => skiff_cli::table::layout(header, &rows, true),
        Format::Json => skiff_cli::output::json(&objects.into())?,
    };
    print(format_args!("{text}"));
    Ok(())
}

pub fn clusters(listing: &Listing) -> anyhow::Result<()> {
    let row = |name: String| {
        let Ok(cluster) = Cluster::open(&name) else {
            return (
                vec![name.clone(), "Damaged".into()],
                json!({"name": name, "status": "Damaged"}),
            );
        };
        let (status, total) = (cluster.request(&Request::Status), cluster.nodes().len());
        let running = status.iter().flatten().filter_map(NodeStatus::skiff_pid).count();
        let state = match status {
            Err(_) if cluster.is_running() => "Unknown",
            Err(_) => "Stopped",
            Ok(nodes) if nodes.iter().any(|node| node.state() == "Stopping") => "Stopping",
            Ok(nodes) if nodes.iter().all(|node| node.state() == "Running") => "Running",
            Ok(_) => "Degraded",
        };
        let (spec, ports) =
            (&cluster.spec, Vec::from_iter(cluster.published_ports().iter().map(Port::to_string)));
        let object = json!({"name": name, "status": state, "nodes": total, "runningNodes": running,
            "api": spec.api_url(), "ports": ports, "context": context::name(&cluster),
            "registry": spec.registry_port().map(|port| format!("localhost:{port}")),
            "kubeconfig": cluster.dir.join("kubeconfig").to_string_lossy()});
        let mut shown = ports[..ports.len().min(MAX_PORTS_SHOWN)].to_vec();
        shown
            .extend((ports.len() > shown.len()).then(|| format!("+{}", ports.len() - shown.len())));
        (
            vec![name, state.into(), format!("{running}/{total}"), spec.api_url(), shown.join(",")],
            object,
        )
    };
    let rows = state::entries(&state::base()?).into_iter().map(row).collect();
    show(listing, &["NAME", "STATUS", "NODES", "API", "PORTS"], rows)
}

pub fn nodes(cluster: &Cluster, listing: &Listing) -> anyhow::Result<()> {
    let row = |node: &NodeStatus| {
        let (name, address) =
            (node.id.to_string(), cluster.spec.options.ipv4(node.id.byte()).to_string());
        let drops = Vec::from_iter(node.drops.iter().map(NodeId::to_string));
        let object = json!({"name": name, "address": address, "state": node.state(),
            "pid": node.skiff_pid(), "dropsFrom": drops});
        let pid = node.skiff_pid().map_or("-".into(), |pid| pid.to_string());
        (vec![name, address, node.state().into(), pid, drops.join(",")], object)
    };
    let rows = cluster.request(&Request::Status)?.iter().map(row).collect();
    show(listing, &["NAME", "ADDRESS", "STATE", "PID", "DROPS-FROM"], rows)
}

pub fn ports(cluster: &Cluster, listing: &Listing) -> anyhow::Result<()> {
    let row = |kind: &str, from: String, to: String, port: HostPort| {
        let object = json!({"type": kind, "from": from, "to": to, "hostPort": port.port, "protocol": port.protocol});
        (vec![kind.into(), from, to, format!("{:?}", port.protocol).to_uppercase()], object)
    };
    let spec = &cluster.spec;
    let published = spec.options.ports.iter().map(|port| {
        let nodes = port.only.map_or("nodes".into(), |node| node.to_string());
        row("Published", port.host.to_string(), format!("{nodes}:{}", port.node), port.on_host())
    });
    let of_services = cluster.load_balancers().into_iter().map(|it| {
        let to = format!("{}:{}", it.service, it.service_port);
        row("LoadBalancer", it.port.host.to_string(), to, it.port.on_host())
    });
    let of_host = spec.options.host_ports.iter().map(|host| {
        row("Host", format!("{HOST_NAME}:{}", host.port), format!("localhost:{}", host.port), *host)
    });
    let registry = spec.registry_port().map(|port| {
        let on_host = HostPort { port, protocol: Default::default() };
        row("Registry", format!("127.0.0.1:{port}"), "registry".into(), on_host)
    });
    let rows = published.chain(of_services).chain(of_host).chain(registry).collect();
    show(listing, &["TYPE", "FROM", "TO", "PROTOCOL"], rows)
}

pub fn print_address(cluster: &Cluster, wanted: HostPort) -> anyhow::Result<()> {
    let is_wanted =
        |(inside, port): &(u16, Port)| (*inside, port.protocol) == (wanted.port, wanted.protocol);
    let (options, started) = (&cluster.spec.options, Instant::now());
    let found = loop {
        let own = options.ports.iter().map(|port| (port.node, *port));
        let of_services = cluster.load_balancers().into_iter().map(|it| (it.service_port, it.port));
        let found = Vec::from_iter(own.chain(of_services).filter(is_wanted));
        let may_appear = options.publish_load_balancers && started.elapsed() < SERVICE_TIMEOUT;
        if !found.is_empty() || !may_appear {
            break found;
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    ensure!(
        !found.is_empty(),
        "the port {wanted} is not published: run `{}`",
        skiff_command::local_cluster(&cluster.name, "port add").arg(format!("0:{wanted}"))
    );
    found.iter().for_each(|(_, port)| print(format_args!("{}\n", port.host)));
    Ok(())
}

/// A stopped cluster gets the change at its next start.
pub fn change_port(cluster: &Cluster, mut change: Change) -> anyhow::Result<()> {
    // The new port is the last one only until the next change.
    let lock = File::create(cluster.dir.join("ports.lock"))?;
    lock.lock()?;
    let is_running = cluster.is_running();
    if is_running {
        cluster.request(&Request::Ports(change))?;
    }
    let mut cluster = Cluster::at(cluster.dir.clone())?;
    if !is_running {
        cluster.handle.try_lock().context("another command is starting or cloning the cluster")?;
        if let Change::Publish(port) = &mut change
            && port.is_chosen
        {
            supervisor::Listener::on_host(port)?;
        }
        let options = &mut cluster.spec.options;
        change.apply(&mut options.ports, &mut options.host_ports)?;
        cluster.save()?;
    }
    match (change, cluster.spec.options.ports.last()) {
        (Change::Publish(_), port) => port.iter().for_each(|port| print_published(port)),
        (Change::AllowHost(port), _) => {
            print(format_args!("Pods can reach localhost:{port} as {HOST_NAME}:{port}\n"))
        }
        (Change::Unpublish(port) | Change::DenyHost(port), _) => {
            print(format_args!("Removed the port {port}\n"))
        }
    }
    Ok(())
}

pub fn print_published(port: &Port) {
    print(format_args!(
        "Published the port {}{} at {}\n",
        port.node,
        port.protocol.suffix(),
        port.host
    ));
}
