//! What a node needs from its host. Each requirement has a test, an effect and a fix.
//!
//! ```no_run
//! use skiff_requirements::Needs;
//!
//! let needs = Needs { runs_containers: true, ..Needs::default() };
//! for need in needs.list() {
//!     if let Err(unmet) = need.requirement.test(&needs) {
//!         println!("{unmet}");
//!     }
//! }
//! ```

mod fix;
mod list;
mod needs;
mod probe;
mod system;

pub use list::{Impact, Requirement};
pub use needs::{FilterTest, Need, Needs, PolicyTest, Rules, Tunnel};
pub use probe::{Cause, find_program, load_br_netfilter, routes_between_pods, search_path};

use system::System;

/// A requirement that this host does not meet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {cause}, so {}. To fix it, {fix}", requirement.name(), requirement.effect())]
pub struct Unmet {
    pub requirement: Requirement,
    pub cause: Cause,
    /// An instruction that starts in lower case, such as "run `sudo modprobe veth`".
    pub fix: String,
}

impl Unmet {
    /// Also for a component that finds the cause while it uses the feature.
    pub fn new(requirement: Requirement, cause: Cause) -> Self {
        let fix = fix::of(requirement, &cause, &System::read());
        Self { requirement, cause, fix }
    }
}

impl Requirement {
    /// Returns a description of what it found. It blocks, and may make the kernel load a module.
    pub fn test(self, needs: &Needs) -> Result<String, Unmet> {
        probe::run(self, needs).map_err(|cause| Unmet::new(self, cause))
    }
}

/// The instruction that installs these packages on this host. They have their Debian names.
pub fn how_to_install(packages: &[&str]) -> String {
    fix::install(packages, &System::read())
}

/// The instruction that loads these kernel modules on this host, and installs them if needed.
pub fn how_to_load(modules: &[&str]) -> String {
    fix::load(modules, &System::read())
}
