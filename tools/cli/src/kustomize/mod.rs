//! `kustomize` and `-k`: objects from a folder with a `kustomization.yaml`, as upstream's
//! kustomize makes them. Bases and components are folders of their own; nothing is fetched.
//!
//! `read` takes files in; the others change objects in memory. `accumulate` runs the generators and
//! `transformers` of each directory on the fields that `config` lists. Hashes, name references,
//! `vars` and the sort order are applied once, at the end.
//!
//! Plugins, Helm charts, `validators`, `crds` and `openapi` are rejected with a pointer to
//! `kubectl kustomize`.

mod accumulate;
mod config;
mod decode;
mod defaults;
mod fields;
mod generate;
mod hash;
mod images;
mod kustomization;
mod labels;
mod names;
mod order;
mod patches;
mod provenance;
mod read;
mod references;
mod replacements;
mod resource;
mod selector;
mod transformers;
mod value_add;
mod vars;

use std::path::Path;

use serde_json::Value;

pub use hash::suffix;
pub use read::unsupported;

/// The objects that a folder stands for, in the order of its resources. `anywhere`: its files may
/// lie outside of it.
pub fn build(folder: &Path, anywhere: bool) -> anyhow::Result<Vec<Value>> {
    let folder = read::Folder::open(folder, anywhere)?;
    let mut built = accumulate::Accumulator::default();
    built.add(&folder, &[])?;
    let accumulate::Accumulator { mut resources, config, vars } = built;
    names::add_hashes(&mut resources);
    references::update(&config.name_reference, &mut resources)?;
    vars::resolve(&vars, &config.var_reference, &mut resources)?;
    order::sort(&folder.kustomization.sort_options, &mut resources)?;
    for resource in &mut resources {
        provenance::annotate(&folder.kustomization.build_metadata, resource);
        labels::normalize_annotations(resource);
    }
    let is_local = |object: &Value| {
        let annotation = &object["metadata"]["annotations"]["config.kubernetes.io/local-config"];
        annotation.as_str().is_some_and(|value| value != "false")
    };
    let objects = resources.into_iter().map(|resource| resource.object);
    Ok(objects.filter(|object| !is_local(object)).collect())
}

#[cfg(test)]
mod tests;
