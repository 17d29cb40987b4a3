//! The next step for one volume, and what becomes of it when its claim is gone. Rules, reasons and texts
//! are upstream's. Pure.

use skiff_proto::csi::MADE_BY_DRIVER;
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim};
use skiff_proto::storage::{
    LOCAL, LOCAL_FOLDER, LOCAL_NODE, PROVISIONED_BY, RECYCLING, VOLUME_PROTECTION, is_bound,
};

use super::changes::VolumeChange;
use super::plan::{Action, tell, warn};

/// What becomes of a volume that waits for the kubelet of a node that is no longer in the cluster.
pub fn forsaken(volume: &PersistentVolume) -> Vec<Action> {
    let (meta, holds) =
        (&volume.metadata, |f: &str| volume.metadata.finalizers.iter().any(|h| h == f));
    if meta.deletion_timestamp.is_none() || holds(VOLUME_PROTECTION) || !holds(LOCAL_FOLDER) {
        return Vec::new();
    }
    let node = meta.labels.get(LOCAL_NODE).map_or("", String::as_str);
    let folder = volume.spec.csi.as_ref().map_or("", |csi| &csi.volume_handle);
    let why = format!(
        "node {node} no longer exists: the volume's directory {folder} remains on its disk"
    );
    vec![Action::Volume(meta.name.clone(), VolumeChange::Forsake), warn("VolumeFolderLeft", why)]
}

/// `claim` is the one that the volume names, by its uid, as the API has it now; `nodes` are those
/// that the volume can be on.
pub fn volume(
    volume: &PersistentVolume,
    claim: Option<&PersistentVolumeClaim>,
    nodes: &[String],
) -> Vec<Action> {
    let (meta, name) = (&volume.metadata, &volume.metadata.name);
    let is = |phase: &'static str| {
        let change = || VolumeChange::Phase(phase, String::new());
        (volume.status.phase != phase).then(|| Action::Volume(name.clone(), change()))
    };
    let used = claim.is_some_and(|claim| claim.spec.volume_name == *name);
    let mut actions = Vec::new();
    if meta.deletion_timestamp.is_some()
        && !used
        && meta.finalizers.iter().any(|f| f == VOLUME_PROTECTION)
    {
        actions.push(Action::Volume(name.clone(), VolumeChange::Unprotect));
    }
    let kept = volume.spec.claim_ref.as_ref().filter(|kept| !kept.uid.is_empty());
    match claim {
        _ if kept.is_none() => actions.extend(is("Available")),
        Some(_) if used => actions.extend(is("Bound")),
        // It is about to name this volume.
        Some(claim) if !is_bound(claim) && claim.spec.volume_name.is_empty() => {}
        Some(_) if !was_made(volume) => {
            actions.push(Action::Volume(name.clone(), VolumeChange::Free));
        }
        _ => actions.extend(released(volume, nodes)),
    }
    actions
}

/// Whether it was made for its claim, and is of no use to others.
fn was_made(volume: &PersistentVolume) -> bool {
    volume.metadata.annotations.contains_key(PROVISIONED_BY)
}

fn released(volume: &PersistentVolume, nodes: &[String]) -> Vec<Action> {
    let (meta, name) = (&volume.metadata, &volume.metadata.name);
    if !matches!(&*volume.status.phase, "Released" | "Failed") {
        let change = VolumeChange::Phase("Released", String::new());
        return vec![Action::Volume(name.clone(), change)];
    }
    let policy = &*volume.spec.persistent_volume_reclaim_policy;
    let by = meta.annotations.get(PROVISIONED_BY).map(String::as_str);
    let (reason, why) = match (policy, by) {
        _ if meta.deletion_timestamp.is_some() || volume.status.phase == "Failed" => {
            return Vec::new();
        }
        ("Delete", Some(LOCAL)) => return vec![Action::Delete(name.clone())],
        // A finalizer has its driver take it away first.
        ("Delete", Some(_)) if meta.finalizers.iter().any(|f| f == MADE_BY_DRIVER) => {
            return vec![Action::Delete(name.clone())];
        }
        // Who has made it removes it.
        ("Delete", Some(_)) => return Vec::new(),
        // The driver's provisioner also deletes a static volume, but only while it is Released.
        ("Delete", None) if volume.spec.csi.as_ref().is_some_and(|csi| csi.driver != LOCAL) => {
            return Vec::new();
        }
        ("Delete", None) => (
            "VolumeFailedDelete",
            format!(
                "error getting deleter volume plugin for volume {name:?}: no deletable volume plugin matched"
            ),
        ),
        ("Recycle", _) => match recycle(volume, nodes) {
            Ok(actions) => return actions,
            Err(why) => ("VolumeFailedRecycle", why.to_owned()),
        },
        _ => return Vec::new(),
    };
    let failed = VolumeChange::Phase("Failed", why.clone());
    vec![Action::Volume(name.clone(), failed), warn(reason, why)]
}

