//! Reads and writes objects by their kind and `[NAMESPACE/]NAME`.

use std::path::Path;
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::testing::SERVED;
use skiff_client::{
    Api as _, DeleteOptions, GrpcApi, Kubeconfig, Patch, Target, WriteOptions, grpc,
};

pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub struct Api(Arc<GrpcApi>);

fn target(kind: &str, name: &str) -> Target {
    let served = SERVED.iter().find(|served| served.kind == kind).expect(kind);
    let default = if served.namespaced { "default" } else { "" };
    let (namespace, name) = name.split_once('/').unwrap_or((default, name));
    Target::one(&served.resource, namespace, name)
}

impl Api {
    pub fn new(kubeconfig: &Path, node: &str) -> Self {
        let config = Kubeconfig::load(kubeconfig).expect("a kubeconfig");
        let mut server = config.to_endpoint("").expect("a server");
        server.url = format!("https://{node}:6443");
        Self(GrpcApi::dialled(grpc::dialer(&server).expect("a URL")))
    }

    pub async fn get(&self, kind: &str, name: &str) -> Result<Value> {
        Ok(self.0.get(&target(kind, name)).await?.parse()?)
    }

    pub async fn apply(&self, kind: &str, name: &str, spec: &Value) -> Result {
        let target = target(kind, name);
        let (version, metadata) = (target.resource.api_version(), json!({"name": target.name}));
        let object =
            json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec});
        self.patch(&target, Patch::Apply { json: object.to_string().into(), force: true }).await
    }

    /// Sends a JSON patch for a list, and otherwise a merge patch.
    pub async fn edit(&self, kind: &str, name: &str, subresource: &str, patch: &Value) -> Result {
        let new = if patch.is_array() { Patch::Json } else { Patch::Merge };
        let target = target(kind, name).subresource(subresource);
        self.patch(&target, new(patch.to_string().into())).await
    }

    async fn patch(&self, target: &Target, patch: Patch) -> Result {
        let field_validation = skiff_client::FieldValidation::Strict;
        let options =
            WriteOptions { field_manager: "test".into(), field_validation, dry_run: false };
        self.0.patch(target, patch, &options).await?;
        Ok(())
    }

    pub async fn delete(&self, kind: &str, name: &str) -> Result {
        self.0.delete(&target(kind, name), &DeleteOptions::default()).await?;
        Ok(())
    }
}
