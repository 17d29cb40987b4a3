//! nfs volumes against a server that dies and comes back. They run in the test machine, because the host's
//! kernel may lack NFS, and a test must not change its exports.

mod daemons;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_kubelet::Config;
use skiff_kubelet::pod::downward::Facts;
use skiff_kubelet::volume::claims::Claimed;
use skiff_kubelet::volume::{self, Lookups, MountedVolumes, Sources};
use skiff_proto::model::{NfsVolume, Pod};
use skiff_test_support::netns::{self, ip};
use skiff_test_support::rerun;

const EXPORT: &str = "/tmp/export";
/// What does not touch the server takes no time; the test fails when it waits for it.
const PATIENCE: Duration = Duration::from_secs(30);

/// The scenarios share one virtual machine, because it is slow to boot.
#[test]
#[ignore = "needs the test machine: run ./dev test --all"]
fn nfs() {
    if !rerun::is_child() {
        return rerun::assert_passes(&mut rerun::in_machine(&["--cpus=1"]));
    }
    serve();
    let scenarios: [(&str, fn()); 5] = [
        ("mount and unmount", a_share_is_a_folder),
        ("NFS version 3", version_3_serves_what_version_4_does_not),
        ("an unreachable server", a_dead_server_holds_up_nobody),
        ("a pod moves to another node", a_pod_finds_its_data_on_another_node),
        ("recycling", a_share_is_emptied_for_the_next_claim),
    ];
    for (name, scenario) in scenarios {
        eprintln!("scenario: {name}");
        scenario();
    }
}

fn tell(path: &str, text: &str) {
    fs::write(path, format!("{text}\n")).expect(path);
}

/// Whoever comes from this address may mount what is exported.
fn let_in(address: &str) {
    tell("/proc/net/rpc/auth.unix.ip/channel", &format!("nfsd {address} 2147483647 all"));
}

/// What `exportfs`, `rpc.mountd` and `rpc.nfsd` would tell the kernel.
fn serve() {
    fs::create_dir_all(format!("{EXPORT}/sub")).expect("creates");
    fs::write(format!("{EXPORT}/file"), "served").expect("writes");
    let run = Command::new("mount").args(["-t", "nfsd", "nfsd", "/proc/fs/nfsd"]).status();
    assert!(run.expect("runs").success());
    daemons::start();
    let_in("127.0.0.1");
    let flags = 0x2 | 0x10 | 0x400 | 0x2000; // insecure ports, async, no subtree check, fsid
    let export = format!("all {EXPORT} 2147483647 {flags} 65534 65534 0");
    tell("/proc/net/rpc/nfsd.export/channel", &export);
    let root = format!("all 1 \\x00000000 2147483647 {EXPORT}");
    tell("/proc/net/rpc/nfsd.fh/channel", &root);
    tell("/proc/fs/nfsd/nfsv4gracetime", "10");
    tell("/proc/fs/nfsd/portlist", "tcp 2049");
    tell("/proc/fs/nfsd/threads", "2");
}

fn set_up(dir: &Path, volume: Value, claim: Option<Value>) -> Result<MountedVolumes, String> {
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [], "volumes": [volume]}});
    let pod: Pod = serde_json::from_value(pod).expect("a pod");
    let claimed = claim.map(|volume| {
        let volume = serde_json::from_value(volume).expect("a volume");
        ("share".to_owned(), Claimed { volume, read_only: false })
    });
    let claims: BTreeMap<_, _> = claimed.into_iter().collect();
    let lookups = Lookups { claims, ..Default::default() };
    let config = Config::new("n1", [127, 0, 0, 1].into());
    let (facts, config) = (&Facts::default(), &config);
    let sources = Sources { pod: &pod, lookups: &lookups, facts, config };
    volume::set_up(dir, &sources).map_err(|why| why.to_string())
}

fn share() -> Value {
    share_of("127.0.0.1")
}

fn share_of(server: &str) -> Value {
    json!({"name": "share", "nfs": {"server": server, "path": "/"}})
}

fn mounted(dir: &Path) -> PathBuf {
    let volumes = set_up(dir, share(), None).expect("mounts");
    volumes["share"].path.clone()
}

fn a_share_is_a_folder() {
    let dir = Path::new("/tmp/a");
    let path = mounted(dir);
    assert_eq!(fs::read_to_string(path.join("file")).expect("reads"), "served");
    fs::write(path.join("sub/new"), "of the pod").expect("writes");
    assert_eq!(fs::read_to_string(format!("{EXPORT}/sub/new")).expect("reads"), "of the pod");
    volume::tear_down(dir).expect("tears down");
    assert!(!path.exists() && Path::new(EXPORT).join("sub/new").exists());

    let claim = json!({"name": "share", "persistentVolumeClaim": {"claimName": "c"}});
    let persistent = json!({"metadata": {"name": "v"}, "spec": {
        "nfs": {"server": "127.0.0.1", "path": "/sub", "readOnly": true},
        "mountOptions": ["nfsvers=4.1", "noatime,timeo=70"]}});
    let volumes = set_up(dir, claim, Some(persistent)).expect("mounts");
    let path = &volumes["share"].path;
    assert_eq!(fs::read_to_string(path.join("new")).expect("reads"), "of the pod");
    assert!(fs::write(path.join("other"), "x").is_err(), "it is read-only");
    let mounts = fs::read_to_string("/proc/mounts").expect("reads");
    let line = mounts.lines().find(|line| line.contains("127.0.0.1:/sub")).expect("mounted");
    for option in ["ro,", "noatime", "vers=4.1", "timeo=70"] {
        assert!(line.contains(option), "{option}: {line}");
    }
    volume::tear_down(dir).expect("tears down");

    let none = json!({"name": "share", "nfs": {"server": "127.0.0.1", "path": "/none"}});
    let why = set_up(dir, none, None).expect_err("there is no such path");
    assert!(why.contains("mount failed: 127.0.0.1:/none: No such file or directory"), "{why}");
    volume::tear_down(dir).expect("tears down");
}

