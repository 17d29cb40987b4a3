//! `skiff backup restore --lost-claims`: gives each claim without data its newest copy, on the nodes that
//! the cluster has now.
//!
//! A claim keeps its PersistentVolume, which records that it had a directory. Its pods therefore wait until
//! the data is in place, and the claim counts as lost until then. So the command can end at any point, and
//! the next one continues.

mod fill;
mod plan;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use skiff_client::{DeleteOptions, Patch, Target, WriteOptions};
use skiff_proto::copies::{ClaimCopies, ClaimState, Copies, CopyKind};
use skiff_proto::model::{ALL_NAMESPACES, Node, Pod};
use skiff_proto::resource::{
    NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, STORAGE_CLASSES,
};
use skiff_proto::static_pod::MIRROR;
use skiff_proto::storage::MOVE;
use skiff_proto::{ObjectKey, recreate};

pub use self::plan::NoNode;
use self::plan::{Observed, Options, Plan, Source, Step};
use super::contents::{self, Readable};
use super::plan::{Data, node_of};
use super::review::{Review, Risk};
use super::space::Write;
use super::{BackupError, Cluster, Place, Progress, RestoreOptions, format_bytes, moves, trash};
use crate::{catalog, identity};

/// Longer than it takes the node controller to notice a node that does not report.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(90);
const SILENCE_POLL: Duration = Duration::from_secs(1);
/// The value of the annotation that lets a volume change its node.
const MOVE_ID: &str = "restore";

pub struct LostRequest<'a> {
    /// Without a place, only the copies on nodes are used.
    pub place: Option<&'a Place>,
    /// Uses only this backup.
    pub backup: Option<&'a str>,
    pub namespace: Option<&'a str>,
    pub claim: Option<ObjectKey>,
}

impl LostRequest<'_> {
    fn covers(&self, claim: &ClaimCopies) -> bool {
        self.namespace.is_none_or(|namespace| namespace == claim.namespace)
            && self.claim.as_ref().is_none_or(|key| *key == claim.key())
    }

    fn cannot_check(&self, claim: &ClaimCopies) -> bool {
        claim.state == ClaimState::Unknown && self.covers(claim)
    }

    fn lost<'a>(&self, copies: &'a Copies) -> Vec<&'a ClaimCopies> {
        copies.claims.iter().filter(|claim| claim.state.is_lost() && self.covers(claim)).collect()
    }
}

pub fn restore_lost(
    request: &LostRequest<'_>,
    options: &RestoreOptions<'_>,
    progress: &Progress,
) -> Result<(), BackupError> {
    let cluster = Cluster::connect(options.data_dir, progress.interrupt.clone())?;
    let backups = match request.place {
        Some(place) => read_backups(&cluster, place, request.backup, options.data_dir, progress)?,
        None => Backups::default(),
    };
    let now = observe(&cluster, request, &backups, options.data_dir, progress)?;
    let lost = request.lost(&now.copies);
    let plan_options = Options {
        only_backups: request.backup.is_some(),
        allow_empty: options.allow_incomplete,
        skip_space_check: options.skip_space_check,
        has_place: request.place.is_some(),
    };
    let plan = plan::plan(&lost, &now, &plan_options)?;
    let gone = nodes_to_delete(&now, &plan, request);
    let review = show(&now, &plan, &gone, request, options, progress);
    if !options.dry_run {
        review.confirm(options.confirm)?;
        progress.begin("Giving the volumes their nodes".to_owned());
        let steps = plan.steps.iter().map(|step| relocate(&cluster, &now.copies, step));
        let steps = steps.collect::<Result<Vec<_>, _>>()?;
        replace_pods(&cluster, &now, &steps, &gone, progress)?;
        for node in &gone {
            delete(&cluster, &Target::one(&NODES, "", node), DeleteOptions::default())?;
            (options.report)(&format!("Deleted node {node}"));
        }
        fill::fill(&cluster, request.place, &backups.usable, &steps, options, progress)?;
    }
    if !plan.skipped.is_empty() {
        return Err(BackupError::ClaimsLeft(plan.skipped.len()));
    }
    if plan.steps.is_empty() {
        let unknown = now.copies.claims.iter().filter(|claim| request.cannot_check(claim)).count();
        if unknown > 0 {
            return Err(BackupError::ClaimsUnchecked(unknown));
        }
        (options.report)("No claim is known to lack its data");
    }
    Ok(())
}

