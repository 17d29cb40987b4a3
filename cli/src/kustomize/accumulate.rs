//! What a folder stands for: the objects of its resources, bases and generators, changed by its
//! components and then by its own rules.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::kustomization::Behavior;
use super::read::Folder;
use super::resource::{Resource, map_at};
use super::{generate, images, labels, names, patches, replacements};

/// Bases of bases.
const MAX_DEPTH: usize = 50;

pub fn folder(path: &Path, anywhere: bool) -> anyhow::Result<Vec<Resource>> {
    let mut resources = Vec::new();
    let order = enter((path, anywhere), "Kustomization", &mut Vec::new(), &mut resources)?;
    sort(&order, &mut resources)?;
    Ok(resources)
}

/// `around`: the folders that this one is a part of. Returns the order that it asks for.
fn enter(
    (path, anywhere): (&Path, bool),
    kind: &str,
    around: &mut Vec<PathBuf>,
    resources: &mut Vec<Resource>,
) -> anyhow::Result<String> {
    let folder = Folder::open(path, anywhere)?;
    if around.contains(&folder.path) {
        bail!("cycle detected: '{}' is a part of itself", folder.path.display());
    }
    anyhow::ensure!(around.len() < MAX_DEPTH, "more than {MAX_DEPTH} bases within each other");
    let own = match folder.kustomization.kind.as_str() {
        "" => "Kustomization",
        kind => kind,
    };
    if own != kind {
        bail!("expected kind '{kind}' for path '{}' but got '{own}'", path.display());
    }
    around.push(folder.path.clone());
    let made = within(&folder, around, resources);
    around.pop();
    made.map(|()| folder.kustomization.sort_options.order)
}

fn within(
    folder: &Folder,
    around: &mut Vec<PathBuf>,
    resources: &mut Vec<Resource>,
) -> anyhow::Result<()> {
    let rules = &folder.kustomization;
    for name in rules.resources.iter().chain(&rules.bases) {
        let path = folder.path.join(name);
        let mut more = Vec::new();
        if path.is_file() {
            let read = folder.objects(name);
            let objects = read.with_context(|| format!("accumulating resources from '{name}'"))?;
            more.extend(objects.into_iter().map(Resource::new));
        } else {
            let at = if name.contains("://") { PathBuf::from(name) } else { path };
            let entered = enter((&at, folder.anywhere), "Kustomization", around, &mut more);
            entered.with_context(|| format!("accumulating resources from '{name}'"))?;
        }
        more.into_iter().try_for_each(|resource| absorb(resources, resource))?;
    }
    for made in generate::all(folder)? {
        absorb(resources, made)?;
    }
    for name in &rules.components {
        let entered =
            enter((&folder.path.join(name), folder.anywhere), "Component", around, resources);
        entered.with_context(|| format!("accumulating components from '{name}'"))?;
    }
    transform(folder, resources)
}

/// In upstream's order: each sees what those before it have made.
fn transform(folder: &Folder, resources: &mut Vec<Resource>) -> anyhow::Result<()> {
    let rules = &folder.kustomization;
    patches::strategic(folder, resources)?;
    patches::all(folder, &rules.patches, resources)?;
    names::set_namespace(&rules.namespace, resources);
    names::add_affixes(&rules.name_prefix, &rules.name_suffix, resources);
    labels::labels(rules, resources);
    labels::annotations(&rules.common_annotations, resources);
    patches::all(folder, &rules.json_patches, resources)?;
    images::replicas(&rules.replicas, resources)?;
    images::images(rules.images.iter().chain(&rules.image_tags), resources)?;
    replacements::all(folder, resources)
}

/// One more object, or a new one in the place of a base's.
fn absorb(resources: &mut Vec<Resource>, mut new: Resource) -> anyhow::Result<()> {
    let id = new.id();
    let old = resources.iter_mut().find(|old| old.is_known_as(|known| *known == id));
    match (old, new.behavior) {
        (None, Behavior::Create) => resources.push(new),
        (None, _) => bail!("id {} does not exist; cannot merge or replace", id.shown()),
        (Some(_), Behavior::Create) => {
            bail!("may not add resource with an already registered id: {}", id.shown())
        }
        (Some(old), behavior) => {
            let mut merged = old.object["metadata"].clone();
            for key in ["labels", "annotations"] {
                if let Some(fields) = new.object["metadata"][key].as_object() {
                    map_at(&mut merged, key).extend(fields.clone());
                }
            }
            new.object["metadata"] = merged;
            if behavior == Behavior::Merge {
                for key in ["data", "binaryData"] {
                    let Some(before) = old.object[key].as_object() else { continue };
                    for (name, value) in before {
                        map_at(&mut new.object, key).entry(name).or_insert(value.clone());
                    }
                }
            }
            old.object = new.object;
            // Who has asked for the plain name, in the base or here, keeps it.
            old.hashed &= new.hashed;
        }
    }
    Ok(())
}

/// Kinds that others need, first; those that may refuse others, last.
const FIRST: [&str; 22] = [
    "Namespace",
    "ResourceQuota",
    "StorageClass",
    "CustomResourceDefinition",
    "ServiceAccount",
    "PodSecurityPolicy",
    "Role",
    "ClusterRole",
    "RoleBinding",
    "ClusterRoleBinding",
    "ConfigMap",
    "Secret",
    "Endpoints",
    "Service",
    "LimitRange",
    "PriorityClass",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "Deployment",
    "StatefulSet",
    "CronJob",
    "PodDisruptionBudget",
];
const LAST: [&str; 2] = ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"];

/// After the names that they had in the end, before digests.
fn sort(order: &str, resources: &mut [Resource]) -> anyhow::Result<()> {
    match order {
        "fifo" => Ok(()),
        "" | "legacy" => {
            let place = |kind: &str| match FIRST.iter().position(|known| *known == kind) {
                Some(at) => at,
                None => FIRST.len() + usize::from(LAST.contains(&kind)),
            };
            resources.sort_by_cached_key(|resource| {
                let id = resource.id();
                let version = id.api_version.rsplit('/').next().unwrap_or_default().to_owned();
                // What has none comes last.
                let last =
                    |text: &str| if text.is_empty() { "~".to_owned() } else { text.to_owned() };
                let (group, namespace) = (last(id.group()), last(&id.namespace));
                (place(&id.kind), group, version, id.kind, namespace, id.name)
            });
            Ok(())
        }
        other => bail!("the sortOptions.order must be legacy or fifo, not {other:?}"),
    }
}
