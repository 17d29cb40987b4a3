//! Name prefixes, name suffixes, content hashes and namespaces.

use std::collections::HashSet;

use anyhow::ensure;
use serde::Deserialize;

use super::fields::FieldSpec;
use super::hash;
use super::resource::{Id, Resource};

const NAME: &str = "metadata/name";
const NAMESPACE: &str = "metadata/namespace";

/// True for kinds whose names have a meaning to the API server.
fn keeps_name(id: &Id) -> bool {
    matches!(
        (id.gvk().group, id.kind.as_str()),
        (_, "CustomResourceDefinition" | "Namespace") | ("apiregistration.k8s.io", "APIService")
    )
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Affixes {
    pub prefix: String,
    pub suffix: String,
    pub field_specs: Vec<FieldSpec>,
}

impl Affixes {
    pub fn apply(&self, resources: &mut [Resource]) -> anyhow::Result<()> {
        let Self { prefix, suffix, field_specs } = self;
        if prefix.is_empty() && suffix.is_empty() {
            return Ok(());
        }
        for resource in resources {
            let original = resource.first_id();
            if keeps_name(&original) {
                continue;
            }
            for spec in field_specs.iter().filter(|spec| spec.gvk().selects(original.gvk())) {
                if spec.path == NAME {
                    resource.remember_id();
                    let (prefixes, suffixes) = &mut resource.affixes;
                    prefixes.extend(Some(prefix.clone()).filter(|text| !text.is_empty()));
                    suffixes.extend(Some(suffix.clone()).filter(|text| !text.is_empty()));
                }
                spec.set(&mut resource.object, |old| format!("{prefix}{old}{suffix}").into())?;
            }
        }
        Ok(())
    }
}

pub fn add_hashes(resources: &mut [Resource]) {
    for resource in resources.iter_mut().filter(|resource| resource.hashed) {
        let name = format!("{}-{}", resource.id().name, hash::suffix("", &resource.object));
        resource.remember_id();
        resource.metadata().insert("name".to_owned(), name.into());
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Namespace {
    /// A NamespaceTransformer has this in its own `metadata`.
    #[serde(skip)]
    pub namespace: String,
    pub field_specs: Vec<FieldSpec>,
    pub unset_only: bool,
    pub set_role_binding_subjects: Subjects,
}

/// The subjects of role bindings that get the namespace. Others follow their ServiceAccount.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Subjects {
    #[default]
    #[serde(alias = "")]
    DefaultOnly,
    AllServiceAccounts,
    None,
}

impl Namespace {
    pub fn apply(&self, resources: &mut [Resource]) -> anyhow::Result<()> {
        if self.namespace.is_empty() {
            return Ok(());
        }
        let mut ids = HashSet::new();
        for resource in resources {
            resource.remember_id();
            self.set(resource)?;
            let id = resource.id();
            ensure!(
                ids.insert(id.clone()),
                "namespace transformation produces ID conflict: {}",
                id.shown()
            );
        }
        Ok(())
    }

    pub fn set(&self, resource: &mut Resource) -> anyhow::Result<()> {
        let new = |old: &str| {
            if self.unset_only && !old.is_empty() { old } else { &self.namespace }.into()
        };
        let id = resource.id();
        if resource.is_namespaced() {
            FieldSpec::everywhere(NAMESPACE).set(&mut resource.object, new)?;
        }
        let is_binding = |kind: &str| matches!(kind, "RoleBinding" | "ClusterRoleBinding");
        let subjects = resource.object.get_mut("subjects").filter(|_| is_binding(&id.kind));
        for subject in subjects.and_then(|list| list.as_array_mut()).into_iter().flatten() {
            let selected = match self.set_role_binding_subjects {
                Subjects::DefaultOnly => subject["name"] == "default",
                Subjects::AllServiceAccounts => subject["kind"] == "ServiceAccount",
                Subjects::None => false,
            };
            if selected {
                FieldSpec::everywhere("namespace").set(subject, new)?;
            }
        }
        for spec in &self.field_specs {
            let skip = match spec.path.as_str() {
                NAMESPACE => true,
                NAME => id.api_version != "v1",
                "subjects/namespace" => is_binding(&spec.kind),
                _ => false,
            };
            if !skip {
                spec.set(&mut resource.object, new)?;
            }
        }
        Ok(())
    }
}
