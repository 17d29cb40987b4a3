//! The cluster's devices, and which of them are allocated.

use std::collections::BTreeMap;
use std::sync::Arc;

use skiff_proto::device_claims::{MAX_DEVICES, class_of_resource};
use skiff_proto::model::device::{
    Allocation, DeviceClaim, DeviceClass, DeviceOption, DeviceRequest, ResourceSlice,
};

use crate::budget::Budget;
use crate::candidates::{Stock, Wish};
use crate::failure::Failure;
use crate::pool::{Node, Pool, Pools};
use crate::result::Selection;
use crate::search::{Choice, Request, Search};
use crate::selectors::Programs;
use crate::usage::Usage;

/// Bounds the depth of the search.
const MAX_REQUESTS_PER_POD: usize = 256;

#[derive(Debug, Default)]
pub struct Inventory {
    classes: BTreeMap<String, Arc<DeviceClass>>,
    pools: Pools,
    usage: Usage,
    programs: Programs,
}

/// A device that matches a request, on whatever node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Match {
    pub driver: String,
    pub pool: String,
    pub device: String,
    /// It has a taint that the request does not tolerate.
    pub is_tainted: bool,
    pub is_free: bool,
    /// Why its pool cannot be used.
    pub pool_problem: Option<Failure>,
}

impl Inventory {
    pub fn set_class(&mut self, name: &str, class: Option<Arc<DeviceClass>>) {
        match class {
            Some(class) => self.classes.insert(name.to_owned(), class),
            None => self.classes.remove(name),
        };
    }

    pub fn set_slice(&mut self, name: &str, slice: Option<Arc<ResourceSlice>>) {
        match slice {
            Some(slice) => self.pools.insert(name, slice),
            None => self.pools.remove(name),
        }
    }

    /// Counts the devices of an allocation as used.
    pub fn add_allocation(&mut self, allocation: &Allocation) {
        self.usage.count(allocation, 1);
    }

    /// Undoes one `add_allocation`.
    pub fn remove_allocation(&mut self, allocation: &Allocation) {
        self.usage.count(allocation, -1);
    }

    /// Replaces the devices of a node with unused copies of another node's.
    pub fn copy_node(&mut self, model: &str, node: &str) {
        let originals = self.pools.local_slices(model);
        for (name, _) in self.pools.local_slices(node) {
            self.pools.remove(&name);
        }
        for (name, original) in originals {
            let mut slice = ResourceSlice::clone(&original);
            node.clone_into(&mut slice.spec.node_name);
            slice.spec.pool.name = format!("{} of {node}", slice.spec.pool.name);
            self.pools.insert(&format!("{name} of {node}"), Arc::new(slice));
        }
    }

    /// The name of the class that provides an extended resource.
    pub fn class_of_resource(&self, resource: &str) -> Option<&str> {
        let class = class_of_resource(self.classes.values().map(Arc::as_ref), resource)?;
        Some(&class.metadata.name)
    }

    /// Finds what keeps a claim from every node.
    pub fn check(&self, claim: &DeviceClaim) -> Result<(), Failure> {
        let mut fewest = 0i64;
        for request in &claim.requests {
            for option in request.options() {
                self.class(request, option)?;
            }
            let counts = request.options().map(|option| option.count.max(1));
            fewest = fewest.saturating_add(counts.min().unwrap_or(0));
        }
        if fewest > MAX_DEVICES as i64 { Err(Failure::TooManyDevices) } else { Ok(()) }
    }

