//! `skiff volume move`. The nodes undo or finish a move by themselves (`lib/volume/src/moves`), so
//! this command may end at any point.

mod plan;

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use skiff_client::{Patch, Target, WriteOptions};
use skiff_proto::ObjectKey;
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim, Pod};
use skiff_proto::node::volumes::{MoveInReply, MoveOutReply, Relay, Request as NodeRequest};
use skiff_proto::resource::{
    NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, REPLICA_SETS, STATEFUL_SETS,
    STORAGE_CLASSES,
};
use skiff_proto::storage::Location;

use self::plan::Observed;
pub use self::plan::{MoveError, Request};
pub(super) use self::plan::{claims_of, commit, placement_obstacle};
use super::cluster::{CHANGE_TIMEOUT, Lines};
use super::plan::node_of;
use super::review::{Confirm, Review};
use super::space::Write;
use super::{BackupError, Cluster, Progress, format_bytes};

/// Longer than a node waits for its own cleanup.
const END_TIMEOUT: Duration = Duration::from_secs(70);

struct Move<'a> {
    claim: &'a ObjectKey,
    volume: &'a PersistentVolume,
    id: String,
    bytes: u64,
}

impl Move<'_> {
    fn source(&self) -> &str {
        node_of(self.volume)
    }

    fn volume_name(&self) -> &str {
        &self.volume.metadata.name
    }
}

/// Copies all claims before it commits any, because a pod can run only where all of its claims are.
/// Calls `on_done` with each claim that is on the target, and with its former node if it has moved.
pub fn move_claims(
    cluster: &Cluster,
    request: &Request<'_>,
    confirm: Confirm<'_>,
    progress: &Progress,
    on_done: impl Fn(&ObjectKey, Option<&str>),
) -> Result<(), BackupError> {
    progress.begin("Checking the claims and the nodes".to_owned());
    let observed = observe(cluster, request)?;
    let namespaces = request.claims.iter().map(|claim| claim.namespace.clone());
    let mut review = Review::new(cluster, namespaces, progress)?;
    let mut moves = Vec::new();
    for claim in request.claims {
        let lost = review.copies.of(claim).filter(|copies| copies.state.is_lost());
        if let Some(cause) = lost.and_then(|copies| copies.cause()) {
            return Err(about(claim)(MoveError::NoData(cause)));
        }
        match plan::volume_to_move(claim, request, &observed).map_err(about(claim))? {
            Some(volume) => {
                let id = skiff_kit::tls::random_text(16).map_err(io::Error::other)?;
                moves.push(Move { claim, volume, id, bytes: 0 });
            }
            None => on_done(claim, None),
        }
    }
    let mut writes = Vec::new();
    for Move { claim, volume, .. } in &moves {
        let Some(data) = review.copies.of(claim).and_then(|copies| copies.live()).cloned() else {
            continue;
        };
        review.compare(claim, &data, "");
        let node_path =
            Location::of(volume).and_then(|location| location.node_path).map(str::to_owned);
        writes.push(Write {
            claim: (*claim).clone(),
            node: request.node.to_owned(),
            node_path,
            data,
        });
    }
    review.check_trash(&writes);
    review.confirm(confirm)?;
    progress.begin("Checking the space on the target".to_owned());
    let mut total_bytes = 0_u64;
    for one in &mut moves {
        let call = |node, request| {
            let called = cluster.wait(cluster.call(node, request, CHANGE_TIMEOUT));
            called.flatten().map_err(about(one.claim))
        };
        let volume = &one.volume.metadata.name;
        let size = call(node_of(one.volume), NodeRequest::MoveSize { volume })?;
        one.bytes = String::from_utf8_lossy(&size).parse().map_err(io::Error::other)?;
        total_bytes = total_bytes.saturating_add(one.bytes);
        call(request.node, NodeRequest::MoveCheck { volume, bytes: total_bytes })?;
    }

    let mut committed = 0;
    let result = copy_and_commit(cluster, request, &moves, progress, &mut committed);
    progress.begin("Waiting for the nodes to clean up".to_owned());
    let ends = moves.iter().flat_map(|one| [one.source(), request.node].map(|node| (one, node)));
    let ends = ends.map(|(one, node)| {
        let end = NodeRequest::MoveEnd { volume: one.volume_name(), id: &one.id };
        cluster.call(node, end, END_TIMEOUT)
    });
    let ended = cluster.finish(join_all(ends));
    for error in ended.into_iter().filter_map(Result::err) {
        progress.warn(&format!("{error}. The node cleans up by itself when it can"));
    }
    moves[..committed].iter().for_each(|one| on_done(one.claim, Some(one.source())));
    result
}

