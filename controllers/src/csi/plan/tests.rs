//! The exact queries and actions of each plan.

use std::sync::Arc;
use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_proto::Timestamp;
use skiff_proto::csi::{ATTACHED_BY_DRIVER, CONTROLLED_DRIVERS, MADE_BY_DRIVER, RESIZE_PENDING};
use skiff_proto::grpc::csi::v1::{
    ControllerExpandVolumeResponse, ControllerPublishVolumeResponse,
    ControllerUnpublishVolumeRequest, CreateVolumeResponse, DeleteVolumeRequest, Volume,
};
use skiff_proto::model::VolumeAttachment;
use skiff_proto::storage::{BIND_COMPLETED, SELECTED_NODE};

use super::*;
use crate::caches::csi::PROVISIONER;
use crate::csi::requests;
use crate::testing::{entry, pod};
use crate::volumes::SELECTOR;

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

fn bound(conditions: Value) -> Entry<PersistentVolumeClaim> {
    pending(json!({"metadata.annotations": {BIND_COMPLETED: "yes"}, "spec.volumeName": "pv",
        "status": {"phase": "Bound", "conditions": conditions}}))
}

fn attachment_of(changes: Value) -> Arc<VolumeAttachment> {
    let attachment = json!({"metadata": {"name": "a", "finalizers": [ATTACHED_BY_DRIVER]},
        "spec": {"attacher": "d", "nodeName": "n2", "source": {"persistentVolumeName": "pv"}}});
    entry(with(attachment, changes)).value
}

/// The driver `d` runs on the nodes `n1` and `n2`.
fn cluster() -> Observed {
    let mut observed =
        Observed { class: class(json!({})), volume: Some(volume(json!({}))), ..Default::default() };
    for name in ["n1", "n2"] {
        observed.csi_nodes.push(entry(json!({
            "metadata": {"name": name, "annotations": {CONTROLLED_DRIVERS: "d"}},
            "spec": {"drivers": [{"name": "d", "nodeID": format!("id-{name}")}]}})));
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let node = entry(json!({"metadata": {"name": name}, "status": status}));
        observed.nodes.insert(name.into(), node);
    }
    observed
}

fn responding(response: Response) -> Observed {
    Observed { response: Some(response), ..cluster() }
}

fn error(code: i32) -> Response {
    Err(RpcError { code, message: "no".into() })
}

fn call(node: &str, call: Call) -> Plan {
    Err(Query::Call(node.into(), Box::new(DriverCall { driver: "d".into(), call })))
}

fn called(plan: Plan) -> (String, Call) {
    let Err(Query::Call(node, call)) = plan else { panic!("no call: {plan:?}") };
    (node, call.call)
}

fn edit(edit: Edit) -> Plan {
    Ok(vec![Action::Edit(edit)])
}

#[test]
fn provisions_on_the_selected_node_or_else_on_the_first() {
    let class = class(json!({})).expect("a class").value;
    for (pvc, node) in [(pending(json!({})), "n1"), (scheduled("n2"), "n2")] {
        let request = requests::create(&pvc.value, &class, None, None, HashMap::new());
        assert_eq!(claim(&pvc, &cluster()), call(node, Call::Create(request)));

        let created = Volume { volume_id: "vol-1".into(), ..Default::default() };
        let response = CreateVolumeResponse { volume: Some(created.clone()) };
        let about = skiff_client::event::reference(&pvc.object);
        let volume = requests::volume(&pvc.value, about, &class, "d", created);
        let message = "Successfully provisioned volume pvc-u1".into();
        assert_eq!(
            claim(&pvc, &responding(Ok(DriverAnswer::Create(response)))),
            Ok(vec![
                Action::CreateVolume(Box::new(volume)),
                Action::Normal("ProvisioningSucceeded", message)
            ])
        );
    }
}

#[test]
fn skips_claims_that_wait_or_belong_to_others() {
    let lazy = class(json!({"volumeBindingMode": "WaitForFirstConsumer"}));
    for (changes, observed) in [
        (json!({}), Observed { class: None, ..cluster() }),
        (json!({}), Observed { class: lazy, ..cluster() }),
        (json!({"metadata.annotations": {PROVISIONER: "other"}}), cluster()),
        (json!({"spec.dataSourceRef": {"kind": "VolumeSnapshot", "name": "s"}}), cluster()),
    ] {
        assert_eq!(claim(&pending(changes), &observed), Ok(vec![]));
    }
}

#[test]
fn reports_why_provisioning_failed() {
    let failed = |why: &str| Action::ProvisioningFailed(why.into());
    let reschedule = || Action::Edit(Edit::ClearSelectedNode);
    let selecting = pending(json!({"spec.selector.matchLabels.a": "b"}));
    assert_eq!(claim(&selecting, &cluster()), Ok(vec![failed(SELECTOR)]));
    let why = "the driver d is not registered on the selected node n3";
    assert_eq!(claim(&scheduled("n3"), &cluster()), Ok(vec![failed(why), reschedule()]));

    let why = "failed to provision volume with StorageClass \"fast\": \
               rpc error: code = ResourceExhausted desc = no";
    let (full, anywhere) = (responding(error(8)), pending(json!({})));
    assert_eq!(claim(&scheduled("n2"), &full), Ok(vec![failed(why), reschedule()]));
    assert_eq!(claim(&anywhere, &full), Ok(vec![failed(why), Action::Retry(why.into())]));
    let why =
        "the driver d does not support dynamic provisioning: create a PersistentVolume manually";
    assert_eq!(claim(&anywhere, &responding(Ok(DriverAnswer::Unsupported))), Ok(vec![failed(why)]));
}

