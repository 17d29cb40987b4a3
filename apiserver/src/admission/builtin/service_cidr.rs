//! Keeps ServiceCIDRs out of the pod CIDR, where a Service would take over a pod's traffic.

use serde_json::Value;
use skiff_proto::Status;
use skiff_proto::resource::SERVICE_CIDRS;

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::AdmissionRequest;
use crate::service_cidrs::Stored;

pub struct PodCidrOverlap;

impl BuiltinPlugin for PodCidrOverlap {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Validate && request.is_for(&SERVICE_CIDRS)
    }

    /// Only new ranges are checked, so that an existing object can still be updated and deleted.
    fn validate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        let Some(cluster_cidr) = env.config.cluster_cidr else { return Ok(()) };
        let existing = request.old.map(|old| Stored::of(old).cidrs).unwrap_or_default();
        for added in Stored::of(object).cidrs.iter().filter(|cidr| !existing.contains(cidr)) {
            if let Some(pods) = cluster_cidr.iter().find(|pods| pods.overlaps(added)) {
                return Err(request.forbidden(&format!(
                    "{added} overlaps the pod CIDR {pods} (--cluster-cidr); choose another range"
                )));
            }
        }
        Ok(())
    }
}
