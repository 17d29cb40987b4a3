//! The resource limits of this process.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// A shell allows 1,024 open files unless more are asked for. That would be some 300 clients of the
/// ingress.
pub fn allow_many_files() {
    // As in the service's unit. Containers inherit it, and some programs go through every number.
    const ENOUGH: u64 = 1 << 20;
    if let Ok((now, most)) = getrlimit(Resource::RLIMIT_NOFILE) {
        // With fewer it runs all the same, and the ingress tells how many clients it serves.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, most.min(ENOUGH).max(now), most);
    }
}
