//! What the roles and bindings of every cluster say. Names and rules are upstream's, but for
//! those that begin with `system:skiff:`.

use skiff_proto::model::{PolicyRule, Role, acme, gateway};

use super::{gathers, metadata};

pub struct RoleTable {
    name: &'static str,
    /// `view`: it is part of every role that gathers those of that label.
    part_of: &'static str,
    /// The label of the roles whose rules it has.
    gathers: &'static str,
    rules: &'static [Rule],
}

pub struct Rule {
    verbs: &'static [&'static str],
    groups: &'static [&'static str],
    resources: &'static [&'static str],
    names: &'static [&'static str],
    urls: &'static [&'static str],
}

pub enum Whom {
    User(&'static str),
    Group(&'static str),
    /// Of a namespace.
    Account(&'static str, &'static str),
}

const fn role(name: &'static str, rules: &'static [Rule]) -> RoleTable {
    RoleTable { name, part_of: "", gathers: "", rules }
}

const fn part(name: &'static str, of: &'static str, rules: &'static [Rule]) -> RoleTable {
    RoleTable { part_of: of, ..role(name, rules) }
}

const fn gathering(name: &'static str, part_of: &'static str) -> RoleTable {
    RoleTable { name, part_of, gathers: name, rules: &[] }
}

const fn on(
    groups: &'static [&'static str],
    resources: &'static [&'static str],
    verbs: &'static [&'static str],
) -> Rule {
    Rule { verbs, groups, resources, names: &[], urls: &[] }
}

const fn named(names: &'static [&'static str], rule: Rule) -> Rule {
    Rule { names, ..rule }
}

const fn read_urls(urls: &'static [&'static str]) -> Rule {
    Rule { verbs: &["get"], groups: &[], resources: &[], names: &[], urls }
}

impl RoleTable {
    pub fn role(&self) -> Role {
        let label = |of: &str| format!("rbac.authorization.k8s.io/aggregate-to-{of}");
        let part_of = label(self.part_of);
        let labels: &[(&str, &str)] = match self.part_of {
            "" => &[],
            _ => &[(&part_of, "true")],
        };
        Role {
            metadata: metadata(self.name, labels),
            rules: self.rules.iter().map(Rule::policy).collect(),
            aggregation_rule: Some(self.gathers)
                .filter(|of| !of.is_empty())
                .map(|of| gathers(&label(of))),
        }
    }
}

impl Rule {
    pub fn policy(&self) -> PolicyRule {
        let list = |list: &[&str]| list.iter().map(|item| (*item).to_owned()).collect();
        PolicyRule {
            verbs: list(self.verbs),
            api_groups: list(self.groups),
            resources: list(self.resources),
            resource_names: list(self.names),
            non_resource_urls: list(self.urls),
        }
    }
}

const ALL: &[&str] = &["*"];
pub const READ: &[&str] = &["get", "list", "watch"];
const FOLLOW: &[&str] = &["list", "watch"];
pub const WRITE: &[&str] = &["create", "update", "patch", "delete", "deletecollection"];
const READ_WRITE: &[&str] =
    &["get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"];
const READ_UPDATE: &[&str] = &["get", "list", "watch", "update", "patch"];
const CHANGE: &[&str] = &["update", "patch"];
const CREATE: &[&str] = &["create"];

const CORE: &[&str] = &[""];
const APPS: &[&str] = &["apps"];
const AUTHENTICATION: &[&str] = &["authentication.k8s.io"];
const AUTHORIZATION: &[&str] = &["authorization.k8s.io"];
const CERTIFICATES: &[&str] = &["certificates.k8s.io"];
const COORDINATION: &[&str] = &["coordination.k8s.io"];
const DISCOVERY: &[&str] = &["discovery.k8s.io"];
const GATEWAY: &[&str] = &[gateway::GROUP];
const METRICS: &[&str] = &["metrics.k8s.io"];
const EVENTS: &[&str] = &["", "events.k8s.io"];
const NETWORKING: &[&str] = &["networking.k8s.io"];
const POLICY: &[&str] = &["policy"];
const RESOURCE: &[&str] = &["resource.k8s.io"];
const STORAGE: &[&str] = &["storage.k8s.io"];

