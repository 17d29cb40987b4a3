//! Updates references to objects whose name or namespace has changed.

use anyhow::{Context, bail};
use serde_json::Value;

use super::config::NameReference;
use super::fields::FieldSpec;
use super::resource::{Gvk, Id, Resource};
use crate::manifest::text;

/// The current and previous identities of one object.
struct Identity {
    now: Id,
    before: Vec<Id>,
    /// As the object states it: unlike in an `Id`, empty differs from `default`.
    namespace: String,
    namespaced: bool,
    affixes: (Vec<String>, Vec<String>),
}

impl Identity {
    fn of(resource: &Resource) -> Self {
        Self {
            now: resource.id(),
            before: resource.before.clone(),
            namespace: text(&resource.object, &["metadata", "namespace"]).to_owned(),
            namespaced: resource.is_namespaced(),
            affixes: resource.affixes.clone(),
        }
    }

    fn original(&self) -> &Id {
        self.before.first().unwrap_or(&self.now)
    }
}

pub fn update(references: &[NameReference], resources: &mut [Resource]) -> anyhow::Result<()> {
    let all: Vec<Identity> = resources.iter().map(Identity::of).collect();
    for (resource, referrer) in resources.iter_mut().zip(&all) {
        let object = &mut resource.object;
        let visible = visible_from(referrer, object, &all);
        let role = object["roleRef"].clone();
        for reference in references {
            let specs = reference.field_specs.iter();
            for spec in specs.filter(|spec| spec.gvk().selects(referrer.original().gvk())) {
                let mut kinds = vec![reference.gvk()];
                if spec.path.ends_with("roleRef/name") {
                    let (group, kind) = (text(&role, &["apiGroup"]), text(&role, &["kind"]));
                    kinds.push(Gvk { group, version: "", kind });
                }
                let lookup = Lookup { referrer, visible: &visible, kinds };
                // The original kind counts, even if a patch has changed it.
                FieldSpec::everywhere(&spec.path)
                    .visit(object, None, &mut |field| lookup.follow(field))?;
            }
        }
    }
    Ok(())
}

/// The objects that `referrer` can name. A RoleBinding also reaches into its subjects' namespaces.
fn visible_from<'a>(referrer: &Identity, object: &Value, all: &'a [Identity]) -> Vec<&'a Identity> {
    let subjects = object["subjects"].as_array().filter(|_| referrer.now.kind == "RoleBinding");
    let accounts = subjects.into_iter().flatten().filter(|one| one["kind"] == "ServiceAccount");
    let namespaces: Vec<&str> = accounts.filter_map(|one| one["namespace"].as_str()).collect();
    let is_visible = |other: &&Identity| {
        shares_scope(referrer, other) || namespaces.contains(&other.namespace.as_str())
    };
    all.iter().filter(is_visible).collect()
}

fn shares_scope(one: &Identity, other: &Identity) -> bool {
    !one.namespaced || !other.namespaced || one.now.namespace == other.now.namespace
}

struct Lookup<'a> {
    referrer: &'a Identity,
    visible: &'a [&'a Identity],
    /// The target must match each of these.
    kinds: Vec<Gvk<'a>>,
}

impl Lookup<'_> {
    /// Updates a name, a map with `name` and `namespace`, or a list of either.
    fn follow(&self, field: &mut Value) -> anyhow::Result<()> {
        match field {
            Value::Array(items) => items.iter_mut().try_for_each(|item| self.follow(item))?,
            Value::String(name) => {
                if let Some(target) = self.find(name, self.visible, |a, b| a.name == b.name)? {
                    name.clone_from(&target.now.name);
                }
            }
            Value::Object(fields) => {
                let name = fields.get("name").context("the reference has no 'name' field")?;
                let candidates = match fields.get("namespace").and_then(Value::as_str) {
                    Some(namespace) => self.in_namespace(namespace),
                    None => self.visible.to_vec(),
                };
                let same = |a: &Id, b: &Id| a.name == b.name && a.namespace == b.namespace;
                let name = name.as_str().unwrap_or_default();
                if let Some(target) = self.find(name, &candidates, same)? {
                    fields.insert("name".to_owned(), target.now.name.as_str().into());
                    if !target.namespace.is_empty() {
                        fields.insert("namespace".to_owned(), target.namespace.as_str().into());
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The objects that started in the namespace or, if there are none, that are in it now.
    fn in_namespace(&self, namespace: &str) -> Vec<&Identity> {
        let matching = |id: fn(&Identity) -> &Id| -> Vec<&Identity> {
            let is_in = |one: &&Identity| match id(one).namespace.as_str() {
                "" => one.namespaced && namespace == "default",
                own => own == namespace,
            };
            self.visible.iter().copied().filter(is_in).collect()
        };
        let original = matching(Identity::original);
        if original.is_empty() { matching(|one| &one.now) } else { original }
    }

    /// The object that once had this name. Among several, the one with the referrer's prefixes
    /// and suffixes.
    fn find<'a>(
        &self,
        name: &str,
        candidates: &[&'a Identity],
        equivalent: fn(&Id, &Id) -> bool,
    ) -> anyhow::Result<Option<&'a Identity>> {
        let matches = |one: &&Identity| {
            one.before.iter().any(|id| id.name == name)
                && self.kinds.iter().all(|kind| one.before.iter().any(|id| kind.selects(id.gvk())))
                && (shares_scope(self.referrer, one) || one.now.kind == "ServiceAccount")
        };
        let mut found: Vec<&Identity> = candidates.iter().copied().filter(matches).collect();
        for empty_matches in [true, false] {
            let same_ending = |a: &[String], b: &[String]| match a.is_empty() == b.is_empty() {
                true => a.ends_with(b) || b.ends_with(a),
                false => empty_matches,
            };
            let (prefixes, suffixes) = &self.referrer.affixes;
            if found.len() > 1 {
                found.retain(|one| {
                    same_ending(&one.affixes.0, prefixes) && same_ending(&one.affixes.1, suffixes)
                });
            }
        }
        if found.windows(2).any(|pair| !equivalent(&pair[0].now, &pair[1].now)) {
            let ids: Vec<String> = found.iter().map(|one| one.now.shown()).collect();
            bail!("found multiple possible referrals: {}", ids.join(", "));
        }
        Ok(found.first().copied())
    }
}