fn copy_and_commit(
    cluster: &Cluster,
    request: &Request<'_>,
    moves: &[Move<'_>],
    progress: &Progress,
    committed: &mut usize,
) -> Result<(), BackupError> {
    let mut holds = Vec::new();
    for one in moves {
        progress.begin(format!("Stopping the use of claim {}", one.claim));
        let renew = NodeRequest::MoveRenew { volume: one.volume_name(), id: &one.id };
        let renewals = cluster.repeat(one.source(), renew);
        let (response, has_data) = hold(cluster, one, request).map_err(about(one.claim))?;
        holds.push((has_data, response, renewals));
    }
    for (one, (has_data, hold, _)) in moves.iter().zip(&mut holds) {
        if *has_data {
            copy(cluster, one, hold, request.node, progress).map_err(about(one.claim))?;
        }
    }
    for Move { claim, volume, .. } in moves {
        let target = Target::one(&PERSISTENT_VOLUME_CLAIMS, &claim.namespace, &claim.name);
        let now = cluster.get::<PersistentVolumeClaim>(&target)?;
        // A new claim may have taken the name.
        let now = now.filter(|now| now.spec.volume_name == volume.metadata.name);
        if now.is_none_or(|now| now.metadata.deletion_timestamp.is_some()) {
            return Err(about(claim)(MoveError::Terminating));
        }
    }
    for (one, (has_data, ..)) in moves.iter().zip(&holds) {
        let patch = plan::commit(one.volume, &one.id, request.node, *has_data).to_string();
        let target = Target::one(&PERSISTENT_VOLUMES, "", &one.volume.metadata.name);
        let options = WriteOptions::default();
        let written =
            cluster.finish(cluster.api.patch(&target, Patch::Json(patch.into()), &options));
        written.map_err(|status| match status.code {
            // The patch's test has failed.
            422 => about(one.claim)(MoveError::Ended(one.source().to_owned(), status.message)),
            _ => BackupError::Commit(one.claim.clone(), status),
        })?;
        *committed += 1;
    }
    Ok(())
}

/// No container has the volume until the response is dropped. Also returns whether there is data to copy.
fn hold(
    cluster: &Cluster,
    one: &Move<'_>,
    request: &Request<'_>,
) -> Result<(Lines, bool), BackupError> {
    let restart = request.restart_pods;
    let hold = NodeRequest::MoveOut { volume: one.volume_name(), id: &one.id, restart };
    let mut response = cluster.lines(one.source(), &hold)?;
    match MoveOutReply::parse(&cluster.wait(response.next())??) {
        MoveOutReply::Held => Ok((response, true)),
        MoveOutReply::Unused => Ok((response, false)),
        MoveOutReply::Error(error) => Err(BackupError::Node(one.source().to_owned(), error)),
    }
}

/// The API server passes the archive from the source to the target.
fn copy(
    cluster: &Cluster,
    one: &Move<'_>,
    hold: &mut Lines,
    node: &str,
    progress: &Progress,
) -> Result<(), BackupError> {
    let (claim, source, size) = (one.claim, one.source(), format_bytes(one.bytes));
    progress.begin(format!("Copying claim {claim} ({size}) from {source} to {node}"));
    let volume = one.volume_name();
    let query = &NodeRequest::MoveIn { volume, id: &one.id }.to_string();
    let mut response = cluster.lines(node, &Relay { source_node: source, volume, query })?;
    loop {
        let line = cluster.wait(async {
            tokio::select! {
                biased;
                _ = hold.next() => Err(MoveError::Disconnected(source.to_owned())),
                line = response.next() => line.map_err(|_| MoveError::Disconnected(node.to_owned())),
            }
        })??;
        match MoveInReply::parse(&line) {
            MoveInReply::Received(bytes) => progress.set_bytes(bytes),
            MoveInReply::Verifying => {
                progress.finish();
                progress.begin(format!("Verifying the copy on {node}"));
            }
            MoveInReply::Verified => return Ok(()),
            MoveInReply::Error(error) => return Err(BackupError::Node(node.to_owned(), error)),
        }
    }
}

fn about<E: Into<BackupError>>(claim: &ObjectKey) -> impl Fn(E) -> BackupError {
    move |error| BackupError::NotMoved(claim.clone(), Box::new(error.into()))
}

fn observe(cluster: &Cluster, request: &Request<'_>) -> Result<Observed, BackupError> {
    let mut observed = Observed {
        nodes: cluster.list(&NODES, "")?,
        volumes: cluster.list(&PERSISTENT_VOLUMES, "")?,
        classes: cluster.list(&STORAGE_CLASSES, "")?,
        ..Observed::default()
    };
    for namespace in request.claims.iter().map(|claim| &*claim.namespace).collect::<BTreeSet<_>>() {
        observed.claims.extend(cluster.list(&PERSISTENT_VOLUME_CLAIMS, namespace)?);
        observed.pods.extend(cluster.list::<Pod>(&PODS, namespace)?);
    }
    observed.pods.retain(|pod| plan::claims_of(pod).any(|claim| request.claims.contains(&claim)));
    for meta in observed.pods.iter().map(|pod| &pod.metadata) {
        let (owner, resource) = match meta.controller() {
            Some(owner) if owner.kind == "ReplicaSet" => (owner, REPLICA_SETS),
            Some(owner) if owner.kind == "StatefulSet" => (owner, STATEFUL_SETS),
            _ => continue,
        };
        let workload =
            cluster.get::<Value>(&Target::one(&resource, &meta.namespace, &owner.name))?;
        let node =
            workload.as_ref().and_then(|w| w["spec"]["template"]["spec"]["nodeName"].as_str());
        if node.is_some_and(|node| !["", request.node].contains(&node)) {
            observed.pinned_workloads.insert(owner.uid.clone());
        }
    }
    Ok(observed)
}