/// Each list has the oldest first.
#[derive(Default)]
struct Backups {
    usable: Vec<Readable>,
    /// Of a clone, or of this cluster after the time that it was restored to. They are only named.
    others: Vec<Readable>,
}

fn read_backups(
    cluster: &Cluster,
    place: &Place,
    name: Option<&str>,
    data_dir: &Path,
    progress: &Progress,
) -> Result<Backups, BackupError> {
    if let Some(name) = name {
        place.open(name, progress)?;
    }
    let catalog = cluster.wait(catalog::read(&*cluster.api))??;
    let own_id = identity::of_server(data_dir).map(|id| format!("{id:x}"));
    let uid = cluster.uid()?;
    let mut backups = Backups::default();
    for backup in place.readable(|_| true, progress)? {
        let is_own =
            catalog.has(&backup.summary.id) || Some(&backup.summary.cluster) == own_id.as_ref();
        let is_related = backup.index.cluster_uid.is_none() || backup.index.cluster_uid == uid;
        if name.map_or(is_own, |name| name == backup.name) {
            if !is_related {
                progress.warn(&format!(
                    "the backup is from another cluster (node {})",
                    backup.index.node
                ));
            }
            backups.usable.push(backup);
        } else if is_own || is_related {
            backups.others.push(backup);
        }
    }
    Ok(backups)
}

fn observe(
    cluster: &Cluster,
    request: &LostRequest<'_>,
    backups: &Backups,
    data_dir: &Path,
    progress: &Progress,
) -> Result<Observed, BackupError> {
    let (mut copies, nodes) = wait_for_nodes(cluster, progress)?;
    progress.begin("Looking for the copies of the claims".to_owned());
    let namespaces =
        request.lost(&copies).into_iter().map(|claim| claim.namespace.clone()).collect();
    cluster.measure(&mut copies, &namespaces)?;
    if let Some(place) = request.place {
        let node = skiff_cluster::node_name::stored(data_dir).unwrap_or_default();
        let here = place.describe(&node, data_dir);
        let all = || backups.usable.iter().chain(&backups.others);
        let records: Vec<_> =
            all().map(|one| contents::record(&one.name, &one.summary, &one.index, &here)).collect();
        for claim in &mut copies.claims {
            // What the place has now replaces what the catalog says of it.
            claim.copies.retain(|copy| {
                let is_here =
                    |place: &_| here.is_same(place) || all().any(|one| one.name == copy.id);
                !copy.place.as_ref().is_some_and(is_here)
            });
            for record in &records {
                if let Some(saved) = record.claims.get(&claim.key().to_string()) {
                    claim.insert(record.copy(saved));
                }
            }
        }
    }
    let newest = backups.usable.last().into_iter().flat_map(|backup| &backup.index.volumes);
    let excluded = newest.filter(|volume| volume.data == Data::Excluded).filter_map(|volume| {
        let metadata = &volume.claim.as_ref()?.metadata;
        Some(ObjectKey::new(&metadata.namespace, &metadata.name))
    });
    Ok(Observed {
        copies,
        nodes,
        claims: cluster.list(&PERSISTENT_VOLUME_CLAIMS, "")?,
        volumes: cluster.list(&PERSISTENT_VOLUMES, "")?,
        pods: cluster.list(&PODS, "")?,
        classes: cluster.list(&STORAGE_CLASSES, "")?,
        usable_backups: backups.usable.iter().map(|backup| backup.name.clone()).collect(),
        excluded: excluded.collect(),
    })
}

/// A node that has survived needs a moment to find the restored server. Until the node controller has given
/// up on it, it does not count as lost.
fn wait_for_nodes(
    cluster: &Cluster,
    progress: &Progress,
) -> Result<(Copies, Vec<Node>), BackupError> {
    let start = Instant::now();
    loop {
        let copies = cluster.copies_in(ALL_NAMESPACES)?.ok_or(BackupError::NoCopies)?;
        let nodes: Vec<Node> = cluster.list(&NODES, "")?;
        let ready = nodes.iter().filter(|node| node.is_ready()).map(|node| &*node.metadata.name);
        let awaited: Vec<&str> =
            ready.filter(|name| copies.silent_nodes.iter().any(|silent| silent == name)).collect();
        if awaited.is_empty() || start.elapsed() > SILENCE_TIMEOUT {
            return Ok((copies, nodes));
        }
        progress.begin(format!(
            "Waiting up to a minute for these nodes to report: {}",
            awaited.join(", ")
        ));
        progress.sleep(SILENCE_POLL)?;
    }
}

