//! The components that run only while their process leads.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::FutureExt;
use skiff_cluster::leadership::Work;
use skiff_controllers::{Autoscaling, Exec, Provider};
use skiff_kit::tls::Trust;
use skiff_scheduler::simulate;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::access::{Access, Component, component};
use super::conditions::{self, Conditions};

pub const CONTROLLERS_LEASE: &str = "kube-controller-manager";
pub const SCHEDULER_LEASE: &str = "kube-scheduler";
const CONTROLLER_MANAGER: &str = "system:kube-controller-manager";

pub fn controllers(
    mut config: skiff_controllers::Config,
    trust: Arc<Trust>,
    conditions: Conditions,
) -> Component<Access> {
    component(|api: Access, part| async move {
        let root_ca = watch::Sender::new(trust.pem());
        config.root_ca_pem = Some(root_ca.subscribe());
        let mut following = JoinSet::new();
        following.spawn(async move {
            loop {
                let known = root_ca.borrow().clone();
                root_ca.send_replace(trust.other_than(&known).await);
            }
        });
        let work: Work = Box::new(move |api, stop, ready| {
            let ready = conditions.watch_start(conditions::CONTROLLERS, ready);
            let running = skiff_controllers::run(api, config.clone(), stop, ready);
            Box::pin(async move { Ok(running.await?) })
        });
        api.while_leading(CONTROLLERS_LEASE, CONTROLLER_MANAGER, part, work).await
    })
}

pub fn scheduler(config: skiff_scheduler::Config, conditions: Conditions) -> Component<Access> {
    let work: Work = Box::new(move |api, stop, ready| {
        let ready = conditions.watch_start(conditions::SCHEDULER, ready);
        let running = skiff_scheduler::run(api, config.clone(), stop, ready);
        Box::pin(async move { Ok(running.await?) })
    });
    component(|api: Access, part| {
        api.while_leading(SCHEDULER_LEASE, "system:kube-scheduler", part, work)
    })
}

/// It tries placements with the scheduler's own filters. `command` adds and removes machines.
pub fn autoscaler(
    config: Autoscaling,
    command: PathBuf,
    conditions: Conditions,
) -> Component<Access> {
    let problem = conditions.sender(conditions::AUTOSCALER);
    let provider: Arc<dyn Provider> = Arc::new(Exec::new(command));
    let work: Work = Box::new(move |api, stop, ready| {
        let (config, provider) = (config.clone(), provider.clone());
        let (problem, ready) =
            (problem.clone(), conditions.watch_start(conditions::AUTOSCALER, ready));
        Box::pin(
            skiff_controllers::autoscale(api, config, provider, simulate, problem, stop, ready)
                .map(Ok),
        )
    });
    component(|api: Access, part| {
        api.while_leading("cluster-autoscaler", CONTROLLER_MANAGER, part, work)
    })
}
