//! The lists that `--follow` watches, because a change to them can change the path.

use std::collections::BTreeSet;

use skiff_client::Target;
use skiff_proto::{FieldSelector, Resource, resource};

use super::target::To;
use crate::checks::ANNOUNCERS;
use crate::gateway::route_resources;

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

/// Of these namespaces; an empty name is all of them. Secrets are read only where a certificate is on the way.
pub fn lists(namespaces: &BTreeSet<String>, to: &To) -> Vec<(Target, FieldSelector)> {
    let is_https = matches!(to, To::Url(url) if url.is_https);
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
    whole.chain([announcers]).chain(secrets).chain(gateways).collect()
}
