//! `skiff status`: how the cluster is, in a few lines. Also when it has lost the majority of its servers: then nothing
//! can be written, and it says what to do.

use clap::Args;
use skiff_cli::connect::{self, explain};
use skiff_cli::out::print;
use skiff_cli::{Global, machines, table};
use skiff_proto::grpc::join::Server;
use skiff_proto::model::Node;
use skiff_proto::status::reason;

use crate::server::firewall;

#[derive(Debug, Args)]
pub struct StatusArgs {}

/// 1: nothing can be written.
pub async fn run(global: &Global, _: &StatusArgs) -> anyhow::Result<i32> {
    let servers = match machines::servers(global).await? {
        Ok(servers) => Some(servers),
        Err(status) if status.is(reason::NOT_FOUND) => None,
        Err(status) => return Err(explain(status)),
    };
    let has_quorum = servers.as_ref().is_none_or(|servers| spare(servers).is_some());
    if let Some(servers) = servers {
        let rows: Vec<_> = servers.iter().map(row).collect();
        let header = ["SERVER", "PEER URL", "VERSION", "STATE"];
        print(format_args!("{}\n{}\n", table::layout(&header, &rows, true), verdict(&servers)));
    }
    let write_error = if has_quorum { machines::write_error(global).await? } else { None };
    if let Some(error) = &write_error {
        print(format_args!("The store rejects writes: {error}\n"));
    }
    let writes = has_quorum && write_error.is_none();
    let (api, _) = connect::api(global).await?;
    match machines::nodes(&*api).await {
        Ok(_) if !writes => print(format_args!(
            "Node status is unknown: nodes cannot report it until writes resume.\n"
        )),
        Ok(nodes) => {
            print(format_args!("{}\n", of_nodes(&nodes)));
            for node @ Node { metadata, .. } in &nodes {
                for condition in pressures(node) {
                    print(format_args!("Node {} has {condition}.\n", metadata.name));
                }
                if let Some(warning) = metadata.annotations.get(firewall::ANNOTATION) {
                    // A node can write anything here.
                    let warning = warning.replace(char::is_control, " ");
                    print(format_args!("Node {}: {warning}\n", metadata.name));
                }
            }
        }
        Err(status) => print(format_args!("Cannot list nodes: {status}\n")),
    }
    Ok(i32::from(!writes))
}

fn row(server: &Server) -> Vec<String> {
    let or = |text: &str, none: &str| if text.is_empty() { none } else { text }.to_owned();
    let state = match server {
        Server { answers: false, .. } => "unreachable",
        Server { leads: true, .. } => "leader",
        Server { witness: true, .. } => "witness",
        Server { votes: true, .. } => "follower",
        _ => "learner",
    };
    let name = or(&server.name, "<never started>");
    vec![name, server.address.clone(), or(&server.version, "<unknown>"), state.to_owned()]
}

/// How many servers may be lost besides those that are. `None`: too many are.
fn spare(servers: &[Server]) -> Option<usize> {
    let voters = servers.iter().filter(|server| server.votes);
    let answering = voters.clone().filter(|server| server.answers).count();
    answering.checked_sub(voters.count() / 2 + 1)
}

fn verdict(servers: &[Server]) -> String {
    let silent = servers.iter().filter(|server| server.votes && !server.answers);
    let silent: Vec<&str> = silent.map(|server| server.name.as_str()).collect();
    let silent = silent.join(", ");
    match spare(servers) {
        None => format!(
            "Quorum is lost: writes fail and reads may be stale. Running pods and their traffic are not \
             affected.\nStart {silent}. If they are permanently lost, stop skiff on the remaining server and \
             restart it without them:\n  skiff server --force-new-cluster\nThis discards any writes that only the \
             lost servers had."
        ),
        Some(0) if silent.is_empty() && servers.len() == 1 => {
            "Single server: the API is unavailable while it is down.".to_owned()
        }
        Some(0) if silent.is_empty() => {
            "The cluster cannot tolerate a server failure: add a server or a witness.".to_owned()
        }
        Some(0) => format!("The cluster cannot tolerate another server failure: start {silent}."),
        Some(1) => "The cluster can tolerate 1 server failure.".to_owned(),
        Some(spare) => format!("The cluster can tolerate {spare} server failures."),
    }
}

fn of_nodes(nodes: &[Node]) -> String {
    let is_ready = |node: &Node| {
        node.status.conditions.iter().any(|known| known.type_ == "Ready" && known.status == "True")
    };
    let missing: Vec<_> = nodes.iter().filter(|node| !is_ready(node)).collect();
    let names: Vec<_> = missing.iter().map(|node| node.metadata.name.as_str()).collect();
    match (names.len(), nodes.len()) {
        (_, 0) => "The cluster has no nodes.".to_owned(),
        (0, 1) => "The node is Ready.".to_owned(),
        (0, all) => format!("All {all} nodes are Ready."),
        (some, all) => format!("{some} of {all} nodes are not Ready: {}.", names.join(", ")),
    }
}

/// The conditions under which a Ready node rejects or evicts pods.
fn pressures(node: &Node) -> impl Iterator<Item = &'static str> {
    let holds = |name: &&str| {
        node.status.conditions.iter().any(|known| known.type_ == *name && known.status == "True")
    };
    ["MemoryPressure", "DiskPressure", "PIDPressure"].into_iter().filter(holds)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(answers: &[bool]) -> Vec<Server> {
        let server = |(at, answers): (usize, &bool)| Server {
            name: format!("s{}", at + 1),
            answers: *answers,
            votes: true,
            ..Server::default()
        };
        answers.iter().enumerate().map(server).collect()
    }

    #[test]
    fn who_may_be_lost_and_what_to_do_when_too_many_are() {
        let said = |answers: &[bool]| verdict(&servers(answers));
        assert_eq!(said(&[true; 5]), "The cluster can tolerate 2 server failures.");
        assert_eq!(said(&[true; 3]), "The cluster can tolerate 1 server failure.");
        assert_eq!(
            said(&[true, false, true]),
            "The cluster cannot tolerate another server failure: start s2."
        );
        assert_eq!(
            said(&[true, true]),
            "The cluster cannot tolerate a server failure: add a server or a witness."
        );
        assert!(said(&[true]).starts_with("Single server"));
        let lost = said(&[true, false, false]);
        assert!(
            lost.contains("Start s2, s3.") && lost.contains("skiff server --force-new-cluster")
        );
        assert_eq!(spare(&servers(&[true, false])), None);
        let mut learner = servers(&[true, false]);
        learner[1].votes = false;
        assert_eq!(spare(&learner), Some(0));
    }
}
