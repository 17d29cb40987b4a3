//! Finds the watchers that a change may concern. Each kubelet watches the pods of one node, so a
//! write must not visit all of them.

use std::collections::HashMap;

use super::filter::{Field, Filter};
use super::history::Change;

type Group<W> = HashMap<u64, W>;

#[derive(Debug)]
pub struct WatcherIndex<W> {
    /// Those whose filter requires no field to have a certain value.
    unindexed: Group<W>,
    by_value: HashMap<Field, HashMap<String, Group<W>>>,
}

impl<W> Default for WatcherIndex<W> {
    fn default() -> Self {
        Self { unindexed: Group::new(), by_value: HashMap::new() }
    }
}

impl<W> WatcherIndex<W> {
    pub fn insert(&mut self, id: u64, filter: &Filter, watcher: W) {
        let group = match filter.required_value() {
            Some((field, value)) => {
                self.by_value.entry(field).or_default().entry(value.to_owned()).or_default()
            }
            None => &mut self.unindexed,
        };
        group.insert(id, watcher);
    }

    pub fn get(&self, id: u64, filter: &Filter) -> Option<&W> {
        match filter.required_value() {
            Some((field, value)) => self.by_value.get(&field)?.get(value)?.get(&id),
            None => self.unindexed.get(&id),
        }
    }

    pub fn remove(&mut self, id: u64, filter: &Filter) {
        let Some((field, value)) = filter.required_value() else {
            self.unindexed.remove(&id);
            return;
        };
        if let Some(groups) = self.by_value.get_mut(&field)
            && let Some(group) = groups.get_mut(value)
        {
            group.remove(&id);
            if group.is_empty() {
                groups.remove(value);
            }
        }
    }

    pub fn count(&self) -> usize {
        let groups = self.by_value.values().flat_map(HashMap::values);
        self.unindexed.len() + groups.map(Group::len).sum::<usize>()
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&W) -> bool) {
        let groups = self.by_value.values_mut().flat_map(HashMap::values_mut);
        for group in groups.chain([&mut self.unindexed]) {
            group.retain(|_, watcher| keep(watcher));
        }
    }

    /// Like `retain`, but skips watchers that can match neither the old nor the new object.
    pub fn retain_concerned(&mut self, change: &Change, mut keep: impl FnMut(&W) -> bool) {
        self.unindexed.retain(|_, watcher| keep(watcher));
        for (field, groups) in &mut self.by_value {
            let old = change.old.as_deref().map(|entry| field.value(entry));
            let new = change.new.as_deref().map(|entry| field.value(entry));
            for value in old.filter(|_| old != new).into_iter().chain(new) {
                if let Some(group) = groups.get_mut(value) {
                    group.retain(|_, watcher| keep(watcher));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use skiff_kinds::KindRef;
    use skiff_proto::resource::PODS;
    use skiff_proto::{FieldSelector, Selector};

    use super::*;
    use crate::storage::entry::{Entry, Prepared};

    fn kind() -> KindRef {
        KindRef::builtin(&PODS).expect("a kind")
    }

    fn filter(fields: &str) -> Filter {
        let fields = FieldSelector::parse(fields).expect("a selector");
        Filter::new(&kind(), "", &Selector::default(), &fields).expect("a filter")
    }

    fn pod(node: &str) -> Arc<Entry> {
        let pod = json!({"metadata": {"name": "web"}, "spec": {"nodeName": node}});
        Prepared::new(&kind(), &pod, None).expect("a pod").entry(1)
    }

    #[test]
    fn a_change_visits_the_watchers_of_its_old_and_new_values_once() {
        let selectors = [
            "metadata.name=db",
            "metadata.name=web",
            "spec.nodeName!=a",
            "spec.nodeName=",
            "spec.nodeName=a",
            "spec.nodeName=b",
        ];
        let mut index = WatcherIndex::default();
        (0..).zip(selectors).for_each(|(id, fields)| index.insert(id, &filter(fields), id));
        let mut visited = |old: Option<&str>, new: Option<&str>| {
            let mut ids = Vec::new();
            index.retain_concerned(&Change::new(1, old.map(pod), new.map(pod)), |id| {
                ids.push(*id);
                true
            });
            ids.sort_unstable();
            ids
        };
        assert_eq!(visited(None, Some("")), [1, 2, 3]);
        assert_eq!(visited(Some(""), Some("a")), [1, 2, 3, 4]);
        assert_eq!(visited(Some("a"), Some("a")), [1, 2, 4]);
        assert_eq!(visited(Some("b"), None), [1, 2, 5]);

        assert_eq!(index.count(), selectors.len());
        (0..).zip(selectors).for_each(|(id, fields)| index.remove(id, &filter(fields)));
        assert!(index.unindexed.is_empty() && index.by_value.values().all(HashMap::is_empty));
    }
}
