//! Tests the host's requirements when a node starts, and again while something is wrong.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_host::rootless;
use skiff_kit::backoff::Backoff;
use skiff_kubelet::config::host_state::HostState;
use skiff_requirements::{Impact, Needs, Requirement, Unmet};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::conditions::{self, Conditions};

const FIRST_RETEST: Duration = Duration::from_secs(1);
const LAST_RETEST: Duration = Duration::from_secs(30);

/// Keeps `state` and the node's condition up to date until it is dropped. It cancels `tested` once
/// they have the first result.
pub fn monitor(
    needs: Needs,
    state: watch::Sender<HostState>,
    conditions: &Conditions,
    tested: CancellationToken,
) -> BoxFuture<'static, ()> {
    let condition = watch::Sender::new(None);
    conditions.follow(conditions::HOST, condition.subscribe());
    let all = required(&needs, rootless::current().is_some());
    let needs = Arc::new(needs);
    Box::pin(async move {
        let mut first = Some(tested.drop_guard());
        let mut changes = state.subscribe();
        let mut backoff = Backoff::new(FIRST_RETEST, LAST_RETEST);
        let mut due = all.clone();
        loop {
            let unmet = test(due, needs.clone(), first.is_some()).await;
            if publish(&state, unmet) {
                condition.send_replace(state.borrow().unmet_message());
            }
            drop(first.take());
            if state.borrow().summary().is_none() {
                backoff.reset();
                let _ = changes.wait_for(|host| host.runtime_failure.is_some()).await;
            } else {
                sleep(backoff.next()).await;
            }
            due = to_retest(&all, &state.borrow());
        }
    })
}

/// A node in a user namespace runs without the cgroups that it lacks, and has another condition for that.
fn required(needs: &Needs, is_rootless: bool) -> Vec<Requirement> {
    let is_cgroup = |one: &Requirement| *one == Requirement::Cgroups || one.controller().is_some();
    let required = needs.list().into_iter().filter(|need| !need.is_optional);
    required.map(|need| need.requirement).filter(|one| !(is_rootless && is_cgroup(one))).collect()
}

/// Those that were unmet, and those that could explain a failure of the runtime.
fn to_retest(all: &[Requirement], host: &HostState) -> Vec<Requirement> {
    let is_suspect =
        |one: Requirement| host.runtime_failure.is_some() && one.impact() == Impact::Containers;
    all.iter().copied().filter(|one| host.find(*one).is_some() || is_suspect(*one)).collect()
}

async fn test(due: Vec<Requirement>, needs: Arc<Needs>, is_first: bool) -> Vec<Unmet> {
    let tested = tokio::task::spawn_blocking(move || {
        if is_first && due.contains(&Requirement::BrNetfilter) {
            skiff_requirements::load_br_netfilter();
        }
        due.into_iter().filter_map(|requirement| requirement.test(&needs).err()).collect()
    });
    // The process is ending, or the panic has been logged.
    tested.await.unwrap_or_default()
}

/// Logs what has changed, and returns true if anything has.
fn publish(state: &watch::Sender<HostState>, unmet: Vec<Unmet>) -> bool {
    state.send_if_modified(|host| {
        for new in unmet.iter().filter(|new| !host.unmet.contains(new)) {
            tracing::error!("this host does not meet a requirement: {new}");
        }
        for old in &host.unmet {
            if unmet.iter().all(|new| new.requirement != old.requirement) {
                let requirement = old.requirement.name();
                tracing::info!(requirement, "this host now meets the requirement");
            }
        }
        let has_changed = host.unmet != unmet;
        host.unmet = unmet;
        has_changed
    })
}

#[cfg(test)]
mod tests {
    use skiff_requirements::{Cause, Tunnel};

    use super::*;

    fn node() -> Needs {
        Needs { runs_containers: true, tunnel: Tunnel::MaybeVxlan, ..Needs::default() }
    }

    #[test]
    fn a_node_does_not_test_what_it_runs_without() {
        assert!(!required(&node(), false).contains(&Requirement::Vxlan));
        assert!(required(&node(), false).contains(&Requirement::MemoryController));
        assert!(!required(&node(), true).contains(&Requirement::MemoryController));
    }

    #[test]
    fn only_what_failed_or_could_explain_a_failure_is_tested_again() {
        let all = required(&node(), false);
        let requirement = Requirement::MemoryController;
        let unmet = Unmet { requirement, cause: Cause::ControllerDisabled, fix: String::new() };
        let mut host = HostState { unmet: vec![unmet], runtime_failure: None };
        assert_eq!(to_retest(&all, &host), [requirement]);
        host.runtime_failure = Some("denied".into());
        assert!(to_retest(&all, &host).contains(&Requirement::ExecutableDataDir));
        assert!(!to_retest(&all, &host).contains(&Requirement::NetworkNamespaces));
    }
}
