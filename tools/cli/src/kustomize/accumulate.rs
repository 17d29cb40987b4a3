//! Collects the objects of a kustomization from its resources, bases and generators, then runs
//! its components and its transformers on them.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};

use super::config::Config;
use super::kustomization::{Behavior, Var};
use super::provenance::Origin;
use super::read::{Folder, is_inline, objects};
use super::resource::{Resource, map_at};
use super::transformers::{self, Transformer};
use super::{decode, defaults, generate, vars};

/// Bases of bases.
const MAX_DEPTH: usize = 50;

/// The result of a kustomization. An overlay inherits the configuration and vars of its bases.
#[derive(Default)]
pub struct Accumulator {
    pub resources: Vec<Resource>,
    pub config: Config,
    pub vars: Vec<Var>,
}

impl Accumulator {
    /// `parents` are the directories that include this one.
    pub fn add(&mut self, folder: &Folder, parents: &[PathBuf]) -> anyhow::Result<()> {
        if parents.contains(&folder.path) {
            bail!("cycle detected: '{}' includes itself", folder.path.display());
        }
        ensure!(parents.len() < MAX_DEPTH, "more than {MAX_DEPTH} nested bases");
        let parents = &[parents, std::slice::from_ref(&folder.path)].concat();
        let rules = &folder.kustomization;
        for name in rules.resources.iter().chain(&rules.bases) {
            let added = self.add_resource(folder, name, parents);
            added.with_context(|| format!("accumulating resources from '{name}'"))?;
        }
        self.config.merge(configuration(folder)?)?;
        for generated in generate::all(folder)? {
            self.absorb(generated)?;
        }
        for manifest in manifests(folder, &rules.generators, parents)? {
            let generated = generate::from_manifest(folder, &manifest);
            self.absorb(generated.with_context(|| manifest.id().shown())?)?;
        }
        for name in &rules.components {
            let added = folder.child(name, true).and_then(|child| self.add(&child, parents));
            added.with_context(|| format!("accumulating components from '{name}'"))?;
        }
        for (kind, transformer) in transformers::from_fields(rules, &self.config)? {
            self.transform(folder, &transformer, Origin::builtin(folder.own_origin(), kind))?;
        }
        for manifest in manifests(folder, &rules.transformers, parents)? {
            Transformer::from_manifest(&manifest)
                .and_then(|one| self.transform(folder, &one, Origin::manifest(&manifest)))
                .with_context(|| manifest.id().shown())?;
        }
        for var in &rules.vars {
            vars::bind(var, &mut self.resources)?;
            self.vars.push(var.clone());
        }
        Ok(())
    }

    /// Adds a file of manifests, or a directory with a kustomization.
    fn add_resource(
        &mut self,
        folder: &Folder,
        name: &str,
        parents: &[PathBuf],
    ) -> anyhow::Result<()> {
        if folder.path.join(name).is_file() {
            return self.add_objects(folder.objects(name)?, &folder.origin_of(name));
        }
        let mut base = Self::default();
        base.add(&folder.child(name, false)?, parents)?;
        base.resources.into_iter().try_for_each(|resource| self.append(resource))?;
        self.vars.extend(base.vars);
        self.config.merge(base.config)
    }

    fn add_objects(&mut self, objects: Vec<serde_json::Value>, path: &str) -> anyhow::Result<()> {
        let origin = Origin::file(path.to_owned());
        objects
            .into_iter()
            .try_for_each(|object| self.append(Resource::new(object, origin.clone())))
    }

    fn append(&mut self, new: Resource) -> anyhow::Result<()> {
        let id = new.id();
        ensure!(!id.name.is_empty(), "missing metadata.name in an object of kind {}", id.kind);
        let is_same = |old: &Resource| old.object["metadata"]["name"] == *id.name && old.id() == id;
        if self.resources.iter().any(is_same) {
            bail!("may not add resource with an already registered id: {}", id.shown());
        }
        self.resources.push(new);
        Ok(())
    }

    /// Adds a generated object, or merges it into or replaces an object of a base.
    fn absorb(&mut self, mut new: Resource) -> anyhow::Result<()> {
        let id = new.id();
        let mut found =
            self.resources.iter_mut().filter(|old| old.is_known_as(|known| *known == id));
        let old = match (found.next(), found.next(), new.behavior) {
            (None, _, Behavior::Create) => return self.append(new),
            (None, _, _) => bail!("id {} does not exist; cannot merge or replace", id.shown()),
            (Some(_), _, Behavior::Create) => {
                bail!("id {} exists; behavior must be merge or replace", id.shown())
            }
            (Some(_), Some(_), _) => bail!("found multiple objects with the id {}", id.shown()),
            (Some(old), None, _) => old,
        };
        let mut merged = old.object["metadata"].clone();
        for key in ["labels", "annotations"] {
            if let Some(fields) = new.object["metadata"][key].as_object() {
                map_at(&mut merged, key).extend(fields.clone());
            }
        }
        new.object["metadata"] = merged;
        if new.behavior == Behavior::Merge {
            for key in ["data", "binaryData"] {
                let Some(before) = old.object[key].as_object() else { continue };
                for (name, value) in before {
                    map_at(&mut new.object, key).entry(name).or_insert(value.clone());
                }
            }
        } else {
            old.origin = new.origin;
        }
        old.object = new.object;
        // The name gets a hash only if both the base and the overlay want one.
        old.hashed &= new.hashed;
        Ok(())
    }

    fn transform(
        &mut self,
        folder: &Folder,
        transformer: &Transformer,
        origin: Origin,
    ) -> anyhow::Result<()> {
        transformer.apply(folder, &mut self.resources)?;
        // kustomize records a transformer on every object, changed or not.
        let origin = std::rc::Rc::new(origin);
        self.resources.iter_mut().for_each(|one| one.transformations.push(origin.clone()));
        Ok(())
    }
}

/// The default field specs and those of the kustomization's `configurations`.
fn configuration(folder: &Folder) -> anyhow::Result<Config> {
    let mut custom = Config::default();
    for name in &folder.kustomization.configurations {
        let merged = folder.yaml(name).and_then(|tree| custom.merge(decode::strict(tree)?));
        merged.with_context(|| format!("reading the configuration '{name}'"))?;
    }
    let mut config = defaults::config();
    config.merge(custom)?;
    Ok(config)
}

/// Loads the entries of `transformers` or `generators`: inline manifests first, as in kustomize,
/// then files and directories.
fn manifests(
    folder: &Folder,
    entries: &[String],
    parents: &[PathBuf],
) -> anyhow::Result<Vec<Resource>> {
    let (inline, names): (Vec<_>, Vec<_>) = entries.iter().partition(|entry| is_inline(entry));
    let mut all = Accumulator::default();
    for text in inline {
        all.add_objects(objects("an inline manifest", text)?, &folder.own_origin())?;
    }
    for name in names {
        all.add_resource(folder, name, parents).with_context(|| format!("loading '{name}'"))?;
    }
    Ok(all.resources)
}
