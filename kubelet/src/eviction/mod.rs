//! Evicts pods that exceed their own storage limits (`plan`, `usage`), and pods on a node that runs
//! out of memory, disk space, inodes or PIDs:
//!
//! ```text
//! timer or `alarm` ─▶ `driver` measures ─▶ `tracker` ─▶ node conditions
//!                                              └─▶ reclaim ─▶ `rank` ─▶ `worker` stops the pod
//! ```

mod alarm;
mod cgroup;
pub mod driver;
mod oom;
pub mod plan;
mod rank;
mod reserve;
pub mod settings;
mod tracker;
pub mod usage;
pub mod worker;

pub use oom::protect_from_oom_killer;
pub use rank::{is_critical, is_disruption};
pub use settings::Settings;
