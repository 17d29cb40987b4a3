//! `--live`: what became of a real packet, as a stage of the way and in the last sentence.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use skiff_proto::model::{FilteredPod, NodeTraceSpec, TracedProbe, TracedStep};

use super::story::{Attempt, Hop, Story, some_of};
use super::world::{PATIENCE, World};
use crate::advice::allow_pod_routing;

/// Sends one from where the way begins, and tells of it.
pub async fn send(world: &World, story: &mut Story) {
    let Some(attempt) = story.attempt.take() else {
        story.push(Hop::new("probe", "Probe", "not sent: no destination address"));
        return;
    };
    let listeners = listen(world, story, &attempt).await;
    let filtered_before = filtered(world).await;
    let (probe, mut unknown) = match world.ask(&attempt.node, attempt.spec.clone()).await {
        Ok(status) => (status.probe, status.unknown),
        Err(why) => (None, vec![why]),
    };
    let there = heard(world, listeners, &mut unknown).await;
    match probe {
        Some(mut probe) => {
            probe.steps.extend(there);
            let mut filter = None;
            if probe.answer == "silent"
                && let Some((before, after)) = filtered_before.zip(filtered(world).await)
            {
                filter = after.into_iter().find(|pod| !before.contains(pod));
            }
            tell(story, &attempt, probe, unknown, filter);
        }
        None => {
            let says = format!("not sent: {}", some_of(&unknown));
            story.push(Hop::new("probe", "Probe", says).passing(false));
        }
    }
}

/// The kernel does not trace the source address check, so its counters show what it has dropped.
/// `None` if the user may not read them.
async fn filtered(world: &World) -> Option<Vec<FilteredPod>> {
    let read = world.snapshot.connections();
    Some(tokio::time::timeout(PATIENCE, read).await.ok()?.ok()??.filtered)
}

/// The other nodes that it may come to, each with its listener.
type Listeners = Vec<(String, Result<u32, String>)>;

async fn listen(world: &World, story: &Story, sent: &Attempt) -> Listeners {
    let nodes: BTreeSet<&String> = story.ends.iter().map(|end| &end.node).collect();
    let others = nodes.into_iter().filter(|node| !node.is_empty() && **node != sent.node);
    let asked = others.map(|node| async move {
        let spec = NodeTraceSpec {
            listen: true,
            destination: sent.spec.destination.clone(),
            protocol: sent.spec.protocol.clone(),
            ..NodeTraceSpec::default()
        };
        let listens = world.ask(node, spec).await.and_then(|status| match status.listener {
            0 => Err(some_of(&status.unknown)),
            listener => Ok(listener),
        });
        (node.clone(), listens)
    });
    join_all(asked).await
}

async fn heard(world: &World, listeners: Listeners, unknown: &mut Vec<String>) -> Vec<TracedStep> {
    let asked = listeners.into_iter().map(|(node, listens)| async move {
        let spec = NodeTraceSpec { listener: listens?, ..NodeTraceSpec::default() };
        let status = world.ask(&node, spec).await?;
        let probe = status.probe.ok_or_else(|| some_of(&status.unknown))?;
        let steps = probe.steps.into_iter();
        Ok(steps.map(|step| TracedStep { node: node.clone(), ..step }).collect::<Vec<_>>())
    });
    let mut steps = Vec::new();
    for told in join_all(asked).await {
        match told {
            Ok(told) => steps.extend(told),
            Err(why) => unknown.push(why),
        }
    }
    steps
}

/// `filter` is a pod whose source address check has dropped packets during the probe. Pure.
fn tell(
    story: &mut Story,
    attempt: &Attempt,
    probe: TracedProbe,
    unknown: Vec<String>,
    filter: Option<FilteredPod>,
) {
    let sent = &attempt.spec;
    let to = match sent.destination.contains(':') {
        true => format!("[{}]:{}", sent.destination, sent.port),
        false => format!("{}:{}", sent.destination, sent.port),
    };
    let is_answered = matches!(&*probe.answer, "connected" | "answered");
    let by = if probe.endpoint.is_empty() { &to } else { &probe.endpoint };
    let time = format!("{}.{:02} ms", probe.micros / 1000, probe.micros % 1000 / 10);
    let outcome = match &*probe.answer {
        "refused" => format!("refused after {time}"),
        "unreachable" => "no route to host".to_owned(),
        "silent" => "no response".to_owned(),
        answer => format!("{answer} after {time}, endpoint {by}"),
    };
    let flow = Some(&probe.flow).filter(|flow| !flow.is_empty());
    let hop = Hop::new("probe", "Probe", format!("{} -> {to}: {outcome}", probe.source))
        .with(probe.steps.iter().map(step))
        .with(flow.map(|flow| format!("connection tracking: {flow}")))
        .with(probe.counted.iter().map(|counted| format!("counted: {counted}")))
        .with(unknown.into_iter().map(|what| format!("unknown: {what}")))
        .passing(is_answered);
    // A server need not answer what is no question to it.
    let last = probe.steps.last().filter(|last| last.verdict == "drop");
    let tells_nothing =
        sent.protocol == "UDP" && probe.answer == "silent" && last.is_none() && filter.is_none();
    let known = std::mem::take(&mut story.conclusion);
    story.conclusion = match (story.reached, is_answered) {
        (_, true) if attempt.ends_at_ingress => {
            format!("{known} (the probe only connected to the ingress)")
        }
        (true, true) => format!("{known}; confirmed by the probe ({})", probe.answer),
        (true, false) if tells_nothing => {
            format!("{known} (the empty UDP probe got no response, which is inconclusive)")
        }
        (true, false) => {
            let why = match last {
                Some(last) if last.node.is_empty() => {
                    format!("chain {} of {} dropped it", last.chain, last.table)
                }
                Some(TracedStep { node, chain, table, .. }) => {
                    format!("chain {chain} of {table} on node {node} dropped it")
                }
                None => match &filter {
                    Some(FilteredPod { namespace, pod, .. }) => format!(
                        "the source address check of pod {namespace}/{pod} dropped packets meanwhile. If that pod routes for other addresses, run `{}`",
                        allow_pod_routing(namespace)
                    ),
                    None => format!("no rule dropped it on the path to {by}"),
                },
            };
            format!(
                "{} does not reach {}: the probe failed ({outcome}); {why}",
                story.from, story.to
            )
        }
        (false, true) if story.loses_large_packets => {
            format!("{known} (the probe succeeded, because it is small)")
        }
        (false, true) => {
            format!("{known}; however, the probe succeeded ({}, endpoint {by})", probe.answer)
        }
        (false, false) => format!("{known} (probe: {outcome})"),
    };
    story.reached = match attempt.ends_at_ingress || story.loses_large_packets {
        true => story.reached && is_answered,
        false => is_answered || (story.reached && tells_nothing),
    };
    // The kernel has told what they do with it.
    story.firewalls.clear();
    story.hops.push(hop);
    story.probe = Some(probe);
}