#[test]
fn clones_only_a_volume_that_names_the_source_claim() {
    let source = json!({"kind": "PersistentVolumeClaim", "name": "old"});
    let copy = pending(json!({"spec.dataSourceRef": source}));
    let from =
        |changes| Observed { source: Some((bound(json!([])), volume(changes))), ..cluster() };
    let class = class(json!({})).expect("a class").value;
    let request = requests::create(&copy.value, &class, None, Some("vol-1".into()), HashMap::new());
    assert_eq!(claim(&copy, &from(json!({}))), call("n1", Call::Create(request)));

    let why = "the clone source shop/old to be bound to a volume of d";
    for observed in
        [cluster(), from(json!({"spec.claimRef.uid": "u2"})), from(json!({"spec.csi.driver": "e"}))]
    {
        let event = Action::ProvisioningFailed(format!("waiting for {why}"));
        assert_eq!(claim(&copy, &observed), Ok(vec![event, Action::Retry(why.into())]));
    }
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
    observed.secret = Some(secrets.clone());
    let request = DeleteVolumeRequest { volume_id: "vol-1".into(), secrets };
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
    let retained = volume(json!({"spec.persistentVolumeReclaimPolicy": "Retain"}));
    assert_eq!(delete(&retained.value, &Observed::default()), released);
}

#[test]
fn expands_a_volume_in_the_controller() {
    let (pvc, size) = (bound(json!([])), |gib| Quantity::from_bytes(gib * GIB));
    let (node, Call::Expand(request)) = called(claim(&pvc, &cluster())) else { panic!("Expand") };
    assert_eq!((&*node, request.capacity_range.map(|r| r.required_bytes)), ("n1", Some(2 * GIB)));

    let response =
        ControllerExpandVolumeResponse { capacity_bytes: 3 * GIB, node_expansion_required: false };
    let message = "ExpandVolume succeeded for volume shop/data".into();
    assert_eq!(
        claim(&pvc, &responding(Ok(DriverAnswer::Expand(response)))),
        Ok(vec![
            Action::ResizeVolume(size(3)),
            Action::Edit(Edit::Resized(size(3))),
            Action::Normal("VolumeResizeSuccessful", message)
        ])
    );
    let message = "Require file system resize of volume on node".into();
    assert_eq!(
        claim(&pvc, &responding(Ok(DriverAnswer::Unsupported))),
        Ok(vec![
            Action::Edit(Edit::ResizePending),
            Action::Normal("FileSystemResizeRequired", message),
            Action::ResizeVolume(size(2))
        ])
    );
    let why = "resize volume \"pv\" failed: rpc error: code = Unknown desc = no";
    assert_eq!(
        claim(&pvc, &responding(error(99))),
        Ok(vec![Action::Warning("VolumeResizeFailed", why.into()), Action::Retry(why.into())])
    );

    let of = |changes| claim(&pvc, &Observed { volume: Some(volume(changes)), ..cluster() });
    assert_eq!(of(json!({"spec.capacity.storage": "4Gi"})), edit(Edit::Resized(size(4))));
    assert_eq!(of(json!({"spec.claimRef.uid": "u2"})), Ok(vec![]));
}

#[test]
fn expands_a_file_system_to_the_live_size_where_a_pod_runs() {
    let pvc = bound(json!([{"type": RESIZE_PENDING, "status": "True"}]));
    let mut observed = cluster();
    assert_eq!(claim(&pvc, &observed), Ok(vec![]));
    observed.pods.push(pod(json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n2"},
        "status": {"phase": "Running"}})));
    assert_eq!(claim(&pvc, &observed), Err(Query::Volume("pv".into())));
    let live = volume(json!({"spec.capacity.storage": "2Gi"}));
    observed.live_volume = Some(PersistentVolume::clone(&live.value));
    let (node, Call::ExpandOnNode(request)) = called(claim(&pvc, &observed)) else {
        panic!("ExpandOnNode")
    };
    assert_eq!((&*node, request.capacity_range.map(|r| r.required_bytes)), ("n2", Some(2 * GIB)));
    observed.response = Some(Ok(DriverAnswer::Done));
    let message = "MountVolume.NodeExpandVolume succeeded for volume \"pv\" n2".into();
    assert_eq!(
        claim(&pvc, &observed),
        Ok(vec![
            Action::Edit(Edit::Resized(Quantity::from_bytes(2 * GIB))),
            Action::Normal("FileSystemResizeSuccessful", message)
        ])
    );
}

#[test]
fn attaches_after_adding_the_finalizer() {
    let plan = |changes, observed| attachment(&attachment_of(changes), &observed);
    let added = edit(Edit::AddFinalizer(ATTACHED_BY_DRIVER));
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
    let report = Action::Edit(Edit::Failed { field: "attachError", message: why.into() });
    let new = attachment_of(json!({"spec.nodeName": "n3"}));
    assert_eq!(attachment(&new, &cluster()), Ok(vec![report, Action::Retry(why.into())]));
    let known = attachment_of(json!({"spec.nodeName": "n3", "status.attachError.message": why}));
    assert_eq!(attachment(&known, &cluster()), Ok(vec![Action::Retry(why.into())]));
}

#[test]
fn detaches_only_after_the_node_has_unmounted() {
    let deleted = attachment_of(json!({"metadata.deletionTimestamp": "2024-01-01T00:00:00Z"}));
    let plan = |is_mounted, response| {
        attachment(&deleted, &Observed { is_mounted, response, ..cluster() })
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
    assert_eq!(plan(Some(false), Some(error(5))), released);
    assert_eq!(attachment(&deleted, &Observed { volume: None, ..cluster() }), released);
    let why = "rpc error: code = Unavailable desc = no";
    let report = Action::Edit(Edit::Failed { field: "detachError", message: why.into() });
    assert_eq!(plan(Some(false), Some(error(14))), Ok(vec![report, Action::Retry(why.into())]));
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
