//! The names that this node's pods could not resolve, for `skiff why`. They are only in memory.

use std::collections::HashMap;

use skiff_kit::fair;
use skiff_proto::model::{FailedLookup, name_stem};

use crate::directory::{Directory, Owner};
use crate::wire::Name;
use crate::zone::{Node, What};

const MAX_AGE_SECONDS: u32 = 600;
const MAX_NAMES_PER_POD: usize = 16;
const MAX_PODS: usize = 512;

struct Failure {
    /// As on the wire.
    name: Box<[u8]>,
    server_failure: bool,
    queries: u32,
    /// On the resolver's clock.
    last: u32,
}

struct OfPod {
    searches: Box<[Box<[u8]>]>,
    /// The latest is last.
    names: Vec<Failure>,
}

/// A pod's failures outlive it, because a Job's pod ends with them.
#[derive(Default)]
pub struct Failures(HashMap<Owner, OfPod>);

/// The name that the program has looked up, if this failed query ends its lookup.
///
/// A resolver tries a name with each search domain, and last without any. Most of these queries
/// fail although the lookup succeeds.
pub fn failed_name(
    domain: &Name,
    searches: &[Box<[u8]>],
    query: &Name,
    server_failure: bool,
) -> Option<Name> {
    let is_search = |label: &usize| searches.iter().any(|search| **search == *query.tail(*label));
    let Some(labels) = (1..query.labels()).find(is_search) else { return Some(query.clone()) };
    let name = Name::joined(query.part(0, labels), Name::root().as_bytes())?;
    // Some resolvers never try a single label without a search domain.
    let is_last = labels == 1
        && searches
            .last()
            .is_some_and(|last| **last == *query.tail(1) && **last == *domain.as_bytes());
    (server_failure || is_last || name.below(domain).is_some()).then_some(name)
}

impl Failures {
    pub fn add(
        &mut self,
        pod: &Owner,
        searches: &[Box<[u8]>],
        name: &Name,
        server_failure: bool,
        now: u32,
    ) {
        if !self.0.contains_key(pod) {
            self.make_space(now);
            self.0.insert(pod.clone(), OfPod { searches: searches.into(), names: Vec::new() });
        }
        let Some(OfPod { names, .. }) = self.0.get_mut(pod) else { return };
        let known = names.iter().position(|failure| *failure.name == *name.as_bytes());
        let mut failure = match known {
            Some(position) => names.remove(position),
            None => Failure { name: name.as_bytes().into(), server_failure, queries: 0, last: now },
        };
        (failure.queries, failure.last) = (failure.queries.saturating_add(1), now);
        failure.server_failure = server_failure;
        if names.len() == MAX_NAMES_PER_POD {
            names.remove(0);
        }
        names.push(failure);
    }

    /// For one more pod.
    fn make_space(&mut self, now: u32) {
        let latest = |of: &OfPod| of.names.last().map_or(0, |failure| failure.last);
        self.0.retain(|_, of| now.saturating_sub(latest(of)) < MAX_AGE_SECONDS);
        let mut pods = Vec::from_iter(&self.0);
        pods.sort_by_key(|(_, of)| latest(of));
        let records = pods.iter().map(|(pod, _)| fair::Record {
            tenant: &pod.key.namespace,
            source: name_stem(&pod.key.name),
            bytes: 1,
        });
        let excess = fair::excess(&Vec::from_iter(records), MAX_PODS - 1);
        for pod in Vec::from_iter(excess.into_iter().map(|at| pods[at].0.clone())) {
            self.0.remove(&pod);
        }
    }

