//! A node on a small disk keeps rolling out new images without help.

use std::path::PathBuf;
use std::process::Command;

use serde_json::json;
use skiff_e2e::cluster::Cluster;
use skiff_e2e::images::{WEB_1, WEB_2};

use super::{Registry, app, list, run_pod};

const DISK_SIZE: &str = "size=400m";

/// A tmpfs. Its parent directory is removed with it, because that fails while it is mounted.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(dir: PathBuf) -> Self {
        std::fs::create_dir(&dir).expect("a directory");
        let mut command = Command::new("mount");
        let status = command.args(["-t", "tmpfs", "-o", DISK_SIZE, "none"]).arg(&dir).status();
        assert!(status.expect("mount starts").success());
        Self(dir)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
        let _ = self.0.parent().map(std::fs::remove_dir_all);
    }
}

#[test]
#[ignore = "long: run ./dev test --all"]
fn a_small_disk_survives_40_rollouts() {
    roll_out(40, 240);
}

mod release_check {
    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn a_small_disk_survives_200_rollouts() {
        super::roll_out(200, 0);
    }
}

/// Each image takes 6 MiB with its unpacked layer, so together they take more than the free space.
fn roll_out(count: usize, used_mebibytes: usize) {
    // The disk fills faster than images reach the default minimum age.
    let flags = ["--minimum-image-ttl-duration", "0s", "--eviction-hard", "nodefs.available<10%"];
    let mut disk = None;
    let cluster = Cluster::start_in("image-soak", &flags, |dir| {
        disk = Some(SmallDisk::mount(dir.join("data")));
        std::fs::write(dir.join("data/ballast"), vec![0; used_mebibytes << 20]).expect("a file");
    });
    let _registry = Registry::start(&cluster);
    cluster.import_images();
    // Its image is the oldest one that is not pinned.
    run_pod(&cluster, "steady", &app(0), json!({}));
    let identity = "jsonpath={.status.phase} {.status.containerStatuses[0].containerID}";
    let before = cluster.skiff(&["get", "pod", "steady", "-o", identity]);

    for number in 1..=count {
        let containers = json!([{"name": "c", "image": app(number)}]);
        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "app"},
            "spec": {"selector": {"matchLabels": {"app": "soak"}}, "template": {
                "metadata": {"labels": {"app": "soak"}},
                "spec": {"terminationGracePeriodSeconds": 0, "containers": containers},
            }},
        });
        cluster.apply(&deployment.to_string());
        cluster.skiff(&["rollout", "status", "deployment/app", "--timeout=120s"]);
    }

    assert_eq!(cluster.skiff(&["get", "pod", "steady", "-o", identity]), before);
    let reasons = cluster.skiff(&["get", "events", "-A", "-o", "jsonpath={.items[*].reason}"]);
    for reason in ["Evicted", "Failed", "FreeDiskSpaceFailed", "ImageGCFailed"] {
        assert!(!reasons.split(' ').any(|found| found == reason), "an Event {reason}");
    }
    let images = list(&cluster);
    assert!(images.len() < count / 2, "{images:?}");
    let in_use = [0, count].map(|number| format!("{} no yes", app(number)));
    for row in in_use.into_iter().chain([WEB_1, WEB_2].map(|name| format!("{name} yes no"))) {
        assert!(images.contains(&row), "{row} is not in {images:?}");
    }
    drop(cluster);
    drop(disk);
}
