//! Placement rules of a pod, compiled once when the pod is first seen: topology spread and pod
//! affinity. Matching then neither parses nor allocates.

use std::collections::BTreeMap;

use skiff_proto::model::PodAffinityTerm;
use skiff_proto::selector::Requirement as LabelRequirement;
use skiff_proto::{LabelSelector, Labels, Selector, model};

/// A topology spread constraint.
#[derive(Debug, Clone, PartialEq)]
pub struct Spread {
    pub max_skew: i64,
    pub topology_key: String,
    /// `DoNotSchedule`; otherwise it only scores.
    pub hard: bool,
    /// Which pods count; `None` counts none.
    pub selector: Option<Selector>,
    pub min_domains: i64,
    pub honor_affinity: bool,
    pub honor_taints: bool,
}

impl Spread {
    pub fn compile(c: &model::TopologySpreadConstraint, pod_labels: &Labels) -> Self {
        let mut selector = c.label_selector.as_ref().and_then(|s| s.compile().ok());
        if let Some(selector) = &mut selector {
            // A key that the pod does not carry is ignored, as the API documents it.
            for key in &c.match_label_keys {
                if let Some(value) = pod_labels.get(key) {
                    let same = LabelRequirement::In(key.clone(), vec![value.clone()]);
                    selector.requirements.push(same);
                }
            }
        }
        Self {
            max_skew: i64::from(c.max_skew),
            topology_key: c.topology_key.clone(),
            hard: c.when_unsatisfiable != "ScheduleAnyway",
            // Unlike in an affinity term, an empty selector counts no pod.
            selector: selector.filter(|selector| !selector.requirements.is_empty()),
            min_domains: i64::from(c.min_domains.unwrap_or(1)),
            honor_affinity: c.node_affinity_policy != "Ignore",
            honor_taints: c.node_taints_policy == "Honor",
        }
    }

    pub fn counts(&self, labels: &Labels) -> bool {
        self.selector.as_ref().is_some_and(|s| s.matches(labels))
    }
}

/// A pod affinity or anti-affinity term.
#[derive(Debug, Clone, PartialEq)]
pub struct PodTerm {
    pub topology_key: String,
    selector: Option<Selector>,
    namespaces: Vec<String>,
    namespace_selector: Option<Selector>,
}

/// Labels of the namespaces, which namespace selectors look at.
pub type Namespaces = BTreeMap<String, Labels>;

impl PodTerm {
    pub fn compile(term: &PodAffinityTerm, own_namespace: &str) -> Self {
        let compile = |s: &Option<LabelSelector>| s.as_ref().and_then(|s| s.compile().ok());
        let mut namespaces = term.namespaces.clone();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.push(own_namespace.to_owned());
        }
        Self {
            topology_key: term.topology_key.clone(),
            selector: compile(&term.label_selector),
            namespaces,
            namespace_selector: compile(&term.namespace_selector),
        }
    }

    pub fn matches(&self, namespace: &str, labels: &Labels, known: &Namespaces) -> bool {
        self.selector.as_ref().is_some_and(|s| s.matches(labels)) && self.covers(namespace, known)
    }

    fn covers(&self, namespace: &str, known: &Namespaces) -> bool {
        self.namespaces.iter().any(|n| n == namespace)
            || self.namespace_selector.as_ref().is_some_and(|selector| {
                selector.is_empty() || known.get(namespace).is_some_and(|l| selector.matches(l))
            })
    }

    /// The only namespaces whose pods this term can match; `None`: a selector decides.
    pub fn only_namespaces(&self) -> Option<&[String]> {
        self.namespace_selector.is_none().then_some(self.namespaces.as_slice())
    }
}
