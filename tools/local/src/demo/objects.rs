//! Creates and deletes the demo's objects, and waits for them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use skiff_cli::connect::{explain, told};
use skiff_cli::manifest::{self, text};
use skiff_cli::out::{print, tell};
use skiff_client::{Api, DeleteOptions, ListOptions, Patch, Target, WriteOptions};
use skiff_proto::status::reason;
use skiff_proto::{Object, Resource, Status, resource};
use tokio::time::{Instant, sleep};

use super::{NAME, NAMESPACE, state};

const MANIFEST: &str = include_str!("manifest.yaml");
/// Marks the namespace as created by this command.
const OWNER_LABEL: &str = "skiff.io/created-by";
const OWNER: &str = "skiff-demo";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// An unchanged progress line is repeated after this time.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

pub struct Demo {
    pub api: Arc<dyn Api>,
    started: Instant,
    timeout: Duration,
}

impl Demo {
    pub fn new(api: Arc<dyn Api>, timeout: Duration) -> Self {
        Self { api, started: Instant::now(), timeout }
    }

    /// `as_root` is for nodes that have no other user.
    pub async fn apply(&self, as_root: bool) -> anyhow::Result<()> {
        let options = WriteOptions { field_manager: OWNER.into(), ..WriteOptions::default() };
        let namespace = self.namespace().await?;
        if namespace.as_ref().is_none_or(|namespace| namespace.is_terminating()) {
            self.wait_for_deletion().await?;
            let metadata = json!({"name": NAMESPACE, "labels": {OWNER_LABEL: OWNER}});
            let json = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
            let target = Target::all(&resource::NAMESPACES, "");
            told(
                self.api
                    .create(&target, json.to_string().into(), &options)
                    .await
                    .map_err(explain)?,
            );
        }
        let manifest = match as_root {
            true => {
                &MANIFEST.replace("runAsNonRoot: true", "runAsUser: 0\n            runAsGroup: 0")
            }
            false => MANIFEST,
        };
        let resources = [resource::DEPLOYMENTS, resource::SERVICES, resource::INGRESSES];
        for (resource, document) in resources.iter().zip(manifest::parse("the demo", manifest)) {
            let patch = Patch::Apply { json: document?.object.to_string().into(), force: true };
            let target = Target::one(resource, NAMESPACE, NAME);
            told(self.api.patch(&target, patch, &options).await.map_err(explain)?);
        }
        print(format_args!(
            "Applied the Deployment, Service and Ingress {NAME} in the namespace {NAMESPACE}\n"
        ));
        Ok(())
    }

    pub async fn wait_for_pods(&self) -> anyhow::Result<()> {
        let pending = async || Ok(state::rollout(&self.get(&resource::DEPLOYMENTS).await?));
        if self.wait(pending).await? {
            return Ok(());
        }
        let list =
            async |resource: &Resource| self.list(resource, NAMESPACE).await.map_err(explain);
        let problems = skiff_admin::check::problems(
            &list(&resource::PODS).await?,
            &list(&resource::EVENTS).await?,
        );
        bail!(
            "the demo's pods were not ready within {:?}:\n  {}\nFor details, run: {}\n\
             To keep waiting, run `{}` again",
            self.timeout,
            problems.join("\n  "),
            skiff_command::client(NAMESPACE, "describe pods"),
            skiff_command::admin("demo")
        )
    }

    pub async fn delete(&self) -> anyhow::Result<()> {
        let Some(namespace) = self.namespace().await? else {
            print(format_args!("The demo is not deployed\n"));
            return Ok(());
        };
        if !namespace.is_terminating() {
            let target = Target::of(&resource::NAMESPACES, &namespace);
            let options = DeleteOptions { uid: namespace.uid().into(), ..Default::default() };
            self.api.delete(&target, &options).await.map_err(explain)?;
        }
        self.wait_for_deletion().await?;
        print(format_args!("Deleted the namespace {NAMESPACE}\n"));
        Ok(())
    }

