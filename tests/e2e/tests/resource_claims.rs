//! Dynamic resource allocation with a real server and containerd, and what `why` says about it.

use std::path::PathBuf;

use serde_json::json;
use skiff_e2e::cluster::Cluster;
use skiff_e2e::{TIMEOUT, eventually};
use skiff_proto::grpc::dra::health::Health;
use skiff_test_support::dra_driver::{CDI_KIND, Driver};

pub const CLASS: &str = "apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: widget}
spec: {selectors: [{cel: {expression: \"device.driver == 'dra.skiff.test'\"}}]}
";

pub const SLICE: &str = "apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: pool}
spec:
  driver: dra.skiff.test
  nodeName: node-1
  pool: {name: pool, generation: 1, resourceSliceCount: 1}
  devices: [{name: a, attributes: {size: {int: 1}}}]
";

/// A claim for one device of at least this size.
pub fn claim(name: &str, size: u32) -> String {
    format!(
        "apiVersion: resource.k8s.io/v1
kind: ResourceClaim
metadata: {{name: {name}}}
spec:
  devices:
    requests:
    - name: first
      exactly:
        deviceClassName: widget
        selectors: [{{cel: {{expression: \"device.attributes['dra.skiff.test'].size >= {size}\"}}}}]
"
    )
}

/// A pod that uses the claim of its own name.
pub fn pod(name: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  terminationGracePeriodSeconds: 1
  resourceClaims: [{{name: gpu, resourceClaimName: {name}}}]
  containers:
  - {{name: c, image: 'skiff.local/demo-web:1', resources: {{claims: [{{name: gpu, request: first}}]}}}}
"
    )
}

/// The CDI spec of one claim's device, in the machine's directory.
struct CdiSpec(PathBuf);

impl CdiSpec {
    fn write(claim: &str) -> Self {
        let edits = json!({"env": ["WIDGET=a"], "deviceNodes": [{"path": "/dev/widget", "hostPath": "/dev/zero"}]});
        let device = json!({"name": format!("{claim}-a"), "containerEdits": edits});
        let spec = json!({"cdiVersion": "0.6.0", "kind": CDI_KIND, "devices": [device]});
        let file = Self(PathBuf::from(format!("/var/run/cdi/skiff-test-{claim}.json")));
        std::fs::create_dir_all("/var/run/cdi").expect("the directory");
        std::fs::write(&file.0, spec.to_string()).expect("writes");
        file
    }
}

impl Drop for CdiSpec {
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).ok();
    }
}

fn wait_why(cluster: &Cluster, pod: &str, expected: &str) {
    eventually(expected, TIMEOUT, || {
        let output =
            String::from_utf8_lossy(&cluster.try_skiff(&["why", "pod", pod]).stdout).into_owned();
        if output.contains(expected) { Ok(()) } else { Err(output) }
    });
}

#[test]
fn a_pod_gets_its_device_and_why_names_each_obstacle_before() {
    let cluster = Cluster::with_images("claims");
    let name = &format!("web-{}", std::process::id());
    cluster.apply(&pod(name));
    wait_why(&cluster, name, &format!("ResourceClaim {name} does not exist"));
    cluster.apply(&claim(name, 1));
    wait_why(&cluster, name, "DeviceClass widget does not exist");
    cluster.apply(CLASS);
    wait_why(&cluster, name, "has no driver for its request first");
    cluster.apply(SLICE);
    wait_why(&cluster, name, "DRA driver dra.skiff.test is not registered");

    let _spec = CdiSpec::write(name);
    let driver = Driver::start(&cluster.path("data/kubelet"), "dra.sock");
    cluster.wait_field(&["pod", name], "{.status.phase}", "Running", TIMEOUT);
    let script = "head -c 1 /dev/widget > /dev/null && echo $WIDGET";
    assert_eq!(cluster.skiff(&["exec", name, "--", "sh", "-c", script]), "a\n");
    driver.report("a", Health::Unhealthy, "too hot");
    let message = "{.status.containerStatuses[0].allocatedResourcesStatus[0].resources[0].message}";
    cluster.wait_field(&["pod", name], message, "too hot", TIMEOUT);
    wait_why(&cluster, name, "has the unhealthy device");
    driver.report("a", Health::Healthy, "");
    cluster.apply(&SLICE.replace("name: a,", "name: z,").replace("int: 1", "int: 0"));
    wait_why(
        &cluster,
        name,
        "has the device pool/a, which the driver dra.skiff.test no longer publishes",
    );
    cluster.skiff(&["delete", "resourceslice", "pool"]);
    wait_why(&cluster, name, "no longer publishes the pool");
    cluster.apply(SLICE);
    let socket = cluster.path("data/kubelet/pod-resources/kubelet.sock");
    let script = format!(
        "head -c5 /dev/zero | curl -s --noproxy '*' --http2-prior-knowledge --data-binary @- \
         --unix-socket {socket:?} http://localhost/v1.PodResourcesLister/List"
    );
    let listed = cluster.host.run("sh", &["-c", &script]).stdout;
    assert!(
        String::from_utf8_lossy(&listed).contains(&format!("{CDI_KIND}={name}-a")),
        "{listed:?}"
    );

    for (other, size) in [("large", 2), ("next", 1)] {
        cluster.apply(&[claim(other, size), pod(other)].join("---\n"));
    }
    wait_why(&cluster, "large", "matches no device for its request first");
    wait_why(
        &cluster,
        "next",
        &format!("Device pool/a is allocated to ResourceClaim default/{name}. Its pods: {name}."),
    );
    driver.fail_with("the device is stuck");
    cluster.skiff(&["delete", "pod", name, "--wait=false"]);
    wait_why(&cluster, name, "cannot be deleted until its devices are released");
    driver.fail_with("");
    cluster.wait_field(&["pod", "next"], "{.spec.nodeName}", "node-1", TIMEOUT);
    assert_eq!(driver.calls()[..2], [format!("Prepare {name}"), format!("Unprepare {name}")]);
}

#[test]
fn a_class_provides_an_extended_resource_that_a_quota_counts_once() {
    let cluster = Cluster::start("extended");
    let quota = "{apiVersion: v1, kind: ResourceQuota, metadata: {name: q}, spec: {hard: {requests.a.test/widget: 5}}}\n";
    cluster.apply(
        &[&CLASS.replace("spec: {", "spec: {extendedResourceName: a.test/widget, "), SLICE, quota]
            .join("---\n"),
    );
    let used = |count| {
        cluster.wait_field(
            &["quota", "q"],
            r"{.status.used.requests\.a\.test/widget}",
            count,
            TIMEOUT,
        )
    };
    used("0");
    cluster.apply("{apiVersion: v1, kind: Pod, metadata: {name: web}, spec: {containers: [{name: c, image: web, resources: {limits: {a.test/widget: 1}}}]}}");
    let bound =
        "{.spec.nodeName} {.status.extendedResourceClaimStatus.requestMappings[0].containerName}";
    cluster.wait_field(&["pod", "web"], bound, "node-1 c", TIMEOUT);
    cluster.apply(&claim("own", 1));
    used("2");
    cluster.skiff(&["delete", "pod", "web"]);
    used("1");
}
