//! The exact queries and actions of each plan.

use std::sync::Arc;
use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_proto::csi::{ATTACHED_BY_DRIVER, CONTROLLED_DRIVERS, MADE_BY_DRIVER, RESIZE_PENDING};
use skiff_proto::grpc::csi::v1::{
    ControllerExpandVolumeResponse, ControllerPublishVolumeResponse,
    ControllerUnpublishVolumeRequest, CreateVolumeResponse, DeleteVolumeRequest, Volume,
};
use skiff_proto::model::VolumeAttachment;
use skiff_proto::storage::{BIND_COMPLETED, SELECTED_NODE};
use skiff_proto::{Quantity, Timestamp};

use super::*;
use crate::caches::csi::PROVISIONER;
use crate::csi::edit::{CONTROLLER_RESIZE_ERROR, MODIFY_ERROR, NODE_ID, NODE_RESIZE_ERROR};
use crate::csi::requests;
use crate::testing::{entry, pod};
use crate::volumes::{PRE_RESIZE_CAPACITY, SELECTOR};

const GIB: i64 = 1 << 30;

/// Sets the fields of `changes`, whose keys are dotted paths.
fn with(mut object: Value, changes: Value) -> Value {
    for (path, value) in changes.as_object().expect("a map") {
        *path.split('.').fold(&mut object, |parent, key| &mut parent[key]) = value.clone();
    }
    object
}

fn class(changes: Value) -> Option<Entry<StorageClass>> {
    let class = json!({"metadata": {"name": "fast"}, "volumeBindingMode": "Immediate"});
    Some(entry(with(class, changes)))
}

/// A volume of 1 GiB that is bound to the claim `shop/data`.
fn volume(changes: Value) -> Entry<PersistentVolume> {
    let volume = json!({"metadata": {"name": "pv"}, "spec": {
        "capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": "Delete",
        "claimRef": {"namespace": "shop", "name": "data", "uid": "u1"},
        "csi": {"driver": "d", "volumeHandle": "vol-1"}}});
    entry(with(volume, changes))
}

fn pending(changes: Value) -> Entry<PersistentVolumeClaim> {
    let claim = json!({
        "metadata": {"namespace": "shop", "name": "data", "uid": "u1", "annotations": {PROVISIONER: "d"}},
        "spec": {"resources": {"requests": {"storage": "2Gi"}}}});
    entry(with(claim, changes))
}

fn scheduled(node: &str) -> Entry<PersistentVolumeClaim> {
    pending(json!({"metadata.annotations": {PROVISIONER: "d", SELECTED_NODE: node}}))
}

fn bound(changes: Value) -> Entry<PersistentVolumeClaim> {
    let mut all = json!({"metadata.annotations": {BIND_COMPLETED: "yes"}, "spec.volumeName": "pv"});
    all.as_object_mut().expect("a map").extend(changes.as_object().cloned().expect("a map"));
    pending(all)
}

/// A claim whose expansion to `size` is at the step `status`.
fn resizing(size: &str, status: &str, condition: &str) -> Arc<PersistentVolumeClaim> {
    let status = json!({"capacity": {"storage": "1Gi"}, "allocatedResources": {"storage": size},
        "allocatedResourceStatuses": {"storage": status},
        "conditions": [{"type": condition, "status": "True"}]});
    bound(json!({"status": status})).value
}

fn attachment_of(changes: Value) -> Arc<VolumeAttachment> {
    let attachment = json!({"metadata": {"name": "a", "finalizers": [ATTACHED_BY_DRIVER],
        "annotations": {NODE_ID: "id-n2"}},
        "spec": {"attacher": "d", "nodeName": "n2", "source": {"persistentVolumeName": "pv"}}});
    entry(with(attachment, changes)).value
}

