//! What a pod's manifest and image mean inside its container.
//!
//! Most scenarios run on the host. `vm` runs all of them with cgroup v2, swap and AppArmor.

mod node;

use std::fs;
use std::process::Command;
use std::time::Instant;

use serde_json::json;
use skiff_test_support::rerun;

use self::node::{Node, is_cgroup_v2};
use crate::fakes::eventually;
use crate::support;

/// The label of a container without a profile. It keeps the one that Debian 13 gives to runc.
const UNCONFINED: &str = "runc (unconfined)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn image_settings_and_default_sysctls_apply() {
    image_and_sysctls(&Node::start().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_level_resources_and_qos_weights_reach_the_cgroups() {
    resources(&Node::start().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_runs_in_a_user_namespace() {
    user_namespace(&Node::start().await).await;
}

/// The scenarios share one virtual machine, because it is slow to boot.
#[test]
#[ignore = "needs the test machine: run ./dev test --all"]
fn vm() {
    if !rerun::is_child() {
        // `memory_hog` fills this much.
        return rerun::assert_passes(&mut rerun::in_machine(&["--memory=1024"]));
    }
    let swaps = fs::read_to_string("/proc/swaps").expect("the list of swap devices");
    assert!(
        is_cgroup_v2() && swaps.lines().count() > 1 && skiff_kubelet::host::apparmor::is_enabled()
    );
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        step("ctr", crate::runtime_shims::check_with_ctr(&crate::support::Host::start().await))
            .await;
        let node = step("start the node", Node::start()).await;
        step("image settings and sysctls", image_and_sysctls(&node)).await;
        step("resources", resources(&node)).await;
        step("user namespace", user_namespace(&node)).await;
        step("cgroup v2", cgroup_v2(&node)).await;
        step("AppArmor", apparmor(&node)).await;
        step("memory hog", memory_hog(&node)).await;
    });
}

/// Prints progress, so that the console shows where a machine that timed out had got to.
async fn step<T>(name: &str, work: impl Future<Output = T>) -> T {
    let start = Instant::now();
    let result = work.await;
    eprintln!("{name}: passed in {:.0?}", start.elapsed());
    result
}

async fn image_and_sysctls(node: &Node) {
    node.create(
        "image",
        json!({"volumes": [{"name": "data", "emptyDir": {}}]}),
        json!({"securityContext": {"readOnlyRootFilesystem": true},
               "volumeMounts": [{"name": "data", "mountPath": "/data"}]}),
    );
    let script = "id -u; id -g; cat /cache/link; echo written > /cache/seed; cat /cache/seed; \
                  touch /x; grep -c ' /data/[dl]' /proc/mounts; \
                  httpd -p 80 -h /cache > /dev/null 2>&1 && wget -qO- http://127.0.0.1/seed; \
                  cat /proc/sys/net/ipv4/ping_group_range; wc -c < /proc/interrupts";
    assert_eq!(
        node.shell("image", script).await,
        "1000 2000 seeded written touch: /x: Read-only file system 0 written 0 2147483647 0"
    );
    let volumes = node.host.dir.join("data/runtime/volumes");
    let count = || fs::read_dir(&volumes).expect("a directory").count();
    assert_eq!(count(), 1);
    node.delete("image").await;
    eventually(|| count() == 0).await;
}

async fn resources(node: &Node) {
    let amounts = json!({"cpu": "500m", "memory": "64Mi"});
    node.create("whole", json!({"resources": {"requests": amounts, "limits": amounts}}), json!({}));
    node.create("none", json!({}), json!({}));
    node.wait_for("none", "running").await;
    let (inside, limit, weight, weights) = match is_cgroup_v2() {
        true => ("memory.max", "memory.max", "cpu.weight", ["20", "1"]),
        false => {
            ("memory/memory.limit_in_bytes", "memory.limit_in_bytes", "cpu.shares", ["512", "2"])
        }
    };
    assert_eq!(node.shell("whole", &format!("cat /sys/fs/cgroup/{inside}")).await, "67108864");
    assert_eq!(node.pod("whole")["status"]["qosClass"], "Guaranteed");
    let read = |controller: &str, group: &str, file: &str| {
        let text = fs::read_to_string(node.cgroup(controller, group).join(file));
        text.unwrap_or_default().trim().to_owned()
    };
    let group = format!("pod{}", node.uid("whole"));
    assert_eq!(read("memory", &group, limit), "67108864");
    eventually(|| [&group, "besteffort"].map(|qos| read("cpu", qos, weight)) == weights).await;
    let resize = |memory: &str| {
        let amounts = json!({"cpu": "500m", "memory": memory});
        let resources = json!({"requests": amounts, "limits": amounts});
        node.edit("whole", |pod| pod["spec"]["resources"] = resources.clone());
    };
    let status = || node.pod("whole")["status"].clone();
    resize("10Ki");
    node.wait_until("whole", || status().to_string().contains("below current usage")).await;
    assert_eq!(status()["resources"]["limits"]["memory"], "64Mi");
    resize("32Mi");
    node.wait_until("whole", || status()["resources"]["limits"]["memory"] == "32Mi").await;
    assert_eq!(node.shell("whole", &format!("cat /sys/fs/cgroup/{inside}")).await, "33554432");
    eventually(|| read("memory", &group, limit) == "33554432").await;
    assert!(status()["containerStatuses"][0]["user"]["linux"]["uid"].is_number());
    tokio::join!(node.delete("whole"), node.delete("none"));
}

async fn user_namespace(node: &Node) {
    let data = node.host.dir.join("host-data");
    fs::create_dir(&data).expect("a directory");
    fs::write(data.join("old"), "kept\n").expect("a file");
    let mount = |path: &str, read_only: bool| json!({"name": "data", "mountPath": path, "readOnly": read_only});
    node.create(
        "users",
        json!({"hostUsers": false, "volumes": [{"name": "data", "hostPath": {"path": data}}]}),
        json!({"command": ["sh", "-c", "echo log > /dev/stdout && exec sleep 3000"],
               "securityContext": {"runAsUser": 0, "procMount": "Unmasked"},
               "resources": {"limits": {"memory": "64Mi"}},
               "volumeMounts": [mount("/data", false), mount("/ro", true)]}),
    );
    let script = "cat /proc/self/uid_map; busybox stat -c %u /bin/busybox /cache/seed /data/old; \
                  touch /bin/new /data/new /ro/new; grep -c ' /proc/' /proc/mounts; \
                  cat /proc/sys/net/ipv4/ip_unprivileged_port_start";
    assert_eq!(
        node.shell("users", script).await,
        "0 1073741824 65536 0 1000 0 touch: /ro/new: Read-only file system 0 0"
    );
    let limit = if is_cgroup_v2() { "memory.max" } else { "memory/memory.limit_in_bytes" };
    assert_eq!(node.shell("users", &format!("cat /sys/fs/cgroup/{limit}")).await, "67108864");
    let created = fs::metadata(data.join("new")).expect("the pod created it");
    assert_eq!(std::os::unix::fs::MetadataExt::uid(&created), 0);
    eventually(|| support::mounts_under(&node.host.dir.join("run/staging")).is_empty()).await;
    node.delete("users").await;
    assert_eq!(fs::read_to_string(data.join("old")).expect("the volume is intact"), "kept\n");
    eventually(|| support::mounts_under(&node.host.dir).is_empty()).await;
}

async fn cgroup_v2(node: &Node) {
    node.create("unlimited", json!({}), json!({}));
    let script =
        "cd /sys/fs/cgroup; cat /proc/self/cgroup memory.max memory.swap.max memory.oom.group";
    assert_eq!(node.shell("unlimited", script).await, "0::/ max 0 1");

    node.create("privileged", json!({}), json!({"securityContext": {"privileged": true}}));
    let seen = node.shell("privileged", "cat /proc/self/attr/current /proc/self/cgroup").await;
    let expected = format!("{UNCONFINED} 0::/{}/kubepods/besteffort/", node.host.name);
    assert!(seen.starts_with(&expected), "{seen}");
    let mounts = fs::read_to_string("/proc/mounts").expect("the mount table");
    assert!(mounts.contains("nsdelegate"), "the host's cgroup options changed: {mounts}");

    // With swap the child would fit, and without the group kill the shell would keep running.
    let script = "dd if=/dev/zero of=/dev/null bs=64M count=1; sleep 3000";
    let hog = json!({"command": ["sh", "-c", script], "resources": {"limits": {"memory": "32Mi"}}});
    node.create("hog", json!({}), hog);
    assert_eq!(
        node.wait_for("hog", "terminated").await["state"]["terminated"]["reason"],
        "OOMKilled"
    );

    // Under emulation, runc needs many seconds to start a process with this limit.
    node.create("slow", json!({}), json!({"resources": {"limits": {"cpu": "250m"}}}));
    node.wait_for("slow", "running").await;
}

/// Fills the machine's memory, with the default threshold and nothing reserved.
async fn memory_hog(node: &Node) {
    let oom_kills = || {
        let stats = fs::read_to_string("/proc/vmstat").expect("the kernel's counters");
        stats.lines().find(|line| line.starts_with("oom_kill ")).expect("a counter").to_owned()
    };
    let before = oom_kills();
    // Each dd keeps its buffer, because nothing reads the pipe.
    let grow =
        "for i in $(seq 80); do dd if=/dev/zero bs=16M count=1 | sleep 999 & sleep 0.5; done; wait";
    node.create("grows", json!({}), json!({"command": ["sh", "-c", grow]}));
    node.wait_until("grows", || node.pod("grows")["status"]["phase"] == "Failed").await;
    assert_eq!(node.pod("grows")["status"]["reason"], "Evicted");
    assert_eq!(oom_kills(), before);
    assert_eq!(node.shell("unlimited", "echo alive").await, "alive");
}

async fn apparmor(node: &Node) {
    let rules = node.host.dir.join("profile");
    let text =
        "profile no-seed flags=(attach_disconnected) { file, signal, deny /cache/seed r, }\n";
    fs::write(&rules, text).expect("a file");
    let loaded =
        Command::new("apparmor_parser").args(["--replace", "--skip-cache"]).arg(rules).status();
    assert!(loaded.expect("the parser runs").success());

    let admin = json!({"runAsUser": 0, "capabilities": {"add": ["SYS_ADMIN"]}});
    node.create("default", json!({}), json!({"securityContext": admin}));
    let with = |profile| json!({"securityContext": {"appArmorProfile": profile}});
    let local = |name: &str| with(json!({"type": "Localhost", "localhostProfile": name}));
    node.create("local", local("no-seed"), json!({}));
    node.create("unconfined", local("no-seed"), with(json!({"type": "Unconfined"})));
    node.create("missing", local("missing"), json!({}));

    let script = "cat /proc/self/attr/current; cat /cache/seed 2> /dev/null; \
                  mount -t tmpfs none /tmp 2> /dev/null || echo cannot mount";
    assert_eq!(node.shell("default", script).await, "skiff-default (enforce) seeded cannot mount");
    assert_eq!(node.shell("local", script).await, "no-seed (enforce) cannot mount");
    assert_eq!(node.shell("unconfined", script).await, format!("{UNCONFINED} seeded cannot mount"));
    let status = || node.pod("missing")["status"].to_string();
    node.wait_until("missing", || status().contains("apparmor profile not found missing")).await;
}
