//! `skiff check`: what the host lacks, and how to fix it.

mod pods;
mod problems;
mod requirements;

use std::net::{IpAddr, TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use problems::problems;
use skiff_cli::out::print;
use skiff_cluster::join::{explain, place};
use skiff_proxy::diagnose::firewall::Port;
use skiff_proxy::pod_network::{self, firewall};
use skiff_requirements::Needs;

use crate::output::{OutputArgs, print_json};

/// For a server to answer.
const PATIENCE: Duration = Duration::from_secs(3);

/// What `skiff check` was asked to check.
pub struct Request {
    pub data_dir: PathBuf,
    /// The URLs of the servers that this machine will join.
    pub servers: Vec<String>,
    /// The error says why the configuration is invalid.
    pub node: anyhow::Result<Node>,
    pub pods: bool,
    /// Whether the node's name was given as a flag.
    pub is_named: bool,
}

/// What the configured server or agent needs of its host.
pub struct Node {
    pub name: String,
    pub ip: IpAddr,
    /// Why it has that address, or why it cannot have it.
    pub ip_source: anyhow::Result<String>,
    pub needs: Needs,
    pub runtimes: Vec<Runtime>,
    pub pod_network: Option<pod_network::Config>,
    pub firewall: firewall::Config,
    /// The ports that must be free, each with its purpose and flag.
    pub listening_ports: Vec<(u16, String)>,
    /// The ports that other hosts connect to.
    pub external_ports: Vec<Port>,
}

/// A container runtime that the node is configured with.
pub struct Runtime {
    pub name: String,
    pub is_default: bool,
    pub installed: anyhow::Result<()>,
}

pub enum Finding {
    Good(String),
    /// Works, but not as well.
    Warning(String, String),
    Missing(String, String),
}

impl Finding {
    fn of(what: &str, result: Result<(), impl std::fmt::Display>, fix: &str) -> Self {
        match result {
            Ok(()) => Self::Good(what.into()),
            Err(error) => Self::Missing(format!("{what}: {error:#}"), fix.into()),
        }
    }

    pub fn required_if(self, required: bool) -> Self {
        match self {
            Self::Missing(what, fix) if !required => Self::Warning(what, fix),
            other => other,
        }
    }
}

/// The exit code is the number of things missing, at most 1.
pub async fn run(global: &skiff_cli::Global, request: Request, output: OutputArgs) -> i32 {
    let mut findings = vec![root()];
    findings.extend(requirements::check(&request));
    findings.extend([forwarding(), disk(&request.data_dir)]);
    match &request.node {
        Ok(node) => {
            if nix::unistd::geteuid().is_root() {
                findings.extend(node.runtimes.iter().map(runtime));
            }
            findings.extend(
                address(node, &request).into_iter().chain(firewalls(node)).chain(routing(node)),
            );
        }
        Err(why) => {
            findings.push(Finding::Missing("valid configuration".into(), format!("{why:#}")))
        }
    }
    findings.extend(request.servers.iter().map(|url| way(&skiff_kit::redact::urls(url))));
    if let Ok(node) = &request.node {
        findings.extend(node.listening_ports.iter().map(|(port, what)| free(*port, what)));
        if request.pods {
            findings.extend(probe_pods(global, &node.name, request.is_named).await);
        }
    }
    report(&findings, output)
}

/// Only the tests of `--pods`, for a local cluster.
pub async fn run_pods(global: &skiff_cli::Global, node: Option<&str>, output: OutputArgs) -> i32 {
    report(&probe_pods(global, node.unwrap_or("server-1"), node.is_some()).await, output)
}

async fn probe_pods(global: &skiff_cli::Global, node: &str, is_named: bool) -> Vec<Finding> {
    let failed = |error| vec![Finding::Missing("probe pods".into(), format!("{error:#}"))];
    pods::check(global, node, is_named).await.unwrap_or_else(failed)
}

/// Returns the exit code.
pub fn report(findings: &[Finding], output: OutputArgs) -> i32 {
    if output.is_json() {
        let describe = |finding: &Finding| match finding {
            Finding::Good(what) => serde_json::json!({"result": "ok", "check": what}),
            Finding::Warning(what, fix) => {
                serde_json::json!({"result": "warning", "check": what, "fix": fix})
            }
            Finding::Missing(what, fix) => {
                serde_json::json!({"result": "missing", "check": what, "fix": fix})
            }
        };
        let has_failed = findings.iter().any(|finding| matches!(finding, Finding::Missing(..)));
        print_json(
            &serde_json::json!({"passed": !has_failed, "items": Vec::from_iter(findings.iter().map(describe))}),
        );
        return i32::from(has_failed);
    }
    let mut missing = 0;
    for finding in findings {
        match finding {
            Finding::Good(what) => print(format_args!("ok       {what}\n")),
            Finding::Warning(what, mend) => {
                print(format_args!("warning  {what}\n         {mend}\n"))
            }
            Finding::Missing(what, mend) => {
                print(format_args!("missing  {what}\n         {mend}\n"));
                missing += 1;
            }
        }
    }
    match missing {
        0 => print(format_args!("this host can run skiff\n")),
        1 => print(format_args!("1 check failed\n")),
        n => print(format_args!("{n} checks failed\n")),
    }
    i32::from(missing > 0)
}

fn routing(config: &Node) -> Vec<Finding> {
    let ranges = config.firewall.cluster_cidr.iter();
    let ranges = ranges.map(|range| skiff_cni::addr::Cidr::new(range.base(), range.prefix()));
    let missing = |found: &skiff_cni::backend::Diverted| {
        let fix =
            format!("if a VPN does that, run as root, also after each boot: {}", found.command());
        Finding::Missing(format!("a route to pods: {}", found.summary()), fix)
    };
    match skiff_cni::backend::find_diverted(&ranges.collect::<Vec<_>>()) {
        Ok(found) => found.iter().map(missing).collect(),
        Err(error) => vec![Finding::Warning("routes were not checked".into(), error.to_string())],
    }
}

/// Blocked pod traffic fails the check. Closed ports only warn, because a single node may not need them.
fn firewalls(config: &Node) -> Vec<Finding> {
    let not_checked = |why| vec![Finding::Warning("the firewall was not checked".into(), why)];
    if !nix::unistd::geteuid().is_root() {
        return not_checked("run skiff check as root".into());
    }
    let families = match firewall::read(&config.firewall) {
        Ok(families) => families,
        Err(error) => return not_checked(error.to_string()),
    };
    let remedy = |found: &skiff_proxy::diagnose::firewall::Finding| {
        let keep = if found.persistent { "" } else { ", and add to the firewall's saved rules" };
        let commands = found.commands.iter().map(|command| format!("\n           {command}"));
        format!("run as root{keep}:{}", commands.collect::<String>())
    };
    let mut findings = Vec::new();
    for found in families.iter().flat_map(|(firewalls, node)| firewalls.pod_traffic(node)) {
        let summary = firewall::summary(&found);
        findings.push(match found.certain {
            true => Finding::Missing(format!("firewall rules: {summary}"), remedy(&found)),
            false => Finding::Warning(summary, remedy(&found)),
        });
    }
    if findings.is_empty() {
        for found in families.iter().flat_map(|(firewalls, node)| firewalls.tunnel_traffic(node)) {
            let remedy = format!("if the cluster has other nodes, {}", remedy(&found));
            findings.push(Finding::Warning(firewall::summary(&found), remedy));
        }
    }
    if findings.is_empty() {
        findings.push(Finding::Good("no firewall blocks pod traffic".into()));
    }
    for (firewalls, node) in &families {
        for found in firewalls.closed_ports(node, &config.external_ports) {
            let remedy = format!("for the ports that other hosts need, {}", remedy(&found));
            findings.push(Finding::Warning(firewall::summary(&found), remedy));
        }
    }
    findings
}

/// The one by which others would know this machine, and whether the cluster's networks leave its own alone.
fn address(node: &Node, request: &Request) -> Vec<Finding> {
    let what = |source| format!("node IP {} ({source})", node.ip);
    let address = match &node.ip_source {
        Err(why) => Finding::Missing("node IP".into(), why.to_string()),
        Ok(source) if node.ip.is_loopback() => Finding::Warning(
            what(source),
            "other nodes cannot reach a loopback address; set --node-ip for a multi-node cluster"
                .into(),
        ),
        Ok(source) => Finding::Good(what(source)),
    };
    // Any other node may have got other ranges from its server, or from flags that this command lacks.
    let is_new_cluster = request.servers.is_empty()
        && pod_network::conf::stored_cluster_cidr(&request.data_dir).is_none();
    let routes = match node.pod_network.iter().try_for_each(pod_network::check_routes) {
        Ok(()) => Finding::Good("no host network is inside the pod and Service CIDRs".into()),
        Err(why) if is_new_cluster => {
            Finding::Missing("unused pod and Service CIDRs".into(), why.to_string())
        }
        Err(why) => Finding::Warning("CIDR conflict".into(), why.to_string()),
    };
    vec![address, routes]
}

fn way(url: &str) -> Finding {
    let connected = place(url)
        .ok_or_else(|| std::io::Error::other("expected a URL such as https://10.0.0.1:6443"))
        .and_then(|place| place.to_socket_addrs())
        .and_then(|mut found| found.next().ok_or_else(|| std::io::ErrorKind::NotFound.into()))
        .and_then(|address| skiff_kit::tcp::connect_blocking(address, PATIENCE));
    match connected {
        Ok(_) => Finding::Good(format!("server {url} is reachable")),
        Err(error) => Finding::Missing(format!("connection to server {url}"), explain(url, &error)),
    }
}

fn root() -> Finding {
    if nix::unistd::geteuid().is_root() {
        Finding::Good("running as root".into())
    } else {
        Finding::Missing(
            "root privileges".into(),
            "skiff creates namespaces, mounts and firewall rules: run it with sudo, or see `skiff check --rootless`".into(),
        )
    }
}

/// Only the default runtime is required.
fn runtime(Runtime { name, is_default, installed }: &Runtime) -> Finding {
    let fix = "install it, or change --runtime-handler and --default-runtime";
    Finding::of(&format!("runtime {name}"), installed.as_ref().copied(), fix)
        .required_if(*is_default)
}

fn forwarding() -> Finding {
    let on = std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap_or_default();
    match on.trim() {
        "1" => Finding::Good("IPv4 forwarding".into()),
        _ => Finding::Good("IPv4 forwarding (disabled; skiff enables it at startup)".into()),
    }
}

fn disk(data_dir: &Path) -> Finding {
    const WANTED_MIB: u64 = 1024;
    let existing = data_dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("/"));
    let Ok(stat) = nix::sys::statvfs::statvfs(existing) else {
        return Finding::Warning(
            format!("cannot determine the free space in {}", existing.display()),
            "statvfs failed".into(),
        );
    };
    let free = stat.blocks_available() * stat.fragment_size() / (1 << 20);
    if free >= WANTED_MIB {
        Finding::Good(format!("{free} MiB free for {}", data_dir.display()))
    } else {
        Finding::Warning(
            format!("only {free} MiB free for {}", data_dir.display()),
            "free up disk space, or set another --data-dir".into(),
        )
    }
}

fn free(port: u16, what: &str) -> Finding {
    match TcpListener::bind(("0.0.0.0", port)) {
        Ok(_) => Finding::Good(format!("port {port} is free ({what})")),
        Err(error) => match skiff_cluster::port::skiff_listener(port) {
            Some(pid) => Finding::Good(format!("port {port} is used by skiff, pid {pid} ({what})")),
            // Without root, low ports cannot be bound and other users' sockets cannot be traced.
            None if !nix::unistd::geteuid().is_root() => Finding::Warning(
                format!("port {port} was not checked ({what})"),
                "run skiff check as root".into(),
            ),
            None => Finding::Missing(
                format!("port {port} ({what}): {error}"),
                format!(
                    "stop the process that uses it (ss -ltnp sport = :{port}), or choose another port"
                ),
            ),
        },
    }
}
