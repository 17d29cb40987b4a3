//! One task for each pod that has not finished. A change of the pod, of an object that it refers to, of the runtime or of
//! a probe's result wakes it, and so does a timer. It then observes, plans with
//! [`crate::pod::sync`], and hands each step to an executor.
//!
//! Each executor owns its state. All of that state can be lost: it is read again, or it only
//! shortens a wait.

mod actions;
mod allocation;
mod claims;
mod configure;
mod containers;
mod csi;
mod deletion;
mod error;
mod exit_record;
mod handle;
mod hooks;
mod images;
mod log_links;
mod message;
mod mounts;
mod objects;
pub(crate) mod pod_dir;
mod pod_logs;
mod post_start;
mod registry;
mod release;
mod sandbox;
mod status_writer;
mod stop;
mod stopper;
mod storage_limits;
mod sync;
mod volumes;

use std::time::SystemTime;

use crate::ports::{ContainerState, Phase, SandboxState};

pub use allocation::AllocationDeps;
pub use configure::Configurer;
pub use containers::ContainerDeps;
pub use csi::CsiRequests;
pub use exit_record::ExitRecord;
pub use handle::{Pause, WorkerHandle};
pub use images::PodImages;
pub use objects::Objects;
pub use pod_logs::PodLogs;
pub use registry::Workers;
pub use sandbox::SandboxDeps;
pub(crate) use stopper::Stopper;
pub use sync::WorkerDeps;
pub use volumes::VolumeDeps;

/// The pod as the runtime has it.
#[derive(Debug, Clone)]
pub struct Observed {
    pub time: SystemTime,
    pub sandboxes: Vec<SandboxState>,
    pub containers: Vec<ContainerState>,
}

impl Observed {
    pub fn live_sandbox(&self) -> Option<&SandboxState> {
        let live = self.sandboxes.iter().filter(|s| s.phase == Phase::Running);
        live.max_by_key(|s| (s.attempt, s.created_at))
    }
}
