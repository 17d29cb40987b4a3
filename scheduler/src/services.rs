//! The selectors of Services. Pods without a controller are spread among the pods of their Services.

use std::collections::HashMap;
use std::sync::Arc;

use skiff_proto::{Labels, ObjectKey, Selector};

/// By namespace and name.
#[derive(Debug, Default)]
pub struct Services(HashMap<String, HashMap<String, Arc<Selector>>>);

impl Services {
    /// `None` if the Service is gone. One without a selector selects no pod.
    pub fn set(&mut self, key: &ObjectKey, selector: Option<Arc<Selector>>) {
        let namespace = self.0.entry(key.namespace.clone()).or_default();
        match selector.filter(|selector| !selector.is_empty()) {
            Some(selector) => namespace.insert(key.name.clone(), selector),
            None => namespace.remove(&key.name),
        };
        if namespace.is_empty() {
            self.0.remove(&key.namespace);
        }
    }

    pub fn selecting(&self, namespace: &str, labels: &Labels) -> Vec<&Selector> {
        let all = self.0.get(namespace).into_iter().flat_map(HashMap::values);
        all.map(Arc::as_ref).filter(|selector| selector.matches(labels)).collect()
    }
}
