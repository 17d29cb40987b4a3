//! The attributes of a resource request, as authorizers see them.

use skiff_proto::Resource;
use skiff_proto::selector::FieldTerm;

/// Something done to objects.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Attributes<'a> {
    /// `get`, `list`, `watch`, `create`, `update`, `patch`, `delete`, `deletecollection`, and
    /// those that only authorizers know: `impersonate`, `bind`, `escalate`.
    pub verb: &'a str,
    pub group: &'a str,
    /// The plural.
    pub resource: &'a str,
    pub subresource: &'a str,
    /// Empty: cluster-scoped, or all namespaces.
    pub namespace: &'a str,
    /// Empty: a collection.
    pub name: &'a str,
    /// What narrows a collection.
    pub fields: &'a [FieldTerm],
}

impl<'a> Attributes<'a> {
    pub fn of(verb: &'a str, resource: &'a Resource) -> Self {
        Self { verb, group: &resource.group, resource: &resource.plural, ..Self::default() }
    }

    pub fn is_about(&self, resource: &Resource) -> bool {
        self.resource == resource.plural && self.group == resource.group
    }
}
