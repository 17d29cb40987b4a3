//! Where objects lie in the store: `/registry/<plural>[.<group>]/[<namespace>/]<name>`.

use std::borrow::Cow;

use bytes::Bytes;
use skiff_kinds::KindRef;
use skiff_proto::resource::IP_ADDRESSES;
use skiff_proto::{Resource, Status};

/// Everything of the API server lies under it.
pub const ROOT: &str = "/registry/";
/// IPAddresses are stored at the allocation keys of cluster IPs: see `ip_address`.
const IP_ADDRESS_SEGMENT: &str = "ranges/serviceips";

/// An object, whether it exists or not.
#[derive(Clone, Copy)]
pub struct ObjectRef<'a> {
    pub kind: &'a KindRef,
    pub namespace: &'a str,
    pub name: &'a str,
}

impl ObjectRef<'_> {
    pub fn path(&self) -> String {
        path(self.namespace, self.name)
    }

    /// Its key in the store.
    pub fn key(&self) -> Bytes {
        of(self.kind.resource(), self.namespace, self.name)
    }

    pub fn not_found(&self) -> Status {
        Status::not_found(self.kind.resource(), self.name)
    }
}

/// The first segment below the root: `pods`, `deployments.apps`.
pub fn segment(resource: &Resource) -> Cow<'_, str> {
    // Both groups show the same Events.
    if resource.group.is_empty() || resource.is_named("events.k8s.io", "events") {
        return Cow::Borrowed(&resource.plural);
    }
    if *resource == IP_ADDRESSES {
        return Cow::Borrowed(IP_ADDRESS_SEGMENT);
    }
    Cow::Owned([&resource.plural, ".", &resource.group].concat())
}

/// The prefix of all objects of a resource.
pub fn prefix(resource: &Resource) -> String {
    format!("{ROOT}{}/", segment(resource))
}

/// An object's key in the store.
pub fn of(resource: &Resource, namespace: &str, name: &str) -> Bytes {
    let separator = if namespace.is_empty() { "" } else { "/" };
    Bytes::from([ROOT, &segment(resource), "/", namespace, separator, name].concat())
}

/// An object's place below its resource's prefix, which is also how lists are ordered.
pub fn path(namespace: &str, name: &str) -> String {
    if namespace.is_empty() { name.to_owned() } else { [namespace, "/", name].concat() }
}

/// Splits a key of the store into resource segment and path.
pub fn split(key: &[u8]) -> Option<(&str, &str)> {
    let key = std::str::from_utf8(key).ok()?.strip_prefix(ROOT)?;
    match key.strip_prefix(IP_ADDRESS_SEGMENT).and_then(|rest| rest.strip_prefix('/')) {
        Some(ip) => Some((IP_ADDRESS_SEGMENT, ip)),
        None => key.split_once('/'),
    }
}

/// The key of what an object takes from a range, such as `serviceips` or `servicenodeports`.
pub fn item(range: &str, item: &str) -> Bytes {
    Bytes::from(format!("{ROOT}ranges/{range}/{item}"))
}

#[cfg(test)]
mod tests {
    use skiff_proto::resource::{DEPLOYMENTS, NODES, PODS};

    use super::*;

    #[test]
    fn places() {
        assert_eq!(prefix(&PODS) + &path("default", "web"), "/registry/pods/default/web");
        assert_eq!(prefix(&DEPLOYMENTS), "/registry/deployments.apps/");
        assert_eq!(prefix(&NODES) + &path("", "n1"), "/registry/nodes/n1");
        assert_eq!(prefix(&Resource::new("events.k8s.io", "v1", "events")), "/registry/events/");
        assert_eq!(split(b"/registry/pods/default/web"), Some(("pods", "default/web")));
        assert_eq!(item("serviceips", "::7"), prefix(&IP_ADDRESSES) + "::7");
        assert_eq!(split(&item("serviceips", "::7")), Some(("ranges/serviceips", "::7")));
        assert_eq!(split(b"/other/pods/x"), None);
        assert_eq!(split(b"/registry/pods"), None);
    }
}
