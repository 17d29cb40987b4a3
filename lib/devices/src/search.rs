//! Searches for a combination of candidates that satisfies all requests, by backtracking.
//!
//! The result is the first in the order of the requests, their options and the devices. After each
//! pick, the search checks that the later requests can still be satisfied one by one.

use std::collections::HashSet;

use skiff_proto::device_claims::MAX_DEVICES;
use skiff_proto::model::device::{DeviceAttribute, DeviceConstraint};

use crate::candidates::{Candidate, Stock, Wish};
use crate::failure::Failure;

/// One option of a request.
pub(crate) struct Choice<'a> {
    /// The position of its claim.
    pub claim: usize,
    pub wish: Wish<'a>,
    pub count: usize,
    pub candidates: Vec<Candidate<'a>>,
    pub constraints: Vec<&'a DeviceConstraint>,
}

/// The options of one request, the most wanted first.
pub(crate) type Request<'a> = Vec<Choice<'a>>;

/// A device for a request, by the positions of the request, its choice and the candidate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pick {
    pub request: usize,
    pub choice: usize,
    pub candidate: usize,
}

pub(crate) struct Search<'s, 'a> {
    requests: &'s [Request<'a>],
    stocks: &'s [Stock<'a>],
    picks: Vec<Pick>,
    pub steps_left: u64,
}

