//! `skiff volume`: lists, undeletes and purges what the nodes have in their trash.

use std::io::Read;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use serde_json::Value;
use skiff_client::{DeleteOptions, Target, WriteOptions};
use skiff_proto::copies::{CopyKind, DataCopy};
use skiff_proto::model::{ALL_NAMESPACES, PersistentVolume, PersistentVolumeClaim, Pod};
use skiff_proto::node::volumes::{Request, TrashListing, VolumeDirectory};
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS};
use skiff_proto::storage::{self, Location, TrashEntry};
use skiff_proto::{ObjectKey, Quantity};

use super::plan::{self, ClaimError, ClaimPlan, Data, Observed, Volume};
use super::review::{Confirm, Review};
use super::space::Write;
use super::{BackupError, Cluster, Progress, format_bytes};

const PARALLEL_NODES: usize = 32;
const LIST_TIMEOUT: Duration = Duration::from_secs(30);
const BIND_TIMEOUT: Duration = Duration::from_secs(60);
const BIND_POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub struct Trashed {
    pub node: String,
    pub entry: TrashEntry,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrashError {
    #[error(
        "the trash has no volume {0}: see `{list}`, and `{copies}` for other copies",
        list = skiff_command::admin("volume trash"),
        copies = skiff_command::admin("volume copies -A")
    )]
    NotFound(String),
    #[error(
        "the trash has several volumes of {0}, with the IDs {1}: see `{list}`, and give one ID",
        list = skiff_command::admin("volume trash")
    )]
    Ambiguous(String, String),
    #[error("the former claim of {0} is unknown: create a claim, run a pod with it, and set --to")]
    NoClaim(String),
    #[error("claim {0} is smaller than the {1} to undelete: expand it, or set --to to a new name")]
    TooSmall(ObjectKey, String),
    #[error(
        "claim {0} was not bound to its new volume, so the data is still in the trash: run the command again"
    )]
    NotBound(ObjectKey),
    #[error(
        "the claim is in use by pod {0}, so nothing was changed: add --restart-pods, or stop its pods first"
    )]
    InUse(ObjectKey),
}

/// The entries of all nodes, the oldest first, and an error for each node or disk that could not be read.
pub fn list(
    cluster: &Cluster,
    node: Option<&str>,
) -> Result<(Vec<Trashed>, Vec<BackupError>), BackupError> {
    // Also with `node`, so that a user without access gets one clear error.
    let mut nodes = cluster.nodes()?;
    if let Some(node) = node {
        nodes = vec![node.to_owned()];
    }
    let list = |node: String| async move {
        let json = cluster.call(&node, Request::ReadableTrash, LIST_TIMEOUT).await?;
        let listed = TrashListing::from_json(&json);
        let listed = listed.map_err(|error| BackupError::Node(node.clone(), error.to_string()))?;
        Ok((node, listed))
    };
    let (mut found, mut errors) = (Vec::new(), Vec::new());
    for listed in
        cluster.wait(stream::iter(nodes).map(list).buffered(PARALLEL_NODES).collect::<Vec<_>>())?
    {
        match listed {
            Ok((node, TrashListing { entries, errors: unread })) => {
                found
                    .extend(entries.into_iter().map(|entry| Trashed { node: node.clone(), entry }));
                errors.extend(unread.into_iter().map(|why| BackupError::Node(node.clone(), why)));
            }
            Err(error) => errors.push(error),
        }
    }
    found.sort_by_key(|trashed| trashed.entry.deleted.unix());
    Ok((found, errors))
}

/// The entry that `name` stands for: an ID, `NAMESPACE/CLAIM`, or a claim in `namespace`. Files that an
/// undelete or a move has replaced need their ID, because the claim has newer data.
pub fn select<'a>(
    all: &'a [Trashed],
    name: &str,
    namespace: &str,
) -> Result<&'a Trashed, TrashError> {
    let claim = claim_key(name, namespace);
    let mut matches: Vec<_> = all.iter().filter(|trashed| trashed.entry.id == name).collect();
    if matches.is_empty() {
        let is_meant =
            |entry: &TrashEntry| !entry.replaced && entry.claim().as_ref() == Some(&claim);
        matches.extend(all.iter().filter(|trashed| is_meant(&trashed.entry)));
    }
    match matches[..] {
        [only] => Ok(only),
        [] if name.contains('/') => Err(TrashError::NotFound(format!("of claim {claim}"))),
        [] => Err(TrashError::NotFound(format!("with the ID {name} or of claim {claim}"))),
        _ => {
            let ids: Vec<_> = matches.iter().map(|trashed| &*trashed.entry.id).collect();
            Err(TrashError::Ambiguous(format!("claim {claim}"), ids.join(", ")))
        }
    }
}

