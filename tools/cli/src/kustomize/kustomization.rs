//! The fields of a `kustomization.yaml`. One that is not known here is refused by its name.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::fields::FieldSpec;

pub type Pairs = BTreeMap<String, String>;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Kustomization {
    pub api_version: String,
    /// Kustomization or Component.
    pub kind: String,
    pub metadata: Value,
    pub resources: Vec<String>,
    /// The old name of resources that are folders.
    pub bases: Vec<String>,
    pub components: Vec<String>,
    pub patches: Vec<Patch>,
    /// Files, or the patches themselves.
    pub patches_strategic_merge: Vec<String>,
    #[serde(rename = "patchesJson6902")]
    pub json_patches: Vec<Patch>,
    pub name_prefix: String,
    pub name_suffix: String,
    pub namespace: String,
    pub labels: Vec<Labels>,
    pub common_labels: Pairs,
    pub common_annotations: Pairs,
    pub images: Vec<Image>,
    /// The old name of `images`.
    pub image_tags: Vec<Image>,
    pub replicas: Vec<Replicas>,
    pub config_map_generator: Vec<Generator>,
    pub secret_generator: Vec<Generator>,
    pub generator_options: Options,
    pub replacements: Vec<Replacement>,
    pub sort_options: SortOptions,
    /// Files with more fields for the transformers to change.
    pub configurations: Vec<String>,
    /// Manifests of built-in generators: files, directories or inline YAML.
    pub generators: Vec<String>,
    /// Manifests of built-in transformers: files, directories or inline YAML.
    pub transformers: Vec<String>,
    pub vars: Vec<Var>,
    pub build_metadata: Vec<BuildMetadata>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum BuildMetadata {
    OriginAnnotations,
    TransformerAnnotations,
    ManagedByLabel,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Var {
    pub name: String,
    pub objref: ObjectRef,
    pub fieldref: FieldRef,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ObjectRef {
    /// Overrides `group` and `version`.
    pub api_version: String,
    pub group: String,
    pub version: String,
    pub kind: String,
    pub name: String,
    pub namespace: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FieldRef {
    pub field_path: String,
}

/// A strategic merge patch or a JSON patch, by its shape.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Patch {
    pub path: String,
    pub patch: String,
    pub target: Option<Selector>,
    pub options: BTreeMap<String, bool>,
}

/// Empty: any. Names are regular expressions.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Selector {
    pub group: String,
    pub version: String,
    pub kind: String,
    pub name: String,
    pub namespace: String,
    pub label_selector: String,
    pub annotation_selector: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Labels {
    pub pairs: Pairs,
    pub include_selectors: bool,
    pub include_templates: bool,
    pub fields: Vec<FieldSpec>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Image {
    pub name: String,
    pub new_name: String,
    pub new_tag: String,
    pub tag_suffix: String,
    pub digest: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Replicas {
    pub name: String,
    pub count: i64,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Generator {
    pub name: String,
    pub namespace: String,
    pub behavior: Behavior,
    pub files: Vec<String>,
    pub literals: Vec<String>,
    pub envs: Vec<String>,
    /// The old form of `envs`.
    pub env: String,
    pub options: Options,
    /// Of a secret.
    #[serde(rename = "type")]
    pub type_: String,
}

/// What happens to an object of this name that a base has made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Behavior {
    #[default]
    #[serde(alias = "")]
    Create,
    Replace,
    Merge,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Options {
    pub labels: Pairs,
    pub annotations: Pairs,
    pub disable_name_suffix_hash: bool,
    pub immutable: bool,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Replacement {
    /// A file with replacements instead.
    pub path: String,
    pub source: Source,
    pub source_value: Option<String>,
    pub targets: Vec<ReplacementTarget>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Source {
    pub group: String,
    pub version: String,
    pub kind: String,
    pub name: String,
    pub namespace: String,
    pub field_path: String,
    pub options: Piece,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ReplacementTarget {
    pub select: Selector,
    pub reject: Vec<Selector>,
    pub field_paths: Vec<String>,
    pub options: Piece,
}

/// Only a piece of a text, between delimiters.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Piece {
    pub delimiter: String,
    pub index: i64,
    pub encoding: String,
    pub create: bool,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SortOptions {
    /// `fifo` or `legacy`.
    pub order: String,
    pub legacy_sort_options: Option<KindOrder>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KindOrder {
    pub order_first: Vec<String>,
    pub order_last: Vec<String>,
}
