//! PodTopologySpread: pods that a selector names are kept even over the domains of a
//! topology (zones, hosts). Hard constraints filter, soft ones score; a pod without any is
//! spread by default beside the other pods of its controller, or else of its Services.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};

use crate::framework::{ClusterEvent, Filter, NodeFilter, NodeScore, Normalize, Score, Verdict};
use crate::nodes::{HOST, NodeId, NodeInfo, NodeState, Nodes};
use crate::pod::PodInfo;
use crate::terms::Spread;

use super::{node_affinity, taint_toleration};

pub struct PodTopologySpread;

const REASON: &str = "node(s) didn't match pod topology spread constraints";
const REASON_LABEL: &str =
    "node(s) didn't match pod topology spread constraints (missing required label)";

/// Whether a node's pods and its domain count, by the constraint's inclusion policies.
fn included(constraint: &Spread, node: &NodeInfo, pod: &PodInfo) -> bool {
    (!constraint.honor_affinity || node_affinity::matches(node, pod))
        && (!constraint.honor_taints || taint_toleration::untolerated(node, pod).is_none())
}

fn has_all<'c>(node: &NodeInfo, mut constraints: impl Iterator<Item = &'c Spread>) -> bool {
    constraints.all(|c| node.labels.contains_key(&c.topology_key))
}

/// Matching pods per node. Terminating ones are as good as gone.
fn counts(constraint: &Spread, pod: &PodInfo, nodes: &Nodes) -> HashMap<NodeId, i64> {
    let mut counts = HashMap::new();
    for (node, other) in nodes.in_namespace(&pod.key.namespace, |labels| constraint.counts(labels))
    {
        if node.present && !other.terminating {
            *counts.entry(node.id).or_default() += 1;
        }
    }
    counts
}

/// A hard constraint with the number of matching pods in each domain.
struct Domains<'a> {
    constraint: &'a Spread,
    counts: HashMap<&'a str, i64>,
    /// Of the emptiest domain; 0 as long as there are fewer domains than wanted.
    lowest: i64,
    /// The pod itself, where the constraint counts it.
    own: i64,
}

impl<'a> Domains<'a> {
    /// `nominated` is a node and a number of further pods to count there.
    fn new(
        constraint: &'a Spread,
        pod: &PodInfo,
        nodes: &'a Nodes,
        nominated: Option<(NodeId, i64)>,
    ) -> Self {
        let hard = || pod.rules.spread.iter().filter(|c| c.hard);
        let eligible = |id: NodeId| {
            nodes.at(id).filter(|n| has_all(&n.info, hard()) && included(constraint, &n.info, pod))
        };
        // Only the domains that have pods.
        let mut domains: HashMap<&str, i64> = HashMap::new();
        for (id, count) in counts(constraint, pod, nodes).into_iter().chain(nominated) {
            if let Some(domain) = eligible(id).and_then(|n| n.topology(&constraint.topology_key)) {
                *domains.entry(domain).or_default() += count;
            }
        }
        let is_empty = |(domain, ids): (&String, &Vec<NodeId>)| {
            !domains.contains_key(&**domain) && ids.iter().any(|id| eligible(*id).is_some())
        };
        let enough = domains.len() as i64 >= constraint.min_domains
            && !nodes.domains(&constraint.topology_key).iter().any(is_empty);
        let lowest = if enough { domains.values().copied().min().unwrap_or(0) } else { 0 };
        let own = i64::from(constraint.counts(&pod.labels));
        Self { constraint, counts: domains, lowest, own }
    }

    fn judge(&self, node: &NodeState) -> Verdict {
        let Some(domain) = node.topology(&self.constraint.topology_key) else {
            return Verdict::unresolvable(REASON_LABEL);
        };
        let there = self.counts.get(domain).copied().unwrap_or(0);
        if there + self.own - self.lowest > self.constraint.max_skew {
            return Verdict::unschedulable(REASON);
        }
        Verdict::Fits
    }

    /// The pod must fit whether or not the pods that are nominated to the node arrive.
    fn judge_with_nominated(&self, node: &NodeState, pod: &PodInfo, nodes: &'a Nodes) -> Verdict {
        let verdict = self.judge(node);
        let counted = node.nominated_before(pod).filter(|other| {
            other.key.namespace == pod.key.namespace && self.constraint.counts(&other.labels)
        });
        let nominated = counted.count() as i64;
        if nominated == 0 || verdict != Verdict::Fits {
            return verdict;
        }
        Self::new(self.constraint, pod, nodes, Some((node.id, nominated))).judge(node)
    }
}

impl Filter for PodTopologySpread {
    fn prepare<'a>(&'a self, pod: &'a PodInfo, nodes: &'a Nodes) -> Option<NodeFilter<'a>> {
        let hard = pod.rules.spread.iter().filter(|c| c.hard);
        let domains: Vec<Domains<'a>> = hard.map(|c| Domains::new(c, pod, nodes, None)).collect();
        if domains.is_empty() {
            return None;
        }
        Some(Box::new(move |node| {
            let verdicts = domains.iter().map(|d| d.judge_with_nominated(node, pod, nodes));
            verdicts.into_iter().find(|v| *v != Verdict::Fits).unwrap_or(Verdict::Fits)
        }))
    }

    fn may_help(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool {
        match event {
            ClusterEvent::PodPlaced(other) | ClusterEvent::PodRemoved(other) => {
                let counted = |c: &Spread| c.hard && c.counts(&other.labels);
                other.key.namespace == pod.key.namespace && pod.rules.spread.iter().any(counted)
            }
            _ => event.changes_topology(),
        }
    }
}