pub const TELL: Rule = on(EVENTS, &["events"], &["create", "patch", "update"]);
const REVIEW_TOKENS: Rule = on(AUTHENTICATION, &["tokenreviews"], CREATE);
const REVIEW_ACCESS: Rule = on(AUTHORIZATION, &["subjectaccessreviews"], CREATE);
const READ_GATEWAY_API: Rule = on(
    GATEWAY,
    &[
        "gatewayclasses",
        "gateways",
        "listenersets",
        "httproutes",
        "grpcroutes",
        "tlsroutes",
        "tcproutes",
        "udproutes",
        "referencegrants",
        "backendtlspolicies",
    ],
    READ,
);

pub static ROLES: &[RoleTable] = &[
    role("cluster-admin", &[on(ALL, ALL, ALL), Rule { verbs: ALL, ..read_urls(ALL) }]),
    role(
        "system:discovery",
        &[read_urls(&[
            "/livez",
            "/readyz",
            "/healthz",
            "/version",
            "/version/",
            "/openapi",
            "/openapi/*",
            "/api",
            "/api/*",
            "/apis",
            "/apis/*",
        ])],
    ),
    role(
        "system:monitoring",
        &[
            read_urls(&[
                "/metrics",
                "/metrics/slis",
                "/livez",
                "/readyz",
                "/healthz",
                "/livez/*",
                "/readyz/*",
                "/healthz/*",
            ]),
            on(CORE, &["nodes/metrics"], &["get"]),
        ],
    ),
    role(
        "system:basic-user",
        &[
            on(AUTHORIZATION, &["selfsubjectaccessreviews", "selfsubjectrulesreviews"], CREATE),
            on(AUTHENTICATION, &["selfsubjectreviews"], CREATE),
        ],
    ),
    role(
        "system:public-info-viewer",
        &[read_urls(&["/livez", "/readyz", "/healthz", "/version", "/version/"])],
    ),
    gathering("admin", ""),
    gathering("edit", "admin"),
    gathering("view", "edit"),
    part(
        "system:aggregate-to-admin",
        "admin",
        &[on(AUTHORIZATION, &["localsubjectaccessreviews"], CREATE)],
    ),
    part("system:aggregate-to-edit", "edit", EDIT),
    part("system:aggregate-to-view", "view", VIEW),
    // Of the metrics server, whose part this server plays.
    part("system:aggregated-metrics-reader", "view", &[on(METRICS, &["pods", "nodes"], READ)]),
    role("system:node", NODE),
    role(
        "system:node-problem-detector",
        &[on(CORE, &["nodes"], &["get"]), on(CORE, &["nodes/status"], &["patch"]), TELL],
    ),
    role(
        "system:node-bootstrapper",
        &[on(CERTIFICATES, &["certificatesigningrequests"], &["create", "get", "list", "watch"])],
    ),
    role("system:auth-delegator", &[REVIEW_TOKENS, REVIEW_ACCESS]),
    role("system:kube-aggregator", &[on(CORE, &["services", "endpoints"], READ)]),
    role("system:kube-controller-manager", CONTROLLER_MANAGER),
    role("system:kube-dns", &[on(CORE, &["endpoints", "services"], FOLLOW)]),
    role(
        "system:persistent-volume-provisioner",
        &[
            on(CORE, &["persistentvolumes"], &["get", "list", "watch", "create", "delete"]),
            on(CORE, &["persistentvolumeclaims"], &["get", "list", "watch", "update"]),
            on(STORAGE, &["storageclasses"], READ),
            on(CORE, &["events"], &["watch"]),
            TELL,
        ],
    ),
    role(
        "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
        &[on(CERTIFICATES, &["certificatesigningrequests/nodeclient"], CREATE)],
    ),
    role(
        "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
        &[on(CERTIFICATES, &["certificatesigningrequests/selfnodeclient"], CREATE)],
    ),
    role(
        "system:certificates.k8s.io:legacy-unknown-approver",
        &[named(&["kubernetes.io/legacy-unknown"], APPROVE)],
    ),
    role(
        "system:certificates.k8s.io:kubelet-serving-approver",
        &[named(&["kubernetes.io/kubelet-serving"], APPROVE)],
    ),
    role(
        "system:certificates.k8s.io:kube-apiserver-client-approver",
        &[named(&["kubernetes.io/kube-apiserver-client"], APPROVE)],
    ),
    role(
        "system:certificates.k8s.io:kube-apiserver-client-kubelet-approver",
        &[named(&["kubernetes.io/kube-apiserver-client-kubelet"], APPROVE)],
    ),
    role(
        "system:volume-scheduler",
        &[
            on(CORE, &["persistentvolumes"], READ_UPDATE),
            on(STORAGE, &["storageclasses"], READ),
            on(CORE, &["persistentvolumeclaims"], READ_UPDATE),
        ],
    ),
    role(
        "system:service-account-issuer-discovery",
        &[read_urls(&[
            "/.well-known/openid-configuration",
            "/.well-known/openid-configuration/",
            "/openid/v1/jwks",
            "/openid/v1/jwks/",
        ])],
    ),
    role(
        "system:kubelet-api-admin",
        &[
            on(CORE, &["nodes"], READ),
            on(CORE, &["nodes"], &["proxy"]),
            on(CORE, &["nodes/proxy", "nodes/metrics", "nodes/stats", "nodes/log"], ALL),
            on(CORE, &["nodes/pods", "nodes/healthz", "nodes/configz"], ALL),
        ],
    ),
    role(
        "system:node-proxier",
        &[
            on(CORE, &["services", "endpoints"], FOLLOW),
            on(CORE, &["nodes"], READ),
            TELL,
            on(NETWORKING, &["servicecidrs"], FOLLOW),
            on(DISCOVERY, &["endpointslices"], FOLLOW),
        ],
    ),
    role("system:kube-scheduler", SCHEDULER),
    // For controllers that share one identity, and for standalone ones to impersonate their accounts.
    role("system:skiff:controllers", &[on(ALL, ALL, ALL)]),
    // Bound to nobody: an imported image replaces what the pods of every namespace run.
    role(
        "system:skiff:image-importer",
        &[on(CORE, &["nodes"], &["list"]), on(CORE, &["nodes/images"], &["create"])],
    ),
    role("system:skiff:ingress", INGRESS),
    // Policies select pods of every node by labels and addresses.
    role(
        "system:skiff:network-policy",
        &[
            on(NETWORKING, &["networkpolicies"], FOLLOW),
            on(CORE, &["pods", "namespaces", "nodes"], FOLLOW),
        ],
    ),
    // On a node the DNS server has the node's own pods, and what the proxy reads.
    role(
        "system:skiff:node-dns",
        &[
            on(CORE, &["namespaces"], FOLLOW),
            named(&["skiff-dns"], on(CORE, &["configmaps"], FOLLOW)),
        ],
    ),
    // Which node answers for which address of a load balancer.
    role(
        "system:skiff:announcer",
        &[named(&["skiff-load-balancer"], on(CORE, &["configmaps"], READ))],
    ),
    // An agent's ingress writes no status. `authz::node::ingress` decides which Secrets it reads.
    role(
        "system:skiff:node-ingress",
        &[
            on(NETWORKING, &["ingresses", "ingressclasses"], FOLLOW),
            on(NETWORKING, &["ingressclasses"], CREATE),
            named(&["skiff-ingress"], on(CORE, &["configmaps"], FOLLOW)),
            named(&[acme::CHALLENGES_NAME], on(CORE, &["configmaps"], FOLLOW)),
            on(CORE, &["namespaces"], READ),
            READ_GATEWAY_API,
        ],
    ),
    // A node may read its own pods anyway; a server's DNS has a name of its own.
    role("system:skiff:dns-pods", &[on(CORE, &["pods"], READ)]),
    role(
        "system:skiff:dns",
        &[
            on(CORE, &["services", "namespaces"], READ),
            named(&["skiff-dns"], on(CORE, &["configmaps"], READ)),
            on(DISCOVERY, &["endpointslices"], READ),
            TELL,
        ],
    ),
];

