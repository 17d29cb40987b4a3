//! `--follow`: waits until something changes that may have a say in the way. By watches: nothing is asked by the clock.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skiff_client::watcher::Watcher;
use skiff_client::{Api, ListOptions, Target};
use skiff_proto::model::gateway::GROUP;
use skiff_proto::{FieldSelector, Resource, resource};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::target::To;
use super::world::ANNOUNCERS;
use crate::gateway::route_resources;

/// A rollout changes several objects at once, and nodes write their rules a moment after them.
const SETTLE: Duration = Duration::from_millis(300);

const OF_NAMESPACES: [Resource; 5] = [
    resource::SERVICES,
    resource::ENDPOINT_SLICES,
    resource::PODS,
    resource::INGRESSES,
    resource::NETWORK_POLICIES,
];
const OF_THE_CLUSTER: [Resource; 3] =
    [resource::NODES, resource::NAMESPACES, resource::INGRESS_CLASSES];
/// Besides the routes.
const OF_GATEWAYS: [Resource; 4] = [
    resource::GATEWAYS,
    resource::LISTENER_SETS,
    resource::REFERENCE_GRANTS,
    resource::BACKEND_TLS_POLICIES,
];
/// Of the Secrets in which the ingress looks for certificates.
const SECRET_TYPES: [&str; 2] = ["kubernetes.io/tls", "Opaque"];

pub struct Changes {
    noted: Arc<Notify>,
    /// They end with this.
    _watches: JoinSet<()>,
}

/// True if the server does not serve a list, or the user may not read it.
async fn is_unreadable(api: &dyn Api, target: &Target) -> bool {
    let listed = api.list(target, &ListOptions { limit: 1, ..ListOptions::default() }).await;
    listed.is_err_and(|status| matches!(status.code, 403 | 404))
}

impl Changes {
    /// Of these namespaces; an empty name is all of them. Secrets are read only where a certificate is on the way.
    pub fn watch(api: &Arc<dyn Api>, namespaces: &BTreeSet<String>, to: &To) -> Changes {
        let is_https = matches!(to, To::Url(url) if url.is_https);
        let (noted, mut watches) = (Arc::new(Notify::new()), JoinSet::new());
        let namespaced = namespaces.iter().flat_map(|namespace| {
            OF_NAMESPACES.into_iter().map(move |resource| Target::all(&resource, namespace))
        });
        let others = OF_THE_CLUSTER.into_iter().map(|resource| Target::all(&resource, ""));
        let whole = namespaced.chain(others).map(|target| (target, FieldSelector::default()));
        let announcers = (
            Target::all(&resource::CONFIG_MAPS, ANNOUNCERS.0),
            FieldSelector::equal("metadata.name", ANNOUNCERS.1),
        );
        let secrets = SECRET_TYPES.into_iter().filter(|_| is_https);
        let secrets = secrets
            .map(|kind| (Target::all(&resource::SECRETS, ""), FieldSelector::equal("type", kind)));
        let gateways = OF_GATEWAYS.into_iter().chain(route_resources());
        let gateways = gateways.filter(|_| matches!(to, To::Url(_)));
        let gateways = gateways.map(|all| (Target::all(&all, ""), FieldSelector::default()));
        for (target, fields) in whole.chain([announcers]).chain(secrets).chain(gateways) {
            let (api, noted) = (api.clone(), noted.clone());
            watches.spawn(async move {
                if target.resource.group == GROUP && is_unreadable(&*api, &target).await {
                    return;
                }
                let selection = ListOptions { fields, ..ListOptions::default() };
                let mut watcher = Watcher::new(api, target, selection);
                loop {
                    watcher.next().await;
                    noted.notify_one();
                }
            });
        }
        Changes { noted, _watches: watches }
    }

    pub async fn next(&self) {
        self.noted.notified().await;
        sleep(SETTLE).await;
    }
}
