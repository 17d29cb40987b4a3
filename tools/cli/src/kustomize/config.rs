//! The fields that each transformer changes: the defaults, extended by `configurations` files.

use anyhow::bail;
use serde::Deserialize;

use super::fields::FieldSpec;
use super::order;
use super::resource::Gvk;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Config {
    pub name_prefix: Vec<FieldSpec>,
    pub name_suffix: Vec<FieldSpec>,
    pub namespace: Vec<FieldSpec>,
    pub common_labels: Vec<FieldSpec>,
    pub labels: Vec<FieldSpec>,
    pub template_labels: Vec<FieldSpec>,
    pub common_annotations: Vec<FieldSpec>,
    pub var_reference: Vec<FieldSpec>,
    pub images: Vec<FieldSpec>,
    pub replicas: Vec<FieldSpec>,
    pub name_reference: Vec<NameReference>,
}

/// The fields that refer by name to objects of one kind.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NameReference {
    pub group: String,
    pub version: String,
    pub kind: String,
    pub field_specs: Vec<FieldSpec>,
}

impl NameReference {
    pub fn gvk(&self) -> Gvk<'_> {
        Gvk { group: &self.group, version: &self.version, kind: &self.kind }
    }
}

impl Config {
    /// Adds the fields of `other`. Both sides are sorted by kind, as in kustomize, because the
    /// order decides which of two overlapping specs remains.
    pub fn merge(&mut self, mut other: Self) -> anyhow::Result<()> {
        let sort = |specs: &mut Vec<FieldSpec>| {
            specs.sort_by_cached_key(|spec| order::default_key(spec.gvk()));
        };
        for (ours, theirs) in self.lists().into_iter().zip(other.lists()) {
            sort(theirs);
            merge_specs(ours, theirs)?;
            sort(ours);
        }
        for theirs in other.name_reference {
            match self.name_reference.iter_mut().find(|ours| ours.gvk() == theirs.gvk()) {
                Some(ours) => merge_specs(&mut ours.field_specs, &theirs.field_specs)?,
                None => self.name_reference.push(theirs),
            }
        }
        self.name_reference.sort_by_cached_key(|reference| order::default_key(reference.gvk()));
        Ok(())
    }

    fn lists(&mut self) -> [&mut Vec<FieldSpec>; 10] {
        [
            &mut self.name_prefix,
            &mut self.name_suffix,
            &mut self.namespace,
            &mut self.common_labels,
            &mut self.labels,
            &mut self.template_labels,
            &mut self.common_annotations,
            &mut self.var_reference,
            &mut self.images,
            &mut self.replicas,
        ]
    }
}

/// Appends each spec unless the list has its path for the same kinds or for a subset of them.
pub fn merge_specs(specs: &mut Vec<FieldSpec>, more: &[FieldSpec]) -> anyhow::Result<()> {
    for new in more {
        match specs.iter().find(|old| old.path == new.path && new.gvk().selects(old.gvk())) {
            None => specs.push(new.clone()),
            Some(old) if old.create == new.create => {}
            Some(_) => bail!("conflicting fieldspecs: `create` differs for path {:?}", new.path),
        }
    }
    Ok(())
}
