//! The manifests directory: a server applies the files in `<data-dir>/manifests` at startup and
//! when they change, and prunes the objects that have been missing from them for a minute.
//!
//! Every server applies its own directory and marks each object with its own annotation. An object
//! is deleted only by the last server that has it.

mod inventory;
pub mod kept;
mod plan;
mod prune;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::future::BoxFuture;
use inventory::Inventory;
use plan::{Absences, Failures, ObjectId, Objects};
use prune::Pruner;
use serde_json::{Value, json};
use skiff_client::event::Recorder;
use skiff_client::{Api, FieldValidation, Patch, ResourceInfo, Target, WriteOptions};
use skiff_host::disk::Disks;
use skiff_kit::backoff::Backoff;
use skiff_kit::edge;
use skiff_kit::manifest_dir::{self, Files, ManifestDir, Reporter};
use skiff_proto::model::PartialObjectMetadata;
use skiff_proto::value::text_at;
use skiff_proto::{Object, ObjectReference};
use tokio::sync::watch;
use tokio::time::Instant;

const FIELD_MANAGER: &str = "skiff-manifests";
/// The annotations have another manager, so that an apply by one server keeps those of the others.
const OWNER_FIELD_MANAGER: &str = "skiff-manifests-owner";
const INVALID: &str = "InvalidManifest";
const APPLY_FAILED: &str = "ApplyManifestFailed";
const PRUNE_FAILED: &str = "PruneManifestFailed";
const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_RETRY: Duration = Duration::from_secs(300);
/// How long one pass waits for the kinds of new CRDs to be served.
const CRD_WAIT: Duration = Duration::from_secs(5);
const CRD_POLL: Duration = Duration::from_millis(50);
const MAX_OBJECTS: usize = 10_000;

/// Runs until it is dropped. `problem` has a message while a manifest fails.
pub fn run(
    api: Arc<dyn Api>,
    data_dir: PathBuf,
    node_name: String,
    problem: watch::Sender<Option<String>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let run = || Applier::new(api.clone(), &data_dir, &node_name).run(&node_name, &problem);
        edge::forever("manifests", "directory", run).await;
    })
}

/// The text of each manifest by its path, for a backup that another server makes.
pub async fn read_all(data_dir: PathBuf) -> std::io::Result<BTreeMap<String, String>> {
    let path = data_dir.join("manifests");
    Disks::of(&data_dir).check(&path).map_err(std::io::Error::other)?;
    if !path.try_exists()? {
        return Ok(BTreeMap::new());
    }
    let files = ManifestDir::new(&path, true)?.read().await?;
    let with_name = |(name, text): (String, std::io::Result<String>)| match text {
        Ok(text) => Ok((name, text)),
        Err(error) => Err(std::io::Error::other(format!("read {name}: {error}"))),
    };
    files.into_iter().map(with_name).collect()
}

struct Document {
    file: String,
    object: Value,
}

struct Applier {
    api: Arc<dyn Api>,
    path: PathBuf,
    dir: Option<ManifestDir>,
    inventory_path: PathBuf,
    inventory: Inventory,
    /// The inventory as it is on disk.
    saved: Inventory,
    /// Hashes of the manifests that are applied, so that a pass leaves unchanged ones alone.
    applied: HashMap<ObjectId, u64>,
    absences: Absences,
    disks: Disks,
    /// The errors of the current pass, each with its Event reason.
    errors: Vec<(&'static str, String)>,
}

impl Applier {
    fn new(api: Arc<dyn Api>, data_dir: &Path, node_name: &str) -> Self {
        let inventory_path = data_dir.join("manifests-applied.json");
        let inventory = Inventory::load(&inventory_path).unwrap_or_else(|why| {
            let path = inventory_path.display();
            tracing::warn!(
                "cannot read {path}: {why}. Starting a new list: objects whose manifests are already gone \
                 are not pruned, so delete them yourself. They have an annotation under {}",
                plan::OWNER_PREFIX
            );
            None
        });
        let inventory = inventory.unwrap_or_else(|| Inventory::new(node_name));
        Self {
            api,
            path: data_dir.join("manifests"),
            dir: None,
            inventory_path,
            saved: inventory.clone(),
            inventory,
            applied: HashMap::new(),
            absences: Absences::default(),
            disks: Disks::of(data_dir),
            errors: Vec::new(),
        }
    }

