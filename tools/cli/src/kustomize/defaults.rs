//! The fields of built-in kinds that transformers change without any `configurations`.
//!
//! A kind is written `Kind` or `group/version/Kind`. An empty part matches anything.

use super::config::{Config, NameReference};
use super::fields::FieldSpec;

const ANY: &str = "";
const SERVICE: &str = "/v1/Service";
const CONTROLLER: &str = "/v1/ReplicationController";
const STATEFUL_SET: &str = "apps//StatefulSet";
const JOB: &str = "batch//Job";
const CRON_JOB: &str = "batch//CronJob";
const API_SERVICE: &str = "apiregistration.k8s.io//APIService";
const ROLE_BINDING: &str = "rbac.authorization.k8s.io//RoleBinding";
const CLUSTER_ROLE_BINDING: &str = "rbac.authorization.k8s.io//ClusterRoleBinding";

/// The path of the pod spec in each kind that has one.
const POD_SPECS: [(&str, &str); 9] = [
    ("Pod", "spec"),
    ("PodTemplate", "template/spec"),
    ("ReplicationController", "spec/template/spec"),
    ("Deployment", "spec/template/spec"),
    ("ReplicaSet", "spec/template/spec"),
    ("DaemonSet", "spec/template/spec"),
    ("StatefulSet", "spec/template/spec"),
    ("Job", "spec/template/spec"),
    ("CronJob", "spec/jobTemplate/spec/template/spec"),
];

pub fn config() -> Config {
    let mut template_labels = metadata("labels", STATEFUL_SET);
    template_labels.push(create(STATEFUL_SET, "spec/volumeClaimTemplates[]/metadata/labels"));
    let scalable = ["Deployment", "ReplicationController", "ReplicaSet", "StatefulSet"];
    let scale_target = [("HorizontalPodAutoscaler", "spec/scaleTargetRef/name")];
    let scale_targets = scalable.map(|kind| reference(kind, &[], &scale_target));
    Config {
        name_prefix: vec![field(ANY, "metadata/name")],
        name_suffix: vec![field(ANY, "metadata/name")],
        namespace: vec![
            create("Namespace", "metadata/name"),
            create(API_SERVICE, "spec/service/namespace"),
            field(
                "apiextensions.k8s.io//CustomResourceDefinition",
                "spec/conversion/webhook/clientConfig/service/namespace",
            ),
        ],
        common_labels: [selectors(), template_labels.clone()].concat(),
        labels: Vec::new(),
        template_labels,
        common_annotations: metadata("annotations", "StatefulSet"),
        var_reference: var_references(),
        // Container images are found at any depth and need no spec.
        images: vec![
            create(ANY, "spec/volumes[]/image/reference"),
            create(ANY, "spec/template/spec/volumes[]/image/reference"),
        ],
        replicas: scalable.map(|kind| create(kind, "spec/replicas")).into(),
        name_reference: scale_targets.into_iter().chain(name_references()).collect(),
    }
}

fn field(kind: &str, path: &str) -> FieldSpec {
    let mut parts = kind.rsplit('/').map(str::to_owned);
    let mut next = || parts.next().unwrap_or_default();
    let (kind, version, group) = (next(), next(), next());
    FieldSpec { group, version, kind, path: path.to_owned(), create: false }
}

/// A field that is created where it is missing.
fn create(kind: &str, path: &str) -> FieldSpec {
    FieldSpec { create: true, ..field(kind, path) }
}

/// The labels or annotations of objects and of their templates.
fn metadata(key: &str, stateful_set: &str) -> Vec<FieldSpec> {
    let workloads = [CONTROLLER, "Deployment", "ReplicaSet", "DaemonSet", stateful_set, JOB];
    let templates = workloads.map(|kind| (kind, "spec/template/"));
    let others =
        [(ANY, ""), (CRON_JOB, "spec/jobTemplate/"), (CRON_JOB, "spec/jobTemplate/spec/template/")];
    let all = templates.into_iter().chain(others);
    all.map(|(kind, parent)| create(kind, &format!("{parent}metadata/{key}"))).collect()
}