const APPROVE: Rule = on(CERTIFICATES, &["signers"], &["approve"]);

/// What the kinds do not say themselves (`kinds`): subresources that act, and kinds not served.
const VIEW: &[Rule] = &[on(CORE, &["bindings", "pods/log"], READ)];

/// The same.
const EDIT: &[Rule] = &[
    // Reading these is more than viewing: they let one act as somebody else.
    on(
        CORE,
        &["pods/attach", "pods/proxy", "pods/exec", "pods/portforward", "services/proxy"],
        READ_WRITE,
    ),
    on(CORE, &["serviceaccounts"], &["impersonate"]),
    on(CORE, &["pods/eviction", "serviceaccounts/token"], CREATE),
    on(APPS, &["deployments/rollback"], WRITE),
];

/// Bound to nobody: the node authorizer goes by these rules, and narrows them to what a node has
/// to do with.
pub const NODE: &[Rule] = &[
    REVIEW_TOKENS,
    on(AUTHORIZATION, &["subjectaccessreviews", "localsubjectaccessreviews"], CREATE),
    on(CORE, &["services"], READ),
    on(CORE, &["nodes"], &["create", "get", "list", "watch"]),
    on(CORE, &["nodes/status"], CHANGE),
    on(CORE, &["nodes"], CHANGE),
    on(EVENTS, &["events"], &["create", "patch", "update"]),
    on(CORE, &["pods"], READ),
    on(CORE, &["pods"], &["create", "delete"]),
    on(CORE, &["pods/status"], CHANGE),
    on(CORE, &["pods/eviction"], CREATE),
    on(CORE, &["secrets", "configmaps"], READ),
    on(CORE, &["persistentvolumeclaims", "persistentvolumes"], &["get"]),
    // A node follows the volumes that are its folders, and lets go of them: admission sees whose.
    on(CORE, &["persistentvolumes"], &["list", "watch", "patch"]),
    // It reports the free space of each class's `nodePath`.
    on(STORAGE, &["storageclasses"], READ),
    on(CORE, &["endpoints"], &["get"]),
    on(CERTIFICATES, &["certificatesigningrequests"], &["create", "get", "list", "watch"]),
    on(COORDINATION, &["leases"], &["create", "delete", "get", "patch", "update"]),
    on(STORAGE, &["volumeattachments"], READ),
    on(CORE, &["serviceaccounts/token"], CREATE),
    on(CORE, &["persistentvolumeclaims/status"], &["get", "patch", "update"]),
    on(STORAGE, &["csidrivers"], READ),
    on(STORAGE, &["csinodes"], &["create", "delete", "get", "patch", "update"]),
    on(&["node.k8s.io"], &["runtimeclasses"], READ),
    on(CORE, &["serviceaccounts"], &["get"]),
];

