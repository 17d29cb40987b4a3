//! What is kept of every Job: little, since there may be thousands that have ended. The rest is
//! read when there is something to do.

pub mod facts;

use std::sync::Arc;

use serde::Deserialize;
use skiff_proto::model::JobStatus;
use skiff_proto::{LabelSelector, Object, Selector, Timestamp};

use crate::caches::compact;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct JobView {
    /// Empty if it cannot be read, and then it selects nothing.
    pub selector: Selector,
    pub finished: bool,
}

pub fn view(object: &Arc<Object>) -> Result<JobView, serde_json::Error> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Raw {
        spec: RawSpec,
        status: JobStatus,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct RawSpec {
        selector: LabelSelector,
    }
    let Raw { spec, status } = serde_json::from_slice(&object.json.bytes())?;
    let selector = compact(spec.selector.compile().unwrap_or_default());
    Ok(JobView { selector, finished: finished_at(&status).is_some() })
}

/// When the Job was done, one way or the other.
pub fn finished_at(status: &JobStatus) -> Option<Timestamp> {
    let mut done = status.conditions.iter().filter(|c| matches!(&*c.type_, "Complete" | "Failed"));
    done.find(|c| c.status == "True")?.last_transition_time
}
