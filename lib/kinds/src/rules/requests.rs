//! What a request means for a kind where kinds differ, by the strategies of upstream's registry.

use skiff_proto::resource::{
    API_SERVICES, CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, CSI_DRIVERS, CSI_NODES,
    CSI_STORAGE_CAPACITIES, CUSTOM_RESOURCE_DEFINITIONS, ENDPOINTS, EVENTS, JOBS, LEASES,
    LIMIT_RANGES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, POD_DISRUPTION_BUDGETS,
    POD_TEMPLATES, PODS, REPLICATION_CONTROLLERS, RESOURCE_QUOTAS, ROLE_BINDINGS, ROLES,
    RUNTIME_CLASSES, SERVICE_ACCOUNTS, SERVICES, STORAGE_CLASSES,
    VERTICAL_POD_AUTOSCALER_CHECKPOINTS, VERTICAL_POD_AUTOSCALERS, VOLUME_ATTACHMENTS,
    VOLUME_ATTRIBUTES_CLASSES,
};
use skiff_proto::{Resource, Status};

use crate::builtin::resource::{
    DEVICE_CLASSES, RESOURCE_CLAIM_TEMPLATES, RESOURCE_CLAIMS, RESOURCE_SLICES,
};
use crate::custom::invalid;
use crate::{FieldError, KindRef};

/// Whoever replaces one of these has to say which version they have read.
const VERSIONED: &[Resource] = &[
    API_SERVICES,
    CSI_DRIVERS,
    CSI_NODES,
    CSI_STORAGE_CAPACITIES,
    CUSTOM_RESOURCE_DEFINITIONS,
    LEASES,
    POD_DISRUPTION_BUDGETS,
    RUNTIME_CLASSES,
    // Custom resources elsewhere.
    VERTICAL_POD_AUTOSCALERS,
    VERTICAL_POD_AUTOSCALER_CHECKPOINTS,
    VOLUME_ATTACHMENTS,
];

/// A PUT makes one of these where there is none.
const CREATED_BY_UPDATE: &[Resource] = &[
    CLUSTER_ROLES,
    CLUSTER_ROLE_BINDINGS,
    ENDPOINTS,
    EVENTS,
    LEASES,
    LIMIT_RANGES,
    ROLES,
    ROLE_BINDINGS,
    RUNTIME_CLASSES,
    SERVICES,
];

/// Typed clients read the answer to a DELETE of these as the object, of others as a `Status`.
const SHOWN_WHEN_DELETED: &[Resource] = &[
    CSI_DRIVERS,
    CSI_NODES,
    DEVICE_CLASSES,
    PERSISTENT_VOLUMES,
    PERSISTENT_VOLUME_CLAIMS,
    PODS,
    POD_TEMPLATES,
    RESOURCE_CLAIMS,
    RESOURCE_CLAIM_TEMPLATES,
    RESOURCE_QUOTAS,
    RESOURCE_SLICES,
    SERVICES,
    SERVICE_ACCOUNTS,
    STORAGE_CLASSES,
    VOLUME_ATTACHMENTS,
    VOLUME_ATTRIBUTES_CLASSES,
];

/// Their pods stay when nobody says what is to become of them: these are older than the garbage
/// collector.
const ORPHANING: &[Resource] = &[JOBS, REPLICATION_CONTROLLERS];

impl KindRef {
    /// Whether an update may leave out the version, and so overwrite what it has not seen.
    pub fn check_version(&self, name: &str, version: &str) -> Result<(), Status> {
        let versioned = matches!(self, Self::Custom(_)) || self.is_one_of(VERSIONED);
        if !versioned || !matches!(version, "" | "0") {
            return Ok(());
        }
        let error = FieldError {
            field: "metadata.resourceVersion".to_owned(),
            reason: "FieldValueInvalid",
            message: "Invalid value: 0: must be specified for an update".to_owned(),
        };
        // Upstream names the resource where it names the kind everywhere else.
        let resource = self.resource();
        Err(invalid(&resource.group, &resource.plural, name, &[error]))
    }

    /// Whether an update of what is not there creates it.
    pub fn is_created_by_update(&self) -> bool {
        self.is_one_of(CREATED_BY_UPDATE)
    }

    /// Whether the answer to a DELETE is the object that was there.
    pub fn is_shown_when_deleted(&self) -> bool {
        self.is_one_of(SHOWN_WHEN_DELETED)
    }

    /// Whether what belongs to a deleted object stays, if the request does not say.
    pub fn orphans(&self) -> bool {
        self.is_one_of(ORPHANING)
    }

    fn is_one_of(&self, resources: &[Resource]) -> bool {
        resources.iter().any(|resource| self.is(resource))
    }
}

#[cfg(test)]
mod tests {
    use skiff_proto::resource::CONFIG_MAPS;

    use super::*;

    #[test]
    fn a_budget_is_not_replaced_unseen() {
        let budgets = KindRef::builtin(&POD_DISRUPTION_BUDGETS).expect("served");
        let refused = budgets.check_version("db", "").expect_err("no version");
        assert_eq!(
            refused.message,
            "poddisruptionbudgets.policy \"db\" is invalid: metadata.resourceVersion: \
             Invalid value: 0: must be specified for an update"
        );
        budgets.check_version("db", "7").expect("a version");
        KindRef::builtin(&CONFIG_MAPS).expect("served").check_version("c", "").expect("any");
    }
}
