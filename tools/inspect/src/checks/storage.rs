//! Pods whose volumes are bound and mounted, but do not hold the data that they should.

use serde_json::Value;
use skiff_proto::Model;
use skiff_proto::model::{Change, Pod, Referenced, references};
use skiff_proto::resource::{NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, SECRETS};

use super::references::join;
use super::{Cause, Facts, Finding, node, pod, scheduling, variables};
use crate::fields::{is_ready, items, name, namespace, text, time};
use crate::snapshot::GRACE;

/// What programs print when another process holds their data, in lowercase.
const LOCK_ERRORS: [&str; 4] = ["lock", "flock", "already in use", "already running"];

fn claims<'a>(facts: Facts<'a>, pod: &Value) -> Vec<&'a Value> {
    let find =
        |claim: String| facts.quiet().find(&PERSISTENT_VOLUME_CLAIMS, namespace(pod), &claim);
    pod::claims(pod).filter_map(find).collect()
}

fn volumes<'a>(facts: Facts<'a>, pod: &Value) -> impl Iterator<Item = &'a Value> {
    let find = move |claim| {
        facts.quiet().find(&PERSISTENT_VOLUMES, "", text(claim, &["spec", "volumeName"]))
    };
    claims(facts, pod).into_iter().filter_map(find)
}

/// The nodes of a pending pod's volumes that take no pods.
pub fn obstacles(facts: Facts<'_>, pod: &Value) -> Vec<Finding> {
    let required: Vec<_> =
        volumes(facts, pod).map(|of| &of["spec"]["nodeAffinity"]["required"]).collect();
    let nodes = facts.quiet().each(&NODES, "").filter(|_| !required.is_empty());
    let own =
        nodes.filter(|node| required.iter().all(|terms| scheduling::has_affinity(terms, node)));
    own.filter_map(|node| {
        node::rejects_pods(node).or_else(|| node::cordoned(node, Cause::Cordoned))
    })
    .collect()
}

/// The ways in which a ready pod may lose its data.
pub fn warnings(facts: Facts<'_>, pod: &Value) -> Vec<Finding> {
    let facts = facts.quiet();
    let unpinned = volumes(facts, pod).filter(|volume| {
        volume["spec"]["hostPath"].is_object()
            && volume["spec"]["nodeAffinity"].is_null()
            && facts.each(&NODES, "").len() > 1
    });
    let unpinned = unpinned.map(|volume| {
        Cause::InvalidSetting
            .at(volume, "is a hostPath without node affinity, so each node has its own data")
            .evidence([format!(
                "The pod sees the directory of node {}.",
                text(pod, &["spec", "nodeName"])
            )])
            .fix("Create the volume again with a nodeAffinity for the node that has the data.")
    });
    let unused = items(&pod["spec"]["containers"]).iter().filter_map(|one| unused(facts, pod, one));
    unpinned.chain(unused).collect()
}

fn unused(facts: Facts<'_>, pod: &Value, container: &Value) -> Option<Finding> {
    let is_claim = |mount: &&Value| {
        let mut volumes = items(&pod["spec"]["volumes"]).iter();
        mount["readOnly"] != true
            && volumes
                .any(|of| of["name"] == mount["name"] && of["persistentVolumeClaim"].is_object())
    };
    let mounts = items(&container["volumeMounts"]).iter().filter(is_claim);
    let paths: Vec<_> = mounts.map(|mount| text(mount, &["mountPath"])).collect();
    paths.first()?;
    let given = facts.container(pod, text(container, &["name"]))?;
    let is_empty =
        |path: &&str| given.mounts.iter().any(|mount| mount.path == *path && mount.empty);
    (paths.iter().all(is_empty) && !given.written.is_empty()).then(|| {
        Cause::Mount
            .at(pod, format!("writes to its own file system, while its volume at {} is empty", join(paths)))
            .evidence([format!("A restart loses its files in: {}.", join(&given.written))])
            .fix("Copy the files out, and set mountPath to the directory that the program writes to.")
    })
}

/// Each finding has the words with which a log confirms it.
pub fn suspects(facts: Facts<'_>, pod: &Value) -> Vec<(Vec<String>, Finding)> {
    let clues = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    let locked = shared(facts.quiet(), pod).map(|finding| (clues(&LOCK_ERRORS), finding));
    let stale = older_than_secret(facts.quiet(), pod)
        .map(|finding| (clues(&variables::REJECTIONS), finding));
    locked.into_iter().chain(stale).collect()
}

fn shared(facts: Facts<'_>, pod: &Value) -> Option<Finding> {
    claims(facts, pod).into_iter().find_map(|claim| {
        let holder = facts.each(&PODS, namespace(pod)).find(|other| {
            name(other) != name(pod) && is_ready(other) && pod::claims(other).any(|used| used == name(claim))
        })?;
        let finding = Cause::Conflict.at(claim, format!("is also used by the pod {}, which may hold a lock in it", name(holder)));
        Some(finding.fix("Run one pod for each volume. Give a Deployment one replica, and the strategy type Recreate."))
    })
}

/// A database takes its password only when it initializes an empty volume.
fn older_than_secret(facts: Facts<'_>, pod: &Value) -> Option<Finding> {
    let secrets = |pod: &Value| -> Vec<String> {
        let typed = Pod::from_value(pod).unwrap_or_default();
        let all = references(&typed).into_iter().filter(|(kind, _)| *kind == Referenced::Secret);
        all.map(|(_, name)| name.into_owned()).collect()
    };
    let created = |object: &Value| Some(time(&object["metadata"]["creationTimestamp"])?.unix());
    secrets(pod).into_iter().find_map(|wanted| {
        let secret = facts.find(&SECRETS, namespace(pod), &wanted)?;
        let history = facts.history(namespace(pod)).iter();
        let mut own = history.filter(|of| of.kind == "Secret" && of.name == wanted);
        let latest = own.clone().next_back().and_then(|of| of.time);
        let changed = latest.map(|time| time.unix()).or(created(secret))?;
        // The first Secret may have been created just after the claim.
        let is_replaced = own.any(|of| of.verb != Change::CREATE);
        let margin = if is_replaced { 0 } else { GRACE.as_secs().cast_signed() };
        let users = facts.each(&PODS, namespace(pod)).filter(|other| {
            pod::claims(other).next().is_some() && secrets(other).contains(&wanted)
        });
        let claim = users
            .flat_map(|user| claims(facts, user))
            .find(|claim| created(claim).is_some_and(|at| at + margin < changed))?;
        let finding = Cause::Conflict
            .at(claim, format!("is older than the current content of Secret {wanted}"));
        Some(
            finding
                .evidence([
                    "A database keeps the password with which it has initialized its volume.",
                ])
                .fix("Put the earlier password in the Secret, or change it in the database."),
        )
    })
}
