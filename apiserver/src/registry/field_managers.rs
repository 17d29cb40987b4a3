//! Who has written which fields: `metadata.managedFields`. The rules are in `skiff_kinds::apply`;
//! here is who somebody is, and of what account is kept.
//!
//! An object whose creator says who it is has its entries from the start, and every client of the
//! REST API does say so. What the cluster's own parts make, such as the pods of a ReplicaSet, has
//! none until somebody applies to it: from then on `before-first-apply` has all that was there.
//! So the many objects that nobody applies to cost neither time nor memory.

use std::time::SystemTime;

use serde_json::Value;
use skiff_client::WriteOptions;
use skiff_kinds::KindRef;
use skiff_kinds::apply::{self, Writer};
use skiff_proto::status::reason;
use skiff_proto::{Status, Timestamp};

use super::options::MAX_MANAGER_BYTES;
use crate::authn::User;
use crate::meta;

const FIELDS: &str = "managedFields";

/// Whose the fields of a written object are.
#[derive(Debug, Clone, Copy)]
pub enum Ownership<'a> {
    /// Those that the write changes are this manager's.
    Changes(&'a str),
    /// The object says it itself: it is what an apply has made.
    Applied,
    /// The object is stored without `managedFields`, because it is too large with them.
    Dropped,
}

/// The name that a writer goes by: its own, else that of its user, such as
/// `kube-controller-manager`.
pub fn name<'a>(options: &'a WriteOptions, user: &'a User) -> &'a str {
    if !options.field_manager.is_empty() {
        return &options.field_manager;
    }
    if user.node().is_some() {
        return "kubelet";
    }
    let name = user.name.strip_prefix("system:").unwrap_or(&user.name);
    let end = (0..=name.len().min(MAX_MANAGER_BYTES)).rev().find(|at| name.is_char_boundary(*at));
    &name[..end.unwrap_or(0)]
}

pub fn writer<'a>(manager: &'a str, subresource: &'a str) -> Writer<'a> {
    Writer { manager, subresource, now: Timestamp::seconds(SystemTime::now()) }
}

impl Ownership<'_> {
    /// Decodes the object of a write. Server-side apply treats nulls in custom objects differently.
    pub fn decode(
        self,
        kind: &KindRef,
        json: &[u8],
        options: &WriteOptions,
    ) -> Result<(Value, Vec<String>), Status> {
        match self {
            Self::Applied => kind.decode_keeping_nulls(json, options.field_validation),
            Self::Changes(_) | Self::Dropped => kind.decode(json, options.field_validation),
        }
    }

    /// True if a write that failed like this may succeed with `Dropped`. An apply needs its entries.
    pub fn may_drop_after(self, failure: &Status) -> bool {
        matches!(self, Self::Changes(_)) && failure.is(reason::REQUEST_ENTITY_TOO_LARGE)
    }

    /// The entries of an object about to be made; `given` are those that it came with.
    pub fn of_new(self, kind: &KindRef, object: &mut Value, given: Option<Value>) -> Option<Value> {
        match self {
            Self::Applied => given,
            Self::Changes("") | Self::Dropped => None,
            Self::Changes(manager) => apply::update(kind, None, object, &writer(manager, "")),
        }
    }

    /// The entries of an object that changes from `old` to `new` through a subresource. Those that
    /// `new` has are taken out of it.
    pub fn of_changed(
        self,
        kind: &KindRef,
        old: &Value,
        new: &mut Value,
        subresource: &str,
    ) -> Option<Value> {
        match self {
            Self::Applied => take(new),
            Self::Dropped => None,
            Self::Changes(manager) => {
                apply::update(kind, Some(old), new, &writer(manager, subresource))
            }
        }
    }
}

/// Puts the entries in the place of those that the object has.
pub fn put(object: &mut Value, entries: Option<Value>) {
    match entries {
        Some(entries) => meta::set(object, FIELDS, entries),
        None => drop(meta::remove(object, FIELDS)),
    }
}

pub fn take(object: &mut Value) -> Option<Value> {
    meta::remove(object, FIELDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_gives_no_name_goes_by_the_users() {
        let named = |manager: &str, user: &User| {
            let options = WriteOptions { field_manager: manager.into(), ..WriteOptions::default() };
            name(&options, user).to_owned()
        };
        let node = User::new("system:node:n1", &["system:nodes"]);
        assert_eq!(named("me", &node), "me");
        assert_eq!(named("", &node), "kubelet");
        let controllers = User::new("system:kube-controller-manager", &[]);
        assert_eq!(named("", &controllers), "kube-controller-manager");
        assert_eq!(named("", &User::new("jane", &[])), "jane");
        assert_eq!(named("", &User::new(&"ü".repeat(100), &[])).len(), 128);
    }
}
