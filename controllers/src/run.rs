//! Wires the controllers to their shared caches and runs them until shutdown.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_client::Api;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::accounts::{self, Accounts, Ready};
use crate::acme;
use crate::apiservice::ApiServiceController;
use crate::attachdetach::AttachDetachController;
use crate::attributesclass::AttributesClassController;
use crate::certificates::CertificateController;
use crate::config::{Config, ConfigError, Part};
use crate::context::Context;
use crate::cronjob::CronJobController;
use crate::csi::CsiController;
use crate::daemonset::DaemonSetController;
use crate::deployment::DeploymentController;
use crate::devicetaint::DeviceTaintController;
use crate::disruption::{DisruptionController, StaleTargets};
use crate::endpoints::EndpointsController;
use crate::endpointslice::EndpointSliceController;
use crate::endpointslicemirroring::EndpointSliceMirroringController;
use crate::ephemeralvolume::EphemeralVolumeController;
use crate::gateway::GatewayController;
use crate::gc::GarbageCollector;
use crate::graph::discover;
use crate::horizontalpodautoscaler::AutoscalerController;
use crate::job::{JobController, StrayPods};
use crate::loadbalancer::{LoadBalancerController, PoolController};
use crate::namespace::NamespaceController;
use crate::nodeipam::NodeIpamController;
use crate::nodelifecycle::NodeLifecycleController;
use crate::persistentvolume::VolumeController;
use crate::podgc::PodGcController;
use crate::replicaset::ReplicaSetController;
use crate::resourceclaim::{ClaimCreator, ClaimReleaser};
use crate::resourcequota::QuotaController;
use crate::serviceaccount::ServiceAccountController;
use crate::serviceaccounttoken::TokenController;
use crate::statefulset::StatefulSetController;
use crate::verticalpodautoscaler::VerticalAutoscalerController;
use crate::worker::Controller;

/// How long reconciles under way may take after shutdown.
const DRAIN: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum ControllersError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("a controller task exited: {0}; restart the controllers")]
    Died(String),
}

/// Runs all controllers; `ready` is called once their caches hold everything. Of several
/// control planes only one may run this at a time: it is what a leader starts, and
/// cancelling `shutdown` is how it steps down.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run(
    api: Arc<dyn Api>,
    config: Config,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, Result<(), ControllersError>> {
    Box::pin(async move {
        config.validate()?;
        let work = |accounts, stop, ready| run_as(accounts, config.clone(), stop, ready);
        accounts::run(api, shutdown, ready, work).await
    })
}

async fn run_as(
    accounts: Accounts,
    config: Config,
    shutdown: CancellationToken,
    ready: Ready,
) -> Result<(), ControllersError> {
    let api = accounts.shared.clone();
    // Stops everything below, on shutdown and after a fault alike.
    let stop = shutdown.child_token();
    let _guard = stop.clone().drop_guard();
    let Some(resources) = stop.run_until_cancelled(discover(&*api)).await else {
        return Ok(());
    };
    let mut tasks = JoinSet::new();
    let workers = config.workers;
    let context = Context::new(accounts, config);
    let controllers = controllers(&context);
    let Context { caches, feed, .. } = context;
    caches.start(&api, &stop);
    feed.start(&api, resources, &mut tasks, &stop);
    let synced = async {
        caches.synced().await;
        feed.synced().await;
    };
    if stop.run_until_cancelled(synced).await.is_none() {
        return Ok(());
    }
    for controller in controllers {
        controller.start(&mut tasks, workers, &stop);
    }
    ready();
    let ended = tokio::select! {
        () = shutdown.cancelled() => None,
        ended = tasks.join_next() => ended,
    };
    stop.cancel();
    if tokio::time::timeout(DRAIN, drain(&mut tasks)).await.is_err() {
        tracing::warn!(?DRAIN, "timed out waiting for running reconciles, abandoning them");
    }
    match ended {
        Some(Err(error)) => Err(ControllersError::Died(error.to_string())),
        // Tasks end together with their token, whichever is noticed first.
        _ => Ok(()),
    }
}

async fn drain(tasks: &mut JoinSet<()>) {
    while tasks.join_next().await.is_some() {}
}

