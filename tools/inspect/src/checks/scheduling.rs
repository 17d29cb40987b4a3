//! Pods without a node. Reasons that depend on other pods come from the scheduler's condition.

use serde_json::Value;
use skiff_proto::Model;
use skiff_proto::model::{NodeSelectorTerm, PodSpec, Taint};
use skiff_proto::phrases::scheduler::{self, Unschedulable};
use skiff_proto::placement::{NodeTerm, tolerates};
use skiff_proto::quota::peak;
use skiff_proto::resource::{NODES, PODS};

use super::references::{is_similar, join};
use super::{Cause, Facts, Finding, component, devices, host_port, node, pod};
use crate::advice::Advice;
use crate::fields::{condition, is_terminating, items, name, pairs, quantity, text};

/// The nodes that are named as evidence for one reason.
const NAMED_NODES: usize = 3;

pub fn explain(facts: Facts<'_>, pod: &Value) -> Finding {
    let gates = items(&pod["spec"]["schedulingGates"]);
    if !gates.is_empty() {
        return Cause::Gate
            .at(pod, "is held by a scheduling gate")
            .evidence(gates.iter().map(|gate| text(gate, &["name"])))
            .fix(
                "Check the controller that owns the gate, or remove it from spec.schedulingGates.",
            );
    }
    let claims = pod::claim_problems(facts, pod);
    if !claims.is_empty() {
        return Cause::Dependency
            .at(pod, "cannot be scheduled without its volumes")
            .because(claims);
    }
    let waiting = Cause::Dependency.at(pod, "cannot be scheduled without its devices");
    if let Some(finding) = waiting.caused_by(devices::problems(facts, pod)) {
        return finding;
    }
    let Some(unscheduled) = condition(pod, "PodScheduled", "False") else {
        return match text(pod, &["spec", "schedulerName"]) {
            "" | "default-scheduler" => Cause::NoController
                .at(pod, "waits for the scheduler")
                .in_progress(facts.is_new(pod))
                .because(component::on_any_node(facts, component::SCHEDULER)),
            other => Cause::NoController
                .at(pod, format!("waits for the scheduler {other}"))
                .fix("Start that scheduler, or remove spec.schedulerName."),
        };
    };
    if let Some(finding) = awaits_victims(facts, pod) {
        return finding;
    }
    let message = text(unscheduled, &["message"]);
    let reasons = scheduler::reasons(message);
    let finding = placement(facts, pod, &pod["spec"], "cannot be scheduled").unwrap_or_else(|| {
        let dns = reasons
            .contains(&Unschedulable::NoClusterDns)
            .then(|| component::on_any_node(facts, component::DNS));
        let finding = Cause::Unschedulable
            .at(pod, "cannot be scheduled")
            .advise(Advice::Schedule(reasons.clone()))
            .because(dns.unwrap_or_default());
        if reasons.contains(&Unschedulable::VolumeNodeAffinity) {
            let causes = super::storage::obstacles(facts, pod);
            if causes.is_empty() { finding } else { finding.fix("").because(causes) }
        } else if reasons.contains(&Unschedulable::HostPort) {
            host_port::explain(facts, pod, finding)
        } else {
            finding
        }
    });
    finding
        .evidence([scheduler::without_preemption(message)])
        .in_progress(pod["status"]["nominatedNodeName"].is_string())
}

/// The scheduler has preempted pods for this one, and they are still shutting down.
fn awaits_victims(facts: Facts<'_>, pod: &Value) -> Option<Finding> {
    let node = pod["status"]["nominatedNodeName"].as_str()?;
    let is_victim = |other: &&Value| {
        other["spec"]["nodeName"] == node
            && is_terminating(other)
            && other["spec"]["priority"].as_i64() < pod["spec"]["priority"].as_i64()
    };
    let victims: Vec<&str> = facts.quiet().each(&PODS, "").filter(is_victim).map(name).collect();
    let finding =
        Cause::Starting.at(pod, format!("waits for pods of lower priority to exit on node {node}"));
    (!victims.is_empty()).then(|| finding.evidence([format!("They are: {}.", join(victims))]))
}

/// `required` has `nodeSelectorTerms`, or is null.
pub fn has_affinity(required: &Value, node: &Value) -> bool {
    required.is_null() || {
        let labels = serde_json::from_value(node["metadata"]["labels"].clone()).unwrap_or_default();
        let mut terms = items(&required["nodeSelectorTerms"])
            .iter()
            .filter_map(|term| NodeSelectorTerm::from_value(term).ok());
        terms.any(|term| NodeTerm::compile(&term).matches(name(node), &labels))
    }
}

