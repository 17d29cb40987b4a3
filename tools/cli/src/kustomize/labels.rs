//! Labels and annotations of objects, of their templates and of their selectors.

use anyhow::Context;
use serde_json::{Value, json};

use super::config::{Config, merge_specs};
use super::fields::{FieldSpec, scalar};
use super::kustomization::{Labels, Pairs};
use super::resource::Resource;

/// The fields that one entry of `labels` changes.
pub fn field_specs(labels: &Labels, config: &Config) -> anyhow::Result<Vec<FieldSpec>> {
    let mut specs = labels.fields.clone();
    merge_specs(&mut specs, &config.labels)?;
    if labels.include_selectors {
        merge_specs(&mut specs, &config.common_labels)?;
        return Ok(specs);
    }
    if labels.include_templates {
        merge_specs(&mut specs, &config.template_labels)?;
    }
    merge_specs(&mut specs, &[FieldSpec::everywhere("metadata/labels")])?;
    Ok(specs)
}

pub fn add(pairs: &Pairs, specs: &[FieldSpec], resources: &mut [Resource]) -> anyhow::Result<()> {
    if pairs.is_empty() {
        return Ok(());
    }
    for resource in resources {
        for spec in specs {
            spec.visit(&mut resource.object, Some(&json!({})), &mut |field| {
                let map = field.as_object_mut().context("expected a map")?;
                map.extend(pairs.iter().map(|(key, value)| (key.clone(), value.as_str().into())));
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Turns the object's annotation values into strings and drops an empty map, as kustomize does.
pub fn normalize_annotations(resource: &mut Resource) {
    let metadata = resource.metadata();
    if let Some(Value::Object(mut annotations)) = metadata.remove("annotations")
        && !annotations.is_empty()
    {
        for value in annotations.values_mut() {
            *value = scalar(value).unwrap_or_default().into();
        }
        metadata.insert("annotations".to_owned(), annotations.into());
    }
}
