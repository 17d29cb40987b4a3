//! Preemption: which pods of lower priority to remove so that a pod fits. The pod is then
//! nominated to the node and waits until they are gone.

use std::cmp::{Ordering, Reverse};
use std::sync::Arc;

use crate::budgets::Budgets;
use crate::framework::{Diagnosis, Framework, Verdict};
use crate::nodes::{NodeId, Nodes};
use crate::pod::PodInfo;

/// At least this many nodes are tried, and a tenth of a large cluster, as upstream.
const MIN_CANDIDATES: usize = 100;

const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
const NO_VICTIMS: &str = "No preemption victims found for incoming pod";

/// Room to be made on a node.
#[derive(Debug, Clone, PartialEq)]
pub struct Preemption {
    pub node: Arc<str>,
    /// Highest priority first.
    pub victims: Vec<Arc<PodInfo>>,
    /// How many of the victims go against a disruption budget.
    pub violations: usize,
    /// Pods of lower priority that lose their nomination to the node.
    pub displaced: Vec<Arc<PodInfo>>,
}

/// Why nothing is preempted.
#[derive(Debug, PartialEq)]
pub enum NoPreemption {
    /// The pod may not preempt now, and keeps its nomination.
    NotEligible(&'static str),
    /// No node would have room, so the pod loses its nomination.
    NoCandidate(Diagnosis),
}

impl NoPreemption {
    pub fn message(&self) -> String {
        match self {
            Self::NotEligible(why) => format!("not eligible due to {why}."),
            Self::NoCandidate(diagnosis) => diagnosis.message(),
        }
    }
}

/// `resolvable` are the nodes where fewer pods may help. The failure says why none will do.
/// `nodes` is left as it was found.
pub fn preempt(
    framework: &Framework,
    nodes: &mut Nodes,
    budgets: &Budgets,
    pod: &PodInfo,
    resolvable: &[NodeId],
) -> Result<Preemption, NoPreemption> {
    eligible(nodes, pod, resolvable)?;
    let mut diagnosis = Diagnosis::new(nodes.len());
    diagnosis.count(NOT_HELPFUL, nodes.len() - resolvable.len());
    if !nodes.has_pod_below(pod.priority) {
        diagnosis.count(NO_VICTIMS, resolvable.len());
        return Err(NoPreemption::NoCandidate(diagnosis));
    }
    let wanted = (nodes.len() / 10).max(MIN_CANDIDATES);
    let mut candidates = Vec::new();
    let mut one_keeps_budgets = false;
    for id in resolvable {
        match victims_on(framework, nodes, budgets, pod, *id) {
            Ok(candidate) => {
                one_keeps_budgets |= candidate.violations == 0;
                candidates.push(candidate);
            }
            Err(Verdict::Unschedulable(reasons) | Verdict::Unresolvable(reasons)) => {
                reasons.into_iter().for_each(|reason| diagnosis.count(reason, 1));
            }
            Err(Verdict::Error(reason)) => diagnosis.count(reason, 1),
            Err(Verdict::Fits) => {}
        }
        if one_keeps_budgets && candidates.len() >= wanted {
            break;
        }
    }
    candidates.into_iter().min_by_key(cost).ok_or(NoPreemption::NoCandidate(diagnosis))
}

fn eligible(nodes: &Nodes, pod: &PodInfo, resolvable: &[NodeId]) -> Result<(), NoPreemption> {
    if pod.never_preempts {
        return Err(NoPreemption::NotEligible("preemptionPolicy=Never"));
    }
    let nominated = nodes.get(&pod.nominated_node).filter(|node| resolvable.contains(&node.id));
    let leaving = |other: &Arc<PodInfo>| other.preempted && other.priority < pod.priority;
    if nominated.is_some_and(|node| node.pods.values().any(leaving)) {
        return Err(NoPreemption::NotEligible("a terminating pod on the nominated node"));
    }
    Ok(())
}

/// Upstream's order: the fewest violations of budgets, then the mildest highest victim, then the
/// smallest sum of priorities, then the fewest victims, then those that began last.
fn cost(candidate: &Preemption) -> (usize, i32, i64, usize, Reverse<Option<StartOrder>>) {
    let victims = &candidate.victims;
    let highest = victims.iter().map(|v| v.priority).max().unwrap_or(i32::MIN);
    // Moved up so that a few very low priorities do not outweigh their number.
    let sum = victims.iter().map(|v| i64::from(v.priority) + i64::from(i32::MAX) + 1).sum();
    let began = victims.iter().filter(|v| v.priority == highest).map(|v| start_order(v));
    (candidate.violations, highest, sum, victims.len(), Reverse(began.min()))
}

/// Takes all lower pods away in thought, sees whether the pod fits, and gives back as many
/// as will fit beside it: first those that a budget protects, and in each group the most
/// important first.
fn victims_on(
    framework: &Framework,
    nodes: &mut Nodes,
    budgets: &Budgets,
    pod: &PodInfo,
    id: NodeId,
) -> Result<Preemption, Verdict> {
    let Some(state) = nodes.at(id) else {
        return Err(Verdict::unresolvable(NOT_HELPFUL));
    };
    let node = state.info.name.clone();
    let displaced = state.nominated.iter().filter(|other| other.priority < pod.priority);
    let displaced = displaced.cloned().collect();
    let lower = state.pods.values().filter(|other| other.priority < pod.priority);
    let mut lower: Vec<Arc<PodInfo>> = lower.cloned().collect();
    if lower.is_empty() {
        return Err(Verdict::unresolvable(NO_VICTIMS));
    }
    lower.sort_by(more_important_first);
    let without = WithoutPods::take(nodes, node.clone(), lower);
    let verdict = judge(framework, without.nodes, pod, id);
    let (mut victims, mut violations) = (Vec::new(), 0);
    if verdict == Verdict::Fits {
        let mut order: Vec<_> =
            without.pods.iter().zip(budgets.violations(&without.pods)).collect();
        order.sort_by_key(|(_, violates)| !violates);
        for (other, violates) in order {
            without.nodes.place(other, &node);
            if judge(framework, without.nodes, pod, id) != Verdict::Fits {
                without.nodes.take_away(&other.uid);
                victims.push(other.clone());
                violations += usize::from(violates);
            }
        }
    }
    drop(without);
    victims.sort_by(more_important_first);
    match verdict {
        Verdict::Fits => Ok(Preemption { node, victims, violations, displaced }),
        refused => Err(refused),
    }
}

fn more_important_first(a: &Arc<PodInfo>, b: &Arc<PodInfo>) -> Ordering {
    b.priority.cmp(&a.priority).then(start_order(a).cmp(&start_order(b))).then(a.uid.cmp(&b.uid))
}

type StartOrder = (bool, Option<skiff_proto::Timestamp>);

/// A pod that has not started is the newest.
fn start_order(pod: &PodInfo) -> StartOrder {
    (pod.started.is_none(), pod.started)
}

/// Pods taken off a node in thought. They come back in the end, even if the thought panics.
struct WithoutPods<'a> {
    nodes: &'a mut Nodes,
    node: Arc<str>,
    pods: Vec<Arc<PodInfo>>,
}

