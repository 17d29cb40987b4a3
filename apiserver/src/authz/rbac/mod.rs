//! Role-based access control: whatever the roles that a user was given allow. The answer comes
//! from an index in memory, which the watch caches feed.

pub mod bootstrap;
pub mod index;
pub mod rules;

use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};
use skiff_proto::Resource;
use skiff_proto::model::{PolicyRule, Role};
use skiff_proto::resource::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES};

use super::{Authorizer, Decision, Request};
use crate::authn::User;
use crate::storage::cache::{Entry, Observer};
use crate::storage::key;
use index::Index;

const OBSERVED: &[Resource] = &[CLUSTER_ROLES, CLUSTER_ROLE_BINDINGS, ROLES, ROLE_BINDINGS];

#[derive(Default)]
pub struct Rbac {
    index: RwLock<Index>,
}

impl Rbac {
    pub fn read(&self) -> RwLockReadGuard<'_, Index> {
        self.index.read()
    }

    /// Lets the roles that every cluster has count before they are written, so that no part has
    /// to wait for that. What is stored stays as it is.
    pub fn assume(&self, policy: &bootstrap::Policy) {
        let mut index = self.index.write();
        for role in &policy.roles {
            if !index.has_role(&role.metadata.name) {
                index.set_role(&role.metadata.name, role.rules.clone());
            }
        }
        for binding in &policy.bindings {
            if !index.has_binding(&binding.metadata.name) {
                index.set_binding("", &binding.metadata.name, binding.clone());
            }
        }
    }

    /// What the user would need beside what they have to give these rules to others: upstream's
    /// words, or `None` if they have it all.
    pub fn escalation(&self, user: &User, ns: &str, wanted: &[PolicyRule]) -> Option<String> {
        let held = self.read().rules_of(user, ns);
        let missing = rules::missing(&held, wanted);
        if missing.is_empty() {
            return None;
        }
        let missing: Vec<String> = rules::compact(missing).iter().map(rules::text).collect();
        Some(format!(
            "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
            user.name,
            rules::quoted(&user.groups),
            missing.join("\n")
        ))
    }
}

impl Authorizer for Rbac {
    fn decide(&self, user: &User, request: &Request<'_>) -> Decision {
        self.read().decide(user, request)
    }
}

impl Observer for Rbac {
    fn resources(&self) -> &'static [Resource] {
        OBSERVED
    }

    fn listed(&self, resource: &Resource, objects: &mut dyn Iterator<Item = &Arc<Entry>>) {
        let mut index = self.index.write();
        let namespaced = [ROLES, ROLE_BINDINGS].contains(resource);
        match is_role(resource) {
            true => index.forget_roles(namespaced),
            false => index.forget_bindings(namespaced),
        }
        objects.for_each(|entry| put(&mut index, resource, entry));
    }

    fn changed(&self, resource: &Resource, old: Option<&Entry>, new: Option<&Entry>) {
        let mut index = self.index.write();
        match (new, old) {
            (Some(entry), _) => put(&mut index, resource, entry),
            (None, Some(entry)) if is_role(resource) => index.remove_role(&entry.path()),
            (None, Some(entry)) => index.remove_binding(&entry.path()),
            (None, None) => {}
        }
    }
}

fn is_role(resource: &Resource) -> bool {
    [ROLES, CLUSTER_ROLES].contains(resource)
}

/// What cannot be read gives nothing to anybody.
fn put(index: &mut Index, resource: &Resource, entry: &Entry) {
    let object = &entry.object;
    let path = key::path(object.namespace(), object.name());
    if is_role(resource) {
        match object.parse::<Role>() {
            Ok(role) => index.set_role(&path, role.rules),
            Err(why) => {
                tracing::error!(
                    "the role {path} grants no permissions because it cannot be decoded: {why}"
                );
                index.remove_role(&path);
            }
        }
        return;
    }
    match object.parse() {
        Ok(binding) => index.set_binding(object.namespace(), object.name(), binding),
        Err(why) => {
            tracing::error!(
                "the binding {path} grants no permissions because it cannot be decoded: {why}"
            );
            index.remove_binding(&path);
        }
    }
}
