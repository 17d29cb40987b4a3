//! Volumes that live as long as their pods, and pods that write too much.

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

use super::{SOON, pod, running};

/// Two pods that will go for it. Looked at seldom, so they begin before the rest.
pub fn fill_the_disk(cluster: &Cluster) {
    let cache = r#"{name: cache, emptyDir: {sizeLimit: 1Mi}}"#;
    let mounted = "volumeMounts: [{name: cache, mountPath: /cache}]";
    let limited = r#"resources: {limits: {ephemeral-storage: 2Mi}}"#;
    cluster.apply(&(pod("fills-cache", mounted, cache) + &pod("fills-image", limited, "")));
    for (pod, file) in [("fills-cache", "/cache/file"), ("fills-image", "/file")] {
        running(cluster, pod);
        let of = format!("of={file}");
        cluster.skiff(&["exec", pod, "--", "dd", "if=/dev/zero", &of, "bs=1024", "count=4096"]);
    }
}

pub fn are_evicted(cluster: &Cluster) {
    let check = |pod: &str, why: &str| {
        cluster.wait_field(&["pod", pod], "{.status.reason}", "Evicted", SOON);
        cluster.wait_field(&["pod", pod], "{.status.phase}: {.status.message}", why, SOON);
        cluster.skiff(&["delete", "pod", pod]);
    };
    check("fills-cache", "Failed: Usage of EmptyDir volume \"cache\" exceeds the limit \"1Mi\". ");
    check(
        "fills-image",
        "Failed: Pod ephemeral local storage usage exceeds the total limit of containers 2Mi. ",
    );
}

pub fn an_ephemeral_volume_goes_with_its_pod(cluster: &Cluster) {
    let spec = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}";
    let volume = format!("{{name: scratch, ephemeral: {{volumeClaimTemplate: {{spec: {spec}}}}}}}");
    let mounted = "volumeMounts: [{name: scratch, mountPath: /scratch}]";
    cluster.apply(&pod("brief", mounted, &volume));
    running(cluster, "brief");
    cluster.skiff(&["exec", "brief", "--", "touch", "/scratch/file"]);
    let path = "jsonpath={.status.phase} {.metadata.ownerReferences[0].name}";
    assert_eq!(cluster.skiff(&["get", "pvc", "brief-scratch", "-o", path]), "Bound brief");
    cluster.skiff(&["delete", "pod", "brief"]);
    eventually("its claim and its volume are gone", SOON, || {
        let left = cluster.skiff(&["get", "pvc,pv", "-o", "name"]);
        if left.contains("brief") || left.contains("pvc-") { Err(left) } else { Ok(()) }
    });
}

pub fn an_image_is_a_volume(cluster: &Cluster) {
    let volume = r#"{name: files, image: {reference: "skiff.local/demo-web:2"}}"#;
    let mounted = "volumeMounts: [{name: files, mountPath: /files}, {name: files, mountPath: /one, subPath: serve}]";
    cluster.apply(&pod("with-image", mounted, volume));
    running(cluster, "with-image");
    let served = cluster.skiff(&["exec", "with-image", "--", "cat", "/files/serve"]);
    assert!(served.contains("serving version 2"), "{served}");
    assert_eq!(cluster.skiff(&["exec", "with-image", "--", "cat", "/one"]), served);
    let said = cluster.fails(&["exec", "with-image", "--", "touch", "/files/new"]);
    assert!(said.contains("Read-only file system"), "{said}");
    cluster.skiff(&["delete", "pod", "with-image"]);
}