/// The driver `d` runs on the nodes `n1` and `n2`, each in its own zone.
fn cluster() -> Observed {
    let mut observed =
        Observed { class: class(json!({})), volume: Some(volume(json!({}))), ..Default::default() };
    for name in ["n1", "n2"] {
        observed.csi_nodes.push(entry(json!({
            "metadata": {"name": name, "annotations": {CONTROLLED_DRIVERS: "d"}},
            "spec": {"drivers": [{"name": "d", "nodeID": format!("id-{name}"), "topologyKeys": ["zone"]}]}})));
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let node =
            entry(json!({"metadata": {"name": name, "labels": {"zone": name}}, "status": status}));
        observed.nodes.insert(name.into(), node);
    }
    observed
}

fn responding(response: Response) -> Observed {
    Observed { responses: vec![response], ..cluster() }
}

fn error(code: i32) -> Response {
    Err(RpcError { code, message: "no".into() })
}

fn call(node: &str, call: Call) -> Plan {
    Err(Query::Call(
        node.into(),
        Box::new(DriverCall { driver: "d".into(), call, is_for_one_pod: false }),
    ))
}

fn called(plan: Plan) -> (String, Call) {
    let Err(Query::Call(node, call)) = plan else { panic!("no call: {plan:?}") };
    (node, call.call)
}

fn edit(edit: Edit) -> Plan {
    Ok(vec![Action::Edit(edit)])
}

/// No volume exists yet.
fn unprovisioned() -> Observed {
    Observed { volume: None, ..cluster() }
}

fn attempt(claim: &Entry<PersistentVolumeClaim>, observed: &Observed) -> Attempt {
    match create(claim, observed) {
        Err(Query::BeginAttempt(attempt)) => *attempt,
        other => panic!("no attempt: {other:?}"),
    }
}

fn created(volume: Volume) -> Response {
    Ok(DriverAnswer::Create(CreateVolumeResponse { volume: Some(volume) }))
}

fn retried(why: &str) -> Vec<Action> {
    vec![Action::ProvisioningFailed(why.into()), Action::Retry(why.into())]
}

fn ended(actions: Vec<Action>) -> Plan {
    Ok([Action::EndAttempt].into_iter().chain(actions).collect())
}

#[test]
fn provisions_in_the_selected_or_an_allowed_topology() {
    let check = |claim, allowed: Value, expected: &str| {
        let class = class(json!({"allowedTopologies": allowed}));
        let attempt = attempt(&claim, &Observed { class, ..unprovisioned() });
        let topology = attempt.request.accessibility_requirements.expect("a topology");
        assert_eq!(topology.requisite.len(), topology.preferred.len());
        let zones: Vec<_> = topology.preferred.iter().map(|one| &*one.segments["zone"]).collect();
        assert_eq!(format!("{} {}", attempt.node, zones.join(",")), expected);
    };
    let named = |name| pending(json!({"metadata.name": name}));
    check(scheduled("n2"), json!([]), "n2 n2,n1");
    check(named("db-0"), json!([]), "n2 n2,n1");
    check(named("db-1"), json!([]), "n1 n1,n2");
    let allowed = json!([{"matchLabelExpressions": [{"key": "zone", "values": ["n0", "n2"]}]}]);
    check(named("db-1"), allowed, "n2 n2,n0");
}

#[test]
fn an_attempt_ends_only_when_its_outcome_is_known() {
    let attempt = attempt(&scheduled("n2"), &unprovisioned());
    assert_eq!(resume(&attempt, &cluster()), call("n2", Call::Create(attempt.request.clone())));
    let plan = |response| resume(&attempt, &responding(response));
    let why = |code| {
        format!(
            "failed to provision volume with StorageClass \"fast\": rpc error: code = {code} desc = no"
        )
    };
    assert_eq!(plan(error(4)), Ok(retried(&why("DeadlineExceeded"))));
    assert_eq!(plan(error(13)), ended(retried(&why("Internal"))));
    let full = Action::ProvisioningFailed(why("ResourceExhausted"));
    assert_eq!(plan(error(8)), ended(vec![full, Action::Edit(Edit::ClearSelectedNode)]));
    let why =
        "the driver d does not support dynamic provisioning: create a PersistentVolume manually";
    assert_eq!(
        plan(Ok(DriverAnswer::Unsupported)),
        ended(vec![Action::ProvisioningFailed(why.into())])
    );

    let made = Volume { volume_id: "vol-1".into(), ..Default::default() };
    assert_eq!(
        plan(created(made.clone())),
        Ok(vec![
            Action::CreateVolume(Box::new(requests::complete(attempt.volume.clone(), made))),
            Action::EndAttempt,
            Action::Normal(
                "ProvisioningSucceeded",
                "Successfully provisioned volume pvc-u1".into()
            )
        ])
    );
}

