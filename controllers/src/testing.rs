//! Objects for the plans' tests, made from JSON, and pods of which a controller hears late.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::{Model, Object};

use crate::caches::Expectations;
use crate::caches::pod::{self, Pod};

pub fn object(json: &Value) -> Arc<Object> {
    Arc::new(Object::from_json(Bytes::from(json.to_string())).expect("an object"))
}

pub fn entry<T: Model>(json: Value) -> Entry<T> {
    let object = object(&json);
    let value = Arc::new(object.parse().expect("of this kind"));
    Entry { object, value }
}

pub fn pod(json: Value) -> Pod {
    let object = object(&json);
    let value = Arc::new(pod::view(&object).expect("a pod"));
    Entry { object, value }
}

/// The pods of one owner, in the namespace `shop`: as the server has them, and as a controller knows them.
pub struct LatePods {
    owner: Arc<Object>,
    pub now: BTreeMap<String, Value>,
    /// What the controller has not heard of yet.
    pub news: VecDeque<News>,
    pub known: BTreeMap<String, Pod>,
    expectations: Expectations,
}

pub struct News {
    pub name: String,
    /// As the pod is now, or was when it went.
    pub last: Value,
    is_gone: bool,
    /// The controller has done it itself.
    pub own: bool,
}

impl LatePods {
    pub fn of(owner_kind: &'static str) -> Self {
        Self {
            owner: object(&json!({"kind": owner_kind, "metadata": {"name": "owner"}})),
            now: BTreeMap::new(),
            news: VecDeque::new(),
            known: BTreeMap::new(),
            expectations: Expectations::default(),
        }
    }

    pub fn settled(&self) -> bool {
        let known: Vec<Pod> = self.known.values().cloned().collect();
        self.expectations.fulfill(&self.owner, &known)
    }

    pub fn create(&mut self, name: &str, pod: Value) {
        self.expectations.wrote(&self.owner, &object(&pod));
        self.change(name, Some(pod), true);
    }

    pub fn expect_deletion(&self, name: &str) {
        self.expectations.deleted(&self.owner, &self.known[name].object);
    }

    pub fn names(&self) -> Vec<String> {
        self.now.keys().cloned().collect()
    }

    /// A pod comes, is another one than before, or goes.
    pub fn change(&mut self, name: &str, new: Option<Value>, own: bool) {
        let is_gone = new.is_none();
        let last = match new {
            Some(pod) => {
                self.now.insert(name.to_owned(), pod.clone());
                pod
            }
            None => self.now.remove(name).expect("it was there"),
        };
        self.news.push_back(News { name: name.to_owned(), last, is_gone, own });
    }

    /// The controller hears of the oldest change: of which pod, and how the pod is since then.
    pub fn hear(&mut self) -> Option<(String, Option<Pod>)> {
        let News { name, last, is_gone, .. } = self.news.pop_front()?;
        let new = (!is_gone).then(|| pod(last));
        let old = match &new {
            Some(pod) => self.known.insert(name.clone(), pod.clone()),
            None => self.known.remove(&name),
        };
        if let Some(old) = old.filter(|_| is_gone) {
            self.expectations.removed(&self.owner.key(), old.object.uid());
        }
        Some((name, new))
    }

    /// The controller starts anew: it knows all, and expects nothing.
    pub fn restart(&mut self) {
        self.expectations = Expectations::default();
        self.news.clear();
        self.known = self.now.iter().map(|(name, now)| (name.clone(), pod(now.clone()))).collect();
    }

    /// Removing takes a moment, unless the pod does not run.
    pub fn remove(&mut self, name: &str, own: bool) {
        let Some(mut pod) = self.now.get(name).cloned() else { return };
        if pod["status"]["phase"] == "Running" {
            pod["metadata"]["deletionTimestamp"] = "2024-01-01T00:00:00Z".into();
            self.change(name, Some(pod), own);
        } else {
            self.change(name, None, own);
        }
    }
}