    /// Omits the names that the cluster has by now. An empty namespace stands for all.
    pub fn list(&self, directory: &Directory, namespace: &str, now: u32) -> Vec<FailedLookup> {
        let pods =
            self.0.iter().filter(|(pod, _)| namespace.is_empty() || pod.key.namespace == namespace);
        let all = pods.flat_map(|(pod, of)| of.names.iter().map(move |failure| (pod, of, failure)));
        all.filter_map(|(pod, of, failure)| {
            let (name, _) = Name::read(&failure.name, 0)?;
            let relative = name.part(0, name.labels());
            let searched = of.searches.iter().filter_map(|search| Name::joined(relative, search));
            let exists = searched.chain([name.clone()]).any(|name| match directory.find(&name) {
                Node::Found { what, .. } => !matches!(what, What::Branch),
                node => matches!(node, Node::Alias(_)),
            });
            let age = now.saturating_sub(failure.last);
            (!exists && age < MAX_AGE_SECONDS).then(|| FailedLookup {
                namespace: pod.key.namespace.to_string(),
                pod: pod.key.name.to_string(),
                pod_uid: pod.uid.clone(),
                name: name.to_string().trim_end_matches('.').to_owned(),
                server_failure: failure.server_failure,
                queries: failure.queries,
                age_seconds: age.into(),
                ..FailedLookup::default()
            })
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use skiff_proto::ObjectKey;

    use super::*;
    use crate::zone::Zone;

    fn name(text: &str) -> Name {
        Name::from_text(text).expect("a name")
    }

    fn owner(namespace: &str, pod: &str, uid: &str) -> Owner {
        Owner { key: ObjectKey::new(namespace, pod), uid: uid.into() }
    }

    fn searches() -> Vec<Box<[u8]>> {
        let all = ["shop.svc.cluster.local", "svc.cluster.local", "cluster.local"];
        all.map(|search| name(search).as_bytes().into()).into()
    }

    #[test]
    fn only_the_query_that_ends_a_lookup_counts() {
        for (query, server_failure, expected) in [
            ("example.org.shop.svc.cluster.local", false, None),
            ("db.bank.shop.svc.cluster.local", false, None),
            ("example.org.cluster.local", false, None),
            ("db.svc.cluster.local", false, None),
            ("db.cluster.local", false, Some("db")),
            ("db.bank", false, Some("db.bank")),
            (
                "db.bank.svc.cluster.local.shop.svc.cluster.local",
                false,
                Some("db.bank.svc.cluster.local"),
            ),
            ("www.example.org.shop.svc.cluster.local", true, Some("www.example.org")),
        ] {
            let found =
                failed_name(&name("cluster.local"), &searches(), &name(query), server_failure);
            assert_eq!(found, expected.map(name), "{query}");
        }
    }

    #[test]
    fn a_failure_stays_until_it_expires_or_its_service_exists() {
        let mut directory =
            Directory::new(Zone::new(name("cluster.local"), Vec::new(), Vec::new(), 0));
        let mut failures = Failures::default();
        let mut fail = |pod: &str, host: &str| {
            failures.add(&owner("shop", pod, pod), &searches(), &name(host), false, 10);
        };
        fail("web", "db");
        (0..1000).for_each(|number| fail("noisy", &format!("host-{number}")));
        let count = |directory: &Directory, now| failures.list(directory, "shop", now).len();
        assert_eq!([count(&directory, 20), count(&directory, 700)], [1 + MAX_NAMES_PER_POD, 0]);
        assert_eq!(failures.list(&directory, "bank", 20), []);
        let db = serde_json::json!({"spec": {"clusterIP": "10.43.0.5"}});
        let db = serde_json::from_value(db).expect("a Service");
        directory.zone.set_service(&ObjectKey::new("shop", "db"), Some(&db));
        assert_eq!(count(&directory, 20), MAX_NAMES_PER_POD);
    }

    #[test]
    fn pods_neither_inherit_nor_displace_the_failures_of_others() {
        let directory = Directory::new(Zone::new(name("cluster.local"), Vec::new(), Vec::new(), 0));
        let mut failures = Failures::default();
        failures.add(&owner("shop", "web", "old"), &searches(), &name("db"), false, 1);
        failures.add(&owner("shop", "web", "new"), &searches(), &name("db"), false, 2);
        for number in 0..MAX_PODS + 50 {
            let pod = format!("job{number}");
            failures.add(&owner("bank", &pod, &pod), &searches(), &name("db"), false, 3);
        }
        let mut found = failures.list(&directory, "shop", 4);
        found.sort_by_key(|lookup| lookup.age_seconds);
        let found = Vec::from_iter(found.iter().map(|lookup| (&*lookup.pod_uid, lookup.queries)));
        assert_eq!(found, [("new", 1), ("old", 1)]);
        assert_eq!(failures.0.len(), MAX_PODS);
    }
}