/// Why no node would run a pod with this spec, even if it had no other pods.
pub fn placement(facts: Facts<'_>, object: &Value, spec: &Value, summary: &str) -> Option<Finding> {
    let all = facts.list(&NODES, "").filter(|all| !all.is_empty())?;
    let required =
        &spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let lacking = |node: &Value| {
        spec["nodeSelector"]
            .as_object()?
            .iter()
            .find(|(key, value)| node["metadata"]["labels"][key] != **value)
    };
    let matching: Vec<_> = all
        .iter()
        .copied()
        .filter(|node| lacking(node).is_none() && has_affinity(required, node))
        .collect();
    if matching.is_empty() {
        let mismatch = |node: &&Value| {
            let (key, labels) = (lacking(node)?.0, node["metadata"]["labels"].as_object()?);
            Some(
                match labels
                    .get_key_value(key)
                    .or_else(|| labels.iter().find(|(own, _)| is_similar(own, key)))
                {
                    Some((key, value)) => {
                        format!("Node {} has {key}={}.", name(node), text(value, &[]))
                    }
                    None => format!("Node {} has no label {key}.", name(node)),
                },
            )
        };
        return Some(
            Cause::NoMatchingNode
                .at(object, summary)
                .evidence(
                    spec.get("nodeSelector")
                        .map(|wanted| format!("Its nodeSelector is {}.", pairs(wanted))),
                )
                .evidence(
                    required
                        .get("nodeSelectorTerms")
                        .map(|terms| format!("Its node affinity is {terms}.")),
                )
                .evidence(all.iter().filter_map(mismatch).take(NAMED_NODES))
                .fix("Label a node to match, or correct the nodeSelector or node affinity."),
        );
    }
    let typed = PodSpec::from_value(spec).ok()?;
    let too_large = peak(&typed, |resources| &resources.requests).into_iter().find_map(|(resource, wanted)| {
        if devices::is_provided(facts, &resource) {
            return None;
        }
        let capacities = matching.iter().map(|node| (name(node), &node["status"]["allocatable"][&resource]));
        let (node, has) = capacities.max_by_key(|(_, has)| quantity(has)).filter(|(_, has)| quantity(has) < wanted.nanos())?;
        let finding = match wanted.value() {
            cores @ 100.. if resource == "cpu" => Cause::UnitSlip.at(object, summary).fix(format!("A number without a suffix counts whole CPUs. Write {cores}m for millicores.")),
            _ => Cause::TooLarge.at(object, summary).advise(Advice::LowerRequests),
        };
        let has = has.as_str().unwrap_or("0");
        let defaults = object["metadata"]["annotations"]["kubernetes.io/limit-ranger"].as_str();
        let defaults = defaults.filter(|set| set.contains(&*resource));
        let defaults = defaults.map(|set| format!("That includes a default of a LimitRange ({set})."));
        Some(finding.evidence([format!("The pod requests {wanted} of {resource}. The largest node, {node}, has only {has}.")]).evidence(defaults))
    });
    let obstacle = |node: &&Value| {
        let mut taints =
            items(&node["spec"]["taints"]).iter().filter_map(|taint| Taint::from_value(taint).ok());
        let Some(Taint { key, value, effect, .. }) = taints.find(|taint| {
            taint.effect != "PreferNoSchedule" && !tolerates(&typed.tolerations, taint)
        }) else {
            return node::cordoned(node, Cause::Cordoned);
        };
        // The taints of an unhealthy or cordoned node are a symptom.
        let cause = node::rejects_pods(node).or_else(|| node::cordoned(node, Cause::Cordoned));
        cause.filter(|_| key.starts_with("node.kubernetes.io/")).or_else(|| {
            let finding = Cause::Taint.at(
                node,
                format!("has the taint {key}={value}:{effect}, which the pod does not tolerate"),
            );
            let remove = skiff_command::client("", "taint node").arg(name(node));
            let remove = remove.arg(format!("{key}:{effect}-"));
            Some(
                finding
                    .fix(format!(
                        "Add a toleration to the pod, or remove the taint with `{remove}`."
                    ))
                    .shared(key),
            )
        })
    };
    too_large.or_else(|| {
        Cause::Dependency
            .at(object, summary)
            .caused_by(matching.iter().map(obstacle).collect::<Option<Vec<_>>>()?)
    })
}
