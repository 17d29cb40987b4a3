//! Manifests may hold thousands of objects. Those of one kind that follow one another do not need
//! each other, so they are sent at the same time. The next kind may need them, and waits.

use std::collections::HashSet;
use std::future::Future;

use futures_util::stream::{self, Stream, StreamExt};

use crate::manifest::{Document, Parsed, text};

/// More would not be faster: the server writes to its disk what comes while the disk is busy at once.
const AT_ONCE: usize = 32;

/// The documents in their order, apart where one has to wait for those before it.
pub fn groups(documents: Vec<Parsed>) -> Vec<Vec<Parsed>> {
    let mut groups: Vec<Vec<Parsed>> = Vec::new();
    let (mut kind, mut names) = (None, HashSet::new());
    for document in documents {
        let field = |path: &[&str]| {
            document.as_ref().map(|d| text(&d.object, path).to_owned()).unwrap_or_default()
        };
        let own = Some((field(&["apiVersion"]), field(&["kind"])));
        let name = (field(&["metadata", "namespace"]), field(&["metadata", "name"]));
        let is_ordered = own.as_ref().is_some_and(|(version, kind)| oldest_wins(version, kind));
        // One that stands twice is what the last says.
        if own != kind || is_ordered || names.contains(&name) && !name.1.is_empty() {
            (kind, names) = (own, HashSet::new());
            groups.push(Vec::new());
        }
        names.insert(name);
        if let Some(group) = groups.last_mut() {
            group.push(document);
        }
    }
    groups
}

/// True for the kinds whose conflicts go to the oldest object. Concurrent requests could make an
/// object older than the one before it in the manifest.
fn oldest_wins(api_version: &str, kind: &str) -> bool {
    api_version.starts_with("gateway.networking.") || kind == "Ingress"
}

/// What became of each, in their order.
pub fn each<T, F: Future<Output = anyhow::Result<T>>>(
    group: Vec<Parsed>,
    one: impl Fn(Document) -> F,
) -> impl Stream<Item = anyhow::Result<T>> + Unpin {
    let sent = stream::iter(group).map(move |document| {
        let sent = document.map(&one);
        Box::pin(async move { sent?.await })
    });
    sent.buffered(AT_ONCE)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_may_need_another_waits_for_it() {
        let document = |kind: &str, name: &str| {
            let object = json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
            Ok(Document { source: String::new(), object })
        };
        let check = |documents: &[(&str, &str)], expected: &[usize]| {
            let documents = documents.iter().map(|(kind, name)| document(kind, name)).collect();
            let sizes: Vec<usize> = groups(documents).iter().map(Vec::len).collect();
            assert_eq!(sizes, expected);
        };
        check(&[], &[]);
        check(&[("Namespace", "a"), ("Pod", "a"), ("Pod", "b"), ("Service", "a")], &[1, 2, 1]);
        check(&[("Pod", "a"), ("Pod", "b"), ("Pod", "a"), ("Pod", "c")], &[2, 2]);
        check(&[("Pod", ""), ("Pod", "")], &[2]);
    }

    #[test]
    fn objects_whose_age_decides_conflicts_are_sent_one_by_one() {
        for (api_version, kind, expected) in [
            ("networking.k8s.io/v1", "Ingress", 2),
            ("gateway.networking.k8s.io/v1", "HTTPRoute", 2),
            ("networking.k8s.io/v1", "NetworkPolicy", 1),
        ] {
            let documents = ["a", "b"].map(|name| {
                let object =
                    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}});
                Ok(Document { source: String::new(), object })
            });
            assert_eq!(groups(documents.into()).len(), expected, "{kind}");
        }
    }
}
