//! Who owns a member's claims: a claim goes with its owner. The rules are upstream's for
//! `persistentVolumeClaimRetentionPolicy`:
//!
//! ```text
//!   whenDeleted: Delete    the set owns the claims
//!   whenScaled: Delete     a pod that is too much owns its claims before it goes
//! ```
//!
//! Pure.

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::model::StatefulSet;
use skiff_proto::{Object, OwnerReference};

pub struct Member<'a> {
    pub name: &'a str,
    pub uid: &'a str,
    /// It is beyond the number of replicas.
    pub is_condemned: bool,
}

fn deletes(set: &Entry<StatefulSet>) -> (bool, bool) {
    let policy = set.value.spec.persistent_volume_claim_retention_policy.as_ref();
    policy.map_or((false, false), |p| (p.when_scaled == "Delete", p.when_deleted == "Delete"))
}

pub fn deletes_when_scaled(set: &Entry<StatefulSet>) -> bool {
    deletes(set).0
}

/// The owner of a claim that is being made, if the set is to have it.
pub fn first_owner(set: &Entry<StatefulSet>) -> Option<OwnerReference> {
    let (_, when_deleted) = deletes(set);
    when_deleted.then(|| owner("apps/v1", "StatefulSet", set.object.name(), set.object.uid()))
}

fn owner(api_version: &str, kind: &str, name: &str, uid: &str) -> OwnerReference {
    OwnerReference {
        api_version: api_version.into(),
        kind: kind.into(),
        name: name.into(),
        uid: uid.into(),
        controller: true,
        block_owner_deletion: true,
    }
}

/// The owners that the claim is to have, where it has others. A claim with another controller
/// is owned by neither the set nor the pod.
pub fn owners(set: &Entry<StatefulSet>, member: &Member<'_>, claim: &Object) -> Option<Value> {
    let is_ours = |o: &&OwnerReference| {
        (o.kind == "StatefulSet" && o.name == set.object.name())
            || (o.kind == "Pod" && o.name == member.name)
    };
    let known = &claim.index.metadata.owner_references;
    let (ours, others): (Vec<_>, Vec<_>) = known.iter().partition(is_ours);
    let wanted = match deletes_when_scaled(set) && member.is_condemned {
        _ if others.iter().any(|owner| owner.controller) => None,
        true => Some(owner("v1", "Pod", member.name, member.uid)),
        false => first_owner(set),
    };
    let is_right = ours.iter().map(|owner| &owner.uid).eq(wanted.iter().map(|owner| &owner.uid));
    if is_right && ours.iter().all(|owner| owner.controller) {
        return None;
    }
    Some(json!(others.into_iter().chain(&wanted).collect::<Vec<_>>()))
}

/// True if an earlier pod or set of the same name owns the claim, which is about to be deleted.
pub fn is_stale(claim: &Object, set: &Object, pod: &str, uid: Option<&str>) -> bool {
    let owners = &claim.index.metadata.owner_references;
    owners.iter().any(|o| {
        (o.kind == "Pod" && o.name == pod && Some(&*o.uid) != uid)
            || (o.kind == "StatefulSet" && o.name == set.name() && o.uid != set.uid())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{entry, object};

    #[track_caller]
    fn check(scaled: &str, deleted: &str, is_condemned: bool, owners_now: &[&str], expect: &str) {
        let set: Entry<StatefulSet> = entry(json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db", "uid": "s"},
            "spec": {"persistentVolumeClaimRetentionPolicy":
                {"whenScaled": scaled, "whenDeleted": deleted}}}));
        let known = |uid: &&str| match *uid {
            "s" | "demoted" => {
                json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "s", "controller": *uid == "s"})
            }
            "p" => {
                json!({"apiVersion": "v1", "kind": "Pod", "name": "db-1", "uid": "p", "controller": true})
            }
            other => {
                json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": other, "controller": other == "c"})
            }
        };
        let owners_now: Vec<Value> = owners_now.iter().map(known).collect();
        let claim = object(&json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "data-db-1", "ownerReferences": owners_now}}));
        let member = Member { name: "db-1", uid: "p", is_condemned };
        let said = match owners(&set, &member, &claim) {
            None => "as it is".to_owned(),
            Some(owners) => {
                let owners = owners.as_array().expect("a list").iter();
                let uids: Vec<&str> = owners.filter_map(|owner| owner["uid"].as_str()).collect();
                uids.join(" ")
            }
        };
        assert_eq!(said, expect);
    }

    #[test]
    fn claims_go_with_whom_the_policy_says() {
        check("Retain", "Retain", false, &[], "as it is");
        check("Retain", "Retain", true, &["s"], "");
        check("Retain", "Delete", false, &["x"], "x s");
        check("Retain", "Delete", true, &["s"], "as it is");
        check("Delete", "Retain", false, &[], "as it is");
        check("Delete", "Retain", true, &[], "p");
        check("Delete", "Delete", true, &["s"], "p");
        check("Delete", "Delete", false, &["p"], "s");
        check("Delete", "Delete", false, &["c"], "as it is");
    }

    #[test]
    fn a_reference_without_the_controller_flag_is_restored_or_removed() {
        check("Retain", "Delete", false, &["demoted"], "s");
        check("Retain", "Delete", false, &["demoted", "c"], "c");
    }

    #[test]
    fn a_claim_of_an_earlier_set_is_stale() {
        let set = |uid: &str| object(&json!({"metadata": {"name": "db", "uid": uid}}));
        let owners = [owner("apps/v1", "StatefulSet", "db", "old")];
        let claim = object(&json!({"metadata": {"ownerReferences": owners}}));
        assert!(is_stale(&claim, &set("new"), "db-0", None));
        assert!(!is_stale(&claim, &set("old"), "db-0", None));
    }
}