#[test]
fn skips_claims_that_wait_or_belong_to_others() {
    let lazy = class(json!({"volumeBindingMode": "WaitForFirstConsumer"}));
    for (changes, observed) in [
        (json!({}), Observed { class: None, ..unprovisioned() }),
        (json!({}), Observed { class: lazy, ..unprovisioned() }),
        (json!({}), cluster()),
        (json!({"metadata.annotations": {PROVISIONER: "other"}}), unprovisioned()),
    ] {
        assert_eq!(create(&pending(changes), &observed), Ok(vec![]));
    }
}

#[test]
fn reports_why_it_does_not_provision() {
    let plan = |changes| create(&pending(changes), &unprovisioned());
    let failed = |why: &str| Action::ProvisioningFailed(why.into());
    assert_eq!(plan(json!({"spec.selector.matchLabels.a": "b"})), Ok(vec![failed(SELECTOR)]));
    let why = "the driver d is not registered on the selected node n3";
    let reschedule = Action::Edit(Edit::ClearSelectedNode);
    assert_eq!(create(&scheduled("n3"), &unprovisioned()), Ok(vec![failed(why), reschedule]));

    let from =
        |kind| plan(json!({"spec.dataSourceRef": {"apiGroup": "g", "kind": kind, "name": "s"}}));
    let why = "restoring a VolumeSnapshot needs the sidecars of the driver d";
    assert_eq!(from("VolumeSnapshot"), Ok(vec![failed(why)]));
    let message = "Assuming an external populator will provision the volume".into();
    assert_eq!(from("PersistentVolumeClaim"), Ok(vec![Action::Normal("Provisioning", message)]));
}

#[test]
fn clones_only_a_fitting_volume_that_names_the_source_claim() {
    let copy =
        pending(json!({"spec.dataSourceRef": {"kind": "PersistentVolumeClaim", "name": "old"}}));
    let from = |claim, changes| Observed {
        source: Some((bound(claim), volume(changes))),
        ..unprovisioned()
    };
    let (none, unbound) = (|| json!({}), "is not bound to a volume of d");
    for (observed, why) in [
        (unprovisioned(), unbound),
        (from(none(), json!({"spec.claimRef.uid": "u2"})), unbound),
        (from(none(), json!({"spec.csi.driver": "e"})), unbound),
        (
            from(json!({"spec.resources.requests.storage": "3Gi"}), none()),
            "is larger than this claim",
        ),
        (from(json!({"spec.volumeMode": "Block"}), none()), "has another volumeMode"),
    ] {
        assert_eq!(
            create(&copy, &observed),
            Ok(retried(&format!("the clone source shop/old {why}")))
        );
    }

    let attempt = attempt(&copy, &from(none(), none()));
    assert!(attempt.clones(&volume(none()).value));
    let mut observed =
        responding(created(Volume { volume_id: "empty".into(), ..Default::default() }));
    let request = DeleteVolumeRequest { volume_id: "empty".into(), ..Default::default() };
    assert_eq!(resume(&attempt, &observed), call(&attempt.node, Call::Delete(request)));
    observed.responses.push(Ok(DriverAnswer::Done));
    let why = "failed to provision volume with StorageClass \"fast\": \
               the driver created an empty volume instead of a clone";
    assert_eq!(resume(&attempt, &observed), ended(retried(why)));
}

