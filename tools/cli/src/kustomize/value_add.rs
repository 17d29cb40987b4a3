//! The ValueAddTransformer: writes one value into fields, or inserts it into file paths.

use anyhow::ensure;
use serde::Deserialize;

use super::decode;
use super::fields::FieldSpec;
use super::kustomization::Selector;
use super::names::Namespace;
use super::read::Folder;
use super::resource::Resource;
use super::selector::Matcher;

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ValueAdd {
    /// Defaults to the name of the kustomization's directory.
    value: String,
    targets: Vec<Target>,
    /// A file with more `targets`.
    target_file_path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Target {
    selector: Selector,
    field_path: String,
    /// The value becomes this component of the path in the field, counted from 1.
    /// With 0 it replaces the field.
    file_path_position: usize,
}

impl ValueAdd {
    pub fn apply(&self, folder: &Folder, resources: &mut [Resource]) -> anyhow::Result<()> {
        let value = match self.value.trim() {
            "" => folder.path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            value => value.to_owned(),
        };
        let from_file = match self.target_file_path.as_str() {
            "" => Vec::new(),
            name => decode::lenient::<Self>(folder.yaml(name)?)?.targets,
        };
        ensure!(self.targets.len() + from_file.len() > 0, "must specify at least one target");
        let namespace = Namespace { namespace: value.clone(), ..Namespace::default() };
        for target in self.targets.iter().chain(&from_file) {
            let matcher = Matcher::new(&target.selector)?;
            for resource in resources.iter_mut().filter(|resource| matcher.matches(resource)) {
                match target.field_path.as_str() {
                    "metadata/namespace" => namespace.set(resource)?,
                    path => FieldSpec::everywhere(path).set(&mut resource.object, |old| {
                        insert(old, target.file_path_position, &value).into()
                    })?,
                }
            }
        }
        Ok(())
    }
}

fn insert(path: &str, position: usize, value: &str) -> String {
    let Some(index) = position.checked_sub(1) else { return value.to_owned() };
    let mut parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    parts.insert(index.min(parts.len()), value);
    format!("{}{}", if path.starts_with('/') { "/" } else { "" }, parts.join("/"))
}
