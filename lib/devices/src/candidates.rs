//! The devices that one option of a request could get, if no other request took any.

use skiff_cel::Program;
use skiff_proto::Quantity;
use skiff_proto::model::device::{Device, DeviceClass, DeviceOption, DeviceRequest};
use skiff_proto::placement::tolerates;

use crate::budget::Budget;
use crate::capacity;
use crate::failure::Failure;
use crate::pool::{Node, Offer, Pool};
use crate::usage::{DeviceUse, PoolUse};

/// A pool with what is left of it.
pub(crate) struct Stock<'a> {
    pub pool: &'a Pool,
    usage: Option<&'a PoolUse>,
    /// What the devices in use leave of each counter.
    pub free_counters: Vec<i128>,
}

impl<'a> Stock<'a> {
    pub fn new(pool: &'a Pool, usage: Option<&'a PoolUse>) -> Self {
        let mut stock = Self { pool, usage, free_counters: pool.contents().counters.clone() };
        for offer in pool.contents().offers.iter().filter(|offer| !offer.consumes.is_empty()) {
            if stock.use_of(offer).is_some() {
                for (counter, amount) in &offer.consumes {
                    stock.free_counters[*counter] -= amount;
                }
            }
        }
        stock
    }

    fn use_of(&self, offer: &Offer) -> Option<&'a DeviceUse> {
        self.usage?.get(&offer.device().name)
    }
}

/// A device that matches a request.
#[derive(Clone)]
pub(crate) struct Candidate<'a> {
    /// The position of its pool among the stocks.
    pub stock: usize,
    pub pool: &'a Pool,
    pub offer: &'a Offer,
    /// `None` if no claim has the device or a share of it.
    pub current: Option<&'a DeviceUse>,
    /// What the request takes of each capacity.
    pub amounts: Vec<Quantity>,
}

impl Candidate<'_> {
    pub fn is_same(&self, other: &Self) -> bool {
        std::ptr::eq(self.offer, other.offer)
    }

    /// True if the device has capacity for the request besides these further shares.
    pub fn has_capacity<'b>(&self, others: impl Iterator<Item = &'b Self> + Clone) -> bool
    where
        Self: 'b,
    {
        self.offer.device().capacity.iter().enumerate().all(|(index, (name, capacity))| {
            let consumed = self.current.and_then(|current| current.consumed.get(name));
            let further: i128 = others.clone().map(|other| other.amounts[index].nanos()).sum();
            consumed.copied().unwrap_or(0) + further + self.amounts[index].nanos()
                <= capacity.value.nanos()
        })
    }

    /// The counters that allocating the device takes. Those of a device in use are taken already.
    pub fn new_counters(&self) -> &[(usize, i128)] {
        if self.current.is_some() { &[] } else { &self.offer.consumes }
    }
}

/// One option of a request, with its class and the selectors of both.
pub(crate) struct Wish<'a> {
    pub request: &'a DeviceRequest,
    pub option: &'a DeviceOption,
    pub class: &'a DeviceClass,
    pub selectors: Vec<Program>,
}

/// The result of [`Wish::candidates`].
#[derive(Default)]
pub(crate) struct Found<'a> {
    pub candidates: Vec<Candidate<'a>>,
    /// The first reason why a device that might have matched was left out.
    pub obstacle: Option<Failure>,
}

impl<'a> Wish<'a> {
    pub fn wants_all(&self) -> bool {
        self.option.allocation_mode == "All"
    }

    /// True if the name in a constraint or a configuration refers to this option.
    pub fn has_name(&self, name: &str) -> bool {
        match name.split_once('/') {
            Some((request, option)) => request == self.request.name && option == self.option.name,
            None => name == self.request.name,
        }
    }

    pub fn is_kept_off(&self, device: &Device) -> bool {
        let mut taints = device
            .taints
            .iter()
            .filter(|taint| matches!(&*taint.effect, "NoSchedule" | "NoExecute"));
        taints.any(|taint| !tolerates(&self.option.tolerations, taint))
    }

    /// True if the claims that are allocated leave enough of the device.
    pub fn is_free(&self, candidate: &Candidate<'_>, stock: &Stock<'_>) -> bool {
        let has_room = match candidate.current {
            None => true,
            Some(current) => {
                current.exclusive == 0
                    && candidate.offer.device().allow_multiple_allocations
                    && candidate.has_capacity([].iter())
            }
        };
        let mut counters = candidate.new_counters().iter();
        self.option.admin_access
            || has_room
                && counters.all(|(counter, amount)| *amount <= stock.free_counters[*counter])
    }

    /// The device as a candidate, whether or not it is free. `None` if it does not match.
    pub fn examine(
        &self,
        stocks: &[Stock<'a>],
        stock: usize,
        position: usize,
        budget: &mut Budget,
    ) -> Result<Option<Candidate<'a>>, Failure> {
        let pool = stocks[stock].pool;
        let offer = &pool.contents().offers[position];
        let device = offer.device();
        for selector in &self.selectors {
            let outcome =
                pool.contents().outcomes.get(selector, &pool.id.driver, position, device, budget);
            let matches = outcome.ok_or(Failure::CostlySelectors)?.map_err(|why| {
                Failure::SelectorFailed {
                    request: self.request.name_of(self.option),
                    device: format!("{}/{}", pool.id, device.name),
                    why: why.into(),
                }
            })?;
            if !matches {
                return Ok(None);
            }
        }
        let current = stocks[stock].use_of(offer);
        let amounts = capacity::amounts(self.option, device);
        Ok(amounts.map(|amounts| Candidate { stock, pool, offer, current, amounts }))
    }

    /// The free devices that match, in the order in which they are tried. For a request for all
    /// devices there are none unless all are free. Stops after `enough` devices without counters.
    pub fn candidates(
        &self,
        stocks: &[Stock<'a>],
        node: Node<'_>,
        enough: usize,
        budget: &mut Budget,
    ) -> Result<Found<'a>, Failure> {
        let mut found = Found::default();
        let mut independent = 0;
        for (index, stock) in stocks.iter().enumerate() {
            let contents = stock.pool.contents();
            let offers =
                contents.offers.iter().enumerate().filter(|(_, offer)| offer.reaches(node));
            for (position, offer) in offers {
                if let Some(problem) = &contents.problem {
                    found.obstacle.get_or_insert_with(|| problem.clone());
                    break;
                }
                let is_taken = stock.use_of(offer).is_some_and(|current| current.exclusive > 0);
                if is_taken && !self.option.admin_access && !self.wants_all() {
                    continue;
                }
                let candidate = match self.examine(stocks, index, position, budget) {
                    Ok(Some(candidate)) => candidate,
                    Ok(None) => continue,
                    Err(failure @ Failure::SelectorFailed { .. }) if !self.wants_all() => {
                        found.obstacle =
                            found.obstacle.filter(Failure::ends_attempt).or(Some(failure));
                        continue;
                    }
                    Err(failure) => return Err(failure),
                };
                if self.is_free(&candidate, stock) && !self.is_kept_off(offer.device()) {
                    independent += usize::from(offer.consumes.is_empty());
                    found.candidates.push(candidate);
                } else if self.wants_all() {
                    return Ok(Found::default());
                }
                if independent >= enough && !self.wants_all() {
                    return Ok(found);
                }
            }
        }
        if self.wants_all() && found.obstacle.is_some() {
            found.candidates.clear();
        }
        Ok(found)
    }
}