#[test]
fn deletes_with_the_secret_of_the_class() {
    let class = class(json!({"parameters": {
        "csi.storage.k8s.io/provisioner-secret-name": "${pvc.name}-key",
        "csi.storage.k8s.io/provisioner-secret-namespace": "${pvc.namespace}"}}));
    let (pv, mut observed) = (volume(json!({})).value, Observed { class, ..cluster() });
    let secret = SecretReference { name: "data-key".into(), namespace: "shop".into() };
    assert_eq!(delete(&pv, &observed), Err(Query::Secret(secret)));
    let secrets = HashMap::from([("k".to_owned(), "v".to_owned())]);
    observed.secret = Some(Some(secrets.clone()));
    let request = DeleteVolumeRequest { volume_id: "vol-1".into(), secrets };
    assert_eq!(delete(&pv, &observed), call("n1", Call::Delete(request)));
    // The Secret is gone.
    observed.secret = Some(None);
    let request = DeleteVolumeRequest { volume_id: "vol-1".into(), ..Default::default() };
    assert_eq!(delete(&pv, &observed), call("n1", Call::Delete(request)));
}

#[test]
fn releases_a_volume_once_it_is_detached_and_deleted() {
    let (pv, released) = (volume(json!({})).value, edit(Edit::RemoveFinalizer(MADE_BY_DRIVER)));
    assert_eq!(delete(&pv, &Observed { is_attached: true, ..cluster() }), Ok(vec![]));
    assert_eq!(delete(&pv, &Observed::default()), Ok(vec![]));
    assert_eq!(delete(&pv, &responding(Ok(DriverAnswer::Done))), released);
    assert_eq!(delete(&pv, &responding(error(5))), released);
    let why = "rpc error: code = Internal desc = no";
    assert_eq!(
        delete(&pv, &responding(error(13))),
        Ok(vec![Action::Warning("VolumeFailedDelete", why.into()), Action::Retry(why.into())])
    );
    let cloned = delete(&pv, &Observed { is_being_cloned: true, ..cluster() });
    assert_eq!(cloned, Ok(vec![Action::Retry("a clone of the volume".into())]));
    let detached = volume(json!({"metadata.finalizers": [ATTACHED_BY_DRIVER]})).value;
    assert_eq!(delete(&detached, &cluster()), edit(Edit::RemoveFinalizer(ATTACHED_BY_DRIVER)));
    let retained = volume(json!({"spec.persistentVolumeReclaimPolicy": "Retain"}));
    assert_eq!(delete(&retained.value, &Observed::default()), released);
}

fn gib(count: i64) -> Quantity {
    Quantity::from_bytes(count * GIB)
}

fn first(plan: Plan) -> Action {
    plan.expect("actions").remove(0)
}

#[test]
fn expands_a_volume_in_the_controller() {
    let (new, started) = (bound(json!({})).value, || Action::Edit(Edit::ResizeStarted(gib(2))));
    assert_eq!(first(resize(&new, &cluster())), started());
    let of = |changes| resize(&new, &Observed { volume: Some(volume(changes)), ..cluster() });
    assert_eq!(first(of(json!({"spec.capacity.storage": "4Gi"}))), started());
    assert_eq!(of(json!({"spec.claimRef.uid": "u2"})), Ok(vec![]));

    let pvc = resizing("2Gi", "ControllerResizeInProgress", "Resizing");
    let response =
        ControllerExpandVolumeResponse { capacity_bytes: 3 * GIB, node_expansion_required: false };
    assert_eq!(
        resize(&pvc, &responding(Ok(DriverAnswer::Expand(response)))),
        Ok(vec![
            Action::EditVolume(Edit::VolumeResized(gib(3))),
            Action::Edit(Edit::Resized(gib(3))),
            Action::Normal("VolumeResizeSuccessful", "Resize volume succeeded".into())
        ])
    );
    let message = "Require file system resize of volume on node".into();
    assert_eq!(
        resize(&pvc, &responding(Ok(DriverAnswer::Unsupported))),
        Ok(vec![
            Action::EditVolume(Edit::VolumeResizePending { size: gib(2), before: gib(1) }),
            Action::Edit(Edit::ResizePending),
            Action::Normal("FileSystemResizeRequired", message),
        ])
    );
}

