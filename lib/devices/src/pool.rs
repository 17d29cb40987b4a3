//! ResourceSlices, grouped into pools and indexed by node.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use skiff_proto::Labels;
use skiff_proto::model::NodeSelector;
use skiff_proto::model::device::{Device, ResourceSlice};
use skiff_proto::placement::NodeTerm;

use crate::failure::Failure;
use crate::selectors::Outcomes;

#[derive(Debug, Clone, Copy)]
pub struct Node<'a> {
    pub name: &'a str,
    pub labels: &'a Labels,
}

/// True if a node can use the devices of an allocation with this selector.
pub fn is_available_on(selector: Option<&NodeSelector>, node: Node<'_>) -> bool {
    selector.is_none_or(|selector| {
        let mut terms = selector.node_selector_terms.iter();
        terms.any(|term| NodeTerm::compile(term).matches(node.name, node.labels))
    })
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PoolId {
    pub driver: String,
    pub name: String,
}

impl PoolId {
    fn of(slice: &ResourceSlice) -> Self {
        Self { driver: slice.spec.driver.clone(), name: slice.spec.pool.name.clone() }
    }
}

impl fmt::Display for PoolId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.driver, self.name)
    }
}

/// A device of a pool.
#[derive(Debug)]
pub(crate) struct Offer {
    slice: Arc<ResourceSlice>,
    index: usize,
    terms: Option<Vec<NodeTerm>>,
    /// The positions of its counters in the pool, with the amounts in billionths.
    pub consumes: Vec<(usize, i128)>,
}

impl Offer {
    pub fn device(&self) -> &Device {
        &self.slice.spec.devices[self.index]
    }

    /// Empty unless only one node has the device.
    pub fn node_name(&self) -> &str {
        let of_slice = &self.slice.spec.node_name;
        if of_slice.is_empty() { &self.device().node_name } else { of_slice }
    }

    pub fn node_selector(&self) -> Option<&NodeSelector> {
        self.slice.spec.node_selector.as_ref().or(self.device().node_selector.as_ref())
    }

    pub fn reaches(&self, node: Node<'_>) -> bool {
        match (&self.terms, self.node_name()) {
            (Some(terms), _) => terms.iter().any(|term| term.matches(node.name, node.labels)),
            (None, "") => self.slice.spec.all_nodes || self.device().all_nodes,
            (None, name) => name == node.name,
        }
    }
}

/// What the slices of a pool's newest generation offer.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub offers: Vec<Offer>,
    /// The size of each counter, in billionths.
    pub counters: Vec<i128>,
    /// Why none of the devices may be allocated.
    pub problem: Option<Failure>,
    pub has_binding_conditions: bool,
    pub outcomes: Outcomes,
}

#[derive(Debug)]
pub(crate) struct Pool {
    pub id: PoolId,
    slices: BTreeMap<String, Arc<ResourceSlice>>,
    /// Built on first use, because a driver changes many slices in a row.
    contents: OnceLock<Contents>,
}

impl Pool {
    pub fn contents(&self) -> &Contents {
        self.contents.get_or_init(|| self.read())
    }