const CONTROLLER_MANAGER: &[Rule] = &[
    TELL,
    on(COORDINATION, &["leases"], CREATE),
    named(&["kube-controller-manager"], on(COORDINATION, &["leases"], &["get", "update"])),
    on(CORE, &["secrets", "serviceaccounts"], CREATE),
    on(CORE, &["secrets"], &["delete"]),
    on(CORE, &["configmaps", "namespaces", "secrets", "serviceaccounts"], &["get"]),
    on(CORE, &["secrets", "serviceaccounts"], &["update"]),
    REVIEW_TOKENS,
    REVIEW_ACCESS,
    on(ALL, ALL, FOLLOW),
    on(CORE, &["serviceaccounts/token"], CREATE),
];

const SCHEDULER: &[Rule] = &[
    TELL,
    on(COORDINATION, &["leases"], CREATE),
    named(&["kube-scheduler"], on(COORDINATION, &["leases"], &["get", "list", "update", "watch"])),
    on(COORDINATION, &["leasecandidates"], READ_WRITE),
    on(CORE, &["nodes"], READ),
    on(CORE, &["pods"], &["delete", "get", "list", "watch"]),
    on(CORE, &["bindings", "pods/binding"], CREATE),
    on(CORE, &["pods/status"], CHANGE),
    on(CORE, &["replicationcontrollers", "services"], READ),
    on(APPS, &["replicasets", "statefulsets"], READ),
    on(POLICY, &["poddisruptionbudgets"], READ),
    on(CORE, &["persistentvolumeclaims", "persistentvolumes"], READ),
    REVIEW_TOKENS,
    REVIEW_ACCESS,
    on(STORAGE, &["csinodes", "volumeattachments", "csidrivers", "csistoragecapacities"], READ),
    on(CORE, &["namespaces"], READ),
    on(RESOURCE, &["deviceclasses", "resourceslices"], READ),
    on(RESOURCE, &["resourceclaims", "resourceclaims/status"], READ_UPDATE),
    on(RESOURCE, &["resourceclaims"], &["create", "delete"]),
    on(RESOURCE, &["resourceclaims/binding"], CHANGE),
    on(CORE, &["pods/finalizers"], &["update"]),
];