/// `ip skiff-proxy services: ip daddr . th dport vmap @service-ips  = goto all-1`
fn step(step: &TracedStep) -> String {
    let rule = if step.rule.is_empty() { "chain policy" } else { &step.rule };
    let says_itself = rule.ends_with(&step.verdict) || step.verdict == "continue";
    let verdict = if says_itself { String::new() } else { format!("  = {}", step.verdict) };
    let node = if step.node.is_empty() { "" } else { &format!("node {}, ", step.node) };
    format!("{node}{} {}: {rule}{verdict}", step.table, step.chain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(reached: bool, protocol: &str, answer: &str, expect: &str) {
        let (from, to) = ("Pod x".to_owned(), "Service web".to_owned());
        let conclusion = if reached { "It is reached" } else { "It is not" }.to_owned();
        let mut story = Story { from, to, reached, conclusion, ..Story::default() };
        let sent = NodeTraceSpec {
            destination: "10.43.0.10".to_owned(),
            port: 80,
            protocol: protocol.to_owned(),
            ..NodeTraceSpec::default()
        };
        let dropped = TracedStep {
            table: "ip others".to_owned(),
            chain: "forward".to_owned(),
            rule: "tcp dport 8080 drop".to_owned(),
            verdict: "drop".to_owned(),
            ..TracedStep::default()
        };
        let (answer, steps) = match answer {
            "dropped" => ("silent", vec![dropped]),
            answer => (answer, Vec::new()),
        };
        let (source, endpoint) = ("10.42.0.7:4000".to_owned(), "10.42.0.5:8080".to_owned());
        let answer = answer.to_owned();
        let probe =
            TracedProbe { source, answer, micros: 340, endpoint, steps, ..TracedProbe::default() };
        let ends_at_ingress = protocol == "HTTP";
        let sent = Attempt { spec: sent, ends_at_ingress, ..Attempt::default() };
        tell(&mut story, &sent, probe, Vec::new(), None);
        assert_eq!(format!("{} {}", story.reached, story.conclusion), expect);
    }

    #[test]
    fn a_probe_confirms_or_contradicts() {
        check(true, "TCP", "connected", "true It is reached; confirmed by the probe (connected)");
        let dropped = "false Pod x does not reach Service web: the probe failed (no response); chain forward of ip others \
             dropped it";
        check(true, "TCP", "dropped", dropped);
        check(true, "UDP", "dropped", dropped);
        let entered = "false It is not (the probe only connected to the ingress)";
        check(false, "HTTP", "connected", entered);
        check(false, "TCP", "refused", "false It is not (probe: refused after 0.34 ms)");
        check(
            false,
            "TCP",
            "connected",
            "true It is not; however, the probe succeeded (connected, endpoint 10.42.0.5:8080)",
        );
        let silent =
            "true It is reached (the empty UDP probe got no response, which is inconclusive)";
        check(true, "UDP", "silent", silent);
    }

    #[test]
    fn a_rule_is_told_with_what_it_came_to() {
        let told = |rule: &str, verdict: &str| {
            let (table, chain) = ("ip t".to_owned(), "c".to_owned());
            let (rule, verdict) = (rule.to_owned(), verdict.to_owned());
            step(&TracedStep { table, chain, rule, verdict, ..TracedStep::default() })
        };
        assert_eq!(told("tcp dport vmap @m", "goto a"), "ip t c: tcp dport vmap @m  = goto a");
        assert_eq!(told("jump services", "jump services"), "ip t c: jump services");
        assert_eq!(told("", "drop"), "ip t c: chain policy  = drop");
        let there = TracedStep { node: "n2".into(), table: "ip t".into(), ..TracedStep::default() };
        assert!(step(&there).starts_with("node n2, ip t "));
    }
}
