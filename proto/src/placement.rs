//! What draws pods to nodes and keeps them away: node selector terms, taints and tolerations.
//! Compiled once, matched often.

use std::cmp::Ordering;

use crate::model::{NodeSelectorRequirement, NodeSelectorTerm, Taint, Toleration};
use crate::selector::{Labels, Requirement};

/// One `nodeSelectorTerm`: all requirements must hold. An empty term matches no node.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeTerm {
    labels: Vec<Requirement>,
    fields: Vec<Requirement>,
}

/// An operator or a number that cannot be read matches nothing. Validation rejects these.
fn requirement(r: &NodeSelectorRequirement) -> Requirement {
    let compares =
        |order| Some(Requirement::Compares(r.key.clone(), order, r.values.first()?.parse().ok()?));
    let compiled = match r.operator.as_str() {
        "Gt" => compares(Ordering::Greater),
        "Lt" => compares(Ordering::Less),
        operator => Requirement::new(&r.key, operator, &r.values),
    };
    compiled.unwrap_or(Requirement::In(String::new(), Vec::new()))
}

impl NodeTerm {
    pub fn compile(term: &NodeSelectorTerm) -> Self {
        let compile = |list: &[_]| list.iter().map(requirement).collect();
        Self { labels: compile(&term.match_expressions), fields: compile(&term.match_fields) }
    }

    pub fn matches(&self, node: &str, labels: &Labels) -> bool {
        let label = |key: &str| labels.get(key).map(String::as_str);
        let field = |key: &str| (key == "metadata.name").then_some(node);
        (!self.labels.is_empty() || !self.fields.is_empty())
            && self.labels.iter().all(|r| r.holds(label))
            && self.fields.iter().all(|r| r.holds(field))
    }

    /// The only nodes this term can match, if it names them.
    pub fn node_names(&self) -> Option<&[String]> {
        self.fields.iter().find_map(|r| match r {
            Requirement::In(key, names) if key == "metadata.name" => Some(names.as_slice()),
            _ => None,
        })
    }
}

/// Whether a toleration covers a taint, as the API documents it: an empty key with
/// `Exists` covers every taint, an empty effect every effect.
pub fn tolerates(tolerations: &[Toleration], taint: &Taint) -> bool {
    tolerations.iter().any(|t| {
        (t.effect.is_empty() || t.effect == taint.effect)
            && (t.key.is_empty() || t.key == taint.key)
            && match t.operator.as_str() {
                "Exists" => true,
                "" | "Equal" => t.key == taint.key && t.value == taint.value,
                _ => false,
            }
    })
}