    /// Chooses free devices of a node for all the claims together.
    pub fn select<'a>(
        &'a self,
        node: Node<'a>,
        claims: &[&'a DeviceClaim],
        budget: &mut Budget,
    ) -> Result<Selection<'a>, Failure> {
        let request_count: usize = claims.iter().map(|claim| claim.requests.len()).sum();
        if request_count > MAX_REQUESTS_PER_POD {
            return Err(Failure::TooManyCombinations);
        }
        let stocks = self.stocks(self.pools.near(node.name));
        let mut requests: Vec<Request<'a>> = Vec::new();
        let mut obstacle: Option<Failure> = None;
        for (position, claim) in claims.iter().enumerate() {
            for request in &claim.requests {
                let mut choices = Vec::new();
                for option in request.options() {
                    let wish = self.wish(request, option)?;
                    let mut count = usize::try_from(option.count).unwrap_or(0).min(MAX_DEVICES + 1);
                    // A request that competes with no other takes the first free devices.
                    let is_alone = request_count == 1 && claim.constraints.is_empty();
                    let found = wish.candidates(
                        &stocks,
                        node,
                        if is_alone { count } else { usize::MAX },
                        budget,
                    )?;
                    if wish.wants_all() {
                        count = found.candidates.len();
                    }
                    let too_many = (count > MAX_DEVICES).then_some(Failure::TooManyDevices);
                    let obstacles = [obstacle, found.obstacle, too_many].into_iter().flatten();
                    obstacle = obstacles.min_by_key(|failure| !failure.ends_attempt());
                    let constraints = claim.constraints.iter().filter(|rule| {
                        rule.requests.is_empty()
                            || rule.requests.iter().any(|name| wish.has_name(name))
                    });
                    let constraints = constraints.collect();
                    choices.push(Choice {
                        claim: position,
                        wish,
                        count,
                        candidates: found.candidates,
                        constraints,
                    });
                }
                requests.push(choices);
            }
        }
        let steps = budget.steps_for_node();
        let mut search = Search::new(&requests, &stocks, steps);
        let picks = search.run();
        budget.spend_steps(steps - search.steps_left);
        match picks {
            Ok(picks) => Ok(Selection { node: node.name, requests, picks }),
            Err(failure) => Err(obstacle.unwrap_or(failure)),
        }
    }

    /// All devices that match an option of a request, to explain why it is not satisfied.
    pub fn matches(
        &self,
        request: &DeviceRequest,
        option: &DeviceOption,
    ) -> Result<Vec<Match>, Failure> {
        let wish = self.wish(request, option)?;
        let stocks = self.stocks(self.pools.all());
        let mut budget = Budget::default();
        budget.selector_cost *= 20;
        let mut matches = Vec::new();
        for (index, stock) in stocks.iter().enumerate() {
            let contents = stock.pool.contents();
            for position in 0..contents.offers.len() {
                let Some(candidate) = wish.examine(&stocks, index, position, &mut budget)? else {
                    continue;
                };
                let device = candidate.offer.device();
                matches.push(Match {
                    driver: stock.pool.id.driver.clone(),
                    pool: stock.pool.id.name.clone(),
                    device: device.name.clone(),
                    is_tainted: wish.is_kept_off(device),
                    is_free: wish.is_free(&candidate, stock),
                    pool_problem: contents.problem.clone(),
                });
            }
        }
        Ok(matches)
    }

    fn stocks<'a>(&'a self, pools: impl IntoIterator<Item = &'a Pool>) -> Vec<Stock<'a>> {
        pools.into_iter().map(|pool| Stock::new(pool, self.usage.of(&pool.id))).collect()
    }

    fn class(
        &self,
        request: &DeviceRequest,
        option: &DeviceOption,
    ) -> Result<&DeviceClass, Failure> {
        let name = &option.device_class_name;
        let missing = || Failure::NoClass { request: request.name_of(option), class: name.clone() };
        self.classes.get(name).map(Arc::as_ref).ok_or_else(missing)
    }

    fn wish<'a>(
        &'a self,
        request: &'a DeviceRequest,
        option: &'a DeviceOption,
    ) -> Result<Wish<'a>, Failure> {
        let class = self.class(request, option)?;
        let selectors = class.spec.selectors.iter().chain(&option.selectors);
        let selectors = selectors.map(|selector| self.programs.get(&selector.cel.expression));
        let selectors = selectors.collect::<Result<_, _>>().map_err(|why| {
            Failure::InvalidSelector { request: request.name_of(option), why: why.to_string() }
        })?;
        Ok(Wish { request, option, class, selectors })
    }
}
