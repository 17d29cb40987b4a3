//! Alters requests and responses as a component with the planted bug would.

use bytes::Bytes;
use skiff_client::{DeleteOptions, Result, Target, WatchEvent, WriteOptions};
use skiff_proto::Status;
use skiff_store::kv::{Op, TxnRequest};

use super::shared::{has_bug, shared};
use crate::history::Author;
use crate::plan::{Bug, Component, Fault};

fn replace(bytes: &Bytes, from: &str, to: &str) -> Bytes {
    String::from_utf8_lossy(bytes).replacen(from, to, 1).into()
}

pub fn alter_transaction(request: &mut TxnRequest, author: Option<&Author>) {
    let (Some(bug), Some(author)) = (shared().bug, author) else { return };
    request.success.retain_mut(|operation| match (bug, operation) {
        (_, Op::Txn(fenced)) => {
            alter_transaction(fenced, Some(author));
            true
        }
        (Bug::UnrecordedAllocation, Op::Put(put)) => !put.key.starts_with(b"/registry/ranges/"),
        (Bug::UnchargedQuota, Op::Put(put)) if author.name == "replicaset-controller" => {
            !put.key.starts_with(b"/registry/resourcequotas/")
        }
        (Bug::UnchargedBudget, Op::Put(put)) if author.subresource == "eviction" => {
            !put.key.starts_with(b"/registry/poddisruptionbudgets")
        }
        _ => true,
    });
}

pub fn alter_create(client: &str, json: Bytes) -> Bytes {
    match (shared().bug, client) {
        (Some(Bug::RandomJobName), "cronjob-controller") => {
            replace(&json, r#""name":"cron-"#, r#""generateName":"cron-"#)
        }
        _ => json,
    }
}

pub fn alter_update(client: &str, target: &Target, mut options: WriteOptions) -> WriteOptions {
    let untracks_pod = client == "job-controller" && target.resource.plural == "pods";
    options.dry_run |= untracks_pod && has_bug(Bug::DoubleCounting);
    options.dry_run |= target.subresource == "scale" && has_bug(Bug::NoScaling);
    options
}

pub fn alter_event(client: &str, event: WatchEvent) -> WatchEvent {
    match (shared().bug, client, event) {
        (Some(Bug::EarlyCapacityRelease), "scheduler", WatchEvent::Modified(pod))
            if pod.is_terminating() =>
        {
            WatchEvent::Deleted(pod)
        }
        (.., event) => event,
    }
}

pub fn alter_delete(component: Component, mut options: DeleteOptions) -> DeleteOptions {
    match (shared().bug, component) {
        (Some(Bug::NoUidPrecondition), _) => {
            (options.uid, options.resource_version) = Default::default()
        }
        (Some(Bug::ForcedDeletion), Component::Controllers) => {
            options.grace_period_seconds = Some(0);
        }
        _ => {}
    }
    options
}

pub fn alter_response<T>(
    client: &str,
    verb: &str,
    target: &Target,
    response: Result<T>,
) -> Result<T> {
    let Some(bug) = shared().bug else { return response };
    let plural = &*target.resource.plural;
    let is_lagging = (shared().faults.iter())
        .any(|(fault, _)| matches!(fault, Fault::WatchLag { resource, .. } if resource == plural));
    let not_found = Status::not_found(&target.resource, &target.name);
    match (bug, client, verb, plural) {
        // A component that is told that its write was rejected no longer expects to see it.
        (Bug::IgnoredExpectations, "replicaset-controller", "create", "pods") => {
            Err(Status::forbidden(&target.resource, &target.name, "planted bug"))
        }
        (Bug::StaleOwnerRead, "generic-garbage-collector", "get", _) if is_lagging => {
            Err(not_found)
        }
        (Bug::NoRetry, _, "delete", _) => response.map_err(|_| not_found),
        _ => response,
    }
}
