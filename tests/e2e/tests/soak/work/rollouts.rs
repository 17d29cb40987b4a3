//! A node on a small disk keeps rolling out new images without help.

use std::fs::File;

use serde_json::{Value, json};
use skiff_e2e::eventually;
use skiff_e2e::images::{WEB_1, WEB_2};

use crate::images::app;
use crate::soak::DEADLINE;
use crate::soak::lab::Lab;
use crate::soak::objects::{self, DEPLOYMENTS, PODS};

/// Each image takes 1.5% of the disk with its unpacked layer. Without garbage collection, this
/// many fill it from `BALLAST_PERCENT` to beyond the eviction threshold.
const MIN_ROLLOUTS: usize = 14;
const BALLAST_PERCENT: u64 = 70;
const GC_THRESHOLD_PERCENT: u64 = 85;

pub fn run(lab: &Lab, size: usize) {
    let node = &lab.agent;
    let (used, total) = node.disk_usage();
    let ballast = File::create(node.path("data/ballast")).expect("a file");
    let bytes = (total * BALLAST_PERCENT / 100 - used).cast_signed();
    nix::fcntl::posix_fallocate(&ballast, 0, bytes).expect("fills the disk");
    drop(ballast);

    // The image of this pod is the oldest one that is not pinned.
    let steady = lab.new_name("steady");
    let steady_image = roll_out(lab, &steady);
    let before = container_ids(lab, &steady);
    let name = lab.new_name("rollout");
    let mut image = String::new();
    for _ in 0..MIN_ROLLOUTS.max(size / 10) {
        image = roll_out(lab, &name);
    }

    eventually("garbage collection to free the disk", DEADLINE, || {
        let percent = node.disk_usage().0 * 100 / total;
        if percent <= GC_THRESHOLD_PERCENT { Ok(()) } else { Err(format!("{percent}% are used")) }
    });
    assert_eq!(container_ids(lab, &steady), before);
    let images = node.image(&["list"]).expect("lists the images");
    for kept in [&steady_image, &image, WEB_1, WEB_2] {
        assert!(images.contains(&format!("{kept} ")), "{kept} is not in\n{images}");
    }
    assert_no_disk_events(lab);

    for name in [steady, name] {
        lab.api.delete(&format!("{DEPLOYMENTS}/{name}"));
        lab.api.wait_gone(&objects::of_app(PODS, &name));
    }
    std::fs::remove_file(node.path("data/ballast")).expect("removes the ballast");
    eventually("the images to be unused", DEADLINE, || {
        node.image(&["prune"])?;
        let images = node.image(&["list"])?;
        if images.contains("/app:") { Err(images) } else { Ok(()) }
    });
}

/// Creates or changes a Deployment, and returns its new image.
fn roll_out(lab: &Lab, name: &str) -> String {
    let image = app(lab.new_number() as usize);
    let mut spec = objects::pod_spec(Some(&lab.agent.name), "exec /serve");
    spec["containers"][0]["image"] = image.as_str().into();
    let path = format!("{DEPLOYMENTS}/{name}");
    lab.api.create(DEPLOYMENTS, &objects::workload(name, &spec));
    lab.api.patch(&path, &json!({"spec": {"template": {"spec": spec}}}));
    lab.api.wait(&path, "rolled out", |deployment| {
        let status = &deployment["status"];
        status["observedGeneration"] == deployment["metadata"]["generation"]
            && ["replicas", "updatedReplicas", "readyReplicas"].iter().all(|key| status[key] == 1)
    });
    image
}

fn container_ids(lab: &Lab, app: &str) -> Vec<Value> {
    let pods = eventually("the pods", DEADLINE, || lab.api.list(&objects::of_app(PODS, app)));
    pods.iter().map(|pod| pod["status"]["containerStatuses"][0]["containerID"].clone()).collect()
}

fn assert_no_disk_events(lab: &Lab) {
    for reason in ["Evicted", "EvictionThresholdMet", "FreeDiskSpaceFailed", "ImageGCFailed"] {
        let path = format!("/api/v1/events?fieldSelector=reason%3D{reason}");
        for event in eventually("the Events", DEADLINE, || lab.api.list(&path)) {
            assert_ne!(event["source"]["host"], lab.agent.name, "{event}");
        }
    }
}