/// The nodes that have not come back since the restore, unless one may have the last copy of a claim.
fn nodes_to_delete(now: &Observed, plan: &Plan, request: &LostRequest<'_>) -> BTreeSet<String> {
    if request.namespace.is_some() || request.claim.is_some() {
        return BTreeSet::new();
    }
    let skipped = plan.skipped.iter().filter_map(|claim| now.copies.of(claim));
    let needed: BTreeSet<_> = skipped.map(|claim| &claim.node).collect();
    now.copies.silent_nodes.iter().filter(|node| !needed.contains(node)).cloned().collect()
}

fn show<'a>(
    now: &Observed,
    plan: &Plan,
    gone: &BTreeSet<String>,
    request: &LostRequest<'_>,
    options: &RestoreOptions<'_>,
    progress: &'a Progress,
) -> Review<'a> {
    let mut review = Review::of(now.copies.clone(), progress);
    let verb = if options.dry_run { "Would restore" } else { "Will restore" };
    if request.place.is_none() && !plan.steps.is_empty() {
        progress.warn("a backup may have newer data: to consider the backups, add --s3 or --dir");
    }
    let mut writes = Vec::new();
    for step @ Step { claim, node, source, .. } in &plan.steps {
        let what = match source {
            Source::Copy(copy) => format!("from {copy}, {}", format_bytes(source.bytes())),
            Source::Unused => "empty, because no pod has used it".to_owned(),
            Source::Excluded => "empty, because the backup excludes it".to_owned(),
            Source::Empty => "empty, although it had data".to_owned(),
        };
        (options.report)(&format!("{verb} claim {claim} on node {node}: {what}"));
        let Some(copy) = source.copy() else {
            if *source != Source::Unused {
                review.compare_with_empty(claim, "");
            }
            continue;
        };
        review.compare(claim, copy, "");
        let uid = now.copies.of(claim).map_or("", |of| &of.uid);
        if !["", uid].contains(&&*copy.claim_uid) {
            let warning = format!("claim {claim} gets data that another claim of this name had");
            review.warn(Risk::Warning, &warning);
        }
        let node_path = step.node_path().map(str::to_owned);
        writes.push(Write {
            claim: claim.clone(),
            node: node.clone(),
            node_path,
            data: copy.clone(),
        });
    }
    review.check_trash(&writes);
    plan.warnings.iter().for_each(|warning| progress.warn(warning));
    for claim in plan.skipped.iter().filter_map(|claim| now.copies.of(claim)) {
        progress.warn(&format!("claim {} stays without data: {}", claim.key(), why_skipped(claim)));
    }
    let of_steps = plan.steps.iter().map(|step| node_of(&step.volume));
    let mut silent: BTreeSet<&str> = of_steps.chain(gone.iter().map(String::as_str)).collect();
    silent.retain(|node| now.copies.silent_nodes.iter().any(|name| name == node));
    for node in silent {
        let fate = if gone.contains(node) { ", and is deleted" } else { "" };
        review.warn(Risk::Warning, &format!(
            "node {node} has not reported since the restore, so it counts as lost{fate}. If its host still \
             exists, it may have newer data: connect it to this server first"
        ));
    }
    for claim in now.copies.claims.iter().filter(|claim| request.cannot_check(claim)) {
        let delete = skiff_command::admin("delete node").arg(&claim.node);
        progress.warn(&format!(
            "claim {} is left alone, because its node cannot be checked. If that node is permanently lost, \
             run `{delete}`, and then this command again",
            claim.key()
        ));
    }
    review
}

fn why_skipped(claim: &ClaimCopies) -> String {
    let Some(copy) = claim.copies.first() else {
        return "no copy is known. If a backup has it, give that backup's name and place. To start it \
                empty, add --allow-incomplete"
            .to_owned();
    };
    let list = skiff_command::admin("volume copies").arg(claim.key());
    match copy.kind {
        CopyKind::Backup => format!("to use {copy}, give its name and its place. See `{list}`"),
        _ => format!("this command does not use {copy}. See `{list}`"),
    }
}