/// The selected controllers, subscribed to the caches: one line each.
fn controllers(context: &Context) -> Vec<Arc<dyn Controller>> {
    let selected = &context.config.controllers;
    let of = |account| context.of(account);
    let mut controllers: Vec<Arc<dyn Controller>> = Vec::new();
    let mut add = |part: Part, create: &dyn Fn() -> Arc<dyn Controller>| {
        controllers.extend(selected.has(part).then(create));
    };
    let volume_part =
        if selected.has(Part::VolumeBinder) { Part::VolumeBinder } else { Part::VolumeProtection };
    // First: they settle their expectations before others act on the same events.
    add(Part::ReplicaSet, &|| ReplicaSetController::replica_sets(&of("replicaset-controller")));
    add(Part::ReplicationController, &|| {
        ReplicaSetController::replication_controllers(&of("replication-controller"))
    });
    add(Part::StatefulSet, &|| StatefulSetController::new(&of("statefulset-controller")));
    add(Part::DaemonSet, &|| DaemonSetController::new(&of("daemon-set-controller")));
    add(Part::Job, &|| JobController::new(&of("job-controller")));
    add(Part::Job, &|| StrayPods::new(&of("job-controller")));
    add(Part::CronJob, &|| CronJobController::new(&of("cronjob-controller")));
    add(Part::Disruption, &|| DisruptionController::new(&of("disruption-controller")));
    add(Part::Disruption, &|| StaleTargets::new(&of("disruption-controller")));
    add(Part::ResourceQuota, &|| QuotaController::new(&of("resourcequota-controller")));
    add(Part::HorizontalAutoscaler, &|| {
        AutoscalerController::new(&of("horizontal-pod-autoscaler"))
    });
    add(Part::VerticalAutoscaler, &|| {
        VerticalAutoscalerController::new(&of("skiff-vertical-pod-autoscaler"))
    });
    add(Part::Deployment, &|| DeploymentController::new(&of("deployment-controller")));
    add(Part::EndpointSlice, &|| EndpointSliceController::new(&of("endpointslice-controller")));
    add(Part::EndpointSliceMirroring, &|| {
        EndpointSliceMirroringController::new(&of("endpointslicemirroring-controller"))
    });
    add(Part::Endpoints, &|| EndpointsController::new(&of("endpoint-controller")));
    add(Part::LoadBalancer, &|| LoadBalancerController::new(&of("service-controller")));
    add(Part::Namespace, &|| NamespaceController::new(&of("namespace-controller")));
    add(Part::GarbageCollector, &|| GarbageCollector::new(&of("generic-garbage-collector")));
    add(Part::NodeLifecycle, &|| NodeLifecycleController::new(&of("node-controller")));
    add(Part::PodGc, &|| PodGcController::new(&of("pod-garbage-collector")));
    add(volume_part, &|| VolumeController::new(&of("persistent-volume-binder")));
    add(Part::AttributesClassProtection, &|| {
        AttributesClassController::new(&of("volumeattributesclass-protection-controller"))
    });
    add(Part::EphemeralVolume, &|| {
        EphemeralVolumeController::new(&of("ephemeral-volume-controller"))
    });
    add(Part::ResourceClaim, &|| ClaimCreator::new(&of("resource-claim-controller")));
    add(Part::ResourceClaim, &|| ClaimReleaser::new(&of("resource-claim-controller")));
    add(Part::DeviceTaint, &|| DeviceTaintController::new(&of("device-taint-eviction-controller")));
    add(Part::AttachDetach, &|| AttachDetachController::new(&of("attachdetach-controller")));
    add(Part::Csi, &|| CsiController::new(&of("skiff-csi-controller")));
    add(Part::NodeIpam, &|| NodeIpamController::new(&of("node-controller")));
    add(Part::Certificates, &|| CertificateController::new(&of("certificate-controller")));
    add(Part::Gateway, &|| GatewayController::new(&of("skiff-gateway-controller")));
    add(Part::Acme, &|| acme::controller(&of("skiff-acme-controller")));
    // These two have no service account in Kubernetes either.
    add(Part::ApiService, &|| ApiServiceController::new(context));
    add(Part::ServiceAccountToken, &|| TokenController::new(context));
    if selected.has(Part::LoadBalancer) {
        controllers.extend(PoolController::with_reach(&of("skiff-load-balancer-controller")));
    }
    if selected.has(Part::ServiceAccount) {
        controllers
            .extend(ServiceAccountController::with_root_ca(&of("service-account-controller")));
    }
    controllers
}
