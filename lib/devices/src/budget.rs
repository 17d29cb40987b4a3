//! Bounds the work for one pod, because other pods wait meanwhile.

use skiff_cel::EXPRESSION_COST_LIMIT;

/// How often a search may test whether a device fits, on all nodes together.
const SEARCH_STEPS: u64 = 400_000;
/// What a node gets after others have used up the rest. It is enough for an ordinary claim.
const MIN_STEPS_PER_NODE: u64 = 500;

/// The work that is left for one attempt to place a pod.
#[derive(Debug)]
pub struct Budget {
    steps: u64,
    pub(crate) selector_cost: u64,
}

impl Default for Budget {
    fn default() -> Self {
        Self { steps: SEARCH_STEPS, selector_cost: EXPRESSION_COST_LIMIT }
    }
}

impl Budget {
    /// Half of the rest, so that one hard node does not take it all.
    pub(crate) fn steps_for_node(&self) -> u64 {
        (self.steps / 2).max(MIN_STEPS_PER_NODE)
    }

    pub(crate) fn spend_steps(&mut self, steps: u64) {
        self.steps = self.steps.saturating_sub(steps);
    }
}
