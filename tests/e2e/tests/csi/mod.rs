//! Volumes of a CSI driver, with real pods: made, mounted, grown and removed; whoever is killed half way
//! goes on; and the driver finds no fault with the cluster.

mod driver;

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use driver::Driver;
use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);
const NAME: &str = "folders.test";

const CLASS: &str = r#"apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: folders}
provisioner: folders.test
allowVolumeExpansion: true
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: folders.test}
spec: {podInfoOnMount: true, fsGroupPolicy: File, volumeLifecycleModes: [Persistent, Ephemeral]}
---
"#;

#[test]
fn a_driver_without_sidecars_serves_pods() {
    let mut cluster = Cluster::with_images("csi");
    let registry = cluster.path("data/kubelet/plugins_registry");
    let driver = Driver::start(NAME, &registry, &cluster.path("disks"));
    cluster.apply(CLASS);
    a_node_tells_of_its_driver(&cluster);
    a_claim_is_served(&cluster, &driver);
    a_pod_waits_for_a_volume_that_is_being_detached(&cluster, &driver);
    a_disk_is_a_device(&cluster, &driver);
    a_pending_pod_gets_its_volume_expanded(&cluster, &driver);
    fs_group_applies_beside_another_pod(&cluster, &driver);
    a_timeout_leaks_no_volume(&mut cluster, &driver);
    a_volume_is_for_one_pod(&cluster, &driver);
    whoever_is_killed_goes_on(&mut cluster, &driver);
    a_deleted_pod_waits_for_its_unmount(&cluster, &driver, &registry);
    a_registered_driver_has_sidecars(&cluster, &registry);
    assert_eq!(driver.state.faults(), Vec::<String>::new());
    let driver = a_driver_that_was_away_takes_its_volumes_back(&cluster, driver, &registry);
    drop(driver);
    cluster.wait_field(&["csinode", "node-1"], "{.spec.drivers}", "[]", SOON);
}

/// A test of its own, because it is idle for a minute.
#[test]
fn a_driver_is_called_periodically_if_it_asks_for_that() {
    let cluster = Cluster::with_images("csi-periodic");
    let registry = cluster.path("data/kubelet/plugins_registry");
    let driver = Driver::start(NAME, &registry, &cluster.path("disks"));
    let tokens = "tokenRequests: [{audience: vault}], serviceAccountTokenInSecrets: true, podInfo";
    cluster.apply(&CLASS.replace("podInfo", tokens));
    cluster.apply(&pod("inline", MOUNTED, "csi: {driver: folders.test}"));
    running(&cluster, "inline");
    assert!(
        driver.state.only_volume().secrets.contains("csi.storage.k8s.io/serviceAccount.tokens")
    );

    // As when a driver is upgraded under running pods.
    let spec = r#"{"spec": {"requiresRepublish": true, "nodeAllocatableUpdatePeriodSeconds": 10}}"#;
    cluster.skiff(&["patch", "csidriver", NAME, "-p", spec]);
    for count in [7, 8] {
        driver.state.max_volumes.store(count, Relaxed);
        let limit = "{.spec.drivers[0].allocatable.count}";
        cluster.wait_field(&["csinode", "node-1"], limit, &count.to_string(), SOON);
    }
    eventually("the volume is published again", SOON, || {
        (driver.state.calls("NodePublishVolume") > 1).then_some(()).ok_or_else(String::new)
    });
    cluster.skiff(&["delete", "pod", "inline"]);
    assert_eq!(driver.state.faults(), Vec::<String>::new());
}

fn a_node_tells_of_its_driver(cluster: &Cluster) {
    let path = "{.spec.drivers[*].name} {.spec.drivers[*].nodeID}";
    cluster.wait_field(&["csinode", "node-1"], path, "folders.test the-machine", SOON);
    let label = r"{.metadata.labels.topology\.folders\.test/machine}";
    cluster.wait_field(&["node", "node-1"], label, "the-machine", SOON);
}

fn claim(name: &str, more: &str) -> String {
    format!(
        r#"apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec:
  accessModes: [ReadWriteOnce]
  storageClassName: folders
  resources: {{requests: {{storage: 1Mi}}}}
  {more}
---
"#
    )
}

fn pod(name: &str, mounts: &str, volume: &str) -> String {
    format!(
        r#"apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {{fsGroup: 1234}}
  containers:
  - {{name: c, image: "skiff.local/demo-web:1", {mounts}}}
  volumes: [{{name: v, {volume}}}]
---
"#
    )
}

const RESIZE: &str = "{.status.capacity.storage},{.status.allocatedResources.storage},\
                      {.status.conditions[*].type},{.status.allocatedResourceStatuses.storage}";