/// The kubelet where the volume is empties it, and says so by a finalizer that it takes away.
fn recycle(volume: &PersistentVolume, nodes: &[String]) -> Result<Vec<Action>, &'static str> {
    let (meta, name) = (&volume.metadata, &volume.metadata.name);
    let change = |change| Action::Volume(name.clone(), change);
    if meta.finalizers.iter().any(|finalizer| finalizer == LOCAL_FOLDER) {
        return Ok(Vec::new());
    }
    if meta.annotations.contains_key(RECYCLING) {
        let told = tell("VolumeRecycled", "Volume recycled");
        return Ok(vec![change(VolumeChange::Recycled), told]);
    }
    let is_share = volume.spec.nfs.is_some();
    match nodes {
        _ if volume.spec.host_path.is_none() && !is_share => {
            Err("No recycler plugin found for the volume!")
        }
        [node] => Ok(vec![change(VolumeChange::Recycle(node.clone()))]),
        [node, ..] if is_share => Ok(vec![change(VolumeChange::Recycle(node.clone()))]),
        _ => {
            Err("cannot recycle the hostPath volume: its nodeAffinity must match exactly one node")
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::plan::tests::{disk, steps, wants};
    use super::*;

    #[test]
    fn a_volume_follows_its_claim() {
        let check =
            |policy: &str, made_by: &str, phase: &str, claim: Option<Value>, expected: &str| {
                let kept = json!({"persistentVolumeReclaimPolicy": policy,
                              "claimRef": {"namespace": "shop", "name": "data", "uid": "u1"}});
                let mut disk = disk("v", kept, phase);
                if !made_by.is_empty() {
                    disk.metadata.annotations.insert(PROVISIONED_BY.into(), made_by.into());
                }
                let claim = claim.map(|spec| wants(spec, json!({})));
                assert_eq!(steps(&volume(&disk, claim.as_ref(), &[])), expected, "{disk:?}");
            };
        let has = |name: &str| Some(json!({"volumeName": name}));
        check("Delete", LOCAL, "Pending", has("v"), "v is Bound");
        check("Delete", LOCAL, "Bound", has("v"), "");
        check("Delete", LOCAL, "Pending", has(""), "");
        check("Delete", LOCAL, "Bound", None, "v is Released");
        check("Delete", LOCAL, "Released", None, "delete v");
        check("Retain", LOCAL, "Released", None, "");
        check("Delete", "example.com/far", "Released", None, "");
        check("Delete", "", "Released", None, "v is Failed, tell VolumeFailedDelete");
        check("Retain", "", "Available", has("other"), "v Free");
        let mut disk = disk("v", json!({}), "Pending");
        assert_eq!(steps(&volume(&disk, None, &[])), "v is Available");
        disk.metadata.deletion_timestamp = skiff_proto::Timestamp::from_unix(1);
        disk.metadata.finalizers = vec![VOLUME_PROTECTION.into()];
        assert_eq!(steps(&volume(&disk, None, &[])), "v Unprotect, v is Available");
    }

    #[test]
    fn a_volume_of_a_lost_node_goes_without_it() {
        let mut lost = disk("v", json!({}), "Released");
        lost.metadata.finalizers = vec![VOLUME_PROTECTION.into(), LOCAL_FOLDER.into()];
        assert_eq!(steps(&forsaken(&lost)), "", "it is not to go");
        lost.metadata.deletion_timestamp = skiff_proto::Timestamp::from_unix(1);
        assert_eq!(steps(&forsaken(&lost)), "", "somebody may use it");
        lost.metadata.finalizers.remove(0);
        assert_eq!(steps(&forsaken(&lost)), "v Forsake, tell VolumeFolderLeft");
        lost.metadata.finalizers.clear();
        assert_eq!(steps(&forsaken(&lost)), "");
    }

    #[test]
    fn a_recycled_volume_is_emptied_where_it_is() {
        let mut spec = json!({"persistentVolumeReclaimPolicy": "Recycle", "hostPath": {"path": "/d"},
                              "claimRef": {"namespace": "shop", "name": "data", "uid": "u1"}});
        let check = |disk: &PersistentVolume, nodes: &[&str], expected: &str| {
            let nodes: Vec<String> = nodes.iter().map(|node| (*node).to_owned()).collect();
            assert_eq!(steps(&volume(disk, None, &nodes)), expected, "{disk:?}");
        };
        let mut asked = disk("v", spec.clone(), "Released");
        check(&asked, &["n1"], r#"v Recycle("n1")"#);
        check(&asked, &["n1", "n2"], "v is Failed, tell VolumeFailedRecycle");
        asked.metadata.annotations.insert(RECYCLING.into(), "yes".into());
        asked.metadata.finalizers = vec![VOLUME_PROTECTION.into(), LOCAL_FOLDER.into()];
        check(&asked, &["n1"], "");
        asked.metadata.finalizers.pop();
        check(&asked, &["n1"], "v Recycled, tell VolumeRecycled");
        spec["hostPath"].take();
        spec["nfs"] = json!({"server": "files", "path": "/"});
        check(&disk("v", spec.clone(), "Released"), &["n1", "n2"], r#"v Recycle("n1")"#);
        spec["nfs"].take();
        let elsewhere = disk("v", spec, "Released");
        check(&elsewhere, &["n1"], "v is Failed, tell VolumeFailedRecycle");
    }
}
