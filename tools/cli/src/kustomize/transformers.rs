//! The built-in transformers. The fields of a kustomization and the manifests under
//! `transformers` are two ways to configure them.

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde_json::Value;

use super::config::Config;
use super::fields::FieldSpec;
use super::kustomization::{Image, Kustomization, Pairs, Patch, Replacement, Replicas, Selector};
use super::names::{Affixes, Namespace};
use super::read::{Folder, unsupported};
use super::resource::Resource;
use super::value_add::ValueAdd;
use super::{decode, images, labels, names, patches, replacements};

pub enum Transformer {
    /// File names, or the patches themselves.
    StrategicMerge(Vec<String>),
    Patch(Box<Patch>),
    Namespace(Namespace),
    Affixes(Affixes),
    /// Labels or annotations.
    Pairs(Pairs, Vec<FieldSpec>),
    Replicas(Replicas, Vec<FieldSpec>),
    Image(Image, Vec<FieldSpec>),
    Replacements(Vec<Replacement>),
    ValueAdd(ValueAdd),
    Hash,
}

/// The transformers that a kustomization's fields stand for, with their kinds, in the order in
/// which kustomize runs them.
pub fn from_fields(
    rules: &Kustomization,
    config: &Config,
) -> anyhow::Result<Vec<(&'static str, Transformer)>> {
    let mut all = Vec::new();
    let patch = |patch: &Patch| Transformer::Patch(Box::new(patch.clone()));
    if !rules.patches_strategic_merge.is_empty() {
        let patches = rules.patches_strategic_merge.clone();
        all.push(("PatchStrategicMergeTransformer", Transformer::StrategicMerge(patches)));
    }
    all.extend(rules.patches.iter().map(|one| ("PatchTransformer", patch(one))));
    if !rules.namespace.is_empty() {
        let (namespace, field_specs) = (rules.namespace.clone(), config.namespace.clone());
        let namespace = Namespace { namespace, field_specs, ..Namespace::default() };
        all.push(("NamespaceTransformer", Transformer::Namespace(namespace)));
    }
    if !rules.name_prefix.is_empty() {
        let (prefix, field_specs) = (rules.name_prefix.clone(), config.name_prefix.clone());
        let affixes = Affixes { prefix, field_specs, ..Affixes::default() };
        all.push(("PrefixTransformer", Transformer::Affixes(affixes)));
    }
    if !rules.name_suffix.is_empty() {
        let (suffix, field_specs) = (rules.name_suffix.clone(), config.name_suffix.clone());
        let affixes = Affixes { suffix, field_specs, ..Affixes::default() };
        all.push(("SuffixTransformer", Transformer::Affixes(affixes)));
    }
    for one in &rules.labels {
        let specs = labels::field_specs(one, config)?;
        all.push(("LabelTransformer", Transformer::Pairs(one.pairs.clone(), specs)));
    }
    if !rules.labels.is_empty() || !rules.common_labels.is_empty() {
        let (pairs, specs) = (rules.common_labels.clone(), config.common_labels.clone());
        all.push(("LabelTransformer", Transformer::Pairs(pairs, specs)));
    }
    if !rules.common_annotations.is_empty() {
        let (pairs, specs) = (rules.common_annotations.clone(), config.common_annotations.clone());
        all.push(("AnnotationsTransformer", Transformer::Pairs(pairs, specs)));
    }
    all.extend(rules.json_patches.iter().map(|one| ("PatchJson6902Transformer", patch(one))));
    for one in &rules.replicas {
        let replicas = Transformer::Replicas(one.clone(), config.replicas.clone());
        all.push(("ReplicaCountTransformer", replicas));
    }
    for one in rules.images.iter().chain(&rules.image_tags) {
        all.push(("ImageTagTransformer", Transformer::Image(one.clone(), config.images.clone())));
    }
    if !rules.replacements.is_empty() {
        all.push(("ReplacementTransformer", Transformer::Replacements(rules.replacements.clone())));
    }
    Ok(all)
}

/// Decodes `$settings` into a struct with these fields, and binds each field to a variable.
macro_rules! decode_fields {
    ($settings:expr => $($field:ident: $type:ty),+) => {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        struct Settings { $($field: $type),+ }
        let Settings { $($field),+ } = decode::lenient($settings)?;
    };
}