    async fn run(mut self, node_name: &str, problem: &watch::Sender<Option<String>>) {
        let recorder = Recorder::new(self.api.clone(), "manifests", node_name);
        let node = ObjectReference {
            api_version: "v1".into(),
            kind: "Node".into(),
            name: node_name.into(),
            uid: node_name.into(),
            ..Default::default()
        };
        let mut reporter =
            Reporter::new(move |reason, message| recorder.warning(&node, reason, message));
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        loop {
            let next_prune = Box::pin(self.sync()).await.unwrap_or_else(|why| {
                self.errors.push((APPLY_FAILED, format!("{why:#}")));
                // The manifests may be there while they cannot be read.
                self.absences = Absences::default();
                None
            });
            let errors = std::mem::take(&mut self.errors);
            reporter.report(&errors);
            problem.send_replace(errors.first().map(|(_, first)| match errors.len() - 1 {
                0 => first.clone(),
                more => format!("{first} (and {more} more: see the Node's Events)"),
            }));
            if errors.is_empty() {
                backoff.reset();
            }
            match &mut self.dir {
                Some(dir) => {
                    let retry = (!errors.is_empty()).then(|| backoff.next());
                    dir.wait(retry.into_iter().chain(next_prune).min()).await;
                }
                None => tokio::time::sleep(backoff.next()).await,
            }
        }
    }

    /// Returns when the next grace period ends.
    async fn sync(&mut self) -> anyhow::Result<Option<Duration>> {
        let mut next_prune = None;
        let files = self.read().await;
        let files = files.with_context(|| format!("cannot read {}", self.path.display()))?;
        if !files.is_empty() || !self.inventory.objects.is_empty() {
            let (documents, errors) = tokio::task::spawn_blocking(|| parse(files)).await??;
            let mut failures = Failures { unreadable: !errors.is_empty(), ..Default::default() };
            self.errors.extend(errors.into_iter().map(|error| {
                (INVALID, format!("nothing is pruned until this manifest is fixed: {error}"))
            }));
            let mut served = self.api.discover().await?;
            let desired = self.apply_all(&documents, &mut served, &mut failures).await;
            self.applied.retain(|id, _| desired.contains_key(id));
            // Nothing is deleted unless the new objects are on record.
            self.save()?;
            let Inventory { owner, objects } = &mut self.inventory;
            let prunable = plan::prunable(objects, &desired, &failures);
            let (due, next) = self.absences.due(prunable, Instant::now().into_std());
            next_prune = next;
            let mut pruner = Pruner {
                api: &*self.api,
                served: &served,
                owner,
                claim_owners: None,
                is_tidy: false,
            };
            for id in due {
                match pruner.prune(&id, &objects[&id]).await {
                    Ok(()) => drop(objects.remove(&id)),
                    Err(why) => self.errors.push((PRUNE_FAILED, format!("{id}: {why:#}"))),
                }
            }
        }
        self.save().map(|()| next_prune)
    }

    async fn read(&mut self) -> std::io::Result<Files> {
        let marker = self.path.with_file_name("manifests-mounted");
        manifest_dir::require_mounted(&self.path, &self.disks, &marker)?;
        // A directory that has disappeared may be on a disk that is not mounted. Creating it again
        // would prune everything.
        if self.inventory.objects.is_empty() {
            manifest_dir::create(&self.path)?;
        } else {
            manifest_dir::require(&self.path)?;
        }
        let dir = match &mut self.dir {
            Some(dir) => dir,
            None => self.dir.insert(ManifestDir::new(&self.path, true)?),
        };
        let files = dir.read().await?;
        // A subdirectory may be on its own disk.
        let names = files.keys().chain(self.inventory.objects.values());
        let subdirectories: BTreeSet<_> =
            names.filter_map(|name| Path::new(name).parent()).collect();
        for dir in subdirectories {
            self.disks.require(&self.path.join(dir)).map_err(std::io::Error::other)?;
        }
        Ok(files)
    }

    fn save(&mut self) -> anyhow::Result<()> {
        if self.inventory != self.saved {
            self.inventory.save(&self.inventory_path)?;
            self.saved = self.inventory.clone();
        }
        Ok(())
    }

    /// Returns the objects that the documents define, whether or not they could be applied.
    async fn apply_all(
        &mut self,
        documents: &[Document],
        served: &mut Vec<ResourceInfo>,
        failures: &mut Failures,
    ) -> Objects {
        let (mut desired, mut crd_deadline) = (Objects::new(), None);
        for Document { file, object } in documents {
            while plan::target(object, served).is_none()
                && documents.iter().any(|crd| plan::defines(&crd.object, object))
                && Instant::now() < *crd_deadline.get_or_insert_with(|| Instant::now() + CRD_WAIT)
            {
                tokio::time::sleep(CRD_POLL).await;
                if let Ok(discovered) = self.api.discover().await {
                    *served = discovered;
                }
            }
            if let Err(why) = self.apply(file, object, served, &mut desired).await {
                let (kind, name) = (text_at(object, "/kind"), text_at(object, "/metadata/name"));
                self.errors.push((APPLY_FAILED, format!("{file}: {kind} {name:?}: {why:#}")));
                failures.files.insert(file.clone());
                failures.names.insert(name.to_owned());
            }
        }
        desired
    }

