//! `skiff demo`: deploys a small web application, and shows its responses.

mod objects;
mod request;
pub mod state;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use skiff_cli::Global;
use skiff_cli::connect::{self, explain};
use skiff_cli::out::{print, tell};
use skiff_command::{Command, admin, client};
use skiff_proto::go_duration::GoDuration;
use skiff_proto::resource;

use objects::Demo;
use request::Responses;

use crate::local_cluster::{Cluster, Port, Protocol, subordinate};

pub const NAMESPACE: &str = "skiff-demo";
/// The name of the Deployment, the Service and the Ingress.
const NAME: &str = "web";
const HOST: &str = "web.skiff.test";
const POD_PORT: u16 = 8080;

#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Remove the demo and its namespace, skiff-demo
    #[arg(long)]
    delete: bool,
    /// How long to wait for the pods to start, or for the namespace to be removed
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    timeout: GoDuration,
    /// HTTP port of the ingress, if the nodes run with `--ingress-http-port`
    #[arg(long, value_name = "PORT", default_value_t = 80, conflicts_with = "delete")]
    ingress_port: u16,
}

/// Time for the requests and the diagnosis, in addition to `--timeout`.
const EXTRA_TIME: Duration = Duration::from_secs(90);

pub async fn run(global: &Global, args: DemoArgs) -> anyhow::Result<i32> {
    ensure!(
        global.namespace.as_deref().is_none_or(|namespace| namespace == NAMESPACE),
        "the demo always uses the namespace {NAMESPACE}: remove --namespace"
    );
    let timeout = args.timeout.positive().filter(|timeout| !timeout.is_zero());
    let timeout = timeout.context("--timeout must be greater than zero")?;
    let work = async {
        let demo = Demo::new(connect::connect(global).await?.api, timeout);
        if args.delete {
            return demo.delete().await;
        }
        let local = Cluster::current(global);
        demo.apply(local.is_some() && !subordinate::has_many_ids()).await?;
        demo.wait_for_pods().await?;
        show(&demo, args.ingress_port, local.as_ref()).await
    };
    let limit = global.request_timeout.and_then(GoDuration::positive);
    let limit = limit.filter(|limit| !limit.is_zero()).unwrap_or(timeout + EXTRA_TIME);
    let finished = tokio::time::timeout(limit, work).await;
    finished.with_context(|| format!("the demo did not finish within {limit:?}"))??;
    Ok(0)
}

/// Prints the responses through the NodePort and the Ingress, and the commands to try next.
async fn show(demo: &Demo, ingress_port: u16, local: Option<&Cluster>) -> anyhow::Result<()> {
    let pods = state::ready_pods(&demo.list(&resource::PODS, NAMESPACE).await.map_err(explain)?);
    let service = demo.get(&resource::SERVICES).await.map_err(explain)?;
    let node_port = state::node_port(&service).context("the Service has no node port")?;
    let nodes = demo.list(&resource::NODES, "").await;
    let mut addresses = state::addresses(&nodes.unwrap_or_default(), &pods);
    addresses.retain(|address| local.is_none() || address.is_ipv4());
    let at = |port| addresses.iter().map(|ip| SocketAddr::new(*ip, port)).collect::<Vec<_>>();
    // Every running ingress controller has a class.
    let classes = demo.list(&resource::INGRESS_CLASSES, "").await;
    let has_ingress = !classes.is_ok_and(|classes| classes.is_empty());
    // A load balancer in front of the ingress comes first. A local cluster publishes only the nodes' ports.
    let ingress = demo.get(&resource::INGRESSES).await.unwrap_or_default();
    let published = ingress["status"]["loadBalancer"]["ingress"][0]["ip"].as_str();
    let balancer = published.and_then(|ip| ip.parse::<IpAddr>().ok());
    let uses_default_port = local.is_none() && ingress_port == 80;
    let balancer = balancer.filter(|ip| uses_default_port && !addresses.contains(ip));
    let entries = match balancer {
        Some(ip) => vec![SocketAddr::new(ip, 80)],
        None => at(ingress_port),
    };

    tell(format_args!("Sending requests to the nodes\n"));
    let (by_node_port, by_ingress) =
        tokio::join!(request::collect(at(node_port), pods.len(), local), async {
            match has_ingress {
                true => Some(request::collect(entries, pods.len(), local).await),
                false => None,
            }
        });
    let mut commands = Vec::new();
    let mut report = |path: &str, options: &[&str], responses: &Responses| {
        let command = curl(options, responses.address, local);
        print(format_args!("\nThrough the {path} ({command}):\n"));
        responses.bodies.iter().for_each(|body| print(format_args!("  {body}\n")));
        if responses.bodies.len() < pods.len() {
            tell(format_args!(
                "warning: only {} of {} pods responded through the {path}. Run `skiff check` on \
                 the nodes: a firewall may block traffic between them\n",
                responses.bodies.len(),
                pods.len()
            ));
        }
        commands.push(command);
    };
    match &by_node_port {
        Ok(responses) => report("NodePort", &[], responses),
        Err(error) => tell(format_args!(
            "warning: this machine cannot reach the NodePort: {error:#}. Run `skiff demo` on a \
             node, or check the routes and firewalls between this machine and the nodes\n"
        )),
    }
    match &by_ingress {
        Some(Ok(responses)) => report("Ingress", &["-H", &format!("Host: {HOST}")], responses),
        Some(Err(error)) => tell(format_args!(
            "warning: this machine cannot reach the Ingress: {error:#}. If the ingress uses \
             another port, pass --ingress-port\n"
        )),
        None => tell(format_args!(
            "warning: skipping the Ingress: no ingress controller is running. The built-in one is \
             disabled, or cannot listen on its ports: run `sudo skiff check` on a server\n"
        )),
    }
    if commands.is_empty() {
        print(format_args!("\nThrough the API server:\n"));
        for pod in &pods {
            let body = request::through_api(&*demo.api, &pod.name).await;
            let body = body.with_context(|| format!("send a request to pod {}", pod.name))?;
            print(format_args!("  {body}\n"));
        }
        commands.push(
            client(NAMESPACE, "port-forward").arg(format!("service/{NAME}")).words("8080:80"),
        );
    }
    commands.push(client(NAMESPACE, "get pods -o wide"));
    commands.push(client(NAMESPACE, "trace").arg(format!("service/{NAME}")));
    if has_ingress {
        let port = if ingress_port == 80 { String::new() } else { format!(":{ingress_port}") };
        commands.push(client(NAMESPACE, "trace").arg(format!("http://{HOST}{port}/")));
    }
    commands.push(admin("demo --delete"));
    print(format_args!("\nTry next:\n"));
    commands.iter().for_each(|command| print(format_args!("  {command}\n")));
    Ok(())
}

/// The nodes of a local cluster are reachable only at published ports, and from each other.
fn curl(options: &[&str], address: SocketAddr, local: Option<&Cluster>) -> Command {
    let is_for_it =
        |port: &Port| port.node == address.port() && matches!(port.protocol, Protocol::Tcp);
    let published = local.and_then(|cluster| cluster.published_ports().into_iter().find(is_for_it));
    let curl = match local.filter(|_| published.is_none()) {
        Some(cluster) => {
            skiff_command::local_cluster(&cluster.name, "shell").words("server-1 curl")
        }
        None => Command::new("curl"),
    };
    let address = published.map_or(address, |port| port.host);
    options.iter().fold(curl, |curl, option| curl.arg(option)).arg(format!("http://{address}/"))
}