const MOUNTED: &str = "volumeMounts: [{name: v, mountPath: /data}]";

fn uses(claim: &str) -> String {
    format!("persistentVolumeClaim: {{claimName: {claim}}}")
}

fn running(cluster: &Cluster, pod: &str) {
    cluster.wait_field(&["pod", pod], "{.status.phase}", "Running", SOON);
}

fn sh(cluster: &Cluster, pod: &str, script: &str) -> String {
    cluster.skiff(&["exec", pod, "--", "sh", "-c", script]).trim().to_owned()
}

fn nothing_is_left(cluster: &Cluster, driver: &Driver) {
    eventually("the driver has no volume, the cluster none of its objects", SOON, || {
        let left = cluster.skiff(&["get", "pvc,pv,volumeattachments", "-o", "name"]);
        let volumes = driver.state.volumes().clone();
        match volumes.is_empty() && left.is_empty() {
            true => Ok(()),
            false => Err(format!("{volumes:?} {left}")),
        }
    });
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("reads");
    let folder = cluster.path("data/kubelet/plugins").display().to_string();
    assert!(!mounts.contains(&folder), "something is still mounted in {folder}");
    let staged = folder + "/kubernetes.io/csi/folders.test";
    // The files are the driver's record, which a restarted kubelet may just be replacing.
    let entries = std::fs::read_dir(staged).expect("the driver's directory").flatten();
    let left = Vec::from_iter(entries.map(|entry| entry.path()).filter(|path| path.is_dir()));
    assert!(left.is_empty(), "volumes are still staged: {left:?}");
}

/// The whole life of a volume: two pods, one after the other, with the same data.
fn a_claim_is_served(cluster: &Cluster, driver: &Driver) {
    cluster.apply(&(claim("data", "") + &pod("first", MOUNTED, &uses("data"))));
    running(cluster, "first");
    assert_eq!(sh(cluster, "first", "echo kept > /data/file; stat -c %g /data/file"), "1234");
    let uid = cluster.skiff(&["get", "pod/first", "-o=jsonpath={.metadata.uid}"]);
    let volume = cluster.skiff(&["get", "pvc/data", "-o=jsonpath={.spec.volumeName}"]);
    cluster.apply(&pod(
        "backup",
        MOUNTED,
        "hostPath: {path: /var/lib/kubelet/pods, type: Directory}",
    ));
    running(cluster, "backup");
    let read = format!("cat /data/{uid}/volumes/kubernetes.io~csi/{volume}/mount/file");
    assert_eq!(sh(cluster, "backup", &read), "kept");
    cluster.skiff(&["delete", "pod/backup", "--wait=false"]);
    let attached = "{.items[*].status.attached}";
    cluster.wait_field(&["volumeattachments"], attached, "true", SOON);
    ask_for(cluster, "data", "3Mi");
    cluster.wait_field(&["pvc", "data"], "{.status.capacity.storage}", "3Mi", SOON);
    assert_eq!(driver.state.calls("NodeExpandVolume"), 1);
    let page = "/api/v1/nodes/node-1/proxy/metrics/volumes";
    let told = cluster.skiff(&["get", "--raw", page]);
    let line = r#"kubelet_volume_stats_available_bytes{namespace="default",persistentvolumeclaim="data"} 600"#;
    assert!(told.lines().any(|known| known == line), "as the driver says: {told}");
    a_volume_is_copied(cluster);
    a_forged_claim_is_not_copied(cluster);
    cluster.skiff(&["delete", "pod", "first"]);
    a_file_system_grows_with_the_next_pod(cluster);
    let read_only = "persistentVolumeClaim: {claimName: data, readOnly: true}";
    cluster.apply(&pod("second", MOUNTED, read_only));
    running(cluster, "second");
    assert_eq!(sh(cluster, "second", "cat /data/file"), "kept");
    let said = cluster.fails(&["exec", "second", "--", "touch", "/data/new"]);
    assert!(said.contains("Read-only file system"), "{said}");
    cluster.skiff(&["delete", "pod/second", "pvc/data"]);
    nothing_is_left(cluster, driver);
}