    fn read(&self) -> Contents {
        let newest = self.slices.values().map(|slice| slice.spec.pool.generation).max();
        let slices: Vec<_> = self
            .slices
            .values()
            .filter(|slice| Some(slice.spec.pool.generation) == newest)
            .collect();
        let mut contents = Contents::default();
        let mut problems = Vec::new();
        let mut positions = HashMap::new();
        let mut set_names = HashSet::new();
        for set in slices.iter().flat_map(|slice| &slice.spec.shared_counters) {
            if !set_names.insert(&set.name) {
                problems.push(format!("two counter sets named {}", set.name));
            }
            for (name, counter) in &set.counters {
                positions.insert((&set.name, name), contents.counters.len());
                contents.counters.push(counter.value.nanos());
            }
        }
        let mut device_names = HashSet::new();
        for slice in &slices {
            for (index, device) in slice.spec.devices.iter().enumerate() {
                if !device_names.insert(&device.name) {
                    problems.push(format!("two devices named {}", device.name));
                }
                let mut offer =
                    Offer { slice: Arc::clone(slice), index, terms: None, consumes: Vec::new() };
                offer.terms = offer.node_selector().map(|selector| {
                    selector.node_selector_terms.iter().map(NodeTerm::compile).collect()
                });
                for used in &device.consumes_counters {
                    for (name, counter) in &used.counters {
                        match positions.get(&(&used.counter_set, name)) {
                            Some(position) => {
                                offer.consumes.push((*position, counter.value.nanos()))
                            }
                            None => problems
                                .push(format!("no counter {name} in the set {}", used.counter_set)),
                        }
                    }
                }
                contents.has_binding_conditions |= !device.binding_conditions.is_empty();
                contents.offers.push(offer);
            }
        }
        let pool = self.id.to_string();
        contents.problem = if slices
            .iter()
            .any(|slice| slice.spec.pool.resource_slice_count > slices.len() as i64)
        {
            Some(Failure::IncompletePool(pool))
        } else {
            problems.into_iter().next().map(|problem| Failure::InvalidPool { pool, problem })
        };
        contents
    }
}

#[derive(Debug, Default)]
pub(crate) struct Pools {
    pools: BTreeMap<PoolId, Pool>,
    slices: HashMap<String, Arc<ResourceSlice>>,
    /// How many slices of each pool name a node. The empty name has all other slices.
    by_node: HashMap<String, BTreeMap<PoolId, usize>>,
}

impl Pools {
    pub fn insert(&mut self, name: &str, slice: Arc<ResourceSlice>) {
        self.remove(name);
        let id = PoolId::of(&slice);
        let of_node = self.by_node.entry(slice.spec.node_name.clone()).or_default();
        *of_node.entry(id.clone()).or_default() += 1;
        let empty = || Pool { id: id.clone(), slices: BTreeMap::new(), contents: OnceLock::new() };
        let pool = self.pools.entry(id.clone()).or_insert_with(empty);
        pool.slices.insert(name.to_owned(), slice.clone());
        pool.contents.take();
        self.slices.insert(name.to_owned(), slice);
    }

    pub fn remove(&mut self, name: &str) {
        let Some(slice) = self.slices.remove(name) else { return };
        let id = PoolId::of(&slice);
        if let Some(pool) = self.pools.get_mut(&id) {
            pool.slices.remove(name);
            pool.contents.take();
            if pool.slices.is_empty() {
                self.pools.remove(&id);
            }
        }
        if let Some(of_node) = self.by_node.get_mut(&slice.spec.node_name) {
            of_node.entry(id).and_modify(|count| *count -= 1);
            of_node.retain(|_, count| *count > 0);
            if of_node.is_empty() {
                self.by_node.remove(&slice.spec.node_name);
            }
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &Pool> {
        self.pools.values()
    }

    /// The pools that may have devices for a node. Those that make a pod wait come last.
    pub fn near(&self, node: &str) -> Vec<&Pool> {
        let ids = [node, ""]
            .into_iter()
            .filter_map(|name| self.by_node.get(name))
            .flat_map(BTreeMap::keys);
        let mut pools: Vec<&Pool> = ids.filter_map(|id| self.pools.get(id)).collect();
        pools.sort_by_key(|pool| (pool.contents().has_binding_conditions, &pool.id));
        pools.dedup_by(|a, b| a.id == b.id);
        pools
    }

    /// The slices that name a node, by their names.
    pub fn local_slices(&self, node: &str) -> Vec<(String, Arc<ResourceSlice>)> {
        let pools = self.by_node.get(node).into_iter().flat_map(BTreeMap::keys);
        let slices = pools.filter_map(|id| self.pools.get(id)).flat_map(|pool| &pool.slices);
        let local = slices.filter(|(_, slice)| slice.spec.node_name == node);
        local.map(|(name, slice)| (name.clone(), slice.clone())).collect()
    }
}