    async fn apply(
        &mut self,
        file: &str,
        object: &Value,
        served: &[ResourceInfo],
        desired: &mut Objects,
    ) -> anyhow::Result<()> {
        let target = plan::target(object, served).with_context(|| {
            format!("no such kind in {:?}; is its CRD installed?", text_at(object, "/apiVersion"))
        })?;
        ensure!(!target.name.is_empty(), "metadata.name is required");
        let id = ObjectId::of(&target);
        if let Some(first) = desired.get(&id) {
            bail!("{first} already defines this object");
        }
        desired.insert(id.clone(), file.to_owned());

        let json = without_server_fields(object, &target).to_string();
        let mut hasher = DefaultHasher::new();
        (file, &json).hash(&mut hasher);
        if self.applied.get(&id) == Some(&hasher.finish()) {
            return Ok(());
        }
        self.applied.remove(&id);
        let options = WriteOptions {
            field_manager: FIELD_MANAGER.into(),
            field_validation: FieldValidation::Strict,
            ..Default::default()
        };
        let patch = Patch::Apply { json: json.into(), force: true };
        let written = self.api.patch(&target, patch, &options).await?.object;
        self.inventory.objects.insert(id.clone(), file.to_owned());
        ensure!(!written.is_terminating(), "it is being deleted, and is created again afterwards");
        if annotations(&written)?.get(&self.inventory.owner).is_none_or(|known| known != file) {
            annotate(&*self.api, &self.inventory.owner, &target, &written, Some(file)).await?;
        }
        tracing::debug!(file, object = %id, "applied a manifest");
        self.applied.insert(id, hasher.finish());
        Ok(())
    }
}

/// Sets or removes this server's annotation, whose key is `owner`.
async fn annotate(
    api: &dyn Api,
    owner: &str,
    target: &Target,
    object: &Object,
    file: Option<&str>,
) -> anyhow::Result<()> {
    let mut patch = json!({"metadata": {"annotations": {owner: file}}});
    if file.is_none() {
        // If two servers release an object at once, one must fail, retry and delete it.
        patch["metadata"]["resourceVersion"] = json!(object.resource_version());
    }
    let options = WriteOptions { field_manager: OWNER_FIELD_MANAGER.into(), ..Default::default() };
    api.patch(target, Patch::Merge(patch.to_string().into()), &options).await?;
    Ok(())
}

/// Returns the documents in the order of applying, and the errors. A file with an error
/// contributes no documents.
fn parse(files: Files) -> anyhow::Result<(Vec<Document>, Vec<String>)> {
    let (mut documents, mut errors) = (Vec::new(), Vec::new());
    for (file, text) in files {
        let text = text.with_context(|| format!("cannot read {file}"));
        let parsed: anyhow::Result<Vec<_>> = text.and_then(|text| {
            Ok(skiff_kinds::manifest::parse(&file, &text).into_iter().collect::<Result<_, _>>()?)
        });
        match parsed {
            Ok(parsed) => documents.extend(
                parsed.into_iter().map(|one| Document { file: one.source, object: one.object }),
            ),
            Err(why) => errors.push(format!("{why:#}")),
        }
        ensure!(documents.len() <= MAX_OBJECTS, "the manifests have over {MAX_OBJECTS} objects");
    }
    documents.sort_by_key(|document| plan::rank(&document.object));
    Ok((documents, errors))
}

/// Removes what `get -o yaml` adds, so that exported objects apply.
fn without_server_fields(object: &Value, target: &Target) -> Value {
    let mut object = object.clone();
    if let Some(metadata) = object["metadata"].as_object_mut() {
        for field in ["uid", "resourceVersion", "creationTimestamp", "managedFields", "namespace"] {
            metadata.remove(field);
        }
        if !target.namespace.is_empty() {
            metadata.insert("namespace".into(), json!(target.namespace));
        }
        if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
            annotations.retain(|key, _| !key.starts_with(plan::OWNER_PREFIX));
        }
    }
    object
}

fn annotations(object: &Object) -> anyhow::Result<BTreeMap<String, String>> {
    Ok(object.parse::<PartialObjectMetadata>()?.metadata.annotations)
}
