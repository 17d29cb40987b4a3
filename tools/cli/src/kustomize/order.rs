//! The order of the output: `sortOptions`.

use anyhow::bail;

use super::kustomization::SortOptions;
use super::resource::{Gvk, Resource};
use crate::manifest::text;

/// Kinds that others depend on come first, and kinds that can reject others come last.
const FIRST: [&str; 22] = [
    "Namespace",
    "ResourceQuota",
    "StorageClass",
    "CustomResourceDefinition",
    "ServiceAccount",
    "PodSecurityPolicy",
    "Role",
    "ClusterRole",
    "RoleBinding",
    "ClusterRoleBinding",
    "ConfigMap",
    "Secret",
    "Endpoints",
    "Service",
    "LimitRange",
    "PriorityClass",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Deployment",
    "StatefulSet",
    "CronJob",
    "PodDisruptionBudget",
];
const LAST: [&str; 2] = ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"];

pub fn sort(options: &SortOptions, resources: &mut [Resource]) -> anyhow::Result<()> {
    let kinds = match (options.order.as_str(), &options.legacy_sort_options) {
        ("fifo", None) => return Ok(()),
        ("fifo", Some(_)) => bail!("sortOptions.legacySortOptions requires the order legacy"),
        ("" | "legacy", kinds) => kinds,
        (other, _) => bail!("the sortOptions.order must be legacy or fifo, not {other:?}"),
    };
    resources.sort_by_cached_key(|resource| {
        let gvk = Gvk::of(&resource.object);
        let kind = match kinds {
            Some(kinds) => key(gvk, &kinds.order_first, &kinds.order_last),
            None => default_key(gvk),
        };
        let metadata = |field| or_last(text(&resource.object, &["metadata", field]));
        (kind, format!("{}|{}", metadata("namespace"), metadata("name")))
    });
    Ok(())
}

pub fn default_key(gvk: Gvk<'_>) -> (usize, String) {
    key(gvk, &FIRST, &LAST)
}

fn key<T: AsRef<str>>(gvk: Gvk<'_>, first: &[T], last: &[T]) -> (usize, String) {
    let position = |kinds: &[T]| kinds.iter().position(|kind| kind.as_ref() == gvk.kind);
    let late = position(last).map(|at| first.len() + 1 + at);
    let rank = late.or_else(|| position(first)).unwrap_or(first.len());
    match (gvk.group, gvk.kind) {
        // The core kind precedes custom kinds of the same name.
        ("", "Namespace") => (rank, String::new()),
        _ => (rank, [gvk.group, gvk.version, gvk.kind].map(or_last).join("_")),
    }
}

/// An empty part sorts after all others.
fn or_last(part: &str) -> &str {
    if part.is_empty() { "~" } else { part }
}
