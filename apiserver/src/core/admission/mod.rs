//! Admission: what a request must pass beyond the rules of its own kind. Plugins are asked in
//! order, for every verb that writes and for every kind: first all may complete the object, then
//! all may refuse it.
//!
//! ```text
//! decode, defaults ─▶ mutate: plugin 1, 2, … ─▶ the kind's rules ─▶ validate: plugin 1, 2, … ─▶ write
//! ```
//!
//! A new plugin is a file here and a line in `PLUGINS`. It looks at other objects in the watch
//! caches, which may be a moment old: a refusal counts only once they are as new as the store. So
//! a plugin may be asked again, with what it made of the object before.

mod certificates;
mod guards;
mod ingress_class;
mod limit_ranger;
mod node_identity;
mod node_not_ready;
mod node_restriction;
mod own_ports;
mod pod;
mod priority;
mod quota;
mod role_escalation;
mod runtime_class;
mod service_account;
mod storage_class;
mod vertical_autoscaler;

use std::sync::Arc;

pub use quota::{Charged, QuotaLocks};
use serde_json::Value;
use skiff_kinds::KindRef;
use skiff_proto::{Resource, Status};

use super::Core;
use super::stored::ObjectRef;
use crate::authn::User;
use crate::cache::Entry;
use crate::storage::key;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
}

/// What a plugin is asked about.
#[derive(Clone, Copy)]
pub struct Asked<'a> {
    pub operation: Operation,
    pub target: ObjectRef<'a>,
    /// `status`, `eviction`, `token`; empty: the object itself.
    pub subresource: &'a str,
    pub by: &'a User,
    /// What is there already. Of a subresource that is created, the object that has it.
    pub old: Option<&'a Value>,
}

impl Asked<'_> {
    pub fn is_about(&self, resource: &Resource) -> bool {
        self.target.kind.is(resource)
    }

    pub fn forbidden(&self, why: &str) -> Status {
        Status::forbidden(self.target.kind.resource(), self.target.name, why)
    }
}

trait Plugin: Send + Sync {
    /// The resources that it looks at for objects of this kind.
    fn reads(&self, _kind: &KindRef) -> &'static [Resource] {
        &[]
    }

    /// Whether it would take what is not there yet for what is not there.
    fn wants_newest(&self, _asked: &Asked<'_>, _object: &Value) -> bool {
        false
    }

    fn mutate(&self, _: &Core, _: &Asked<'_>, _object: &mut Value) -> Result<(), Status> {
        Ok(())
    }

    /// `object` is what is to be stored, or the body for a subresource; null for a delete.
    fn validate(&self, _: &Core, _: &Asked<'_>, _object: &Value) -> Result<(), Status> {
        Ok(())
    }
}

/// In the order in which they are asked.
static PLUGINS: &[&dyn Plugin] = &[
    &node_restriction::NodeRestriction,
    &node_identity::NodeIdentity,
    &node_not_ready::Taint,
    &limit_ranger::LimitRanger,
    &pod::Defaults,
    &vertical_autoscaler::Recommended,
    &service_account::Accounts,
    &priority::Priorities,
    &runtime_class::Runtimes,
    &ingress_class::DefaultClass,
    &storage_class::Claims,
    &role_escalation::Escalation,
    &certificates::Certificates,
    &own_ports::OwnPorts,
];

impl Core {
    /// Fills the caches that the plugins look at for this kind.
    pub(super) async fn ready_to_admit(&self, kind: &KindRef) -> Result<(), Status> {
        for resource in PLUGINS.iter().flat_map(|plugin| plugin.reads(kind)) {
            self.hub.cache(&self.kind(resource)?).await?;
        }
        Ok(())
    }

    /// Has the plugins complete a new object.
    pub(super) async fn complete(
        &self,
        asked: &Asked<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        self.ready_to_admit(asked.target.kind).await?;
        let newest = PLUGINS.iter().any(|plugin| plugin.wants_newest(asked, object));
        if !newest && self.mutate(asked, object).is_ok() {
            return Ok(());
        }
        self.hub.fresh().await?;
        self.mutate(asked, object)
    }

    /// Has the plugins refuse a new object, or a body for a subresource.
    pub(super) async fn admit(&self, asked: &Asked<'_>, object: &Value) -> Result<(), Status> {
        if self.validate(asked, object).is_ok() {
            return Ok(());
        }
        self.hub.fresh().await?;
        self.validate(asked, object)
    }

    pub(super) fn mutate(&self, asked: &Asked<'_>, object: &mut Value) -> Result<(), Status> {
        PLUGINS.iter().try_for_each(|plugin| plugin.mutate(self, asked, object))
    }

    /// The same within a change, whose refusal is tried again with the newest state anyway.
    pub(super) fn validate(&self, asked: &Asked<'_>, object: &Value) -> Result<(), Status> {
        PLUGINS.iter().try_for_each(|plugin| plugin.validate(self, asked, object))
    }

    /// Another object, as the caches know it.
    fn look(&self, resource: &Resource, namespace: &str, name: &str) -> Option<Arc<Entry>> {
        self.hub.filled(resource)?.get(&key::path(namespace, name))
    }
}