    pub async fn get(&self, resource: &Resource) -> Result<Value, Status> {
        let object = self.api.get(&Target::one(resource, NAMESPACE, NAME)).await?;
        value(&object)
    }

    pub async fn list(&self, resource: &Resource, namespace: &str) -> Result<Vec<Value>, Status> {
        let list =
            self.api.list(&Target::all(resource, namespace), &ListOptions::default()).await?;
        list.items.iter().map(|object| value(object)).collect()
    }

    /// Fails if the namespace exists but this command did not create it.
    async fn namespace(&self) -> anyhow::Result<Option<Arc<Object>>> {
        let Some(namespace) = self.find_namespace().await.map_err(explain)? else {
            return Ok(None);
        };
        ensure!(
            namespace.labels().get(OWNER_LABEL).is_some_and(|owner| owner == OWNER),
            "the namespace {NAMESPACE} was not created by `skiff demo`, so it was left unchanged. \
             If you no longer need it, run: {}",
            skiff_command::client("", "delete namespace").arg(NAMESPACE)
        );
        Ok(Some(namespace))
    }

    async fn find_namespace(&self) -> Result<Option<Arc<Object>>, Status> {
        match self.api.get(&Target::one(&resource::NAMESPACES, "", NAMESPACE)).await {
            Err(status) if status.is_not_found() => Ok(None),
            found => found.map(Some),
        }
    }

    async fn wait_for_deletion(&self) -> anyhow::Result<()> {
        let progress = || format!("the namespace {NAMESPACE} to be deleted");
        if self.wait(async || Ok(self.find_namespace().await?.map(|_| progress()))).await? {
            return Ok(());
        }
        let pods = self.list(&resource::PODS, NAMESPACE).await.map_err(explain)?;
        let line = |pod: &Value| {
            let (name, node) = (text(pod, &["metadata", "name"]), text(pod, &["spec", "nodeName"]));
            format!("\n  pod {name} has not stopped: check that node {node} is Ready")
        };
        bail!(
            "the namespace {NAMESPACE} is still terminating after {:?}{}\nFor details, run: {}",
            self.timeout,
            pods.iter().map(line).collect::<String>(),
            skiff_command::client("", "describe namespace").arg(NAMESPACE)
        )
    }

    /// Polls until `pending` names nothing to wait for. Returns false on timeout.
    async fn wait(
        &self,
        pending: impl AsyncFn() -> Result<Option<String>, Status>,
    ) -> anyhow::Result<bool> {
        let (mut shown, mut shown_at) = (String::new(), Instant::now());
        loop {
            let progress = match pending().await {
                Ok(None) => return Ok(true),
                Ok(Some(progress)) => progress,
                // A read times out while the servers elect a leader.
                Err(status) if status.is_unavailable() || status.is(reason::TIMEOUT) => {
                    "the API server".to_owned()
                }
                Err(status) => return Err(explain(status)),
            };
            if self.started.elapsed() >= self.timeout {
                return Ok(false);
            }
            if progress != shown || shown_at.elapsed() >= PROGRESS_INTERVAL {
                tell(format_args!("Waiting for {progress}\n"));
                (shown, shown_at) = (progress, Instant::now());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn value(object: &Object) -> Result<Value, Status> {
    object.parse().map_err(|error| Status::internal(error.to_string()))
}

#[cfg(test)]
mod tests {
    use skiff_client::testing::FakeApi;

    use super::*;

    #[tokio::test]
    async fn a_wait_continues_after_a_request_times_out() {
        let api = FakeApi::new();
        api.fail("get", &resource::NAMESPACES, 1, Status::new(reason::TIMEOUT, "timed out"));
        let demo = Demo::new(api.clone(), Duration::from_secs(600));
        demo.wait_for_deletion().await.expect("the second request finds no namespace");
        assert_eq!(api.calls("get", &resource::NAMESPACES), 2);
    }
}