fn version_3_serves_what_version_4_does_not() {
    let dir = Path::new("/tmp/old");
    let share = json!({"name": "share", "nfs": {"server": "127.0.0.1", "path": daemons::PATH}});
    let volumes = set_up(dir, share, None).expect("mounts");
    fs::write(volumes["share"].path.join("old"), "by version 3").expect("writes");
    assert_eq!(fs::read_to_string(format!("{EXPORT}/old")).expect("reads"), "by version 3");
    let mounts = fs::read_to_string("/proc/mounts").expect("reads");
    let line = mounts.lines().find(|line| line.contains(daemons::PATH)).expect("mounted");
    assert!(line.contains(",vers=3,") && line.contains("nolock"), "{line}");
    volume::tear_down(dir).expect("tears down");
}

fn in_time<T: Send + 'static>(what: &str, work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(work()));
    receiver.recv_timeout(PATIENCE).unwrap_or_else(|_| panic!("{what} waits for the server"))
}

fn silence(action: &str) {
    let rule = ["INPUT", "-p", "tcp", "--dport", "2049", "-j", "DROP"];
    let run = Command::new("iptables").arg(action).args(rule).status().expect("runs");
    assert!(run.success());
}

fn a_dead_server_holds_up_nobody() {
    let (kept, gone) = (Path::new("/tmp/kept"), Path::new("/tmp/gone"));
    let path = mounted(kept);
    let lost = mounted(gone);
    fs::write(path.join("before"), "x").expect("writes");
    silence("-I");
    // As after a restart of the kubelet: it is known to be mounted, and nobody asks the server.
    assert_eq!(in_time("a restart", || mounted(Path::new("/tmp/kept"))), path);
    in_time("an end", || volume::tear_down(Path::new("/tmp/gone"))).expect("tears down");
    assert!(!lost.exists());
    silence("-D");
    assert_eq!(fs::read_to_string(path.join("before")).expect("reads on"), "x");
    assert_eq!(fs::read_to_string(mounted(gone).join("file")).expect("reads"), "served");
    volume::tear_down(kept).expect("tears down");
    volume::tear_down(gone).expect("tears down");
    assert!(Path::new(EXPORT).join("before").exists());
}

fn a_share_is_emptied_for_the_next_claim() {
    let share = NfsVolume { server: "127.0.0.1".into(), path: "/sub".into(), read_only: false };
    fs::create_dir_all(format!("{EXPORT}/sub/deep/er")).expect("creates");
    let dir = Path::new("/tmp/recycled/v");
    volume::nfs::empty(&share, &["nfsvers=4.1".to_owned()], dir).expect("empties");
    assert_eq!(fs::read_dir(format!("{EXPORT}/sub")).expect("it stays").count(), 0);
    assert!(Path::new(EXPORT).join("file").exists() && !dir.exists());
}

/// Where both nodes reach the server.
const SERVER: &str = "10.9.0.1";

/// A network of its own, in which the kernel is another NFS client.
struct Node(&'static str);

impl Node {
    fn new(name: &'static str, number: u8) -> Self {
        netns::add(name);
        let gateway = format!("02:00:00:00:00:{number:02x}");
        ip(&format!("link add {name} address {gateway} type veth peer name eth0 netns {name}"));
        ip(&format!("addr add 10.9.{number}.1/24 dev {name}"));
        ip(&format!("link set {name} up"));
        ip(&format!("-n {name} addr add 10.9.{number}.2/24 dev eth0"));
        ip(&format!("-n {name} link set eth0 up"));
        ip(&format!("-n {name} route add default via 10.9.{number}.1"));
        // An ARP lookup that starts while the link is down can expire just after it is up again.
        // The kernel would then fail a new mount with "No route to host".
        ip(&format!("-n {name} neigh add 10.9.{number}.1 lladdr {gateway} dev eth0 nud permanent"));
        let_in(&format!("10.9.{number}.2"));
        Self(name)
    }

    fn pod_dir(&self, pod: &str) -> PathBuf {
        Path::new("/tmp").join(self.0).join(pod)
    }

    /// Mounts the share there, for a pod.
    fn mount(&self, pod: &str) -> PathBuf {
        let dir = self.pod_dir(pod);
        netns::within(self.0, || {
            let volumes = set_up(&dir, share_of(SERVER), None).expect("mounts");
            volumes["share"].path.clone()
        })
    }
}

/// The node that it was on is gone without a word, and comes back later.
fn a_pod_finds_its_data_on_another_node() {
    ip(&format!("addr add {SERVER}/32 dev lo"));
    let (first, second) = (Node::new("first", 1), Node::new("second", 2));
    fs::write(first.mount("a").join("moves"), "with the pod").expect("writes");
    ip("link set first down");
    let path = second.mount("b");
    assert_eq!(fs::read_to_string(path.join("moves")).expect("reads"), "with the pod");
    fs::write(path.join("later"), "of the other node").expect("writes");
    let lost = first.pod_dir("a");
    in_time("an end", move || volume::tear_down(&lost)).expect("tears down");
    ip("link set first up");
    let seen = fs::read_to_string(first.mount("c").join("later")).expect("reads");
    assert_eq!(seen, "of the other node");
    for dir in [first.pod_dir("c"), second.pod_dir("b")] {
        volume::tear_down(&dir).expect("tears down");
    }
}
