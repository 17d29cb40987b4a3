//! `skiff status`: how the cluster is, in a few lines. Also when it has lost the majority of its servers: then nothing
//! can be written, and it says what to do.

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skiff_cli::connect::{self, explain};
use skiff_cli::out::print;
use skiff_cli::{Global, machines, table};
use skiff_client::Api;
use skiff_cluster::manifests::kept::Kept;
use skiff_cluster::node::holder::rejected_address;
use skiff_cluster::server_conditions;
use skiff_inspect::claim_data;
use skiff_inspect::copies::Restore;
use skiff_inspect::quorum::{data_differs, has_quorum, is_healthy, local_verdict, state, verdict};
use skiff_inspect::why::{self, Cause};
use skiff_proto::grpc::join::Server;
use skiff_proto::model::Node;
use skiff_proto::node::conditions::POLICY_UNAVAILABLE;
use skiff_proto::resource::NODES;
use skiff_proto::status::reason;

use crate::output::{OutputArgs, print_json};

#[derive(Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    output: OutputArgs,
}

/// What the command has found. Text is printed at once, because later steps may wait for a timeout.
#[derive(Default, Serialize)]
struct Report {
    #[serde(skip)]
    is_json: bool,
    healthy: bool,
    writable: bool,
    servers: Vec<Value>,
    /// `None` if their status is unknown.
    nodes: Option<Vec<Value>>,
    findings: Vec<why::Finding>,
    warnings: Vec<why::Finding>,
    /// The lines of the text output.
    messages: Vec<String>,
}

impl Report {
    fn say(&mut self, text: std::fmt::Arguments<'_>) {
        if self.is_json {
            self.messages.extend(
                text.to_string().lines().filter(|line| !line.is_empty()).map(str::to_owned),
            );
        } else {
            print(text);
        }
    }
}

pub async fn run(global: &Global, args: &StatusArgs) -> anyhow::Result<i32> {
    let mut report = Report { is_json: args.output.is_json(), ..Report::default() };
    let code = check(global, &mut report).await?;
    if report.is_json {
        report.healthy = code == 0;
        print_json(&json!(report));
    }
    Ok(code)
}

/// Returns 1 if nothing can be written, if a server or a node is down, if a built-in component
/// cannot do its job, if a claim has no data, or if a certificate has expired that skiff cannot renew.
async fn check(global: &Global, report: &mut Report) -> anyhow::Result<i32> {
    let servers = match machines::servers(global).await? {
        Ok(servers) => Some(servers),
        Err(status) if status.is(reason::NOT_FOUND) => None,
        Err(status) => return Err(explain(status)),
    };
    let has_quorum = servers.as_deref().is_none_or(has_quorum);
    let mut has_failure = servers.as_deref().is_some_and(|servers| {
        data_differs(servers) || servers.iter().any(|server| server.votes && !is_healthy(server))
    });
    if let Some(servers) = servers {
        let rows: Vec<_> = servers.iter().map(row).collect();
        let describe = |server: &Server| {
            json!({"name": server.name, "peerURL": server.address, "version": server.version, "votes": server.votes,
                "healthy": is_healthy(server), "state": state(server)})
        };
        report.servers = servers.iter().map(describe).collect();
        let header = ["SERVER", "PEER URL", "VERSION", "STATE"];
        let local = global.local.as_ref();
        let verdict =
            local.map_or_else(|| verdict(&servers), |local| local_verdict(&servers, local));
        report.say(format_args!("{}\n{verdict}\n", table::layout(&header, &rows, true)));
    }
    let write_error = if has_quorum { machines::write_error(global).await? } else { None };
    if let Some(error) = &write_error {
        report.say(format_args!("The store rejects writes: {error}\n"));
    }
    let writes = has_quorum && write_error.is_none();
    report.writable = writes;
    if !writes {
        // A server that started without a quorum serves nothing else.
        report.say(format_args!(
            "Node status is unknown: nodes cannot report it until writes resume.\n"
        ));
        return Ok(1);
    }
    let (api, _) = connect::api(global).await?;
    let nodes = machines::nodes(&*api).await;
    match &nodes {
        Ok(nodes) => {
            // A user who may not read Leases sees the stored conditions.
            let silent = machines::silent_since_restore(global, &*api).await.unwrap_or_default();
            report.say(format_args!("{}\n", of_nodes(nodes, &silent)));
            let describe = |node: &Node| {
                let ready = node.is_ready() && !silent.contains(&node.metadata.name);
                json!({"name": node.metadata.name, "ready": ready, "conditions": Vec::from_iter(problems(node))})
            };
            report.nodes = Some(nodes.iter().map(describe).collect());
            for node @ Node { metadata, .. } in nodes {
                for condition in problems(node) {
                    report.say(format_args!("Node {} has {condition}.\n", metadata.name));
                }
                if let Some(address) = rejected_address(node) {
                    report.say(format_args!(
                        "Node {}: rejected a clone of its agent at {address} in the last ten minutes. If \
                         that host is still a copy, reset it and join it with another name.\n",
                        metadata.name
                    ));
                }
            }
        }
        Err(status) => report.say(format_args!("Cannot list nodes: {status}\n")),
    }
    let (((findings, notes), examined), _) = why::resolve(&api, global.local.as_ref(), |facts| {
        let nodes = facts.list(&NODES, "").unwrap_or_default();
        let examined: Vec<Node> =
            nodes.iter().filter_map(|node| Node::deserialize(*node).ok()).collect();
        (facts.noting(|facts| why::node_problems(facts, &nodes)), examined)
    })
    .await;
    for finding in &findings {
        report.say(format_args!("{}", why::render(finding)));
        has_failure |= finding.cause != Cause::NodePressure;
    }
    report.findings = findings;
    has_failure |= print_server_conditions(report, &*api, &examined).await;
    let kubeconfig = connect::who(global)?.server;
    let mut expiry =
        skiff_inspect::expiry::check(&*api, &kubeconfig, global.local.as_deref()).await;
    expiry.warnings.extend(notes.warnings.into_iter().filter(|found| found.cause == Cause::Expiry));
    has_failure |= print_expiry(report, &expiry);
    report.findings.extend(expiry.failures);
    report.warnings = expiry.warnings;
    for what in notes.unchecked {
        report.say(format_args!("Not checked: {}\n", what.replace(char::is_control, " ")));
    }
    let claims = claim_data::check(&*api, Restore { is_local: global.local.is_some() }).await;
    has_failure |= !claims.failures.is_empty();
    for line in claims.failures.iter().chain(&claims.warnings) {
        report.say(format_args!("{line}\n"));
    }
    match skiff_inspect::backups::read(&*api).await {
        Ok(summary) => {
            has_failure |= !summary.failures.is_empty();
            report
                .say(format_args!("{}\n", [summary.backups, summary.failures].concat().join("\n")))
        }
        Err(status) => report.say(format_args!("Cannot read the record of backups: {status}\n")),
    }
    match skiff_cluster::manifests::kept::read(&*api).await {
        Ok(records) => {
            report.say(format_args!("{}", kept_objects(records.into_values().flatten())))
        }
        Err(status) => {
            report.say(format_args!("Cannot read the record of kept objects: {status}\n"))
        }
    }
    Ok(i32::from(has_failure))
}

