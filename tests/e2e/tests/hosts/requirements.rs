//! Hosts that lack a requirement. The node, `skiff check`, `skiff why` and the installer name the
//! cause and its fix.

use std::os::unix::net::UnixDatagram;
use std::process::{Command, Output};

use skiff_e2e::cluster::{Cluster, binary, root};
use skiff_e2e::{TIMEOUT, eventually};
use skiff_test_support::rerun;

const NODE: &[&str] = &["node", "node-1"];
const READY: &str = r#"{.status.conditions[?(@.type=="Ready")].status}"#;
const READY_MESSAGE: &str = r#"{.status.conditions[?(@.type=="Ready")].message}"#;
const UNMET: &str = r#"{.status.conditions[?(@.type=="HostRequirementsNotMet")].message}"#;
const NO_MEMORY_CONTROLLER: &str = "--kernel-argument=cgroup_disable=memory";
const MEMORY_FIX: &str = "remove cgroup_disable=memory from /etc/default/grub";

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn shell(script: &str) {
    let output = Command::new("sh").args(["-ec", script]).output().expect("sh starts");
    assert!(output.status.success(), "{script}: {}", text(&output));
}

fn field(cluster: &Cluster, object: &[&str], path: &str) -> String {
    cluster.skiff(&[&["get"], object, &[&format!("--output=jsonpath={path}")]].concat())
}

#[track_caller]
fn assert_fails_with(output: &Output, expected: &str) {
    assert!(!output.status.success() && text(output).contains(expected), "{}", text(output));
}

/// Receives what the server sends to systemd.
struct ServiceManager(UnixDatagram);

impl ServiceManager {
    /// Starts the stopped server.
    fn start(cluster: &mut Cluster) -> Self {
        let path = cluster.path("notify");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        cluster.env.push(("NOTIFY_SOCKET".into(), path.display().to_string()));
        cluster.start_server();
        Self(socket)
    }

    /// Waits for the notification `last`, and returns the status before it.
    fn status_at(&self, last: &str) -> String {
        let mut status = String::new();
        loop {
            let mut buffer = [0; 8192];
            let length = self.0.recv(&mut buffer).expect("a notification");
            let message = String::from_utf8_lossy(&buffer[..length]);
            if message == last {
                return status;
            }
            if let Some(new) = message.strip_prefix("STATUS=") {
                status = new.to_owned();
            }
        }
    }
}

#[test]
fn a_noexec_mount_is_named_everywhere_and_its_fix_works() {
    if !rerun::is_child() {
        return rerun::assert_passes(&mut rerun::command(&["unshare", "--mount"]));
    }
    let mut cluster = Cluster::start("noexec");
    cluster.stop_server();
    let data = cluster.path("data").display().to_string();
    shell(&format!("mount --bind -o noexec {data}/runtime {data}/runtime"));
    let cause = format!("{data}/runtime is mounted with noexec");

    let manager = ServiceManager::start(&mut cluster);
    let status = manager.status_at("READY=1");
    assert!(status.contains(&cause), "{status}");
    cluster.wait_field(NODE, READY, "False", TIMEOUT);
    let message = field(&cluster, NODE, READY_MESSAGE);
    assert!(message.contains(&cause), "{message}");
    let log = cluster.log();
    let first_error = log.lines().find(|line| line.contains("ERROR"));
    assert!(first_error.is_some_and(|line| line.contains(&cause)), "{log}");
    assert_fails_with(&cluster.try_skiff(&["check", "--data-dir", &data]), &cause);
    assert_fails_with(&cluster.try_skiff(&["why", "node/node-1"]), &cause);
    assert_fails_with(&cluster.try_skiff(&["status"]), &cause);

    // The file system is the test host's, so only this mount may change.
    let fix = format!("mount -o remount,exec {data}/runtime");
    assert!(status.contains(&format!("`sudo {fix}`")), "{status}");
    shell(&fix.replace("remount", "remount,bind"));
    cluster.wait_field(NODE, READY, "True", TIMEOUT);
    cluster.wait_field(NODE, UNMET, "", TIMEOUT);
    manager.status_at("STATUS=");
    shell(&format!("umount --lazy {data}/runtime"));
}

