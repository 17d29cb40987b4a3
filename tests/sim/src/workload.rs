//! The user's operations. Each can be repeated after a failure.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::{Api, DeleteOptions, Patch, Propagation, Result, Target};
use skiff_proto::resource::*;
use skiff_proto::{Object, Resource, Status};

use crate::manifests::{self, Manifest};
use crate::os::sleep_ms;
use crate::plan::{App, Cascade, Operation, Spec};

#[derive(Clone)]
pub struct User(pub Arc<dyn Api>);

impl User {
    pub async fn run(self, operation: Operation) {
        match operation {
            Operation::Apply(spec) => retry(|| self.apply_app(spec)).await,
            Operation::Delete(spec, cascade) => self.delete_app(spec, cascade).await,
            Operation::Recreate(spec, cascade) => {
                self.delete_app(spec, cascade).await;
                retry(|| self.apply_app(spec)).await;
                if cascade == Cascade::Orphan {
                    self.wait_for_adoption().await;
                }
            }
            Operation::DeletePod { namespace, index } => {
                let namespace = namespace.to_string();
                let pods = self.list(&PODS, &namespace).await;
                if let Some(pod) = pods.iter().cycle().nth(index) {
                    let cascade = match pod.contains_text(r#""ephemeral":"#) {
                        true => Cascade::Foreground,
                        false => Cascade::Background,
                    };
                    self.delete(Target::of(&PODS, pod), cascade).await;
                }
            }
            Operation::Drain { nodes } => self.drain(nodes).await,
            Operation::DeleteNamespace(name) => {
                let namespace = Target::one(&NAMESPACES, "", &name.to_string());
                self.delete(namespace, Cascade::Background).await;
            }
            Operation::DeleteCrd => {
                // As in Kubernetes, a dependent may stay if its owner's kind is no longer served.
                for namespace in ["a", "b"] {
                    let dependent = Target::one(&CONFIG_MAPS, namespace, "custom");
                    self.delete(dependent, Cascade::Background).await;
                }
                let crd = Target::one(&CUSTOM_RESOURCE_DEFINITIONS, "", manifests::CRD_NAME);
                self.delete(crd, Cascade::Background).await;
            }
        }
    }

    /// Lifts the limits under which timing decides which pods run, and stops the CronJobs.
    pub async fn finish(self) {
        for namespace in ["a", "b"] {
            for (resource, name, spec) in [
                (RESOURCE_QUOTAS, "quota", json!({"hard": {"pods": "100"}})),
                (DEPLOYMENTS, "large", json!({"replicas": 1})),
                (CRON_JOBS, "cron", json!({"suspend": true})),
            ] {
                self.patch_spec(Target::one(&resource, namespace, name), spec).await;
            }
        }
    }

    async fn apply_app(&self, spec: Spec) -> Result<()> {
        let namespace = spec.namespace.to_string();
        self.apply("", manifests::object(NAMESPACES, "Namespace", &namespace, json!({}))).await?;
        if spec.app == App::Custom {
            self.apply("", manifests::crd()).await?;
        }
        for manifest in manifests::of(spec) {
            let object = self.apply(&namespace, manifest).await?;
            if spec.app == App::Custom {
                self.apply(&namespace, manifests::dependent(object.uid())).await?;
            }
        }
        Ok(())
    }

    async fn apply(&self, namespace: &str, (resource, object): Manifest) -> Result<Arc<Object>> {
        let (target, options) = (target(&resource, namespace, &object), Default::default());
        let all = Target::all(&resource, namespace);
        let applied = match self.0.create(&all, body(&object), &options).await {
            Ok(created) => created.object,
            Err(status) if !status.is_already_exists() => return Err(status),
            // A Job's template is immutable.
            Err(_) if resource == JOBS => self.0.get(&target).await?,
            Err(_) => self.0.patch(&target, Patch::Merge(body(&object)), &options).await?.object,
        };
        match applied.is_terminating() {
            true => Err(Status::conflict(&resource, &target.name, "it is still being deleted")),
            false => Ok(applied),
        }
    }

    async fn delete_app(&self, spec: Spec, cascade: Cascade) {
        for (resource, object) in manifests::of(spec) {
            // A new Service does not adopt EndpointSlices.
            let is_kept = cascade == Cascade::Orphan && resource == SERVICES;
            if !is_kept {
                self.delete(target(&resource, &spec.namespace.to_string(), &object), cascade).await;
            }
        }
    }

    /// Otherwise timing would decide whether the next delete leaves orphans.
    async fn wait_for_adoption(&self) {
        let is_orphan = |object: &Arc<Object>| object.index.metadata.owner_references.is_empty();
        for resource in [PODS, REPLICA_SETS] {
            while self.list(&resource, "").await.iter().any(is_orphan) {
                sleep_ms(2000).await;
            }
        }
    }

    async fn drain(&self, count: usize) {
        let nodes: Vec<String> = (0..count).map(|index| format!("node-{index}")).collect();
        self.cordon(&nodes, true).await;
        for _ in 0..3 {
            for pod in self.list(&PODS, "").await {
                if nodes.iter().any(|node| pod.contains_text(&format!(r#""nodeName":"{node}""#))) {
                    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name()}});
                    let target = Target::of(&PODS, &pod).subresource("eviction");
                    // A budget may reject it.
                    let _ = self.0.create(&target, body(&eviction), &Default::default()).await;
                }
            }
            sleep_ms(1000).await;
        }
        self.cordon(&nodes, false).await;
    }

    async fn cordon(&self, nodes: &[String], unschedulable: bool) {
        for node in nodes {
            let spec = json!({"unschedulable": unschedulable});
            self.patch_spec(Target::one(&NODES, "", node), spec).await;
        }
    }

    async fn list(&self, resource: &Resource, namespace: &str) -> Vec<Arc<Object>> {
        let (target, options) = (Target::all(resource, namespace), Default::default());
        retry(|| self.0.list(&target, &options)).await.items
    }

    async fn patch_spec(&self, target: Target, spec: Value) {
        let (patch, options) = (Patch::Merge(body(&json!({"spec": spec}))), Default::default());
        retry(|| if_found(self.0.patch(&target, patch.clone(), &options))).await;
    }

    async fn delete(&self, target: Target, cascade: Cascade) {
        let propagation = match cascade {
            Cascade::Background => Propagation::Background,
            Cascade::Foreground => Propagation::Foreground,
            Cascade::Orphan => Propagation::Orphan,
        };
        let options = DeleteOptions { propagation, ..Default::default() };
        retry(|| if_found(self.0.delete(&target, &options))).await;
    }
}

fn target(resource: &Resource, namespace: &str, object: &Value) -> Target {
    Target::one(resource, namespace, object["metadata"]["name"].as_str().expect("a name"))
}

fn body(value: &Value) -> Bytes {
    value.to_string().into()
}

async fn if_found<T>(request: impl Future<Output = Result<T>>) -> Result<()> {
    request.await.err().filter(|status| !status.is_not_found()).map_or(Ok(()), Err)
}

async fn retry<T, F: Future<Output = Result<T>>>(request: impl Fn() -> F) -> T {
    let mut delay_ms = 20;
    loop {
        match request().await {
            Ok(response) => return response,
            Err(status) => tracing::info!("the user's request failed, retrying: {status}"),
        }
        sleep_ms(delay_ms).await;
        delay_ms = (delay_ms * 2).min(10_000);
    }
}
