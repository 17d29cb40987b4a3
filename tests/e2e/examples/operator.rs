//! A small kube-rs operator for `tests/operator.rs`. It protects each `Greeting` with a finalizer
//! and records in the status which generation it has handled.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use kube::api::{Patch, PatchParams};
use kube::core::{ApiResource, DynamicObject, GroupVersionKind};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::finalizer::{self, Event};
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt};
use serde_json::json;

const FINALIZER: &str = "operator.skiff.example/finalizer";
const RETRY_DELAY: Duration = Duration::from_secs(1);

async fn reconcile(
    greeting: Arc<DynamicObject>,
    api: Arc<Api<DynamicObject>>,
) -> Result<Action, finalizer::Error<kube::Error>> {
    finalizer::finalizer(&api, FINALIZER, greeting, |event| handle(event, &api)).await
}

async fn handle(event: Event<DynamicObject>, api: &Api<DynamicObject>) -> kube::Result<Action> {
    match event {
        Event::Apply(greeting) => {
            println!("message: {}", greeting.data["spec"]["message"]);
            let status =
                json!({"state": "Ready", "observedGeneration": greeting.metadata.generation});
            let patch = Patch::Merge(json!({"status": status}));
            api.patch_status(&greeting.name_any(), &PatchParams::default(), &patch).await?;
        }
        Event::Cleanup(greeting) => println!("cleaning up {}", greeting.name_any()),
    }
    Ok(Action::await_change())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> kube::Result<()> {
    let kind = GroupVersionKind::gvk("operator.skiff.example", "v1", "Greeting");
    let resource = ApiResource::from_gvk(&kind);
    let api = Api::default_namespaced_with(Client::try_default().await?, &resource);
    Controller::new_with(api.clone(), watcher::Config::default(), resource)
        .run(reconcile, |_, _, _| Action::requeue(RETRY_DELAY), Arc::new(api))
        .for_each(|result| async {
            if let Err(error) = result {
                eprintln!("{error:?}");
            }
        })
        .await;
    Ok(())
}
