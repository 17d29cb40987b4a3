//! Compiled selectors, and their results for the devices of a pool.

use std::collections::HashMap;

use parking_lot::Mutex;
use skiff_cel::{CompileError, Program, device};
use skiff_proto::model::device::Device;

use crate::budget::Budget;

const MAX_PROGRAMS: usize = 256;
const MAX_SELECTORS_PER_POOL: usize = 128;
/// The cost of handing a device to a selector.
const DEVICE_COST: u64 = 20;

#[derive(Debug, Default)]
pub(crate) struct Programs(Mutex<HashMap<String, Program>>);

impl Programs {
    pub fn get(&self, source: &str) -> Result<Program, CompileError> {
        let mut programs = self.0.lock();
        if let Some(program) = programs.get(source) {
            return Ok(program.clone());
        }
        let program = device::compile(source)?;
        if programs.len() == MAX_PROGRAMS {
            programs.clear();
        }
        programs.insert(source.to_owned(), program.clone());
        Ok(program)
    }
}

/// Whether a device matches, or the error of the evaluation.
pub(crate) type Outcome = Result<bool, Box<str>>;

/// By selector, and then by the device's position in its pool.
#[derive(Debug, Default)]
pub(crate) struct Outcomes(Mutex<HashMap<String, HashMap<usize, Outcome>>>);

impl Outcomes {
    /// `None` if the selector has to be evaluated, and the budget is used up.
    pub fn get(
        &self,
        selector: &Program,
        driver: &str,
        position: usize,
        device: &Device,
        budget: &mut Budget,
    ) -> Option<Outcome> {
        let mut all = self.0.lock();
        if let Some(known) = all.get(selector.source()).and_then(|known| known.get(&position)) {
            return Some(known.clone());
        }
        if budget.selector_cost == 0 {
            return None;
        }
        let mut meter = skiff_cel::Budget::default();
        let before = meter.remaining();
        let outcome = device::matches(selector, driver, device, &mut meter);
        let outcome = outcome.map_err(|error| error.to_string().into());
        let cost = before - meter.remaining() + DEVICE_COST;
        budget.selector_cost = budget.selector_cost.saturating_sub(cost);
        if all.len() == MAX_SELECTORS_PER_POOL && !all.contains_key(selector.source()) {
            all.clear();
        }
        all.entry(selector.source().to_owned()).or_default().insert(position, outcome.clone());
        Some(outcome)
    }
}