#[test]
fn a_new_claim_finishes_the_expansion_of_a_retained_volume() {
    let unfinished = || {
        let annotations = json!({PRE_RESIZE_CAPACITY: "1Gi"});
        Some(volume(json!({"spec.capacity.storage": "4Gi", "metadata.annotations": annotations})))
    };
    let pvc = resizing("2Gi", "ControllerResizeInProgress", "Resizing");
    let has_that_size = Ok(DriverAnswer::Expand(ControllerExpandVolumeResponse::default()));
    let observed = Observed { volume: unfinished(), ..responding(has_that_size) };
    let pending = Edit::VolumeResizePending { size: gib(4), before: gib(1) };
    assert_eq!(first(resize(&pvc, &observed)), Action::EditVolume(pending));

    let pvc = resizing("2Gi", "NodeResizePending", RESIZE_PENDING);
    let pods = vec![pod(json!({"metadata": {"name": "db"}, "spec": {"nodeName": "n1"}}))];
    let observed = Observed { volume: unfinished(), pods, ..responding(Ok(DriverAnswer::Done)) };
    assert_eq!(first(resize(&pvc, &observed)), Action::EditVolume(Edit::VolumeResizeFinished));
}

#[test]
fn a_smaller_request_replaces_an_expansion_only_after_a_final_error() {
    let pvc = resizing("9Gi", "ControllerResizeInProgress", "Resizing");
    let (node, Call::Expand(request)) = called(resize(&pvc, &cluster())) else { panic!("Expand") };
    assert_eq!((&*node, request.capacity_range.map(|r| r.required_bytes)), ("n1", Some(9 * GIB)));
    let why = |code| format!("resize volume \"pv\" failed: rpc error: code = {code} desc = no");
    let timeout = Action::Warning("VolumeResizeFailed", why("DeadlineExceeded"));
    assert_eq!(first(resize(&pvc, &responding(error(4)))), timeout);
    let (condition, status) = (CONTROLLER_RESIZE_ERROR, "ControllerResizeInfeasible");
    let failed = Edit::ResizeFailed { condition, status, message: why("OutOfRange") };
    assert_eq!(first(resize(&pvc, &responding(error(11)))), Action::Edit(failed));

    for pvc in [
        resizing("9Gi", status, condition),
        resizing("9Gi", "NodeResizeInfeasible", NODE_RESIZE_ERROR),
    ] {
        assert_eq!(first(resize(&pvc, &cluster())), Action::Edit(Edit::ResizeStarted(gib(2))));
    }
}

#[test]
fn expands_a_volume_on_every_node_that_has_a_pod() {
    let (pvc, mut observed) = (resizing("2Gi", "NodeResizePending", RESIZE_PENDING), cluster());
    assert_eq!(resize(&pvc, &observed), Ok(vec![]));
    for (node, phase) in [("n1", "Pending"), ("n2", "Running")] {
        observed.pods.push(pod(json!({"metadata": {"name": node}, "spec": {"nodeName": node},
            "status": {"phase": phase}})));
    }
    let older = bound(json!({"status.conditions": [{"type": RESIZE_PENDING, "status": "True"}]}));
    assert_eq!(resize(&older.value, &observed), Err(Query::Volume("pv".into())));
    for expected in ["n1", "n2"] {
        let (node, Call::ExpandOnNode(request)) = called(resize(&pvc, &observed)) else {
            panic!("ExpandOnNode")
        };
        assert_eq!(
            (&*node, request.capacity_range.map(|r| r.required_bytes)),
            (expected, Some(2 * GIB))
        );
        observed.responses.push(Ok(DriverAnswer::Unsupported));
    }
    let wait = Action::Retry("a node to mount the volume for writing".into());
    assert_eq!(resize(&pvc, &observed), Ok(vec![wait]));
    observed.responses[1] = Ok(DriverAnswer::Done);
    let message = "MountVolume.NodeExpandVolume succeeded for volume \"pv\" n2".into();
    let event = Action::Normal("FileSystemResizeSuccessful", message);
    assert_eq!(resize(&pvc, &observed), Ok(vec![Action::Edit(Edit::Resized(gib(2))), event]));
    observed.responses[0] = error(3);
    let failed = first(resize(&pvc, &observed));
    assert!(matches!(
        failed,
        Action::Edit(Edit::ResizeFailed { status: "NodeResizeInfeasible", .. })
    ));
}