/// True if a certificate has expired.
fn print_expiry(report: &mut Report, expiry: &skiff_inspect::expiry::Report) -> bool {
    for finding in &expiry.failures {
        report.say(format_args!("{}", why::render(finding)));
    }
    for finding in &expiry.warnings {
        report.say(format_args!("Warning: {}", why::render(finding)));
    }
    if let Some(status) = &expiry.error {
        report.say(format_args!("Cannot read the record of expiring certificates: {status}\n"));
    }
    !expiry.failures.is_empty()
}

/// Prints the failing components of servers that their Nodes do not show. True if any server has one.
async fn print_server_conditions(report: &mut Report, api: &dyn Api, nodes: &[Node]) -> bool {
    let servers = server_conditions::read(api).await.unwrap_or_else(|status| {
        report.say(format_args!("Cannot read the conditions of the servers: {status}\n"));
        Default::default()
    });
    for (server, entry) in &servers {
        let node = nodes.iter().filter(|node| node.metadata.name == *server);
        let known: Vec<_> = node.flat_map(|node| &node.status.conditions).collect();
        let is_current = known.iter().any(|one| one.type_ == "Ready" && one.status != "Unknown");
        for (kind, message) in &entry.conditions {
            if !(is_current && known.iter().any(|one| one.type_ == *kind)) {
                let lines = [
                    format!("Server {server} has a failing component ({kind})"),
                    format!("  {message}"),
                    "  Fix: Resolve this error on the server, where skiff's log has the details."
                        .into(),
                ];
                let lines = lines.map(|line| line.replace(char::is_control, " "));
                report.say(format_args!("{}\n", lines.join("\n")));
            }
        }
    }
    !servers.is_empty()
}

fn kept_objects(kept: impl Iterator<Item = Kept>) -> String {
    let line = |kept: Kept| {
        format!("  {} (was in {})", kept.arguments(), kept.file).replace(char::is_control, " ")
    };
    let mut lines: Vec<_> = kept.map(line).collect();
    lines.sort();
    if lines.is_empty() {
        return String::new();
    }
    format!(
        "These objects were removed from the manifests directory, and kept because they hold data:\n{}\n\
         Delete them yourself, or annotate them with skiff.dev/prune=false to keep them.\n",
        lines.join("\n")
    )
}

fn row(server: &Server) -> Vec<String> {
    let or = |text: &str, none: &str| if text.is_empty() { none } else { text }.to_owned();
    let name = or(&server.name, "<never started>");
    vec![name, server.address.clone(), or(&server.version, "<unknown>"), state(server)]
}

/// `silent` names the nodes whose status predates a restore.
fn of_nodes(nodes: &[Node], silent: &[String]) -> String {
    let is_ready = |node: &Node| node.is_ready();
    let describe = |node: &Node| match (&node.metadata.name, is_ready(node)) {
        (name, false) => Some(name.clone()),
        (name, true) => silent
            .contains(name)
            .then(|| format!("{name} (no report since the restore or recovery)")),
    };
    let names: Vec<_> = nodes.iter().filter_map(describe).collect();
    match (names.len(), nodes.len()) {
        (_, 0) => "The cluster has no nodes.".to_owned(),
        (0, 1) => "The node is Ready.".to_owned(),
        (0, all) => format!("All {all} nodes are Ready."),
        (some, all) => format!("{some} of {all} nodes are not Ready: {}.", names.join(", ")),
    }
}

/// The conditions under which a Ready node rejects, evicts or fails to isolate pods.
fn problems(node: &Node) -> impl Iterator<Item = &'static str> {
    let holds = |name: &&str| {
        node.status.conditions.iter().any(|known| known.type_ == *name && known.status == "True")
    };
    ["MemoryPressure", "DiskPressure", "PIDPressure", POLICY_UNAVAILABLE].into_iter().filter(holds)
}
