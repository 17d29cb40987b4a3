//! The objects of each app.

use serde_json::{Value, json};
use skiff_proto::Resource;
use skiff_proto::resource::*;

use crate::plan::{App, Spec};

const WIDGETS: Resource = Resource::new("sim.test", "v1", "widgets");
pub const CRD_NAME: &str = "widgets.sim.test";

pub type Manifest = (Resource, Value);

pub fn object(resource: Resource, kind: &str, name: &str, spec: Value) -> Manifest {
    let object = json!({"apiVersion": resource.api_version(), "kind": kind, "metadata": {"name": name}, "spec": spec});
    (resource, object)
}

pub fn crd() -> Manifest {
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let spec = json!({
        "group": WIDGETS.group, "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
    });
    object(CUSTOM_RESOURCE_DEFINITIONS, "CustomResourceDefinition", CRD_NAME, spec)
}

pub fn dependent(owner_uid: &str) -> Manifest {
    let owner = json!({"apiVersion": WIDGETS.api_version(), "kind": "Widget", "name": "custom", "uid": owner_uid});
    let metadata = json!({"name": "custom", "ownerReferences": [owner]});
    (CONFIG_MAPS, json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}))
}

pub fn of(Spec { app, replicas, version, .. }: Spec) -> Vec<Manifest> {
    let name = format!("{app:?}").to_lowercase();
    let selector = json!({"matchLabels": {"app": name}});
    let template = template(app, &name, version);
    let named = |resource, kind, spec| object(resource, kind, &name, spec);
    let deployment = |replicas: u64, unavailable: u64| {
        let strategy = json!({"rollingUpdate": {"maxSurge": 1, "maxUnavailable": unavailable}});
        let spec = json!({"replicas": replicas, "selector": selector, "template": template, "strategy": strategy});
        named(DEPLOYMENTS, "Deployment", spec)
    };
    let service = |name: &str| {
        let spec = json!({"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80}]});
        object(SERVICES, "Service", name, spec)
    };
    match app {
        App::Web => {
            let budget = json!({"minAvailable": 2, "selector": selector});
            let budget = named(POD_DISRUPTION_BUDGETS, "PodDisruptionBudget", budget);
            vec![deployment(replicas, 0), service(&name), budget]
        }
        App::Large => vec![deployment(replicas, 1)],
        App::Exclusive => vec![
            named(PERSISTENT_VOLUME_CLAIMS, "PersistentVolumeClaim", claim("ReadWriteOncePod")),
            deployment(1, 1),
        ],
        App::Ordered | App::Parallel => {
            let (policy, claims) = match app {
                App::Ordered => ("OrderedReady", "Retain"),
                _ => ("Parallel", "Delete"),
            };
            let spec = json!({
                "replicas": replicas, "selector": selector, "template": template, "podManagementPolicy": policy,
                "persistentVolumeClaimRetentionPolicy": {"whenDeleted": claims, "whenScaled": claims},
                "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim("ReadWriteOnce")}],
            });
            vec![named(STATEFUL_SETS, "StatefulSet", spec)]
        }
        App::Daemon => {
            let spec = json!({"selector": selector, "template": template});
            vec![named(DAEMON_SETS, "DaemonSet", spec)]
        }
        App::Job => {
            let spec = json!({
                "completions": replicas + 1, "parallelism": 2, "backoffLimit": 1000, "template": template,
                "completionMode": if version == 3 { "Indexed" } else { "NonIndexed" },
            });
            vec![named(JOBS, "Job", spec)]
        }
        App::Cron => {
            let policy = ["Replace", "Allow", "Forbid"][version as usize % 3];
            let spec = json!({
                "schedule": "* * * * *", "concurrencyPolicy": policy, "successfulJobsHistoryLimit": replicas,
                "jobTemplate": {"spec": {"backoffLimit": 1000, "template": template}},
            });
            vec![named(CRON_JOBS, "CronJob", spec)]
        }
        App::Services => (0..5).map(|index| service(&format!("service-{index}"))).collect(),
        App::Quota => {
            let spec = json!({"hard": {"pods": replicas.to_string()}});
            vec![named(RESOURCE_QUOTAS, "ResourceQuota", spec)]
        }
        App::Custom => vec![named(WIDGETS, "Widget", json!({"version": version}))],
        App::Ephemeral => {
            let spec = json!({"replicas": replicas, "selector": selector, "template": template, "podManagementPolicy": "Parallel"});
            vec![named(STATEFUL_SETS, "StatefulSet", spec)]
        }
        App::Elastic => {
            let (resource, mut deployment) = deployment(1, 1);
            deployment["metadata"]["annotations"] = json!({"load": replicas.to_string()});
            deployment["spec"].as_object_mut().expect("a spec").remove("replicas");
            let target = json!({"type": "Utilization", "averageUtilization": 50});
            let spec = json!({
                "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name}, "maxReplicas": 6,
                "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": target}}],
            });
            let autoscaler = named(HORIZONTAL_POD_AUTOSCALERS, "HorizontalPodAutoscaler", spec);
            vec![(resource, deployment), autoscaler]
        }
    }
}

fn claim(mode: &str) -> Value {
    json!({"accessModes": [mode], "resources": {"requests": {"storage": "1Mi"}}})
}

fn template(app: App, name: &str, version: u64) -> Value {
    // On the fake runtime, a "stubborn" container uses its whole grace period.
    let mut container =
        json!({"name": "app", "image": format!("app:{version}"), "args": ["stubborn"]});
    let mut spec =
        json!({"terminationGracePeriodSeconds": 2, "automountServiceAccountToken": false});
    match app {
        App::Large => container["resources"] = json!({"requests": {"memory": "5Gi"}}),
        App::Elastic => {
            container["resources"] = json!({"requests": {"cpu": "100m", "memory": "3Gi"}});
        }
        App::Job | App::Cron => {
            (container["args"], spec["restartPolicy"]) = (json!(["exit", "0"]), json!("Never"));
        }
        App::Exclusive | App::Ordered | App::Parallel | App::Ephemeral => {
            container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        }
        _ => {}
    }
    if app == App::Exclusive {
        spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
    }
    if app == App::Ephemeral {
        let ephemeral = json!({"volumeClaimTemplate": {"spec": claim("ReadWriteOnce")}});
        spec["volumes"] = json!([{"name": "data", "ephemeral": ephemeral}]);
    }
    spec["containers"] = json!([container]);
    json!({"metadata": {"labels": {"app": name}}, "spec": spec})
}
