//! Every list and every watch must show exactly the store's history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use skiff_apiserver::storage::key;
use skiff_client::{List, WatchEvent};
use skiff_proto::Object;
use skiff_store::kv::Revision;

use super::fields::{namespace, text, uid};
use super::{Verdict, require};
use crate::history::{Change, History, Read, ReadResult};

pub fn check(history: &History) -> Verdict {
    let mut by_resource: BTreeMap<&str, Vec<&Change>> = BTreeMap::new();
    for change in &history.changes {
        by_resource
            .entry(change.key.split('/').next().unwrap_or_default())
            .or_default()
            .push(change);
    }
    // IPAddresses are computed from other keys.
    for read in history.reads.iter().filter(|read| read.target.resource.plural != "ipaddresses") {
        let changes = by_resource.get(&*key::segment(&read.target.resource));
        let changes = changes.map_or(&[][..], Vec::as_slice);
        match &read.result {
            ReadResult::List { list, minimum } => check_list(read, list, *minimum, changes)?,
            ReadResult::Watch(events) => check_watch(read, events, changes)?,
        }
    }
    Ok(())
}

fn revision(version: &str) -> Revision {
    version.parse().unwrap_or_default()
}

fn identity(object: &Object) -> (Revision, &str) {
    (revision(object.resource_version()), object.uid())
}

fn selects(Read { target, options, .. }: &Read, object: &Option<Arc<Value>>) -> bool {
    let Some(object) = object.as_deref() else { return false };
    let labels = object["metadata"]["labels"].as_object().into_iter().flatten();
    let labels = labels.map(|(name, value)| (name.clone(), text(value).to_owned()));
    let field = |path: &str| text(path.split('.').fold(object, |value, name| &value[name]));
    (target.namespace.is_empty() || target.namespace == namespace(object))
        && options.fields.terms.iter().all(|term| (field(&term.path) == term.value) != term.negated)
        && (options.labels.is_empty() || options.labels.matches(&labels.collect()))
}

fn check_list(read: &Read, list: &List, minimum: Revision, changes: &[&Change]) -> Verdict {
    let Read { client, target, options, .. } = read;
    let (at, resource) = (revision(&list.resource_version), &target.resource);
    let is_first_page = options.continue_token.is_empty();
    let may_be_old = !options.resource_version.is_empty() || !is_first_page;
    require!(
        may_be_old || at >= minimum,
        "list",
        "{client} listed {resource} at #{at} after #{minimum}"
    );
    let earlier = changes.iter().take_while(|change| change.revision <= at);
    let latest: BTreeMap<_, _> = earlier.map(|change| (&change.key, change)).collect();
    let selected = latest.values().filter(|change| selects(read, &change.new));
    let expected: BTreeSet<_> = selected.map(|c| (c.revision, uid(c.object()))).collect();
    let seen: BTreeSet<_> = list.items.iter().map(|object| identity(object)).collect();
    let is_whole = is_first_page && list.continue_token.is_empty();
    let is_right = if is_whole { seen == expected } else { seen.is_subset(&expected) };
    require!(is_right, "list", "{client} listed {resource} at #{at} as {seen:?}, not {expected:?}");
    Ok(())
}

fn check_watch(read: &Read, events: &[WatchEvent], changes: &[&Change]) -> Verdict {
    let (client, resource) = (&read.client, &read.target.resource);
    let start = revision(&read.options.resource_version);
    require!(
        start > 0,
        "watch",
        "cannot check the watch of {client} on {resource}: it has no start"
    );
    let mut end = start;
    let mut seen = Vec::new();
    for event in events {
        let (kind, (at, uid)) = match event {
            WatchEvent::Added(object) => ("added", identity(object)),
            WatchEvent::Modified(object) => ("modified", identity(object)),
            WatchEvent::Deleted(object) => ("deleted", identity(object)),
            WatchEvent::Bookmark { resource_version, .. } => ("", (revision(resource_version), "")),
        };
        require!(at >= end, "watch", "{client} watched {resource} go back from #{end} to #{at}");
        end = at;
        seen.extend((!kind.is_empty()).then_some((at, kind, uid)));
    }
    let in_range = changes.iter().filter(|change| (start + 1..=end).contains(&change.revision));
    let mut expected = in_range.filter_map(|change| {
        let kind = match (selects(read, &change.old), selects(read, &change.new)) {
            (false, false) => return None,
            (false, true) => "added",
            (true, true) => "modified",
            (true, false) => "deleted",
        };
        Some((change.revision, kind, uid(change.object())))
    });
    for seen in seen.into_iter().map(Some).chain([None]) {
        let next = expected.next();
        require!(
            seen == next,
            "watch",
            "{client} watched {resource} and saw {seen:?}, not {next:?}"
        );
    }
    Ok(())
}