/// `name` is `[NAMESPACE/]NAME`.
pub fn claim_key(name: &str, namespace: &str) -> ObjectKey {
    let (namespace, name) = name.split_once('/').unwrap_or((namespace, name));
    ObjectKey::new(namespace, name)
}

pub fn purge(cluster: &Cluster, Trashed { node, entry }: &Trashed) -> Result<(), BackupError> {
    cluster.request(node, Request::Purge { entry: &entry.id }).map(drop)
}

/// Moves a directory that no volume uses into its node's trash, and returns the ID of the entry.
pub(super) fn collect(
    cluster: &Cluster,
    node: &str,
    directory: &str,
) -> Result<String, BackupError> {
    cluster.request(node, Request::Collect { directory })
}

/// The directories with these IDs, which no volume uses. Each is described as the entry that [`in_trash`] makes of it.
pub fn directories(cluster: &Cluster, ids: &[String]) -> Result<Vec<Trashed>, BackupError> {
    let all = cluster.copies_in(ALL_NAMESPACES)?.unwrap_or_default();
    let mut found = Vec::new();
    for claim in &all.claims {
        let is_wanted =
            |copy: &&DataCopy| copy.kind == CopyKind::Unattached && ids.contains(&copy.id);
        for copy in claim.copies.iter().filter(is_wanted) {
            let mut entry =
                TrashEntry { id: copy.id.clone(), replaced: true, ..TrashEntry::default() };
            let reference = entry.volume.spec.claim_ref.get_or_insert_default();
            reference.namespace.clone_from(&claim.namespace);
            reference.name.clone_from(&claim.name);
            found.push(Trashed { node: copy.node.clone(), entry });
        }
    }
    Ok(found)
}

/// Moves one of [`directories`] into the trash. Any other entry is returned as it is.
pub fn in_trash(cluster: &Cluster, trashed: &Trashed) -> Result<Trashed, BackupError> {
    if VolumeDirectory::is_id(&trashed.entry.id) {
        find(cluster, &trashed.node, &trashed.entry.id)
    } else {
        Ok(trashed.clone())
    }
}

/// The entry with this ID. The ID of a directory has that moved into the trash first.
pub(super) fn find(cluster: &Cluster, node: &str, id: &str) -> Result<Trashed, BackupError> {
    let id = if VolumeDirectory::is_id(id) { collect(cluster, node, id)? } else { id.to_owned() };
    let (entries, mut errors) = list(cluster, Some(node))?;
    let found = entries.into_iter().find(|trashed| trashed.entry.id == id);
    found.ok_or_else(|| {
        errors.pop().unwrap_or_else(|| TrashError::NotFound(format!("with the ID {id}")).into())
    })
}

/// The claim that gets an entry's data.
pub struct Destination {
    pub key: ObjectKey,
    /// What the claim is created from if it does not exist. The default has the settings of the deleted volume.
    pub template: Option<PersistentVolumeClaim>,
    pub restart_pods: bool,
}

pub struct Undeleted {
    pub claim: ObjectKey,
    pub node: String,
    /// The ID of the entry that has the claim's former files.
    pub replaced: Option<String>,
}

