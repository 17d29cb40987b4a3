//! What the table of policies should have, and which elements a change of some pods adds and removes. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use skiff_proto::ObjectKey;

use super::builtin;
use super::cluster::Cluster;
use super::element::{Element, Index};
use super::rules::{Rules, TABLE};
use crate::model::settings::Family;

/// Elements in one line of a script.
const ELEMENTS_IN_LINE: usize = 500;

/// Rules and elements of one family.
pub struct Plan {
    node: String,
    pub rules: Rules,
    pods: HashMap<ObjectKey, Box<[Element]>>,
}

/// Elements that are not as they were.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub removed: Vec<Element>,
    pub added: Vec<Element>,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.added.is_empty()
    }
}

impl Plan {
    pub fn new(family: Family, node: &str, cluster: &Cluster) -> Plan {
        let mut plan = Plan {
            node: node.to_owned(),
            rules: Rules::new(family, cluster),
            pods: HashMap::new(),
        };
        plan.update(cluster, cluster.pods.keys().chain([&builtin::key()]));
        plan
    }

    /// Looks at some pods anew, those that are gone too.
    pub fn update<'a>(
        &mut self,
        cluster: &Cluster,
        pods: impl IntoIterator<Item = &'a ObjectKey>,
    ) -> Changes {
        let index = Index::new(&self.rules);
        let mut changes = Changes::default();
        for key in pods {
            let new = index.elements(cluster, &self.node, key);
            let old = match new.is_empty() {
                true => self.pods.remove(key),
                false => self.pods.insert(key.clone(), new.clone()),
            };
            let old = old.unwrap_or_default();
            let without = |some: &[Element], others: &[Element]| -> Vec<Element> {
                let fresh = some.iter().filter(|element| others.binary_search(element).is_err());
                fresh.cloned().collect()
            };
            changes.removed.extend(without(&old, &new));
            changes.added.extend(without(&new, &old));
        }
        changes
    }

    pub fn elements(&self) -> impl Iterator<Item = &Element> {
        self.pods.values().flat_map(|elements| elements.iter())
    }

    /// A script for `nft -f` that brings in everything as one transaction, whatever was there.
    pub fn script(&self) -> String {
        let mut by_set: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for element in self.elements() {
            by_set.entry(element.set()).or_default().insert(element.to_string());
        }
        let (ip, mut script) = (self.rules.family.nft(), self.rules.script());
        for (set, elements) in by_set {
            let elements: Vec<String> = elements.into_iter().collect();
            for run in elements.chunks(ELEMENTS_IN_LINE) {
                script += &format!("add element {ip} {TABLE} {set} {{ {} }}\n", run.join(", "));
            }
        }
        script
    }
}