#[test]
fn applies_a_volume_attributes_class() {
    let claim = |target: &str, status: &str, condition: &str| {
        bound(json!({"spec.volumeAttributesClassName": "gold",
            "status.modifyVolumeStatus": {"targetVolumeAttributesClassName": target, "status": status},
            "status.conditions": [{"type": condition, "status": "True"}]}))
        .value
    };
    let parameters = [("iops".to_owned(), "9".to_owned())];
    let gold =
        VolumeAttributesClass { driver_name: "d".into(), parameters: parameters.clone().into() };
    let with =
        |responses| Observed { attributes_class: Some(Some(gold.clone())), responses, ..cluster() };
    let marked = |status, error: Option<&str>| {
        Action::Edit(Edit::Modifying {
            target: "gold".into(),
            status,
            error: error.map(Into::into),
        })
    };
    let (failed, running) =
        (claim("tin", "Infeasible", MODIFY_ERROR), claim("gold", "InProgress", ""));
    let missing = Observed { attributes_class: Some(None), ..cluster() };
    let why = "VolumeAttributesClass \"gold\" does not exist";
    assert_eq!(first(modify(&failed, &missing)), marked("Pending", Some(why)));
    let foreign = Observed { attributes_class: Some(Some(Default::default())), ..cluster() };
    let why = "VolumeAttributesClass \"gold\" is not for the driver d";
    assert_eq!(first(modify(&failed, &foreign)), marked("Infeasible", Some(why)));
    assert_eq!(first(modify(&failed, &with(vec![]))), marked("InProgress", None));
    let unknown = claim("tin", "InProgress", "");
    assert_eq!(modify(&unknown, &cluster()), Err(Query::AttributesClass("tin".into())));

    let (_, Call::Modify(request)) = called(modify(&running, &with(vec![]))) else {
        panic!("Modify")
    };
    assert_eq!(request.mutable_parameters, parameters.into());
    let why = "rpc error: code = InvalidArgument desc = no";
    assert_eq!(first(modify(&running, &with(vec![error(3)]))), marked("Infeasible", Some(why)));
    let done = modify(&running, &with(vec![Ok(DriverAnswer::Done)])).expect("actions");
    let (of_volume, of_claim) =
        (Edit::VolumeModified("gold".into()), Edit::Modified("gold".into()));
    assert_eq!(done[..2], [Action::EditVolume(of_volume), Action::Edit(of_claim)]);
}

#[test]
fn attaches_after_recording_what_detaching_needs() {
    let plan = |changes, observed| attachment(&attachment_of(changes), &observed);
    let annotated = edit(Edit::Annotate(NODE_ID, "id-n2".into()));
    assert_eq!(plan(json!({"metadata.annotations": {}}), cluster()), annotated);
    let add = || Edit::AddFinalizer(ATTACHED_BY_DRIVER);
    let added = Ok(vec![Action::EditVolume(add()), Action::Edit(add())]);
    assert_eq!(plan(json!({"metadata.finalizers": []}), cluster()), added);
    let (node, Call::Publish(request)) = called(plan(json!({}), cluster())) else {
        panic!("Publish")
    };
    assert_eq!((&*node, &*request.node_id, &*request.volume_id), ("n1", "id-n2", "vol-1"));
    let context = HashMap::from([("device".to_owned(), "/dev/sdb".to_owned())]);
    let response = ControllerPublishVolumeResponse { publish_context: context.clone() };
    let observed = responding(Ok(DriverAnswer::Publish(response)));
    assert_eq!(plan(json!({}), observed), edit(Edit::Attached(context)));
    assert_eq!(plan(json!({"status.attached": true}), cluster()), Ok(vec![]));
}