/// Gives an entry's data to a claim, which is created if it does not exist.
pub fn undelete(
    cluster: &Cluster,
    source: &Trashed,
    destination: &Destination,
    progress: &Progress,
) -> Result<Undeleted, BackupError> {
    let former = source.entry.claim();
    let no_claim = || TrashError::NoClaim(source.entry.id.clone());
    let key = destination.key.clone();
    let restart_pods = destination.restart_pods;
    progress.begin(format!("Preparing claim {key}"));
    let claim: Option<PersistentVolumeClaim> = cluster.get(&claim_target(&key))?;
    let volume: Option<PersistentVolume> =
        match claim.as_ref().map_or("", |claim| &claim.spec.volume_name) {
            "" if former.is_none() => return Err(no_claim().into()),
            "" => None,
            name => cluster.get(&Target::one(&PERSISTENT_VOLUMES, "", name))?,
        };
    let size = |volume: &PersistentVolume| {
        volume.spec.capacity.get("storage").map_or(0, Quantity::value).unsigned_abs()
    };
    // Without quotas, a volume may have held more than its size.
    if volume
        .as_ref()
        .is_some_and(|now| size(now) < source.entry.bytes.min(size(&source.entry.volume)))
    {
        return Err(TrashError::TooSmall(key, format_bytes(source.entry.bytes)).into());
    }
    let random = skiff_kit::tls::random_text(16).map_err(std::io::Error::other)?;
    let node = volume.is_none().then_some(&*source.node);
    let observed = Observed { claim, volume, nodes: cluster.nodes()? };
    let mut saved = as_saved(&source.entry, &key);
    saved.claim = destination.template.clone().or(saved.claim);
    let plan = plan::restore_claim(&saved, &observed, node, &format!("restored-{random}"))?;
    // The node would say so only after the copy.
    if plan.node != source.node && !restart_pods {
        let pods: Vec<Pod> = cluster.list(&PODS, &key.namespace)?;
        let on_node: Vec<_> =
            pods.into_iter().filter(|pod| pod.spec.node_name == plan.node).collect();
        if let Err(ClaimError::InUse(pod)) = plan::check_unused(&key.name, &on_node) {
            return Err(TrashError::InUse(ObjectKey::new(&key.namespace, pod)).into());
        }
    }
    bind(cluster, &key, &plan)?;

    let copy =
        (plan.node != source.node).then(|| copy(cluster, source, &plan, progress)).transpose()?;
    progress.begin(format!("Moving the data into claim {key}"));
    let entry = &copy.as_ref().unwrap_or(source).entry.id;
    let request = Request::Undelete { entry, volume: &plan.volume, restart: restart_pods };
    let moved = cluster.request(&plan.node, request);
    // Only one of two copies stays in the trash after a failure, and none after a success.
    let surplus = copy.as_ref().map(|copy| if moved.is_ok() { source } else { copy });
    if let Some(surplus) = surplus
        && let Err(error) = purge(cluster, surplus)
    {
        progress.warn(&format!("the copy {} may still be in the trash: {error}", surplus.entry.id));
    }
    Ok(Undeleted {
        claim: key,
        node: plan.node,
        replaced: Some(moved?).filter(|id| !id.is_empty()),
    })
}

/// A copy that the user has chosen to undelete.
pub struct Choice {
    id: String,
    former: Option<ObjectKey>,
    pub to: ObjectKey,
}

impl Choice {
    /// `to` is `[NAMESPACE/]NAME`. The default is the former claim.
    pub fn new(Trashed { entry, .. }: &Trashed, to: Option<&str>) -> Result<Self, TrashError> {
        let former = entry.claim();
        let namespace = former.as_ref().map_or("default", |claim| &claim.namespace);
        let to = to.map(|to| claim_key(to, namespace)).or(former.clone());
        let to = to.ok_or_else(|| TrashError::NoClaim(entry.id.clone()))?;
        Ok(Self { id: entry.id.clone(), former, to })
    }
}

/// Says which newer copies an undelete passes over or replaces, and asks whether to continue.
pub fn review(
    cluster: &Cluster,
    choices: &[Choice],
    confirm: Confirm<'_>,
    progress: &Progress,
) -> Result<(), BackupError> {
    let keys = choices.iter().flat_map(|Choice { to, former, .. }| former.iter().chain([to]));
    let mut review = Review::new(cluster, keys.map(|key| key.namespace.clone()), progress)?;
    let mut writes = Vec::new();
    for Choice { to, id, .. } in choices {
        let mut all = review.copies.claims.iter().flat_map(|claim| &claim.copies);
        let Some(data) = all.find(|copy| copy.can_undelete() && copy.id == *id).cloned() else {
            continue;
        };
        review.compare(to, &data, "");
        let live = review.copies.of(to).and_then(|claim| claim.live()).unwrap_or(&data);
        let node_path = Location::parse(&live.handle).and_then(|location| location.node_path);
        let node_path = node_path.map(str::to_owned);
        writes.push(Write { claim: to.clone(), node: live.node.clone(), node_path, data });
    }
    review.check_trash(&writes);
    review.confirm(confirm)
}

fn claim_target(key: &ObjectKey) -> Target {
    Target::one(&PERSISTENT_VOLUME_CLAIMS, &key.namespace, &key.name)
}

/// The claim was deleted before its volume, so a new one gets its settings from the volume.
fn as_saved(entry: &TrashEntry, key: &ObjectKey) -> Volume {
    let (mut claim, spec) = (PersistentVolumeClaim::default(), &entry.volume.spec);
    (claim.metadata.namespace, claim.metadata.name) =
        (key.namespace.to_string(), key.name.to_string());
    claim.spec.access_modes.clone_from(&spec.access_modes);
    claim.spec.resources.requests.clone_from(&spec.capacity);
    claim.spec.storage_class_name = Some(spec.storage_class_name.clone());
    Volume { volume: entry.volume.clone(), claim: Some(claim), data: Data::Unused, modified: None }
}