impl<'a> WithoutPods<'a> {
    fn take(nodes: &'a mut Nodes, node: Arc<str>, pods: Vec<Arc<PodInfo>>) -> Self {
        for pod in &pods {
            nodes.take_away(&pod.uid);
        }
        Self { nodes, node, pods }
    }
}

impl Drop for WithoutPods<'_> {
    fn drop(&mut self) {
        for pod in &self.pods {
            self.nodes.place(pod, &self.node);
        }
    }
}

fn judge(framework: &Framework, nodes: &Nodes, pod: &PodInfo, id: NodeId) -> Verdict {
    nodes.at(id).map_or(Verdict::Unresolvable(Vec::new()), |node| framework.judge(pod, nodes, node))
}

#[cfg(test)]
mod tests {
    use skiff_client::testing::random::{Random, check_order, check_seeds};
    use skiff_proto::Timestamp;

    use super::*;

    fn any(random: &mut Random, uid: u64) -> Arc<PodInfo> {
        let mut pod = PodInfo::from_pod(&skiff_proto::model::Pod::default());
        pod.uid = format!("uid-{uid}").as_str().into();
        pod.priority = *random.pick(&[i32::MIN, -1, 0, 0, 5, i32::MAX]);
        pod.started =
            random.pick(&[None, Some(1000), Some(1000), Some(2000)]).and_then(Timestamp::from_unix);
        pod.into()
    }

    #[test]
    fn the_orders_are_total() {
        check_seeds(|random| {
            let pods: Vec<Arc<PodInfo>> = (0..3).map(|n| any(random, n)).collect();
            check_order(&pods, more_important_first);
            let sets: Vec<Preemption> = (0..3)
                .map(|_| {
                    let count = random.below(4);
                    let victims = (0..count).map(|n| any(random, n)).collect();
                    let violations = random.below(2) as usize;
                    Preemption { node: "n".into(), victims, violations, displaced: Vec::new() }
                })
                .collect();
            check_order(&sets, |a, b| cost(a).cmp(&cost(b)));
        });
    }
}
