//! The part of the roles `view`, `edit` and `admin` that each built-in kind states itself.

use std::collections::{BTreeMap, BTreeSet};

use skiff_kinds::DefaultRoles::{self, Admin, Edit, ViewReads, ViewReadsEditWrites};
use skiff_kinds::custom::gateway;
use skiff_proto::model::gateway::GROUP;
use skiff_proto::model::{PolicyRule, Role};

use super::tables::{READ, WRITE};

/// Adds to a role that one of the three gathers; others stay as they are.
pub fn add_rules(role: &mut Role) {
    let (reads, writes): (&[_], &[_]) = match role.metadata.name.as_str() {
        "system:aggregate-to-view" => (&[ViewReads, ViewReadsEditWrites], &[]),
        "system:aggregate-to-edit" => (&[Edit], &[ViewReadsEditWrites, Edit]),
        "system:aggregate-to-admin" => (&[Admin], &[Admin]),
        _ => return,
    };
    role.rules.extend(rules(reads, &["status", "scale"], READ));
    role.rules.extend(rules(writes, &["scale"], WRITE));
}

/// One rule a group, for the kinds that name one of `roles`.
fn rules(roles: &[DefaultRoles], subresources: &[&str], verbs: &[&str]) -> Vec<PolicyRule> {
    let mut groups: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    let mut add = |group, plural: &str, served: &[&str]| {
        let resources = groups.entry(group).or_default();
        resources.insert(plural.to_string());
        let served = served.iter().filter(|served| subresources.contains(served));
        resources.extend(served.map(|subresource| format!("{plural}/{subresource}")));
    };
    for kind in skiff_kinds::kinds().iter().filter(|kind| roles.contains(&kind.default_roles)) {
        add(&*kind.resource.group, &kind.resource.plural, kind.subresources);
    }
    for kind in gateway::KINDS.iter().filter(|kind| roles.contains(&kind.default_roles)) {
        add(GROUP, kind.plural, if kind.has_status { &["status"] } else { &[] });
    }
    let rule = |(group, resources): (&str, BTreeSet<String>)| PolicyRule {
        verbs: verbs.iter().map(|verb| (*verb).to_owned()).collect(),
        api_groups: vec![group.to_owned()],
        resources: resources.into_iter().collect(),
        ..PolicyRule::default()
    };
    groups.into_iter().map(rule).collect()
}