/// A soft constraint with what scoring needs of it.
struct Soft<'a> {
    topology_key: &'a str,
    max_skew: i64,
    per_node: HashMap<NodeId, i64>,
    /// Empty for the host topology, where `per_node` says it.
    per_domain: HashMap<&'a str, i64>,
    weight: f64,
}

impl<'a> Soft<'a> {
    fn new(
        topology_key: &'a str,
        max_skew: i64,
        per_node: HashMap<NodeId, i64>,
        feasible: &[&'a NodeState],
        nodes: &'a Nodes,
    ) -> Self {
        let mut per_domain = HashMap::new();
        if topology_key != HOST {
            let domains = feasible.iter().filter_map(|node| node.topology(topology_key));
            per_domain.extend(domains.map(|domain| (domain, 0)));
            for (id, count) in &per_node {
                let domain = nodes.at(*id).and_then(|node| node.topology(topology_key));
                if let Some(total) = domain.and_then(|domain| per_domain.get_mut(domain)) {
                    *total += count;
                }
            }
        }
        let size = if topology_key == HOST { feasible.len() } else { per_domain.len() };
        Self { topology_key, max_skew, per_node, per_domain, weight: weight(size) }
    }

    fn score(&self, node: &NodeState) -> f64 {
        let Some(domain) = node.topology(self.topology_key) else { return 0.0 };
        let count = if self.topology_key == HOST {
            self.per_node.get(&node.id)
        } else {
            self.per_domain.get(domain)
        };
        penalty(count.copied().unwrap_or(0) as f64, self.weight, self.max_skew)
    }
}

/// Topologies of many domains would otherwise count for little.
fn weight(domains: usize) -> f64 {
    (domains as f64 + 2.0).ln()
}

/// The skew that is allowed damps small differences.
fn penalty(pods: f64, weight: f64, max_skew: i64) -> f64 {
    pods * weight + (max_skew - 1) as f64
}

/// Upstream's default: hosts may differ by 3 pods, zones by 5. A controller's counts are kept
/// up to date, so the cost does not depend on the number of replicas.
fn default_score<'a>(
    pod: &PodInfo,
    nodes: &'a Nodes,
    feasible: &[&NodeState],
) -> Option<NodeScore<'a>> {
    let replicas = match &pod.controller {
        Some(controller) => Cow::Borrowed(nodes.of_controller(controller)?),
        None => Cow::Owned(nodes.behind_services_of(pod)?),
    };
    let mut zones = BTreeSet::new();
    zones.extend(feasible.iter().filter_map(|node| node.zone.as_deref()));
    let (zone_weight, host_weight) = (weight(zones.len()), weight(feasible.len()));
    let score = move |node: &NodeState| {
        let pods = |count: Option<&u32>| f64::from(count.copied().unwrap_or(0));
        let mut sum = 0.0;
        if let Some(zone) = &node.zone {
            sum += penalty(pods(replicas.per_zone.get(zone)), zone_weight, 5);
        }
        if node.has_hostname {
            sum += penalty(pods(replicas.per_node.get(&node.id)), host_weight, 3);
        }
        Some(sum.round() as i64)
    };
    Some(NodeScore { score: Box::new(score), normalize: Normalize::Spread })
}

impl Score for PodTopologySpread {
    fn prepare<'a>(
        &'a self,
        pod: &'a PodInfo,
        nodes: &'a Nodes,
        feasible: &[&NodeState],
    ) -> Option<NodeScore<'a>> {
        if pod.rules.spread.is_empty() {
            return default_score(pod, nodes, feasible);
        }
        // The list is the caller's, its nodes are the table's.
        let feasible: Vec<&'a NodeState> =
            feasible.iter().filter_map(|node| nodes.at(node.id)).collect();
        let wanted: Vec<&'a Spread> = pod.rules.spread.iter().filter(|c| !c.hard).collect();
        let has_labels = move |node: &NodeInfo| has_all(node, wanted.iter().copied());
        let labelled: Vec<&NodeState> =
            feasible.into_iter().filter(|node| has_labels(&node.info)).collect();
        let constraints = pod.rules.spread.iter().filter(|c| !c.hard);
        let soft = constraints.map(|c| {
            let mut per_node = counts(c, pod, nodes);
            per_node.retain(|id, _| {
                let node = nodes.at(*id);
                node.is_some_and(|n| has_labels(&n.info) && included(c, &n.info, pod))
            });
            Soft::new(&c.topology_key, c.max_skew, per_node, &labelled, nodes)
        });
        let soft: Vec<Soft<'a>> = soft.collect();
        if soft.is_empty() {
            return None;
        }
        let score = move |node: &NodeState| {
            let sum: f64 = soft.iter().map(|c| c.score(node)).sum();
            has_labels(&node.info).then_some(sum.round() as i64)
        };
        Some(NodeScore { score: Box::new(score), normalize: Normalize::Spread })
    }
}