/// The manifest of a built-in transformer or generator without `apiVersion`, `kind` and `metadata`.
pub fn builtin_settings(manifest: &Resource) -> anyhow::Result<Value> {
    let id = manifest.id();
    if id.api_version != "builtin" {
        return Err(unsupported(&format!("the plugin {} ({})", id.kind, id.api_version)));
    }
    let fields = manifest.object.as_object().into_iter().flatten();
    let own = fields.filter(|(key, _)| !matches!(key.as_str(), "apiVersion" | "kind" | "metadata"));
    Ok(own.map(|(key, value)| (key.clone(), value.clone())).collect())
}

impl Transformer {
    pub fn from_manifest(manifest: &Resource) -> anyhow::Result<Self> {
        let settings = builtin_settings(manifest)?;
        Ok(match manifest.id().kind.as_str() {
            "PatchStrategicMergeTransformer" => {
                decode_fields!(settings => paths: Vec<String>, patches: String);
                let inline = Some(patches).filter(|patches| !patches.is_empty());
                let all: Vec<String> = paths.into_iter().chain(inline).collect();
                ensure!(!all.is_empty(), "must specify paths or patches");
                Self::StrategicMerge(all)
            }
            "PatchTransformer" => Self::Patch(Box::new(decode::lenient(settings)?)),
            "PatchJson6902Transformer" => {
                decode_fields!(settings => target: Selector, path: String, json_op: String);
                ensure!(!target.name.is_empty(), "must specify the target name");
                let target = Some(target);
                Self::Patch(Box::new(Patch { path, patch: json_op, target, ..Patch::default() }))
            }
            "NamespaceTransformer" => {
                let namespace = manifest.object["metadata"]["namespace"].as_str();
                let namespace = namespace.unwrap_or_default().to_owned();
                Self::Namespace(Namespace { namespace, ..decode::lenient(settings)? })
            }
            kind @ ("PrefixTransformer" | "SuffixTransformer" | "PrefixSuffixTransformer") => {
                let mut affixes: Affixes = decode::lenient(settings)?;
                ensure!(!affixes.field_specs.is_empty(), "must specify fieldSpecs");
                let ignored = match kind {
                    "PrefixTransformer" => std::mem::take(&mut affixes.suffix),
                    "SuffixTransformer" => std::mem::take(&mut affixes.prefix),
                    _ => String::new(),
                };
                if !ignored.is_empty() {
                    crate::out::errln!("Warning: a {kind} ignores {ignored:?}");
                }
                Self::Affixes(affixes)
            }
            "LabelTransformer" => {
                decode_fields!(settings => labels: Pairs, field_specs: Vec<FieldSpec>);
                Self::Pairs(labels, field_specs)
            }
            "AnnotationsTransformer" => {
                decode_fields!(settings => annotations: Pairs, field_specs: Vec<FieldSpec>);
                Self::Pairs(annotations, field_specs)
            }
            "ReplicaCountTransformer" => {
                decode_fields!(settings => replica: Replicas, field_specs: Vec<FieldSpec>);
                Self::Replicas(replica, field_specs)
            }
            "ImageTagTransformer" => {
                decode_fields!(settings => image_tag: Image, field_specs: Vec<FieldSpec>);
                Self::Image(image_tag, field_specs)
            }
            "ReplacementTransformer" => {
                decode_fields!(settings => replacements: Vec<Replacement>);
                Self::Replacements(replacements)
            }
            "ValueAddTransformer" => Self::ValueAdd(decode::lenient(settings)?),
            "HashTransformer" => Self::Hash,
            other => return Err(unsupported(&format!("the transformer {other}"))),
        })
    }

    /// File names in the settings are relative to `folder`.
    pub fn apply(&self, folder: &Folder, resources: &mut Vec<Resource>) -> anyhow::Result<()> {
        match self {
            Self::StrategicMerge(entries) => patches::strategic(folder, entries, resources),
            Self::Patch(patch) => patches::apply(folder, patch, resources),
            Self::Namespace(namespace) => namespace.apply(resources),
            Self::Affixes(affixes) => affixes.apply(resources),
            Self::Pairs(pairs, specs) => labels::add(pairs, specs, resources),
            Self::Replicas(rule, specs) => images::replicas(rule, specs, resources),
            Self::Image(rule, specs) => images::image(rule, specs, resources)
                .with_context(|| format!("change the image {:?}", rule.name)),
            Self::Replacements(entries) => replacements::all(folder, entries, resources),
            Self::ValueAdd(value_add) => value_add.apply(folder, resources),
            Self::Hash => {
                names::add_hashes(resources);
                Ok(())
            }
        }
    }
}
