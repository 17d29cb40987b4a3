//! Which Endpoints are mirrored to EndpointSlices.

use skiff_proto::Object;
use skiff_proto::model::PartialObjectMetadata;

/// Endpoints with `true` here are not mirrored.
pub const SKIP_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Endpoints that elect a leader and hold no addresses.
const LEADER_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";

/// Endpoints that cannot be read are not mirrored either.
pub fn wants_mirror(endpoints: &Object) -> bool {
    let skipped = endpoints.labels().get(SKIP_LABEL).is_some_and(|skip| skip == "true");
    let read = || endpoints.parse::<PartialObjectMetadata>().ok();
    !skipped && read().is_some_and(|e| !e.metadata.annotations.contains_key(LEADER_ANNOTATION))
}
