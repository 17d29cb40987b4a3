//! Keeps an APIService for each version of a group that this server serves itself: people and programs look there for
//! who serves what. Those of custom resources come and go with their definitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::{Value, json};
use skiff_client::{Api, DeleteOptions, ListOptions, Target, WatchOptions, WriteOptions};
use skiff_kinds::reviews::REVIEWS;
use skiff_kinds::{Catalog, KindRef};
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_proto::resource::API_SERVICES;
use skiff_proto::{Resource, Status};

use crate::authn::User;
use crate::registry::Registry;

/// Upstream's label. What has it and is served no more goes.
const MANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";
/// Between two tries of what failed. No event tells that a disk has space again.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LAST_PAUSE: Duration = Duration::from_secs(10);
/// Changes looked at in one go.
const MAX_EVENTS: usize = 1024;

/// In the order in which kubectl lists groups, the first one first: upstream's priorities.
const GROUPS: [(&str, i32); 20] = [
    ("", 18000),
    ("apps", 17800),
    ("events.k8s.io", 17750),
    ("authentication.k8s.io", 17700),
    ("authorization.k8s.io", 17600),
    ("autoscaling", 17500),
    ("batch", 17400),
    ("certificates.k8s.io", 17300),
    ("networking.k8s.io", 17200),
    ("policy", 17100),
    ("rbac.authorization.k8s.io", 17000),
    ("storage.k8s.io", 16800),
    ("apiextensions.k8s.io", 16700),
    ("admissionregistration.k8s.io", 16700),
    ("scheduling.k8s.io", 16600),
    ("coordination.k8s.io", 16500),
    ("node.k8s.io", 16300),
    ("discovery.k8s.io", 16200),
    ("flowcontrol.apiserver.k8s.io", 16100),
    ("resource.k8s.io", 15900),
];
/// Of custom resources.
const LAST_GROUP: i32 = 1000;

pub fn start(registry: &Arc<Registry>) {
    let (registry, shutdown) = (registry.clone(), registry.config.shutdown.clone());
    skiff_kit::spawn(shutdown.run_until_cancelled_owned(async move {
        let mut backoff = Backoff::new(FIRST_PAUSE, LAST_PAUSE);
        loop {
            match panics::caught(keep(&registry)).await {
                Ok(Ok(())) => backoff.reset(),
                Ok(Err(status)) => {
                    tracing::debug!("cannot reconcile APIServices, retrying: {status}")
                }
                Err(panicked) => panicked.tell("apiserver", "the APIServices"),
            }
            tokio::time::sleep(backoff.next()).await;
        }
    }));
}

/// Until the watch ends, which is no failure.
async fn keep(registry: &Arc<Registry>) -> Result<(), Status> {
    let api = registry.as_user(User::server());
    let events = registry
        .storage
        .watch(&registry.storage.kind(&API_SERVICES)?, "", &WatchOptions::default())
        .await?;
    let mut events = events.ready_chunks(MAX_EVENTS);
    let mut catalog = registry.storage.follow_catalog();
    loop {
        let wanted = wanted(&catalog.borrow_and_update());
        write(&*api, &wanted).await?;
        tokio::select! {
            changed = catalog.changed() => if changed.is_err() { return Ok(()) },
            events = events.next() => match events {
                Some(events) => drop(events.into_iter().collect::<Result<Vec<_>, Status>>()?),
                None => return Ok(()),
            }
        }
    }
}

/// By name.
fn wanted(catalog: &Catalog) -> BTreeMap<String, Value> {
    let mut all = BTreeMap::new();
    let mut add = |resource: &Resource, managed: &str| {
        let name = format!("{}.{}", resource.version, resource.group);
        // The group of the APIServices themselves has none upstream either.
        if resource.group != API_SERVICES.group {
            all.entry(name).or_insert_with_key(|name| api_service(name, resource, managed));
        }
    };
    catalog.kinds().for_each(|kind| match &kind {
        KindRef::Builtin(kind) => add(&kind.resource, "onstart"),
        // During an upgrade, a server that lacks these kinds would keep deleting their APIServices.
        KindRef::Custom(kind) if kind.definition().built_in.is_some() => {}
        KindRef::Custom(kind) => add(&kind.resource, "true"),
    });
    REVIEWS.iter().for_each(|review| add(&review.resource, "onstart"));
    all
}

fn api_service(name: &str, resource: &Resource, managed: &str) -> Value {
    let Resource { group, version, .. } = resource;
    let known = GROUPS.iter().find(|(known, _)| known == group);
    let (of_group, of_version) = match (known, &**version) {
        (None, _) => (LAST_GROUP, 100),
        (Some(("", priority)), _) => (*priority, 1),
        (Some((_, priority)), "v2") => (*priority, 30),
        (Some((_, priority)), "v1") => (*priority, 15),
        (Some((_, priority)), _) => (*priority, 9),
    };
    let mut spec = json!({"version": version, "groupPriorityMinimum": of_group, "versionPriority": of_version});
    if !group.is_empty() {
        spec["group"] = json!(group);
    }
    json!({
        "apiVersion": API_SERVICES.api_version(), "kind": "APIService",
        "metadata": {"name": name, "labels": {MANAGED: managed}}, "spec": spec,
    })
}

/// Makes what is missing, and removes what is served no more. One that somebody has put in the place of ours stays.
async fn write(api: &dyn Api, wanted: &BTreeMap<String, Value>) -> Result<(), Status> {
    let all = Target::all(&API_SERVICES, "");
    let stored = api.list(&all, &ListOptions::default()).await?.items;
    let missing = wanted.iter().filter(|(name, _)| !stored.iter().any(|one| one.name() == *name));
    let created = missing.map(|(_, object)| async {
        let json = Bytes::from(object.to_string());
        let options =
            WriteOptions { field_manager: "kube-apiserver".into(), ..WriteOptions::default() };
        match api.create(&all, json, &options).await {
            Err(status) if !status.is_already_exists() => Err(status),
            _ => Ok(()),
        }
    });
    let created: Vec<_> = created.collect();
    let created = join_all(created).await;
    for one in stored {
        if one.labels().contains_key(MANAGED) && !wanted.contains_key(one.name()) {
            let target = Target::one(&API_SERVICES, "", one.name());
            match api.delete(&target, &DeleteOptions::default()).await {
                Err(status) if !status.is_not_found() => return Err(status),
                _ => {}
            }
        }
    }
    created.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priorities_are_upstreams() {
        let all = wanted(&Catalog::default());
        for (name, of_group, of_version) in [
            ("v1.", 18000, 1),
            ("v1.apps", 17800, 15),
            ("v1.autoscaling", 17500, 15),
            ("v2.autoscaling", 17500, 30),
            ("v1.authentication.k8s.io", 17700, 15),
            ("v1.storage.k8s.io", 16800, 15),
        ] {
            let spec = &all[name]["spec"];
            let found = (&spec["groupPriorityMinimum"], &spec["versionPriority"]);
            assert_eq!(found, (&json!(of_group), &json!(of_version)), "{name}");
        }
        assert!(!all.contains_key("v1.apiregistration.k8s.io"));
    }
}
