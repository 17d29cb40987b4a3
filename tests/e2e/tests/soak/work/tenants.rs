//! Applications that are installed and removed again.

use serde_json::json;
use skiff_e2e::eventually;

use crate::soak::DEADLINE;
use crate::soak::api::ask_ingress;
use crate::soak::lab::Lab;
use crate::soak::objects::{self, NAMESPACES};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

pub fn namespaces(lab: &Lab, size: usize) {
    for _ in 0..2.max(size / 30) {
        let name = lab.new_name("tenant");
        let metadata = json!({"name": name});
        let create = |group: &str, resource: &str, object| {
            lab.api.create(&format!("/{group}/namespaces/{name}/{resource}"), &object);
        };
        lab.api.create(NAMESPACES, &json!({"metadata": metadata}));
        create("api/v1", "services", objects::service(&name));
        let host = format!("{name}.test");
        create("apis/networking.k8s.io/v1", "ingresses", objects::ingress(&name, &host));
        let policy = json!({"podSelector": {}, "ingress": [{"ports": [{"port": 8080}]}]});
        let policy = json!({"metadata": metadata, "spec": policy});
        create("apis/networking.k8s.io/v1", "networkpolicies", policy);
        let resources = json!({"requests": {"storage": "1Mi"}});
        let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": resources});
        create("api/v1", "persistentvolumeclaims", json!({"metadata": metadata, "spec": claim}));

        let mut spec = objects::pod_spec(Some(&lab.agent.name), "date >/data/x && exec /serve");
        spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
        spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        create("apis/apps/v1", "deployments", objects::workload(&name, &spec));
        for node in [&lab.agent, &lab.server] {
            eventually(&host, DEADLINE, || ask_ingress(node.address, &host, 200));
        }
        lab.api.delete(&format!("{NAMESPACES}/{name}"));
    }
    lab.api.wait_gone("/api/v1/persistentvolumes");
}

pub fn custom_resources(lab: &Lab, size: usize) {
    for _ in 0..3.max(size / 15) {
        let group = format!("{}.test", lab.new_name("group"));
        let spec = json!({
            "type": "object",
            "properties": {"size": {"type": "integer"}},
            "x-kubernetes-validations": [{"rule": "self.size < 10"}],
        });
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
        let definition = json!({
            "metadata": {"name": format!("widgets.{group}")},
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": {"plural": "widgets", "kind": "Widget"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
        });
        lab.api.create(CRDS, &definition);
        let path = format!("{CRDS}/widgets.{group}");
        lab.api.wait(&path, "established", |crd| objects::has_condition(crd, "Established"));

        let widgets = format!("/apis/{group}/v1/namespaces/default/widgets");
        let watch = lab.api.open(&format!("{widgets}?watch=true"), false);
        let widget = json!({
            "apiVersion": format!("{group}/v1"),
            "kind": "Widget",
            "metadata": {"name": "one"},
            "spec": {"size": 1},
        });
        lab.api.create(&widgets, &widget);
        lab.api.wait(&format!("/openapi/v3/apis/{group}/v1"), "published", |_| true);
        lab.api.delete(&path);
        drop(watch);
    }
}
