//! Wires the controllers to their shared caches and runs them until shutdown.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_client::Api;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::acme;
use crate::apiservice::ApiServiceController;
use crate::attachdetach::AttachDetachController;
use crate::certificates::CertificateController;
use crate::config::{Config, ConfigError};
use crate::context::Context;
use crate::cronjob::CronJobController;
use crate::csi::CsiController;
use crate::daemonset::DaemonSetController;
use crate::deployment::DeploymentController;
use crate::disruption::DisruptionController;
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
        // Stops everything below, on shutdown and after a fault alike.
        let stop = shutdown.child_token();
        let _guard = stop.clone().drop_guard();
        let Some(resources) = stop.run_until_cancelled(discover(&*api)).await else {
            return Ok(());
        };
        let mut tasks = JoinSet::new();
        let workers = config.workers;
        let context = Context::new(&api, config);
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
    })
}

async fn drain(tasks: &mut JoinSet<()>) {
    while tasks.join_next().await.is_some() {}
}

/// All controllers, subscribed to the caches: one line each.
fn controllers(context: &Context) -> Vec<Arc<dyn Controller>> {
    let mut controllers: Vec<Arc<dyn Controller>> = vec![
        // First: they settle their expectations before others act on the same events.
        ReplicaSetController::replica_sets(context),
        ReplicaSetController::replication_controllers(context),
        StatefulSetController::new(context),
        DaemonSetController::new(context),
        JobController::new(context),
        StrayPods::new(context),
        CronJobController::new(context),
        DisruptionController::new(context),
        QuotaController::new(context),
        AutoscalerController::new(context),
        VerticalAutoscalerController::new(context),
        DeploymentController::new(context),
        EndpointSliceController::new(context),
        EndpointSliceMirroringController::new(context),
        EndpointsController::new(context),
        LoadBalancerController::new(context),
        NamespaceController::new(context),
        GarbageCollector::new(context),
        NodeLifecycleController::new(context),
        PodGcController::new(context),
        VolumeController::new(context),
        EphemeralVolumeController::new(context),
        AttachDetachController::new(context),
        CsiController::new(context),
        NodeIpamController::new(context),
        CertificateController::new(context),
        ApiServiceController::new(context),
        TokenController::new(context),
        GatewayController::new(context),
        acme::controller(context),
    ];
    controllers.extend(PoolController::with_reach(context));
    controllers.extend(ServiceAccountController::with_root_ca(context));
    controllers
}