impl<'s, 'a> Search<'s, 'a> {
    pub fn new(requests: &'s [Request<'a>], stocks: &'s [Stock<'a>], steps: u64) -> Self {
        Self { requests, stocks, picks: Vec::new(), steps_left: steps }
    }

    pub fn run(&mut self) -> Result<Vec<Pick>, Failure> {
        if self.has_enough_devices() && self.are_possible(1)? && self.satisfy(0)? {
            Ok(std::mem::take(&mut self.picks))
        } else {
            Err(Failure::NoDevices)
        }
    }

    /// False if the requests that cannot share a device need more than they have together.
    fn has_enough_devices(&self) -> bool {
        let can_share = |choice: &Choice<'_>| {
            choice.wish.option.admin_access
                || choice.candidates.iter().any(|one| one.offer.device().allow_multiple_allocations)
        };
        let exclusive = self.requests.iter().filter(|request| !request.iter().any(can_share));
        let fewest = |request: &Request<'_>| request.iter().map(|choice| choice.count).min();
        let needed: usize = exclusive.clone().filter_map(fewest).sum();
        let candidates = exclusive.flatten().flat_map(|choice| &choice.candidates);
        self.requests.len() < 2
            || candidates.map(|one| std::ptr::from_ref(one.offer)).collect::<HashSet<_>>().len()
                >= needed
    }

    /// Satisfies this request and all later ones.
    fn satisfy(&mut self, request: usize) -> Result<bool, Failure> {
        let Some(choices) = self.requests.get(request) else { return Ok(true) };
        for (index, choice) in choices.iter().enumerate() {
            let first = Pick { request, choice: index, candidate: 0 };
            if self.is_within_limit(choice) && self.fill(first, choice.count)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Picks `needed` more devices, from this candidate on, and then satisfies the later requests.
    fn fill(&mut self, from: Pick, needed: usize) -> Result<bool, Failure> {
        if needed == 0 {
            return self.satisfy(from.request + 1);
        }
        let choice = &self.requests[from.request][from.choice];
        if needed > 1 && !self.has_fitting(choice, from.candidate, needed)? {
            return Ok(false);
        }
        for index in from.candidate..(choice.candidates.len() + 1).saturating_sub(needed) {
            if !self.fits(choice, &choice.candidates[index])? {
                continue;
            }
            self.picks.push(Pick { candidate: index, ..from });
            let next = Pick { candidate: index + 1, ..from };
            if self.are_possible(from.request + 1)? && self.fill(next, needed - 1)? {
                return Ok(true);
            }
            self.picks.pop();
        }
        Ok(false)
    }

    /// True if each request from this one on could be satisfied if it were the only one left.
    fn are_possible(&mut self, first: usize) -> Result<bool, Failure> {
        'requests: for choices in self.requests.iter().skip(first) {
            for choice in choices {
                if self.is_within_limit(choice) && self.has_fitting(choice, 0, choice.count)? {
                    continue 'requests;
                }
            }
            return Ok(false);
        }
        Ok(true)
    }

    fn is_within_limit(&self, choice: &Choice<'_>) -> bool {
        let in_claim = self.picked().filter(|(other, _)| other.claim == choice.claim).count();
        choice.count > 0 && in_claim + choice.count <= MAX_DEVICES
    }

    fn has_fitting(
        &mut self,
        choice: &Choice<'a>,
        first: usize,
        needed: usize,
    ) -> Result<bool, Failure> {
        let mut found = 0;
        for candidate in &choice.candidates[first..] {
            found += usize::from(self.fits(choice, candidate)?);
            if found == needed {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn picked(&self) -> impl Iterator<Item = (&'s Choice<'a>, &'s Candidate<'a>)> + Clone {
        let requests = self.requests;
        self.picks.iter().map(move |pick| {
            let choice = &requests[pick.request][pick.choice];
            (choice, &choice.candidates[pick.candidate])
        })
    }

    /// True if the candidate can be added to the picks so far.
    fn fits(&mut self, choice: &Choice<'a>, candidate: &Candidate<'a>) -> Result<bool, Failure> {
        // A pod with many claims makes each test slower.
        let steps = 1 + self.picks.len() as u64 / 16;
        self.steps_left = self.steps_left.checked_sub(steps).ok_or(Failure::TooManyCombinations)?;
        Ok(self.is_left(choice, candidate)
            && choice.constraints.iter().all(|rule| self.holds(rule, candidate)))
    }

    /// True if the picks so far leave enough of the device and of its counters.
    fn is_left(&self, choice: &Choice<'a>, candidate: &Candidate<'a>) -> bool {
        let is_shared = candidate.offer.device().allow_multiple_allocations;
        let mut same = self.picked().filter(|(_, other)| other.is_same(candidate));
        if !is_shared && same.any(|(other, _)| other.claim == choice.claim) {
            return false;
        }
        if choice.wish.option.admin_access {
            return true;
        }
        let ordinary =
            self.picked().filter(|(other, _)| !other.wish.option.admin_access).map(|(_, one)| one);
        let shares = ordinary.clone().filter(|other| other.is_same(candidate));
        if shares.clone().next().is_some() {
            return is_shared && candidate.has_capacity(shares);
        }
        if candidate.new_counters().is_empty() {
            return true;
        }
        let mut neighbors: Vec<_> =
            ordinary.filter(|other| other.stock == candidate.stock).collect();
        neighbors.sort_unstable_by_key(|other| std::ptr::from_ref(other.offer));
        neighbors.dedup_by(|a, b| a.is_same(b));
        candidate.new_counters().iter().all(|(counter, amount)| {
            let counters = neighbors.iter().flat_map(|other| other.new_counters());
            let taken: i128 =
                counters.filter(|(other, _)| other == counter).map(|(_, taken)| taken).sum();
            taken + amount <= self.stocks[candidate.stock].free_counters[*counter]
        })
    }

    fn holds(&self, rule: &DeviceConstraint, candidate: &Candidate<'a>) -> bool {
        let must_match = rule.distinct_attribute.is_empty();
        let name = if must_match { &rule.match_attribute } else { &rule.distinct_attribute };
        let Some(value) = attribute(candidate, name) else { return false };
        let is_bound =
            |choice: &Choice<'_>| choice.constraints.iter().any(|own| std::ptr::eq(*own, rule));
        let mut others = self.picked().filter(|(choice, _)| is_bound(choice));
        others.all(|(_, other)| (attribute(other, name) == Some(value)) == must_match)
    }
}

/// A device may leave out the domain of its driver.
fn attribute<'a>(candidate: &Candidate<'a>, name: &str) -> Option<&'a DeviceAttribute> {
    let attributes = &candidate.offer.device().attributes;
    let short = || name.strip_prefix(&candidate.pool.id.driver)?.strip_prefix('/');
    attributes.get(name).or_else(|| attributes.get(short()?))
}