fn ask_for(cluster: &Cluster, claim: &str, size: &str) {
    let more = format!(r#"{{"spec": {{"resources": {{"requests": {{"storage": "{size}"}}}}}}}}"#);
    cluster.skiff(&["patch", "pvc", claim, "-p", &more]);
}

/// Offline expansion of the claim `data`, which has 3Mi and no pod.
fn a_file_system_grows_with_the_next_pod(cluster: &Cluster) {
    ask_for(cluster, "data", "5Mi");
    cluster.wait_field(
        &["pv"],
        "{.items[?(@.spec.claimRef.name==\"data\")].spec.capacity.storage}",
        "5Mi",
        SOON,
    );
    cluster.wait_field(
        &["pvc", "data"],
        RESIZE,
        "3Mi,5Mi,Resizing FileSystemResizePending,NodeResizePending",
        SOON,
    );
    cluster.apply(&pod("next", MOUNTED, &uses("data")));
    cluster.wait_field(&["pvc", "data"], RESIZE, "5Mi,5Mi,,", SOON);
    cluster.skiff(&["delete", "pod", "next"]);
}

/// Its init container waits for the space. The first request is too large, and is lowered.
fn a_pending_pod_gets_its_volume_expanded(cluster: &Cluster, driver: &Driver) {
    let wait = "[sh, -c, 'until test -e /data/expanded; do sleep 1; done']";
    let init = format!(
        "  initContainers: [{{name: i, image: 'skiff.local/demo-web:1', command: {wait}, {MOUNTED}}}]\n  containers:"
    );
    let waiting = pod("db", MOUNTED, &uses("data")).replace("  containers:", &init);
    cluster.apply(&(claim("data", "") + &waiting));
    cluster.wait_field(&["pod", "db"], "{.status.initContainerStatuses[0].started}", "true", SOON);
    ask_for(cluster, "data", "2Ti");
    let failed = "1Mi,2Ti,Resizing ControllerResizeError,ControllerResizeInfeasible";
    cluster.wait_field(&["pvc", "data"], RESIZE, failed, SOON);
    ask_for(cluster, "data", "2Mi");
    cluster.wait_field(&["pvc", "data"], RESIZE, "2Mi,2Mi,,", SOON);
    running(cluster, "db");
    cluster.skiff(&["delete", "pod/db", "pvc/data"]);
    nothing_is_left(cluster, driver);
}

/// As in a rolling update that adds `fsGroup`.
fn fs_group_applies_beside_another_pod(cluster: &Cluster, driver: &Driver) {
    for class in ["folders", "skiff-local"] {
        let old = pod("old", MOUNTED, &uses(class)).replace("fsGroup: 1234", "");
        cluster.apply(
            &(claim(class, "").replace("ClassName: folders", &format!("ClassName: {class}"))
                + &old),
        );
        running(cluster, "old");
        sh(cluster, "old", "umask 077; echo rows > /data/db");
        cluster.apply(&pod("new", MOUNTED, &uses(class)));
        running(cluster, "new");
        assert_eq!(sh(cluster, "new", "stat -c '%g %a' /data/db"), "1234 660", "{class}");
        cluster.skiff(&["delete", "pod/old", "pod/new", &format!("pvc/{class}")]);
    }
    nothing_is_left(cluster, driver);
}

/// The claim is deleted while the outcome of `CreateVolume` is unknown.
fn a_timeout_leaks_no_volume(cluster: &mut Cluster, driver: &Driver) {
    for (name, crashes) in [("slow", false), ("forgotten", true)] {
        driver.state.times_out.store(true, Relaxed);
        cluster.apply(&(claim(name, "") + &pod(name, MOUNTED, &uses(name))));
        cluster.wait_described(&["pvc", name], "the storage system is slow");
        cluster.skiff(&["delete", "pod,pvc", name]);
        if crashes {
            cluster.kill_server();
            cluster.start_server();
            cluster.wait_ready();
        }
        driver.state.times_out.store(false, Relaxed);
        nothing_is_left(cluster, driver);
        let records = ["get", "cm", "-n=kube-system", "-l=skiff.dev/creating-volume", "-o=name"];
        assert_eq!(cluster.skiff(&records), "");
    }
}

/// Otherwise the claim's volume could be deleted while it is mounted.
fn a_deleted_pod_waits_for_its_unmount(cluster: &Cluster, driver: &Driver, registry: &Path) {
    let (socket, hidden) = (registry.join(format!("{NAME}.sock")), cluster.path("hidden.sock"));
    let pods = ["kept", "forced"];
    cluster
        .apply(&(claim("data", "") + &pods.map(|name| pod(name, MOUNTED, &uses("data"))).concat()));
    pods.iter().for_each(|name| running(cluster, name));
    std::fs::rename(&socket, &hidden).expect("a socket");
    cluster.wait_field(&["csinode", "node-1"], "{.spec.drivers}", "[]", SOON);
    cluster.skiff(&["delete", "pod/kept", "pod/forced", "pvc/data", "--wait=false"]);
    for name in pods {
        cluster.wait_described(&["pod", name], "not deleted until its volumes are unmounted");
    }
    cluster.skiff(&["delete", "pod/forced", "--force", "--grace-period=0"]);
    cluster.wait_field(&["pvc", "data"], "{.status.phase}", "Bound", SOON);
    std::fs::rename(&hidden, &socket).expect("a socket");
    nothing_is_left(cluster, driver);
}

/// The attachment of the first pod still says "attached" when the second pod comes.
fn a_pod_waits_for_a_volume_that_is_being_detached(cluster: &Cluster, driver: &Driver) {
    cluster.apply(&(claim("data", "") + &pod("first", MOUNTED, &uses("data"))));
    running(cluster, "first");
    let in_use = cluster.skiff(&["get", "node/node-1", "-o=jsonpath={.status.volumesInUse}"]);
    assert!(in_use.contains("kubernetes.io/csi/folders.test^pvc-"), "{in_use}");
    driver.state.hold("ControllerUnpublishVolume");
    cluster.skiff(&["delete", "pod", "first"]);
    called(driver, "ControllerUnpublishVolume");
    cluster.apply(&pod("second", MOUNTED, &uses("data")));
    cluster.fails(&["wait", "pod/second", "--for=condition=Ready", "--timeout=2s"]);
    assert_eq!(driver.state.calls("NodeStageVolume"), 0);
    driver.state.release();
    running(cluster, "second");
    cluster.skiff(&["delete", "pod/second", "pvc/data"]);
    nothing_is_left(cluster, driver);
}

fn called(driver: &Driver, call: &str) {
    eventually(call, SOON, || match driver.state.calls(call) {
        0 => Err("nobody has called".to_owned()),
        _ => Ok(()),
    });
}

fn a_volume_is_copied(cluster: &Cluster) {
    let source = "dataSource: {kind: PersistentVolumeClaim, name: data}";
    cluster.apply(
        &(claim("copy", source).replace("1Mi", "3Mi") + &pod("copy", MOUNTED, &uses("copy"))),
    );
    running(cluster, "copy");
    assert_eq!(sh(cluster, "copy", "cat /data/file"), "kept");
    cluster.skiff(&["delete", "pod/copy", "pvc/copy"]);
}

fn a_forged_claim_is_not_copied(cluster: &Cluster) {
    let volume = cluster.skiff(&["get", "pvc", "data", "-o", "jsonpath={.spec.volumeName}"]);
    let bound = r#"{name: forged, annotations: {pv.kubernetes.io/bind-completed: "yes"}}"#;
    let forged = claim("forged", &format!("volumeName: {volume}")).replace("{name: forged}", bound);
    let source = "dataSource: {kind: PersistentVolumeClaim, name: forged}";
    cluster.apply(&forged);
    cluster.wait_field(&["pvc", "forged"], "{.status.phase}", "Lost", SOON);
    cluster.apply(&(claim("stolen", source) + &pod("stolen", MOUNTED, &uses("stolen"))));
    cluster.wait_described(&["pvc", "stolen"], "the clone source default/forged");
    cluster.skiff(&["delete", "pod/stolen", "pvc/stolen", "pvc/forged"]);
}

fn a_disk_is_a_device(cluster: &Cluster, driver: &Driver) {
    let devices = "volumeDevices: [{name: v, devicePath: /dev/disk}]";
    for name in ["silver", "gold"] {
        cluster.apply(&format!(
            "{{apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {{name: {name}}}, \
              driverName: {NAME}, parameters: {{tier: {name}}}}}"
        ));
    }
    let raw = claim("raw", "volumeMode: Block\n  volumeAttributesClassName: silver");
    cluster.apply(&(raw + &pod("raw", devices, &uses("raw"))));
    running(cluster, "raw");
    assert_eq!(driver.state.only_volume().attributes["tier"], "silver");
    cluster.skiff(&[
        "patch",
        "pvc/raw",
        "-p",
        r#"{"spec": {"volumeAttributesClassName": "gold"}}"#,
    ]);
    cluster.wait_field(&["pvc", "raw"], "{.status.currentVolumeAttributesClassName}", "gold", SOON);
    assert_eq!(driver.state.only_volume().attributes["tier"], "gold");
    let script = "echo raw | dd of=/dev/disk 2>/dev/null; dd if=/dev/disk bs=3 count=1 2>/dev/null";
    assert_eq!(sh(cluster, "raw", script), "raw");
    ask_for(cluster, "raw", "2Mi");
    cluster.wait_field(&["pvc", "raw"], "{.status.capacity.storage}", "2Mi", SOON);
    cluster.skiff(&["delete", "pod/raw", "pvc/raw"]);
    nothing_is_left(cluster, driver);
}

/// Of the pod itself, and by a claim that is made for it.
fn a_volume_is_for_one_pod(cluster: &Cluster, driver: &Driver) {
    cluster.apply(&pod("inline", MOUNTED, "csi: {driver: folders.test}"));
    let spec = "{accessModes: [ReadWriteOnce], storageClassName: folders, resources: {requests: {storage: 1Mi}}}";
    let own = format!("ephemeral: {{volumeClaimTemplate: {{spec: {spec}}}}}");
    cluster.apply(&pod("generic", MOUNTED, &own));
    running(cluster, "inline");
    assert_eq!(sh(cluster, "inline", "cat /data/pod"), "inline");
    running(cluster, "generic");
    cluster.skiff(&["delete", "pod", "inline", "generic"]);
    nothing_is_left(cluster, driver);
}

/// In each phase the driver does its work, and the server dies before it hears of it.
fn whoever_is_killed_goes_on(cluster: &mut Cluster, driver: &Driver) {
    let killed_in = |cluster: &mut Cluster, call: &str, act: &dyn Fn(&Cluster)| {
        driver.state.hold(call);
        act(cluster);
        called(driver, call);
        cluster.kill_server();
        driver.state.release();
        cluster.start_server();
        cluster.wait_ready();
    };
    let calls = ["CreateVolume", "ControllerPublishVolume", "NodeStageVolume", "NodePublishVolume"];
    for call in calls {
        let objects = claim("data", "") + &pod("killed", MOUNTED, &uses("data"));
        killed_in(cluster, call, &|cluster| drop(cluster.apply(&objects)));
        running(cluster, "killed");
        sh(cluster, "killed", "touch /data/file");
        cluster.skiff(&["delete", "pod/killed", "pvc/data"]);
        nothing_is_left(cluster, driver);
    }
    let calls =
        ["NodeUnpublishVolume", "NodeUnstageVolume", "ControllerUnpublishVolume", "DeleteVolume"];
    for call in calls {
        cluster.apply(&(claim("data", "") + &pod("killed", MOUNTED, &uses("data"))));
        running(cluster, "killed");
        killed_in(cluster, call, &|cluster| {
            drop(cluster.skiff(&["delete", "pod/killed", "pvc/data", "--wait=false"]));
        });
        nothing_is_left(cluster, driver);
    }
}

/// The pod ends without it; the volume is taken down as soon as it is there again.
fn a_driver_that_was_away_takes_its_volumes_back(
    cluster: &Cluster,
    driver: Driver,
    registry: &Path,
) -> Driver {
    cluster.apply(&(claim("data", "") + &pod("left", MOUNTED, &uses("data"))));
    running(cluster, "left");
    drop(driver);
    cluster.wait_field(&["csinode", "node-1"], "{.spec.drivers}", "[]", SOON);
    cluster.skiff(&["delete", "pod/left", "pvc/data", "--wait=false"]);
    eventually("the kubelet tells what is left", SOON, || {
        let log = cluster.log();
        if log.contains("failed to remove an orphan") { Ok(()) } else { Err(log) }
    });
    let driver = Driver::start(NAME, registry, &cluster.path("disks"));
    nothing_is_left(cluster, &driver);
    driver
}

/// Its controller service is for its own programs, which are not there: the claim waits for them. What is
/// to be done on the node is done.
fn a_registered_driver_has_sidecars(cluster: &Cluster, registry: &Path) {
    let driver = Driver::start_registered("sidecars.test", registry, &cluster.path("sidecars"));
    cluster.apply(
        &CLASS
            .replace("folders", "sidecars")
            .replace("podInfoOnMount", "attachRequired: false, podInfoOnMount"),
    );
    let names = "{.spec.drivers[*].name}";
    cluster.wait_field(&["csinode", "node-1"], names, "folders.test sidecars.test", SOON);
    let objects = claim("data", "") + &pod("waits", MOUNTED, &uses("data"));
    cluster.apply(&objects.replace("folders", "sidecars"));
    let asked = r"{.metadata.annotations.volume\.kubernetes\.io/storage-provisioner}";
    cluster.wait_field(&["pvc", "data"], asked, "sidecars.test", SOON);
    cluster.apply(&pod("inline", MOUNTED, "csi: {driver: sidecars.test}"));
    running(cluster, "inline");
    assert_eq!(driver.state.calls("CreateVolume"), 0);
    cluster.skiff(&["delete", "pod/inline", "pod/waits", "pvc/data"]);
    assert_eq!(driver.state.faults(), Vec::<String>::new());
}