fn selectors() -> Vec<FieldSpec> {
    let mut specs = vec![
        create(SERVICE, "spec/selector"),
        create(CONTROLLER, "spec/selector"),
        field(JOB, "spec/selector/matchLabels"),
        field(CRON_JOB, "spec/jobTemplate/spec/selector/matchLabels"),
        field("policy//PodDisruptionBudget", "spec/selector/matchLabels"),
    ];
    for kind in ["Deployment", "ReplicaSet", "DaemonSet", STATEFUL_SET] {
        specs.push(create(kind, "spec/selector/matchLabels"));
    }
    for parent in ["spec", "spec/ingress/from", "spec/egress/to"] {
        let path = format!("{parent}/podSelector/matchLabels");
        specs.push(field("networking.k8s.io//NetworkPolicy", &path));
    }
    for term in [
        "affinity/podAffinity/preferredDuringSchedulingIgnoredDuringExecution/podAffinityTerm",
        "affinity/podAffinity/requiredDuringSchedulingIgnoredDuringExecution",
        "affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution/podAffinityTerm",
        "affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution",
        "topologySpreadConstraints",
    ] {
        let path = format!("spec/template/spec/{term}/labelSelector/matchLabels");
        specs.extend(["apps//Deployment", STATEFUL_SET].map(|kind| field(kind, &path)));
    }
    specs
}

fn var_references() -> Vec<FieldSpec> {
    let mut specs = vec![
        field(ANY, "metadata/labels"),
        field(ANY, "metadata/annotations"),
        field("Deployment", "spec/template/metadata/annotations"),
        field("Ingress", "spec/rules/host"),
        field("Ingress", "spec/tls/hosts"),
        field("Ingress", "spec/tls/secretName"),
        field("Service", "spec/ports/port"),
        field("Service", "spec/ports/targetPort"),
        field("PersistentVolume", "spec/nfs/server"),
        field("StatefulSet", "spec/volumeClaimTemplates/spec/nfs/server"),
    ];
    for (kind, pod) in POD_SPECS {
        if matches!(kind, "PodTemplate" | "ReplicationController") {
            continue;
        }
        for list in ["containers", "initContainers"] {
            let paths = ["args", "command", "env/value", "volumeMounts/mountPath"];
            specs.extend(paths.map(|path| field(kind, &format!("{pod}/{list}/{path}"))));
        }
        if !matches!(kind, "StatefulSet" | "CronJob") {
            specs.push(field(kind, &format!("{pod}/volumes/nfs/server")));
        }
    }
    specs
}

/// `in_pods` are paths below every pod spec. `elsewhere` are pairs of kind and path.
fn reference(target: &str, in_pods: &[&str], elsewhere: &[(&str, &str)]) -> NameReference {
    let mut field_specs: Vec<_> = elsewhere.iter().map(|(kind, path)| field(kind, path)).collect();
    for (kind, pod) in POD_SPECS {
        field_specs.extend(in_pods.iter().map(|path| field(kind, &format!("{pod}/{path}"))));
    }
    let FieldSpec { group, version, kind, .. } = field(target, "");
    NameReference { group, version, kind, field_specs }
}

