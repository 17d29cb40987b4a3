//! Pure checks of a recorded run.

pub mod autoscaling;
pub mod fields;
pub mod liveness;
mod reads;
mod safety;
mod workloads;

use serde::{Deserialize, Serialize};
use skiff_store::kv::Revision;

use crate::history::History;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Violation {
    pub invariant: String,
    pub message: String,
    /// The commit that broke it.
    pub revision: Option<Revision>,
}

impl Violation {
    pub fn new(invariant: &str, message: impl Into<String>) -> Self {
        Self { invariant: invariant.into(), message: message.into(), revision: None }
    }
}

pub type Verdict = Result<(), Violation>;

macro_rules! require {
    ($condition:expr, $invariant:expr, $($message:tt)+) => {
        if !$condition {
            return Err($crate::check::Violation::new($invariant, format!($($message)+)));
        }
    };
}
pub(crate) use require;

/// Reads come first, because a wrong one explains other violations.
pub fn history(history: &History) -> Verdict {
    reads::check(history)?;
    safety::check(history)?;
    autoscaling::check(history)
}