/// Gives a volume its new node. Returns the step with a directory's entry in the trash as its source.
fn relocate(cluster: &Cluster, copies: &Copies, step: &Step) -> Result<Step, BackupError> {
    let mut step = step.clone();
    let handle = step.volume.spec.csi.as_ref().map_or("", |csi| &csi.volume_handle);
    let all = copies.of(&step.claim).into_iter().flat_map(|claim| &claim.copies);
    for copy in all.filter(|copy| copy.kind == CopyKind::Unattached) {
        let is_chosen = step.source.copy() == Some(copy);
        // Otherwise the pods would start on that directory as soon as the volume is on its node.
        let is_in_the_way = copy.node == step.node && copy.handle == handle;
        if is_chosen || is_in_the_way {
            let id = trash::collect(cluster, &copy.node, &copy.id)?;
            if let (true, Source::Copy(chosen)) = (is_chosen, &mut step.source) {
                chosen.id = id;
                chosen.kind = CopyKind::Replaced;
            }
        }
    }
    let target = Target::one(&PERSISTENT_VOLUMES, "", &step.volume.metadata.name);
    let patch =
        |patch: Patch| cluster.finish(cluster.api.patch(&target, patch, &WriteOptions::default()));
    let has_data = step.source != Source::Unused;
    let mut annotations = json!({});
    if has_data {
        annotations[skiff_proto::storage::FOLDER_MADE] = "yes".into();
    }
    let is_moved = node_of(&step.volume) != step.node;
    if is_moved {
        annotations[MOVE] = MOVE_ID.into();
    }
    let metadata = json!({"uid": step.volume.metadata.uid, "annotations": annotations});
    patch(Patch::Merge(json!({"metadata": metadata}).to_string().into()))?;
    if is_moved {
        let commit = moves::commit(&step.volume, MOVE_ID, &step.node, has_data);
        patch(Patch::Json(commit.to_string().into()))?;
    }
    Ok(step)
}

/// Deletes the pods that are bound to a lost node, or to the former node of their claim, so that they start
/// elsewhere. It creates those without a controller again.
fn replace_pods(
    cluster: &Cluster,
    now: &Observed,
    steps: &[Step],
    gone: &BTreeSet<String>,
    progress: &Progress,
) -> Result<(), BackupError> {
    let is_stranded = |pod: &&Pod| {
        let node = &pod.spec.node_name;
        let has_left = |key| steps.iter().any(|step| step.claim == key && step.node != *node);
        !node.is_empty()
            && !pod.status.has_ended()
            && (gone.contains(node) || moves::claims_of(pod).any(has_left))
    };
    for pod in now.pods.iter().filter(is_stranded) {
        let meta = &pod.metadata;
        let target = Target::one(&PODS, &meta.namespace, &meta.name);
        let is_bare = meta.controller().is_none()
            && meta.deletion_timestamp.is_none()
            && !meta.annotations.contains_key(MIRROR);
        let bare = if is_bare { cluster.get::<Value>(&target)? } else { None };
        // Its containers cannot be running without their data, or without their node.
        let at_once = DeleteOptions {
            grace_period_seconds: Some(0),
            uid: meta.uid.clone(),
            ..Default::default()
        };
        delete(cluster, &target, at_once)?;
        if let Some(object) = bare {
            let manifest = recreate::manifest("pods", object).to_string();
            let pods = Target::all(&PODS, &meta.namespace);
            let created = cluster.finish(cluster.api.create(
                &pods,
                manifest.into(),
                &WriteOptions::default(),
            ));
            if let Err(status) = created {
                progress.warn(&format!(
                    "pod {}/{} was not created again: {status}",
                    meta.namespace, meta.name
                ));
            }
        }
    }
    Ok(())
}

fn delete(cluster: &Cluster, target: &Target, options: DeleteOptions) -> Result<(), BackupError> {
    match cluster.finish(cluster.api.delete(target, &options)) {
        Err(status) if !status.is_not_found() && !status.is_conflict() => Err(status.into()),
        _ => Ok(()),
    }
}