/// Creates what the plan lacks, and waits until the claim has the new volume. That volume has no data
/// yet, so losing a race with the provisioner loses nothing.
fn bind(cluster: &Cluster, key: &ObjectKey, plan: &ClaimPlan) -> Result<(), BackupError> {
    if plan.new_volume.is_none() {
        return Ok(());
    }
    let create = |target: Target, object: &Option<Value>, dry_run| -> Result<(), BackupError> {
        let Some(object) = object else { return Ok(()) };
        let options = WriteOptions { dry_run, ..WriteOptions::default() };
        Ok(cluster
            .finish(cluster.api.create(&target, object.to_string().into(), &options))
            .map(drop)?)
    };
    let claims = || Target::all(&PERSISTENT_VOLUME_CLAIMS, &key.namespace);
    create(claims(), &plan.new_claim, true)?;
    create(Target::all(&PERSISTENT_VOLUMES, ""), &plan.new_volume, false)?;
    let bound = || {
        match create(claims(), &plan.new_claim, false) {
            // A StatefulSet has created it meanwhile.
            Err(BackupError::Api(status)) if status.is_already_exists() => {}
            created => created?,
        }
        for _ in 0..BIND_TIMEOUT.as_millis() / BIND_POLL.as_millis() {
            match cluster.get::<PersistentVolumeClaim>(&claim_target(key))? {
                Some(claim) if !storage::is_bound(&claim) => std::thread::sleep(BIND_POLL),
                Some(claim) if claim.spec.volume_name == plan.volume => return Ok(()),
                _ => break,
            }
        }
        Err(TrashError::NotBound(key.clone()).into())
    };
    bound().inspect_err(|_| {
        let volume = Target::one(&PERSISTENT_VOLUMES, "", &plan.volume);
        let created_claim = plan.new_claim.is_some().then(|| claim_target(key)).filter(|target| {
            let claim = cluster.finish(cluster.api.get(target)).ok();
            let claim = claim.and_then(|claim| claim.parse::<PersistentVolumeClaim>().ok());
            claim.is_some_and(|claim| claim.spec.volume_name == plan.volume)
        });
        for target in created_claim.iter().chain([&volume]) {
            let _ = cluster.finish(cluster.api.delete(target, &DeleteOptions::default()));
        }
    })
}

/// Copies an entry into the trash that is beside the volume, on another node.
fn copy(
    cluster: &Cluster,
    source: &Trashed,
    ClaimPlan { node, volume, .. }: &ClaimPlan,
    progress: &Progress,
) -> Result<Trashed, BackupError> {
    let Trashed { node: from, entry } = source;
    progress.begin(format!("Copying {} from {from} to {node}", format_bytes(entry.bytes)));
    let mut line = serde_json::to_vec(entry).map_err(std::io::Error::from)?;
    line.push(b'\n');
    let archive = cluster.download(from, Request::Export { entry: &entry.id })?;
    let request = Request::Import { volume: Some(volume) };
    let id = cluster.upload(node, request, &mut line.chain(progress.track(archive)))?;
    progress.finish();
    let copy = Trashed { node: node.to_owned(), entry: TrashEntry { id, ..entry.clone() } };
    // The archive of an entry that was erased meanwhile may lack files.
    let (remaining, mut errors) = list(cluster, Some(from))?;
    if remaining.iter().all(|trashed| trashed.entry.id != entry.id) {
        let _ = purge(cluster, &copy);
        return Err(errors
            .pop()
            .unwrap_or_else(|| TrashError::NotFound(format!("with the ID {}", entry.id)).into()));
    }
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_name_must_stand_for_one_deleted_volume() {
        let trashed = |(id, claim, replaced): (&str, &str, bool)| {
            let volume = json!({"spec": {"claimRef": {"namespace": "shop", "name": claim}}});
            let volume = serde_json::from_value(volume).expect("a volume");
            Trashed {
                node: "n".into(),
                entry: TrashEntry { id: id.into(), volume, replaced, ..Default::default() },
            }
        };
        let all = [("a", "db", false), ("b", "db", true), ("c", "log", false), ("d", "log", false)]
            .map(trashed);
        let id = |name, namespace| select(&all, name, namespace).map(|trashed| &*trashed.entry.id);
        assert_eq!(
            [id("shop/db", "default"), id("db", "shop"), id("b", "default")],
            [Ok("a"), Ok("a"), Ok("b")]
        );
        let not_found = |what: &str| Err(TrashError::NotFound(what.into()));
        assert_eq!(id("db", "default"), not_found("with the ID db or of claim default/db"));
        assert_eq!(id("other/db", "shop"), not_found("of claim other/db"));
        assert_eq!(
            id("log", "shop"),
            Err(TrashError::Ambiguous("claim shop/log".into(), "c, d".into()))
        );
    }
}
