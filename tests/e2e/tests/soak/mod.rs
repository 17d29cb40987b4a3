//! A year of a cluster's life: repeated work with new names, faults, and steps of the clock.
//! After each batch the cluster has the same objects again, and nothing may have grown.

mod api;
mod calendar;
mod clock;
mod faults;
mod judge;
mod lab;
mod ledger;
mod measure;
mod node;
mod objects;
mod plan;
mod run;
mod work;

use std::time::Duration;

use plan::Plan;

/// For anything that must happen eventually. It covers the longest period that the manual states
/// for a cleanup, on a busy machine.
const DEADLINE: Duration = Duration::from_secs(360);

fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} must be a number, but is {value:?}")))
}

mod release_check {
    use super::*;

    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn a_year_in_two_batches() {
        run::run(Plan::short(variable("SKIFF_SOAK_SEED").unwrap_or(1)));
    }

    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn a_year_in_an_hour() {
        let seed = variable("SKIFF_SOAK_SEED").unwrap_or_else(|| std::process::id().into());
        let seconds = variable("SKIFF_SOAK_SECONDS").unwrap_or(3600);
        run::run(Plan::long(seed, Duration::from_secs(seconds)));
    }
}