/// The L7 edge: routes, backends and their certificates. It makes its own class at the first start.
const INGRESS: &[Rule] = &[
    on(CORE, &["services", "endpoints", "secrets", "configmaps", "nodes", "namespaces"], READ),
    TELL,
    on(DISCOVERY, &["endpointslices"], READ),
    on(NETWORKING, &["ingresses", "ingressclasses"], READ),
    on(NETWORKING, &["ingressclasses"], CREATE),
    on(NETWORKING, &["ingresses/status"], CHANGE),
    READ_GATEWAY_API,
    on(GATEWAY, &["gatewayclasses"], CREATE),
    on(GATEWAY, &["gatewayclasses/status", "gateways/status", "backendtlspolicies/status"], CHANGE),
    on(GATEWAY, &["httproutes/status", "grpcroutes/status", "tlsroutes/status"], CHANGE),
    on(GATEWAY, &["tcproutes/status", "udproutes/status", "listenersets/status"], CHANGE),
    named(
        &["httproutes.gateway.networking.k8s.io"],
        on(&["apiextensions.k8s.io"], &["customresourcedefinitions"], READ),
    ),
    on(COORDINATION, &["leases"], &["get", "list", "watch", "create", "update"]),
];

use Whom::{Account, Group, User};

const EVERYBODY: Whom = Group("system:authenticated");

/// Name, ClusterRole, and whom it is given to.
pub static BINDINGS: &[(&str, &str, &[Whom])] = &[
    ("cluster-admin", "cluster-admin", &[Group("system:masters")]),
    ("system:monitoring", "system:monitoring", &[Group("system:monitoring")]),
    ("system:discovery", "system:discovery", &[EVERYBODY]),
    ("system:basic-user", "system:basic-user", &[EVERYBODY]),
    (
        "system:public-info-viewer",
        "system:public-info-viewer",
        &[EVERYBODY, Group("system:unauthenticated")],
    ),
    ("system:node-proxier", "system:node-proxier", &[User("system:kube-proxy")]),
    (
        "system:kube-controller-manager",
        "system:kube-controller-manager",
        &[User("system:kube-controller-manager")],
    ),
    ("system:kube-dns", "system:kube-dns", &[Account("kube-system", "kube-dns")]),
    ("system:kube-scheduler", "system:kube-scheduler", &[User("system:kube-scheduler")]),
    ("system:volume-scheduler", "system:volume-scheduler", &[User("system:kube-scheduler")]),
    (
        "system:service-account-issuer-discovery",
        "system:service-account-issuer-discovery",
        &[Group("system:serviceaccounts")],
    ),
    ("system:node", "system:node", &[]),
    (
        "system:skiff:controllers",
        "system:skiff:controllers",
        &[User("system:kube-controller-manager")],
    ),
    ("system:skiff:ingress", "system:skiff:ingress", &[User("system:ingress")]),
    (
        "system:skiff:network-policy",
        "system:skiff:network-policy",
        &[User("system:network-policy"), Group("system:nodes")],
    ),
    ("system:skiff:dns-pods", "system:skiff:dns-pods", &[User("system:dns")]),
    ("system:skiff:dns", "system:skiff:dns", &[User("system:dns")]),
    // On a node the proxy, the DNS server and the routes to other nodes speak as the node.
    ("system:skiff:node-proxier", "system:node-proxier", &[Group("system:nodes")]),
    (
        "system:skiff:announcer",
        "system:skiff:announcer",
        &[User("system:kube-proxy"), Group("system:nodes")],
    ),
    ("system:skiff:node-ingress", "system:skiff:node-ingress", &[Group("system:nodes")]),
    ("system:skiff:node-dns", "system:skiff:node-dns", &[Group("system:nodes")]),
];
