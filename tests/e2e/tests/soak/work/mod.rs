//! The kinds of work in a batch. Each uses new names, and deletes what it creates.

mod agents;
pub mod clients;
pub mod jobs;
mod leftovers;
mod lookups;
mod pods;
mod rollouts;
mod tenants;

use super::lab::Lab;

/// The number is the size of the batch, in Jobs.
type Work = fn(&Lab, usize);

pub const KINDS: [(&str, Work); 12] = [
    ("Jobs", jobs::run),
    ("rollouts", rollouts::run),
    ("broken pods", pods::run_broken),
    ("probes", pods::time_out_probes),
    ("namespaces", tenants::namespaces),
    ("CRDs", tenants::custom_resources),
    ("sessions", clients::sessions),
    ("watches", clients::watches),
    ("ingress requests", clients::requests),
    ("lookups", lookups::run),
    ("agents", agents::join_and_leave),
    ("leftovers", leftovers::add),
];
