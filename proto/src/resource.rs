//! The name of a served resource: group, version and plural.

use std::borrow::Cow;
use std::fmt;
use std::hash::{Hash, Hasher};

/// A served resource, such as `deployments` of `apps/v1`. The core group is the empty string.
#[derive(Debug, Clone, Eq, PartialOrd, Ord)]
pub struct Resource {
    pub group: Cow<'static, str>,
    pub version: Cow<'static, str>,
    pub plural: Cow<'static, str>,
}

impl Resource {
    pub const fn new(group: &'static str, version: &'static str, plural: &'static str) -> Self {
        Self {
            group: Cow::Borrowed(group),
            version: Cow::Borrowed(version),
            plural: Cow::Borrowed(plural),
        }
    }

    /// Whether it is this one, in whatever version. A request asks so dozens of times.
    pub fn is_named(&self, group: &str, plural: &str) -> bool {
        // The core group is not compared as text: an empty string points nowhere, and the C
        // library's vector code takes some 100 ns to find that out.
        let is_core = group.is_empty();
        self.plural == plural && if is_core { self.group.is_empty() } else { self.group == group }
    }

    /// `v1`, or `apps/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_string()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// `pods`, or `deployments.apps`: how Kubernetes names a resource in messages.
    pub fn group_resource(&self) -> String {
        if self.group.is_empty() {
            self.plural.to_string()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }
}

impl PartialEq for Resource {
    fn eq(&self, other: &Self) -> bool {
        self.is_named(&other.group, &other.plural) && self.version == other.version
    }
}

impl Hash for Resource {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.group, &self.version, &self.plural).hash(state);
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.api_version(), self.plural)
    }
}

pub const NAMESPACES: Resource = Resource::new("", "v1", "namespaces");
pub const NODES: Resource = Resource::new("", "v1", "nodes");
pub const PODS: Resource = Resource::new("", "v1", "pods");
pub const SERVICES: Resource = Resource::new("", "v1", "services");
pub const ENDPOINTS: Resource = Resource::new("", "v1", "endpoints");
pub const CONFIG_MAPS: Resource = Resource::new("", "v1", "configmaps");
pub const SECRETS: Resource = Resource::new("", "v1", "secrets");
pub const SERVICE_ACCOUNTS: Resource = Resource::new("", "v1", "serviceaccounts");
pub const PERSISTENT_VOLUMES: Resource = Resource::new("", "v1", "persistentvolumes");
pub const DEVICE_CLASSES: Resource = Resource::new("resource.k8s.io", "v1", "deviceclasses");
pub const RESOURCE_CLAIMS: Resource = Resource::new("resource.k8s.io", "v1", "resourceclaims");
pub const RESOURCE_CLAIM_TEMPLATES: Resource =
    Resource::new("resource.k8s.io", "v1", "resourceclaimtemplates");
pub const RESOURCE_SLICES: Resource = Resource::new("resource.k8s.io", "v1", "resourceslices");
pub const PERSISTENT_VOLUME_CLAIMS: Resource = Resource::new("", "v1", "persistentvolumeclaims");
pub const STORAGE_CLASSES: Resource = Resource::new("storage.k8s.io", "v1", "storageclasses");
pub const VOLUME_ATTACHMENTS: Resource = Resource::new("storage.k8s.io", "v1", "volumeattachments");
pub const VOLUME_ATTRIBUTES_CLASSES: Resource =
    Resource::new("storage.k8s.io", "v1", "volumeattributesclasses");
pub const CSI_DRIVERS: Resource = Resource::new("storage.k8s.io", "v1", "csidrivers");
pub const CSI_NODES: Resource = Resource::new("storage.k8s.io", "v1", "csinodes");
pub const CSI_STORAGE_CAPACITIES: Resource =
    Resource::new("storage.k8s.io", "v1", "csistoragecapacities");
pub const EVENTS: Resource = Resource::new("", "v1", "events");
pub const LEASES: Resource = Resource::new("coordination.k8s.io", "v1", "leases");
pub const DEPLOYMENTS: Resource = Resource::new("apps", "v1", "deployments");
pub const REPLICA_SETS: Resource = Resource::new("apps", "v1", "replicasets");
pub const JOBS: Resource = Resource::new("batch", "v1", "jobs");
pub const CRON_JOBS: Resource = Resource::new("batch", "v1", "cronjobs");
pub const POD_DISRUPTION_BUDGETS: Resource = Resource::new("policy", "v1", "poddisruptionbudgets");
pub const POD_TEMPLATES: Resource = Resource::new("", "v1", "podtemplates");
pub const STATEFUL_SETS: Resource = Resource::new("apps", "v1", "statefulsets");
pub const DAEMON_SETS: Resource = Resource::new("apps", "v1", "daemonsets");
pub const CONTROLLER_REVISIONS: Resource = Resource::new("apps", "v1", "controllerrevisions");
pub const REPLICATION_CONTROLLERS: Resource = Resource::new("", "v1", "replicationcontrollers");
pub const ENDPOINT_SLICES: Resource = Resource::new("discovery.k8s.io", "v1", "endpointslices");
pub const INGRESSES: Resource = Resource::new("networking.k8s.io", "v1", "ingresses");
pub const CUSTOM_RESOURCE_DEFINITIONS: Resource =
    Resource::new("apiextensions.k8s.io", "v1", "customresourcedefinitions");