#[test]
fn writes_an_attach_error_once() {
    let why = "rpc error: code = FailedPrecondition desc = CSINode n3 does not contain driver d";
    let error = RpcError { code: 9, message: "CSINode n3 does not contain driver d".into() };
    let report = Action::Edit(Edit::Failed("attachError", error));
    let new = attachment_of(json!({"spec.nodeName": "n3"}));
    assert_eq!(attachment(&new, &cluster()), Ok(vec![report, Action::Retry(why.into())]));
    let known = attachment_of(json!({"spec.nodeName": "n3", "status.attachError.message": why}));
    assert_eq!(attachment(&known, &cluster()), Ok(vec![Action::Retry(why.into())]));
}

#[test]
fn detaches_only_after_the_node_has_unmounted() {
    let deleted = attachment_of(json!({"metadata.deletionTimestamp": "2024-01-01T00:00:00Z"}));
    let plan = |is_mounted, response: Option<Response>| {
        let mut observed =
            Observed { is_mounted, responses: Vec::from_iter(response), ..cluster() };
        // The node's CSINode is gone.
        observed.csi_nodes.pop();
        attachment(&deleted, &observed)
    };
    let csi = volume(json!({})).value.spec.csi.clone().expect("a CSI volume");
    assert_eq!(plan(None, None), Err(Query::Mounted("n2".into(), Box::new(csi))));
    let wait = Action::Retry("node n2 to unmount the volume".into());
    assert_eq!(plan(Some(true), None), Ok(vec![wait]));
    let (volume_id, node_id) = ("vol-1".into(), "id-n2".into());
    let request = ControllerUnpublishVolumeRequest { volume_id, node_id, secrets: HashMap::new() };
    assert_eq!(plan(Some(false), None), call("n1", Call::Unpublish(request)));

    let released = edit(Edit::RemoveFinalizer(ATTACHED_BY_DRIVER));
    assert_eq!(plan(Some(false), Some(Ok(DriverAnswer::Done))), released);
    assert_eq!(attachment(&deleted, &Observed { volume: None, ..cluster() }), released);
    let why = "rpc error: code = NotFound desc = no";
    let report = Action::Edit(Edit::Failed("detachError", error(5).expect_err("an error")));
    assert_eq!(plan(Some(false), Some(error(5))), Ok(vec![report, Action::Retry(why.into())]));
}

#[test]
fn a_finished_resize_clears_its_markers() {
    let mut claim = json!({"status": {"allocatedResourceStatuses": {"storage": "NodeResizePending"},
        "conditions": [{"type": RESIZE_PENDING}, {"type": "Resizing"}, {"type": "Other"}]}});
    let now = Timestamp::seconds(SystemTime::UNIX_EPOCH);
    Edit::Resized(Quantity::from_bytes(GIB)).apply(&mut claim, now);
    let status = json!({"capacity": {"storage": "1Gi"}, "conditions": [{"type": "Other"}]});
    assert_eq!(claim["status"], status);
}

#[test]
fn repeating_an_error_changes_nothing() {
    let (condition, status) = (NODE_RESIZE_ERROR, "NodeResizeInfeasible");
    let failed = Edit::ResizeFailed { condition, status, message: "no".into() };
    let mut claim = json!({"status": {}});
    failed.apply(&mut claim, Timestamp::seconds(SystemTime::UNIX_EPOCH));
    let before = claim.clone();
    failed.apply(&mut claim, Timestamp::seconds(SystemTime::now()));
    assert_eq!((&claim, &claim["status"]["conditions"][0]["type"]), (&before, &json!(condition)));
}