fn name_references() -> Vec<NameReference> {
    vec![
        reference(
            "/v1/ConfigMap",
            &[
                "volumes/configMap/name",
                "containers/env/valueFrom/configMapKeyRef/name",
                "initContainers/env/valueFrom/configMapKeyRef/name",
                "containers/envFrom/configMapRef/name",
                "initContainers/envFrom/configMapRef/name",
                "volumes/projected/sources/configMap/name",
            ],
            &[
                ("Node", "spec/configSource/configMap"),
                ("Role", "rules/resourceNames"),
                ("ClusterRole", "rules/resourceNames"),
                (
                    "Ingress",
                    r"metadata/annotations/nginx.ingress.kubernetes.io\/fastcgi-params-configmap",
                ),
            ],
        ),
        reference(
            "/v1/Secret",
            &[
                "volumes/secret/secretName",
                "containers/env/valueFrom/secretKeyRef/name",
                "initContainers/env/valueFrom/secretKeyRef/name",
                "containers/envFrom/secretRef/name",
                "initContainers/envFrom/secretRef/name",
                "imagePullSecrets/name",
                "volumes/projected/sources/secret/name",
            ],
            &[
                ("Ingress", "spec/tls/secretName"),
                ("Ingress", r"metadata/annotations/ingress.kubernetes.io\/auth-secret"),
                ("Ingress", r"metadata/annotations/nginx.ingress.kubernetes.io\/auth-secret"),
                ("Ingress", r"metadata/annotations/nginx.ingress.kubernetes.io\/auth-tls-secret"),
                ("ServiceAccount", "imagePullSecrets/name"),
                ("StorageClass", "parameters/secretName"),
                ("StorageClass", "parameters/adminSecretName"),
                ("StorageClass", "parameters/userSecretName"),
                ("StorageClass", "parameters/secretRef"),
                ("PersistentVolume", "spec/azureFile/secretName"),
                ("Role", "rules/resourceNames"),
                ("ClusterRole", "rules/resourceNames"),
                (
                    "serving.knative.dev/v1/Service",
                    "spec/template/spec/containers/env/valueFrom/secretKeyRef/name",
                ),
            ],
        ),
        reference(
            SERVICE,
            &[],
            &[
                (STATEFUL_SET, "spec/serviceName"),
                ("Ingress", "spec/rules/http/paths/backend/service/name"),
                ("Ingress", "spec/rules/http/paths/backend/serviceName"),
                ("Ingress", "spec/defaultBackend/service/name"),
                ("Ingress", "spec/backend/serviceName"),
                (API_SERVICE, "spec/service/name"),
                (
                    "admissionregistration.k8s.io//ValidatingWebhookConfiguration",
                    "webhooks/clientConfig/service",
                ),
                (
                    "admissionregistration.k8s.io//MutatingWebhookConfiguration",
                    "webhooks/clientConfig/service",
                ),
            ],
        ),
        reference("rbac.authorization.k8s.io//Role", &[], &[(ROLE_BINDING, "roleRef/name")]),
        reference(
            "rbac.authorization.k8s.io//ClusterRole",
            &[],
            &[(ROLE_BINDING, "roleRef/name"), (CLUSTER_ROLE_BINDING, "roleRef/name")],
        ),
        reference(
            "/v1/ServiceAccount",
            &["serviceAccountName"],
            &[(ROLE_BINDING, "subjects"), (CLUSTER_ROLE_BINDING, "subjects")],
        ),
        reference("/v1/PersistentVolumeClaim", &["volumes/persistentVolumeClaim/claimName"], &[]),
        reference(
            "/v1/PersistentVolume",
            &[],
            &[("PersistentVolumeClaim", "spec/volumeName"), ("ClusterRole", "rules/resourceNames")],
        ),
        reference(
            "storage.k8s.io/v1/StorageClass",
            &[],
            &[
                ("PersistentVolume", "spec/storageClassName"),
                ("PersistentVolumeClaim", "spec/storageClassName"),
                ("StatefulSet", "spec/volumeClaimTemplates/spec/storageClassName"),
            ],
        ),
        reference("scheduling.k8s.io/v1/PriorityClass", &["priorityClassName"], &[]),
        reference(
            "networking.k8s.io/v1/IngressClass",
            &[],
            &[("Ingress", "spec/ingressClassName")],
        ),
        reference(
            "admissionregistration.k8s.io//ValidatingAdmissionPolicy",
            &[],
            &[(
                "admissionregistration.k8s.io//ValidatingAdmissionPolicyBinding",
                "spec/policyName",
            )],
        ),
    ]
}