pub const API_SERVICES: Resource = Resource::new("apiregistration.k8s.io", "v1", "apiservices");
pub const CERTIFICATE_SIGNING_REQUESTS: Resource =
    Resource::new("certificates.k8s.io", "v1", "certificatesigningrequests");
pub const INGRESS_CLASSES: Resource = Resource::new("networking.k8s.io", "v1", "ingressclasses");
pub const GATEWAY_CLASSES: Resource =
    Resource::new("gateway.networking.k8s.io", "v1", "gatewayclasses");
pub const GATEWAYS: Resource = Resource::new("gateway.networking.k8s.io", "v1", "gateways");
pub const LISTENER_SETS: Resource =
    Resource::new("gateway.networking.k8s.io", "v1", "listenersets");
pub const HTTP_ROUTES: Resource = Resource::new("gateway.networking.k8s.io", "v1", "httproutes");
pub const GRPC_ROUTES: Resource = Resource::new("gateway.networking.k8s.io", "v1", "grpcroutes");
pub const TLS_ROUTES: Resource = Resource::new("gateway.networking.k8s.io", "v1", "tlsroutes");
pub const TCP_ROUTES: Resource = Resource::new("gateway.networking.k8s.io", "v1", "tcproutes");
pub const UDP_ROUTES: Resource = Resource::new("gateway.networking.k8s.io", "v1", "udproutes");
/// The official CRD only has `v1` since version 1.5 of the Gateway API.
pub const REFERENCE_GRANTS: Resource =
    Resource::new("gateway.networking.k8s.io", "v1beta1", "referencegrants");
pub const BACKEND_TLS_POLICIES: Resource =
    Resource::new("gateway.networking.k8s.io", "v1", "backendtlspolicies");
pub const NETWORK_POLICIES: Resource = Resource::new("networking.k8s.io", "v1", "networkpolicies");
pub const ROLES: Resource = Resource::new("rbac.authorization.k8s.io", "v1", "roles");
pub const ROLE_BINDINGS: Resource =
    Resource::new("rbac.authorization.k8s.io", "v1", "rolebindings");
pub const CLUSTER_ROLES: Resource =
    Resource::new("rbac.authorization.k8s.io", "v1", "clusterroles");
pub const CLUSTER_ROLE_BINDINGS: Resource =
    Resource::new("rbac.authorization.k8s.io", "v1", "clusterrolebindings");
pub const PRIORITY_CLASSES: Resource = Resource::new("scheduling.k8s.io", "v1", "priorityclasses");
pub const RUNTIME_CLASSES: Resource = Resource::new("node.k8s.io", "v1", "runtimeclasses");
pub const LIMIT_RANGES: Resource = Resource::new("", "v1", "limitranges");
pub const RESOURCE_QUOTAS: Resource = Resource::new("", "v1", "resourcequotas");
pub const HORIZONTAL_POD_AUTOSCALERS: Resource =
    Resource::new("autoscaling", "v2", "horizontalpodautoscalers");
pub const VERTICAL_POD_AUTOSCALERS: Resource =
    Resource::new("autoscaling.k8s.io", "v1", "verticalpodautoscalers");
pub const VERTICAL_POD_AUTOSCALER_CHECKPOINTS: Resource =
    Resource::new("autoscaling.k8s.io", "v1", "verticalpodautoscalercheckpoints");
/// The addresses of Services, and the ranges they are from. Made when asked, and stored nowhere.
pub const IP_ADDRESSES: Resource = Resource::new("networking.k8s.io", "v1", "ipaddresses");
pub const SERVICE_CIDRS: Resource = Resource::new("networking.k8s.io", "v1", "servicecidrs");
/// Whether the parts of the control plane are well. Made when asked, and stored nowhere.
pub const COMPONENT_STATUSES: Resource = Resource::new("", "v1", "componentstatuses");
/// What pods and nodes use now. Made when asked, and stored nowhere.
pub const POD_METRICS: Resource = Resource::new("metrics.k8s.io", "v1beta1", "pods");
pub const NODE_METRICS: Resource = Resource::new("metrics.k8s.io", "v1beta1", "nodes");
