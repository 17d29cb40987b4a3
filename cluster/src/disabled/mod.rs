//! Removes the objects of cluster-wide components that have been disabled, so that an add-on can replace them.
//!
//! The leading server does it. It has run the longest, so after a rolling change no other server undoes it.
//! The store records which components have run, because a cluster that has always had one disabled may use
//! the standalone component, whose objects are the same.

mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use serde_json::Value;
use skiff_client::{Api, DeleteOptions, ListOptions, Patch, Target, WatchOptions, WriteOptions};
use skiff_kit::backoff::Backoff;
use skiff_proto::model::Node;
use skiff_proto::{Resource, Status, resource};
use skiff_store::kv::{KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest};

use self::plan::{Action, Change};

/// A JSON list of the components whose objects may exist.
const RECORD: &str = "/skiff/components";
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

pub const DNS: &str = "dns";
pub const INGRESS: &str = "ingress";
pub const LOAD_BALANCER: &str = "loadbalancer";

/// Returns once the objects of the `disabled` components are gone.
pub async fn clean_up(api: Arc<dyn Api>, kv: Arc<dyn Kv>, disabled: BTreeSet<String>) {
    let mut retry = RETRY;
    while let Err(error) = try_clean_up(&*api, &*kv, &disabled).await {
        tracing::warn!("cannot remove the objects of disabled components, retrying: {error:#}");
        tokio::time::sleep(retry.next()).await;
    }
}

async fn try_clean_up(
    api: &dyn Api,
    kv: &dyn Kv,
    disabled: &BTreeSet<String>,
) -> anyhow::Result<()> {
    // This Service has a label of skiff's, so it needs no record.
    if disabled.contains(DNS) {
        let services = list(api, resource::SERVICES, "kube-system").await?;
        execute(api, plan::without_dns(&services)).await?;
    }
    let mut recorded = read_record(kv).await?;
    for component in [LOAD_BALANCER, INGRESS] {
        let has_changed = if !disabled.contains(component) {
            recorded.insert(component.to_owned())
        } else if recorded.remove(component) {
            let actions = match component {
                INGRESS => without_ingress(api).await?,
                _ => plan::without_load_balancer(&list(api, resource::SERVICES, "").await?),
            };
            execute(api, actions).await?;
            tracing::info!(component, "removed the objects of a disabled component");
            true
        } else {
            false
        };
        if has_changed {
            write_record(kv, &recorded).await?;
        }
    }
    Ok(())
}

async fn read_record(kv: &dyn Kv) -> anyhow::Result<BTreeSet<String>> {
    let found = kv.range(RangeRequest::new(KeyRange::One(RECORD.into()))).await?;
    let Some(record) = found.kvs.first() else { return Ok(BTreeSet::new()) };
    Ok(serde_json::from_slice(&record.value)?)
}

async fn write_record(kv: &dyn Kv, components: &BTreeSet<String>) -> anyhow::Result<()> {
    let put = PutRequest::new(RECORD, serde_json::to_vec(components)?);
    kv.txn(TxnRequest { success: vec![Op::Put(put)], ..TxnRequest::default() }).await?;
    Ok(())
}

/// An agent runs its ingress until it restarts, and needs the classes until then.
async fn without_ingress(api: &dyn Api) -> Result<Vec<Action>, Status> {
    let nodes = Target::all(&resource::NODES, "");
    loop {
        let listed = api.list(&nodes, &ListOptions::default()).await?;
        let mut all = listed.items.iter().filter_map(|node| node.parse::<Node>().ok());
        if !all.any(|node| node.is_ready() && node.ingress_ports().next().is_some()) {
            break;
        }
        let options =
            WatchOptions { resource_version: listed.resource_version, ..Default::default() };
        api.watch(&nodes, &options).await?.next().await;
    }
    let mut actions = plan::without_ingresses(
        &list(api, resource::INGRESS_CLASSES, "").await?,
        &list(api, resource::INGRESSES, "").await?,
    );
    actions.extend(plan::without_gateways(
        &list(api, resource::GATEWAY_CLASSES, "").await?,
        &list(api, resource::GATEWAYS, "").await?,
    ));
    Ok(actions)
}

/// A CRD may have replaced a built-in kind, and lack this version.
async fn list(api: &dyn Api, resource: Resource, namespace: &str) -> Result<Vec<Value>, Status> {
    match api.list(&Target::all(&resource, namespace), &ListOptions::default()).await {
        Ok(listed) => Ok(listed.items.iter().filter_map(|item| item.parse().ok()).collect()),
        Err(status) if status.is_not_found() => Ok(Vec::new()),
        Err(status) => Err(status),
    }
}

async fn execute(api: &dyn Api, actions: Vec<Action>) -> Result<(), Status> {
    for Action { resource, key, change } in actions {
        let target = Target::one(&resource, &key.namespace, &key.name);
        let patch = async |target: Target, patch: Value| {
            let patch = Patch::Merge(patch.to_string().into());
            api.patch(&target, patch, &WriteOptions::default()).await.map(drop)
        };
        let result = match change {
            Change::Delete => api.delete(&target, &DeleteOptions::default()).await.map(drop),
            Change::Patch(body) => patch(target, body).await,
            Change::PatchStatus(body) => patch(target.subresource("status"), body).await,
        };
        result.or_else(|status| if status.is_not_found() { Ok(()) } else { Err(status) })?;
    }
    Ok(())
}
