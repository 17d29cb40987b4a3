//! Finds the Services or PodDisruptionBudgets that select a pod, without testing all of its namespace.
//!
//! The index terms form a trie. The selector `a=1,b=2` has the terms `ns/a=1,` and `ns/a=1,b=2,` for
//! its path, and `ns/a=1,b=2,$` for its end. A lookup follows only the paths that exist.

use skiff_client::cache::Entry;
use skiff_proto::{Labels, Object};

use super::Store;

/// The index terms of an object that selects pods with these labels.
pub fn terms(namespace: &str, selector: &Labels) -> Vec<String> {
    let mut path = format!("{namespace}/");
    let mut terms = Vec::new();
    for (key, value) in selector {
        path.extend([key, "=", value, ","]);
        terms.push(path.clone());
    }
    terms.push(path + "$");
    terms
}

/// The objects of `store` whose selector labels are a subset of the pod's labels.
pub fn selecting<T: Send + Sync + 'static>(store: &Store<T>, pod: &Object) -> Vec<Entry<T>> {
    let mut found = Vec::new();
    if store.has_no_terms() {
        return found;
    }
    let mut open = vec![(format!("{}/", pod.namespace()), pod.labels().iter())];
    while let Some((path, mut labels)) = open.pop() {
        while let Some((key, value)) = labels.next() {
            let longer = format!("{path}{key}={value},");
            if store.count(&longer) > 0 {
                open.push((longer, labels.clone()));
            }
        }
        found.extend(store.by(&(path + "$")));
    }
    found
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};
    use skiff_client::Api;
    use skiff_client::testing::FakeApi;
    use skiff_proto::resource::SERVICES;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::caches::Caches;
    use crate::testing::pod;

    #[tokio::test]
    async fn the_selector_index_finds_exactly_the_services_of_a_pod() {
        let api = FakeApi::new();
        for (namespace, name, selector) in [
            ("default", "a", json!({"a": "1"})),
            ("default", "ab", json!({"a": "1", "b": "2"})),
            ("default", "ac", json!({"a": "1", "c": "3"})),
            ("default", "c", json!({"c": "3"})),
            ("default", "other-value", json!({"a": "11"})),
            ("default", "no-selector", json!({})),
            ("kube-system", "other-namespace", json!({"a": "1"})),
        ] {
            let metadata = json!({"namespace": namespace, "name": name});
            api.put(&SERVICES, json!({"metadata": metadata, "spec": {"selector": selector}}));
        }
        let (api, caches): (Arc<dyn Api>, _) = (api, Caches::new());
        caches.services.start(&api, &CancellationToken::new());
        caches.services.synced().await;
        let found = |labels: Value| {
            let pod =
                pod(json!({"metadata": {"name": "p", "namespace": "default", "labels": labels}}));
            let found = selecting(&caches.services, &pod.object);
            let mut names: Vec<_> = found.iter().map(|service| service.object.name()).collect();
            names.sort_unstable();
            names.join(" ")
        };
        assert_eq!(found(json!({})), "");
        assert_eq!(found(json!({"b": "2"})), "");
        assert_eq!(found(json!({"a": "1", "b": "9", "c": "3"})), "a ac c");
        assert_eq!(found(json!({"a": "1", "b": "2", "c": "3", "d": "4"})), "a ab ac c");
    }
}