#[test]
fn a_missing_br_netfilter_is_reported_by_a_node_that_stays_ready() {
    if !rerun::is_child() {
        return rerun::assert_passes(&mut rerun::command(&["unshare", "--mount"]));
    }
    let mut cluster = Cluster::start_with("no-br", &["--disable=network-policy"]);
    cluster.stop_server();
    let hide = ["-t", "tmpfs", "none", "/proc/sys/net/bridge"];
    assert!(cluster.host.run("mount", &hide).status.success());

    let status = ServiceManager::start(&mut cluster).status_at("READY=1");
    assert!(status.contains("sudo modprobe br_netfilter"), "{status}");
    cluster.wait_field(NODE, UNMET, &status, TIMEOUT);
    assert_eq!(field(&cluster, NODE, READY), "True");
    eventually("the Event", TIMEOUT, || {
        let events = cluster.skiff(&["get", "events", "--all-namespaces"]);
        if events.contains("HostRequirementsNotMet") { Ok(()) } else { Err(events) }
    });
}

/// Runs skiff after a script, with a hostname, mounts and a network of its own.
fn skiff_after(script: &str, arguments: &[&str]) -> Output {
    let script = format!(r#"ip link set lo up; {script}; exec "$@""#);
    let mut command = Command::new("unshare");
    command.args(["--uts", "--mount", "--net", "sh", "-ec", &script, "sh"]).arg(binary());
    command.args(arguments).env_remove("KUBECONFIG").output().expect("unshare starts")
}

#[test]
fn check_fails_on_a_host_where_the_server_would_not_start() {
    let dir = skiff_e2e::cluster::folder();
    let check = ["check", "--node-ip=127.0.0.1", "--data-dir", dir.path().to_str().expect("UTF-8")];
    let misnamed = skiff_after("echo lab_box >/proc/sys/kernel/hostname", &check);
    assert_fails_with(&misnamed, "The default is the hostname");
    let lan = "ip link add lan up type veth; ip address add 10.42.7.2/24 dev lan";
    assert_fails_with(&skiff_after(lan, &check), "missing  unused pod and Service CIDRs");
}

#[test]
fn the_client_points_to_a_service_that_has_not_started() {
    let installed = "mount -t tmpfs none /etc; mkdir /etc/skiff; touch /etc/skiff/service.env; \
                     export HOME=/etc";
    assert_fails_with(&skiff_after(installed, &["status"]), "systemctl status skiff");
}

#[test]
fn a_firewall_that_blocks_pods_is_reported_to_the_installer() {
    let mut cluster = Cluster::start("blocked");
    cluster.stop_server();
    let rules = "table inet skiff_test { chain forward { type filter hook forward priority 0; \
                 policy drop; }; }";
    assert!(cluster.host.run("nft", &[rules]).status.success());

    let manager = ServiceManager::start(&mut cluster);
    let status = manager.status_at("READY=1");
    assert!(status.contains("nft insert rule inet skiff_test forward"), "{status}");
    assert!(cluster.host.run("nft", &["delete table inet skiff_test"]).status.success());
    manager.status_at("STATUS=");
}

#[test]
#[ignore = "needs the test machine: run ./dev test --all"]
fn check_names_what_a_container_lacks() {
    if !rerun::is_child() {
        return rerun::assert_passes(&mut rerun::in_machine(&["--cpus=1"]));
    }
    // As in LXC without nesting.
    shell(
        "echo 'profile no-nesting flags=(attach_disconnected) { capability, file, network, unix, \
         signal, mount, deny mount fstype=proc, }' | apparmor_parser --replace
         echo lxc >/run/systemd/container
         modprobe -a br_netfilter veth",
    );
    let check = |wrapper: &[&str]| {
        let mut command = Command::new(wrapper[0]);
        command.args(&wrapper[1..]).arg(binary()).args(["check", "--node-ip=127.0.0.1"]);
        command.output().expect("starts")
    };
    assert_fails_with(&check(&["aa-exec", "--profile=no-nesting"]), "lxc.apparmor.allow_nesting");
    let remount = r#"umount /sys/fs/cgroup && mount -t cgroup2 none /sys/fs/cgroup && exec "$@""#;
    let without_init = check(&["unshare", "--cgroup", "--mount", "sh", "-c", remount, "sh"]);
    assert_fails_with(&without_init, "root cgroup has processes");

    let hide_parser = r#"mv /usr/sbin/apparmor_parser /tmp && exec "$@""#;
    let unconfined = text(&check(&["sh", "-c", hide_parser, "sh"]));
    assert!(unconfined.contains("without the default AppArmor profile"), "{unconfined}");

    // This kernel has no br_netfilter in a user namespace. An earlier version's pod is on the bridge.
    let with_bridged_pod = r#"ip link add skiff0 type bridge
        ip link add port0 master skiff0 type veth
        bridge link set dev port0 hairpin on
        exec "$@""#;
    let upgraded =
        check(&["unshare", "--map-root-user", "--net", "sh", "-ec", with_bridged_pod, "sh"]);
    assert_fails_with(&upgraded, "some running pods depend on it");
}

#[test]
#[ignore = "needs the test machine: run ./dev test --all"]
fn without_the_memory_controller_only_pods_with_a_limit_wait() {
    if !rerun::is_child() {
        return rerun::assert_passes(&mut rerun::in_machine(&[NO_MEMORY_CONTROLLER]));
    }
    let mut cluster = Cluster::start("no-memory");
    let limit = "resources: {limits: {memory: 64Mi}}";
    let request = "resources: {requests: {memory: 8Mi}}";
    for (name, of_container, of_pod) in
        [("free", request, ""), ("own", limit, ""), ("pod", "", limit)]
    {
        cluster.apply(&format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{containers: \
             [{{name: c, image: 'skiff.local/hello:1', {of_container}}}], {of_pod}}}}}"
        ));
    }
    cluster.wait_field(&["pod", "free"], READY, "True", TIMEOUT);
    let waiting = |field: &str| format!("{{.status.containerStatuses[0].state.waiting.{field}}}");
    for name in ["own", "pod"] {
        let pod = ["pod", name];
        cluster.wait_field(&pod, &waiting("reason"), "CreateContainerConfigError", TIMEOUT);
        let message = field(&cluster, &pod, &waiting("message"));
        assert!(message.contains(MEMORY_FIX), "{message}");
    }
    let resize =
        r#"{"spec": {"containers": [{"name": "c", "resources": {"limits": {"memory": "64Mi"}}}]}}"#;
    cluster.skiff(&["patch", "pod", "free", "--subresource=resize", "--patch", resize]);
    eventually("the error of the resize", TIMEOUT, || {
        let conditions = field(&cluster, &["pod", "free"], "{.status.conditions[*].message}");
        if conditions.contains(MEMORY_FIX) { Ok(()) } else { Err(conditions) }
    });
    assert_fails_with(&cluster.try_skiff(&["why", "pod/own"]), "Apply that fix on the node");
    assert_fails_with(&cluster.try_skiff(&["check"]), MEMORY_FIX);
    assert!(field(&cluster, NODE, UNMET).contains(MEMORY_FIX));
    assert_eq!(field(&cluster, NODE, READY), "True");

    // A node that can give no pod a network is not ready.
    cluster.stop_server();
    shell("echo 0 >/proc/sys/user/max_net_namespaces");
    ServiceManager::start(&mut cluster).status_at("READY=1");
    cluster.wait_field(NODE, READY, "False", TIMEOUT);
    let message = field(&cluster, NODE, READY_MESSAGE);
    assert!(message.contains("user.max_net_namespaces"), "{message}");
}

#[test]
#[ignore = "needs the test machine: run ./dev test --all"]
fn the_installer_fails_without_the_memory_controller_or_a_kernel_module() {
    if !rerun::is_child() {
        return rerun::assert_passes(&mut rerun::in_machine(&[NO_MEMORY_CONTROLLER]));
    }
    shell("find /lib/modules/ -name 'cls_bpf.ko*' -delete; depmod");
    let mut install = Command::new(root().join("deploy/install.sh"));
    let output = install.arg("--server").env("SKIFF_BINARY", binary()).output().expect("starts");
    assert_fails_with(&output, "has a problem: memory cgroup controller");
    assert_fails_with(&output, MEMORY_FIX);
    let check = Command::new(binary()).arg("check").output().expect("starts");
    for output in [&output, &check] {
        assert_fails_with(output, "apt-get install --reinstall linux-image-");
        assert_fails_with(output, "modprobe -a sch_ingress cls_bpf");
    }
}
