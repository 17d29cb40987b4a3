//! The steps of enabling, rotating and disabling Secrets encryption.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Keys are named by their IDs. `None` means no encryption.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// A new key was requested, and no server has generated it yet.
    pub generate: bool,
    /// Becomes active once all running servers have it.
    pub desired: Option<String>,
    /// Encrypts new writes.
    pub active: Option<String>,
    /// The keys that stored Secrets may be encrypted with.
    pub in_use: BTreeSet<String>,
    /// Some Secrets may not be stored with the active key yet.
    pub migrating: bool,
    /// The number of finished migrations.
    pub migrations: u64,
}

/// What a server reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerState {
    /// The desired and in-use keys that are on its disk.
    pub keys: BTreeSet<String>,
    pub request: Option<KeyRequest>,
    /// Its store files hold no data from before this migration.
    pub defragmented: u64,
}

/// A request for a key, to which another server adds the reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRequest {
    pub key: String,
    pub public_key: String,
    pub reply: Option<String>,
}

#[derive(Debug, Default)]
pub struct Cluster {
    pub state: State,
    pub servers: BTreeMap<String, ServerState>,
    pub running: BTreeSet<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Generate,
    /// These servers do not have the desired key yet.
    Distribute(Vec<String>),
    Activate,
    Migrate,
    /// These servers still have old data in their store files.
    Defragment(Vec<String>),
    Done,
}

impl State {
    pub fn is_enabled(&self) -> bool {
        self.generate || self.desired.is_some()
    }

    /// The keys that every server should have, those in use first.
    pub fn needed(&self) -> impl Iterator<Item = &String> {
        self.in_use.iter().chain(&self.desired)
    }

    pub fn with_new_key(&self) -> Self {
        Self { generate: true, ..self.clone() }
    }

    pub fn with_desired(&self, desired: Option<String>) -> Self {
        Self { generate: false, desired, ..self.clone() }
    }

    pub fn activated(&self) -> Self {
        let in_use = self.needed().cloned().collect();
        Self { active: self.desired.clone(), in_use, migrating: true, ..self.clone() }
    }

    pub fn migrated(&self) -> Self {
        let (in_use, migrations) = (self.active.iter().cloned().collect(), self.migrations + 1);
        Self { in_use, migrating: false, migrations, ..self.clone() }
    }

    /// Gives up on lost keys. `replacement` takes over at once, so that no write is unencrypted.
    pub fn without(&self, lost: &[String], replacement: &str) -> Self {
        let mut state = self.with_desired(self.is_enabled().then(|| replacement.to_owned()));
        state.in_use.retain(|id| !lost.contains(id));
        state.activated()
    }
}

impl Cluster {
    pub fn step(&self) -> Step {
        let state = &self.state;
        if state.generate {
            return Step::Generate;
        }
        if state.desired != state.active {
            let Some(id) = &state.desired else { return Step::Activate };
            // If all servers request the key, the one that generated it is gone.
            let requests = |s: &ServerState| s.request.as_ref().is_some_and(|r| r.key == *id);
            if !self.running.is_empty() && self.running_unless(requests).is_empty() {
                return Step::Generate;
            }
            let waiting = self.running_unless(|server| server.keys.contains(id));
            return if waiting.is_empty() { Step::Activate } else { Step::Distribute(waiting) };
        }
        if state.migrating {
            return Step::Migrate;
        }
        let waiting = self.running_unless(|server| server.defragmented >= state.migrations);
        if waiting.is_empty() { Step::Done } else { Step::Defragment(waiting) }
    }

    /// The server that performs the steps. Every step is conditional on the state's revision, so
    /// it is safe if two servers briefly disagree.
    pub fn coordinator(&self) -> Option<&String> {
        let has_keys = |server: &ServerState| server.keys.is_superset(&self.state.in_use);
        self.running.iter().find(|name| self.servers.get(*name).is_some_and(has_keys))
    }

    /// A server of a release without encryption reports nothing, and is never done.
    fn running_unless(&self, is_done: impl Fn(&ServerState) -> bool) -> Vec<String> {
        let waiting = self.running.iter().filter(|n| !self.servers.get(*n).is_some_and(&is_done));
        waiting.cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(items: &[&str]) -> BTreeSet<String> {
        items.iter().map(|item| (*item).to_owned()).collect()
    }

    fn report(cluster: &mut Cluster, name: &str, keys: &[&str], defragmented: u64) {
        let server = ServerState { keys: set(keys), request: None, defragmented };
        cluster.servers.insert(name.to_owned(), server);
    }

    #[test]
    fn a_key_is_used_only_after_all_running_servers_have_it() {
        let mut cluster = Cluster { running: set(&["a", "b"]), ..Cluster::default() };
        cluster.state = cluster.state.with_new_key();
        assert_eq!(cluster.step(), Step::Generate);
        cluster.state = cluster.state.with_desired(Some("k1".into()));
        report(&mut cluster, "a", &["k1"], 0);
        report(&mut cluster, "stopped", &[], 0);
        assert_eq!(cluster.step(), Step::Distribute(vec!["b".into()]));
        report(&mut cluster, "b", &["k1"], 0);
        assert_eq!(cluster.step(), Step::Activate);
        cluster.state = cluster.state.activated();
        assert_eq!(cluster.step(), Step::Migrate);
        cluster.state = cluster.state.migrated();
        report(&mut cluster, "b", &["k1"], 1);
        assert_eq!(cluster.step(), Step::Defragment(vec!["a".into()]));
        report(&mut cluster, "a", &["k1"], 1);
        assert_eq!(cluster.step(), Step::Done);
    }

    #[test]
    fn a_key_that_is_lost_before_its_first_use_is_replaced() {
        let state = State::default().with_desired(Some("k1".into()));
        let mut cluster = Cluster { state, running: set(&["a", "b"]), ..Cluster::default() };
        let request = KeyRequest { key: "k1".into(), public_key: String::new(), reply: None };
        let requesting = ServerState { request: Some(request), ..ServerState::default() };
        cluster.servers.insert("b".into(), requesting);
        assert_eq!(cluster.step(), Step::Distribute(vec!["a".into(), "b".into()]));
        cluster.running.remove("a");
        assert_eq!(cluster.step(), Step::Generate);
    }

    #[test]
    fn keys_stay_in_use_until_a_migration_finishes() {
        let switch =
            |state: State, id: Option<&str>| state.with_desired(id.map(Into::into)).activated();
        let interrupted = switch(switch(State::default(), Some("k1")), Some("k2"));
        assert_eq!(interrupted.in_use, set(&["k1", "k2"]));
        assert_eq!(interrupted.migrated().in_use, set(&["k2"]));
        let replaced = interrupted.without(&["k2".into()], "k3");
        assert_eq!((replaced.active.as_deref(), replaced.in_use), (Some("k3"), set(&["k1", "k3"])));
        let disabled = switch(interrupted, None);
        assert_eq!((&disabled.active, &disabled.in_use), (&None, &set(&["k1", "k2"])));
        assert_eq!(disabled.migrated().in_use, set(&[]));
    }

    #[test]
    fn the_coordinator_is_a_running_server_with_all_keys() {
        let state = State { in_use: set(&["k1"]), ..State::default() };
        let mut cluster = Cluster { state, running: set(&["b", "c", "d"]), ..Cluster::default() };
        for (name, keys) in [("a", &["k1"][..]), ("c", &[]), ("d", &["k1"])] {
            report(&mut cluster, name, keys, 0);
        }
        assert_eq!(cluster.coordinator().expect("succeeds"), "d");
    }
}
