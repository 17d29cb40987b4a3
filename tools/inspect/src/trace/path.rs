//! The pod network between the sender's node and the nodes of the endpoints. Both ends check it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use skiff_proto::model::{NodeTraceSpec, PathProblem, PathReport};

use super::packet::Leg;
use super::story::{Hop, count};
use super::world::World;

#[derive(Debug, Clone, PartialEq)]
pub enum Path {
    Passes,
    Broken(PathProblem),
    Unchecked(String),
}

/// The path from a node to each of the others. Nodes with another CNI plugin have no entry.
pub async fn check(world: &World, from: &str, to: &BTreeSet<&str>) -> BTreeMap<String, Path> {
    if to.is_empty() {
        return BTreeMap::new();
    }
    let there = join_all(to.iter().map(|node| ask(world, node, vec![from.to_owned()])));
    let peers = to.iter().map(|node| (*node).to_owned()).collect();
    let (here, there) = tokio::join!(ask(world, from, peers), there);
    let paths = to.iter().zip(there).filter_map(|(node, there)| {
        Some(((*node).to_owned(), combine(read(&here, node)?, read(&there, from)?)))
    });
    paths.collect()
}

async fn ask(world: &World, node: &str, peers: Vec<String>) -> Result<PathReport, String> {
    // An earlier version ignores `check_paths`, and has nothing to compute for `ingress_report`.
    let spec =
        NodeTraceSpec { check_paths: true, ingress_report: true, peers, ..Default::default() };
    let mut status = world.ask(node, spec).await?;
    let why = status.unknown.pop();
    if let (Some(local), Some(report)) = (&world.local, &mut status.path_report) {
        report.problems.iter_mut().for_each(|problem| problem.fix = local.heal());
    }
    status.path_report.ok_or_else(|| why.unwrap_or(format!("node {node} runs an earlier version")))
}

fn read(report: &Result<PathReport, String>, peer: &str) -> Option<Path> {
    Some(match report {
        Err(why) => Path::Unchecked(why.clone()),
        Ok(report) if report.disabled => return None,
        Ok(report) => match report.problems.iter().find(|problem| problem.peer == peer) {
            None => Path::Passes,
            Some(problem) if problem.is_fault() => Path::Broken(problem.clone()),
            Some(problem) => Path::Unchecked(problem.message.clone()),
        },
    })
}

fn combine(one: Path, other: Path) -> Path {
    match (one, other) {
        (Path::Broken(problem), _) | (_, Path::Broken(problem)) => Path::Broken(problem),
        (Path::Passes, _) | (_, Path::Passes) => Path::Passes,
        (unchecked, _) => unchecked,
    }
}

/// `None` if no leg leaves its node through the pod network.
pub fn hop(legs: &[Leg]) -> Option<Hop> {
    let paths: BTreeMap<&str, &Path> =
        legs.iter().filter_map(|leg| Some((&*leg.endpoint.node, leg.path.as_ref()?))).collect();
    let (mut details, mut fixes, mut passing) = (Vec::new(), BTreeSet::new(), 0);
    for (node, path) in &paths {
        match path {
            Path::Passes => passing += 1,
            Path::Unchecked(why) => details.push(format!("{node}: not checked: {why}")),
            Path::Broken(problem) => {
                details.push(format!("{node}: {}", problem.message));
                fixes.insert(format!("Fix: {}", problem.fix));
            }
        }
    }
    let says = match (passing, paths.len()) {
        (_, 0) => return None,
        (1, 1) => format!("full-size packets reach node {}", paths.keys().next()?),
        (0, _) if fixes.is_empty() => "not checked".to_owned(),
        (_, all) => format!("full-size packets reach {passing} of {}", count(all, "other node")),
    };
    let passes = legs.iter().any(|leg| !matches!(leg.path, Some(Path::Broken(_))));
    Some(Hop::on_node("path", "network", says).with(details).with(fixes).passing(passes))
}

#[cfg(test)]
mod tests {
    use skiff_proto::model::TraceOutcome;

    use super::super::endpoints::Endpoint;
    use super::super::service::finish;
    use super::super::story::Story;
    use super::*;

    #[test]
    fn the_conclusion_has_what_either_node_found() {
        let broken = || {
            Path::Broken(PathProblem { message: "no packets pass".into(), ..Default::default() })
        };
        let unchecked = || Path::Unchecked("too old".into());
        let not_checked =
            "true X reaches Pod y, if the path to node n2 works (not checked: too old)";
        for (one, other, expected) in [
            (Path::Passes, unchecked(), "true X reaches Pod y"),
            (Path::Passes, broken(), "false X does not reach Pod y: no packets pass"),
            (unchecked(), unchecked(), not_checked),
        ] {
            let leg = Leg {
                endpoint: Endpoint { pod: "y".into(), node: "n2".into(), ..Endpoint::default() },
                outcome: TraceOutcome { verdict: "endpoint".into(), ..TraceOutcome::default() },
                path: Some(combine(one, other)),
                ..Leg::default()
            };
            let mut story =
                Story { from: "X".into(), to: "Pod y".into(), is_to_pod: true, ..Story::default() };
            finish(&mut story, &[leg], "TCP");
            assert_eq!(format!("{} {}", story.reached, story.conclusion), expected);
        }
    }
}
