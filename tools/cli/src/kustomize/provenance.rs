//! `buildMetadata`: annotations that record where each object comes from and what changed it.

use serde_json::json;

use super::kustomization::BuildMetadata;
use super::resource::{Resource, map_at};
use crate::goyaml;
use crate::manifest::text;

const ORIGIN: &str = "config.kubernetes.io/origin";
const TRANSFORMATIONS: &str = "alpha.config.kubernetes.io/transformations";
/// The version of kustomize whose output this module reproduces.
const MANAGED_BY: &str = "kustomize-v5.7.1";

#[derive(Debug, Clone, Default)]
pub struct Origin {
    /// Relative to the directory that is built.
    pub path: String,
    /// The identifying fields of the generator or transformer that the file configures.
    configured_by: Vec<(&'static str, String)>,
}

impl Origin {
    pub fn file(path: String) -> Self {
        Self { path, configured_by: Vec::new() }
    }

    /// A generator or transformer that a field of a kustomization file stands for.
    pub fn builtin(path: String, kind: &str) -> Self {
        let configured_by = vec![("apiVersion", "builtin".to_owned()), ("kind", kind.to_owned())];
        Self { path, configured_by }
    }

    /// A generator or transformer that has its own manifest.
    pub fn manifest(manifest: &Resource) -> Self {
        let object = &manifest.object;
        let mut origin = Self::builtin(manifest.origin.path.clone(), text(object, &["kind"]));
        for field in ["name", "namespace"] {
            let value = text(object, &["metadata", field]);
            origin.configured_by.extend((!value.is_empty()).then(|| (field, value.to_owned())));
        }
        origin
    }

    fn yaml(&self) -> String {
        let line = |key: &str, value: &str| goyaml::text(&json!({key: value}));
        if self.configured_by.is_empty() {
            return line("path", &self.path);
        }
        let fields =
            self.configured_by.iter().map(|(key, value)| "  ".to_owned() + &line(key, value));
        line("configuredIn", &self.path) + "configuredBy:\n" + &fields.collect::<String>()
    }
}

/// Joins two paths and resolves `.` and `..` without reading the file system.
pub fn join(directory: &str, name: &str) -> String {
    let mut parts = Vec::new();
    for part in directory.split('/').chain(name.split('/')) {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

/// Adds the requested metadata. Provenance annotations of an earlier build are removed.
pub fn annotate(options: &[BuildMetadata], resource: &mut Resource) {
    let metadata = &mut resource.object["metadata"];
    let annotations = map_at(metadata, "annotations");
    annotations.remove(ORIGIN);
    annotations.remove(TRANSFORMATIONS);
    if options.contains(&BuildMetadata::OriginAnnotations) {
        annotations.insert(ORIGIN.to_owned(), resource.origin.yaml().into());
    }
    if options.contains(&BuildMetadata::TransformerAnnotations)
        && !resource.transformations.is_empty()
    {
        let items = resource.transformations.iter().map(|origin| origin.yaml());
        let list = items.map(|item| format!("- {}\n", item.trim_end().replace('\n', "\n  ")));
        annotations.insert(TRANSFORMATIONS.to_owned(), list.collect::<String>().into());
    }
    if options.contains(&BuildMetadata::ManagedByLabel) {
        let label = "app.kubernetes.io/managed-by".to_owned();
        map_at(metadata, "labels").insert(label, MANAGED_BY.into());
    }
}
