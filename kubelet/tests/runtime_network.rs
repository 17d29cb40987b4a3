//! The pod network for real, with Debian's bridge and portmap. Everything happens in a network namespace and
//! mounts of this test's own: the host's links and rules are never touched.

use std::path::Path;
use std::process::Command;

use skiff_kubelet::network::{BuiltIn, Cni, Config};
use skiff_kubelet::ports::{CapabilityArgs, Network, NetworkError, PodRef, PortMapping};
use skiff_test_support::rerun;

use crate::support;

/// A folder, and a process-wide network namespace: plugins are children of this process's threads.
struct Lab {
    dir: tempfile::TempDir,
    cni: Cni,
}

/// Runs the current test again in new network and mount namespaces. Returns true in that process.
fn in_own_network() -> bool {
    if !rerun::is_child() {
        assert!(nix::unistd::geteuid().is_root(), "this test needs root");
        let unshare = ["unshare", "--net", "--mount", "--propagation", "private"];
        rerun::assert_passes(&mut rerun::command(&unshare));
    }
    rerun::is_child()
}

fn config_in(dir: &Path) -> Config {
    Config {
        conf_dir: dir.join("net.d"),
        bin_dirs: vec!["/opt/cni/bin".into(), "/usr/lib/cni".into()],
        built_in: None,
        netns_dir: dir.join("netns"),
        cache_dir: dir.join("cache"),
        prefers_ipv6: false,
    }
}

impl Lab {
    fn config(&self) -> Config {
        config_in(self.dir.path())
    }

    fn new(conflist: Option<&str>) -> Lab {
        assert!(
            Path::new("/usr/lib/cni/bridge").exists(),
            "this test needs containernetworking-plugins"
        );
        let dir = tempfile::tempdir().expect("a folder");
        let config = config_in(dir.path());
        std::fs::create_dir_all(&config.conf_dir).expect("a folder");
        let lab = Lab { cni: Cni::new(config), dir };
        if let Some(conflist) = conflist {
            lab.configure(conflist);
        }
        lab
    }

    fn configure(&self, conflist: &str) {
        let text = conflist.replace("DATA", &self.dir.path().join("ipam").display().to_string());
        std::fs::write(self.dir.path().join("net.d/10-test.conflist"), text).expect("a file");
    }

    fn leases(&self) -> Vec<String> {
        let entries =
            std::fs::read_dir(self.dir.path().join("ipam/net")).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| name.parse::<std::net::IpAddr>().is_ok()).collect()
    }
}

const BRIDGE: &str = r#"{"cniVersion":"1.0.0","name":"net","plugins":[
    {"type":"bridge","bridge":"cnitest0","isGateway":true,"ipMasq":false,
     "ipam":{"type":"host-local","dataDir":"DATA","ranges":[[{"subnet":"10.99.0.0/24"}]]}},
    {"type":"portmap","capabilities":{"portMappings":true}}]}"#;

fn plain() -> CapabilityArgs {
    CapabilityArgs::default()
}

fn pod(name: &str) -> PodRef {
    PodRef { namespace: "default".into(), name: name.into(), uid: format!("uid-{name}") }
}

fn in_namespace(path: &Path, command: &[&str]) -> String {
    let output = Command::new("nsenter")
        .arg(format!("--net={}", path.display()))
        .args(command)
        .output()
        .expect("nsenter");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test]
async fn a_lost_result_does_not_disconnect_or_leak_a_network() {
    if !in_own_network() {
        return;
    }
    let lab = Lab::new(Some(BRIDGE));
    let before = lab.cni.set_up(&pod("a"), "box-a", &plain()).await.expect("a network");
    let result = lab.dir.path().join("cache/results/box-a.json");
    std::fs::write(&result, "").expect("truncated");
    let after = lab.cni.set_up(&pod("a"), "box-a", &plain()).await.expect("the same network");
    assert_eq!(after.ips, before.ips);
    std::fs::remove_file(&result).expect("the result was cached again");
    lab.cni.tear_down(&pod("a"), "box-a").await.expect("removed");
    assert_eq!(lab.leases(), [""; 0]);
}

#[tokio::test]
async fn debians_bridge_gives_and_takes_addresses() {
    if !in_own_network() {
        return;
    }
    let lab = Lab::new(Some(BRIDGE));
    assert_eq!(lab.cni.not_ready(), None);
    let mapping = PortMapping {
        host_port: 8080,
        container_port: 80,
        protocol: "tcp".into(),
        host_ip: String::new(),
    };
    let ports = CapabilityArgs { port_mappings: vec![mapping], ..plain() };
    let first = lab.cni.set_up(&pod("a"), "box-a", &ports).await.expect("a network");
    let second = lab.cni.set_up(&pod("b"), "box-b", &plain()).await.expect("a network");
    assert_eq!(first.ips.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.99.0.2"]);
    assert_eq!(second.ips.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.99.0.3"]);
    let links = in_namespace(&first.namespace_path, &["ip", "-o", "addr"]);
    assert!(links.contains("127.0.0.1/8") && links.contains("10.99.0.2/24"), "{links}");
    let ping =
        in_namespace(&first.namespace_path, &["busybox", "ping", "-c1", "-W60", "10.99.0.3"]);
    assert!(ping.contains("1 packets received"), "{ping}");
    let rules = |text: &str| {
        Command::new("iptables-save")
            .output()
            .map(|o| String::from_utf8_lossy(&o.stdout).contains(text))
    };
    assert!(rules("10.99.0.2:80").expect("iptables-save"), "portmap got its port");
    // A network that is there is found without reading the configuration.
    lab.configure("{");
    let again = lab.cni.set_up(&pod("a"), "box-a", &plain()).await.expect("the same network");
    assert_eq!(again, first);
    for (name, sandbox) in [("a", "box-a"), ("b", "box-b"), ("a", "box-a")] {
        lab.cni.tear_down(&pod(name), sandbox).await.expect("gone, also the second time");
    }
    assert!(!rules("10.99.0.2:80").expect("iptables-save"));
    assert_eq!(lab.leases(), Vec::<String>::new());
    assert!(!first.namespace_path.exists());
    assert_eq!(support::mounts_under(lab.dir.path()), Vec::<String>::new());
}

#[tokio::test]
async fn after_a_reboot_addresses_are_given_back() {
    if !in_own_network() {
        return;
    }
    let lab = Lab::new(Some(BRIDGE));
    let network = lab.cni.set_up(&pod("a"), "box-a", &plain()).await.expect("a network");
    // The namespace goes with the boot; caches and leases stay on disk.
    nix::mount::umount2(&network.namespace_path, nix::mount::MntFlags::MNT_DETACH)
        .expect("unmounted");
    std::fs::remove_dir_all(lab.dir.path().join("netns")).expect("removed");
    let again = lab.cni.set_up(&pod("a"), "box-a", &plain()).await.expect("a network");
    assert_eq!(lab.leases().len(), 1, "the old address is free again");
    assert_eq!(again.ips.len(), 1);
    // The configuration may be gone at the end, too.
    std::fs::remove_file(lab.dir.path().join("net.d/10-test.conflist")).expect("removed");
    lab.cni.tear_down(&pod("a"), "box-a").await.expect("gone");
    assert_eq!(lab.leases(), Vec::<String>::new());
}

#[tokio::test]
async fn only_new_namespaces_go_to_the_shared_directory() {
    if !in_own_network() {
        return;
    }
    let lab = Lab::new(Some(BRIDGE));
    let at = |name: &str| lab.dir.path().join(name);
    lab.cni.set_up(&pod("old"), "old", &plain()).await.expect("a network");
    let cni = Cni::new(lab.config()).with_shared_netns_dir(Some(at("shared")));
    for (name, path) in [("old", "netns/old"), ("new", "shared/cni-new")] {
        let network = cni.set_up(&pod(name), name, &plain()).await.expect("a network");
        assert_eq!(network.namespace_path, at(path));
        lab.cni.tear_down(&pod(name), name).await.expect("gone");
    }
    let left = |name: &str| std::fs::read_dir(at(name)).expect("a directory").count();
    assert_eq!((left("netns"), left("shared"), lab.leases().len()), (0, 0, 0));
}

#[tokio::test]
async fn another_mount_of_its_namespace_does_not_block_a_pods_deletion() {
    use nix::mount::{MntFlags, MsFlags, mount, umount2};
    if !in_own_network() {
        return;
    }
    let lab = Lab::new(Some(BRIDGE));
    lab.cni.set_up(&pod("a"), "box-a", &plain()).await.expect("a network");
    let ([netns, copy], none) =
        (["netns", "copy"].map(|name| lab.dir.path().join(name)), None::<&str>);
    std::fs::create_dir(&copy).expect("a directory");
    mount(Some(&netns), &copy, none, MsFlags::MS_BIND | MsFlags::MS_REC, none).expect("mounts");
    mount(none, &copy, none, MsFlags::MS_PRIVATE | MsFlags::MS_REC, none).expect("private");
    let result = lab.cni.tear_down(&pod("a"), "box-a").await;
    umount2(&copy, MntFlags::MNT_DETACH).expect("unmounts");
    result.expect("gone");
    assert_eq!(lab.leases(), Vec::<String>::new());
}

#[tokio::test]
async fn a_failing_chain_leaves_nothing() {
    if !in_own_network() {
        return;
    }
    let lab = Lab::new(None);
    let why = lab.cni.not_ready().expect("no configuration yet");
    assert!(why.contains("no network config found in"), "{why}");
    assert!(matches!(
        lab.cni.set_up(&pod("a"), "box-a", &plain()).await,
        Err(NetworkError::NotReady(_))
    ));
    lab.configure(&BRIDGE.replace("portmap", "nope"));
    assert!(lab.cni.not_ready().expect("a plugin is missing").contains("plugin nope is not in"));
    let error =
        lab.cni.set_up(&pod("a"), "box-a", &plain()).await.expect_err("no such plugin").to_string();
    assert!(error.starts_with("no pod network: plugin nope is not in"), "{error}");
    assert!(!lab.dir.path().join("netns/box-a").exists());
    lab.configure(BRIDGE);
    assert_eq!(lab.cni.not_ready(), None, "noticed without a restart");
    lab.configure(&BRIDGE.replace("10.99.0.0/24", "10.99.0.0/30"));
    lab.cni.set_up(&pod("b"), "box-b", &plain()).await.expect("the only address");
    let error = lab
        .cni
        .set_up(&pod("c"), "box-c", &plain())
        .await
        .expect_err("no address left")
        .to_string();
    assert!(
        error.starts_with("set up network of pod default/c: plugin type=\"bridge\" ADD failed: "),
        "{error}"
    );
    lab.cni.tear_down(&pod("b"), "box-b").await.expect("gone");
    let left =
        |folder: &str| std::fs::read_dir(lab.dir.path().join(folder)).expect("a folder").count();
    assert_eq!((left("netns"), left("cache/results"), lab.leases().len()), (0, 0, 0));
}

#[tokio::test]
async fn a_chain_that_can_neither_add_nor_remove_holds_nobody_up() {
    if !in_own_network() {
        return;
    }
    let lab = Lab::new(Some(&BRIDGE.replace("10.99.0.0/24", "10.99.0.5/24")));
    let left = |folder: &str| {
        let entries = std::fs::read_dir(lab.dir.path().join(folder)).into_iter().flatten();
        entries.count()
    };
    for _ in 0..2 {
        let error = lab.cni.set_up(&pod("a"), "box-a", &plain()).await.expect_err("a bad subnet");
        assert!(error.to_string().contains("host bits set"), "{error}");
        lab.cni.tear_down(&pod("a"), "box-a").await.expect("the pod may end");
        assert_eq!((left("netns"), left("cache/results"), left("cache/left")), (0, 0, 1));
    }
    // A mended file, also after a restart: what was set aside goes with the next pod.
    lab.configure(BRIDGE);
    let again = Lab { cni: Cni::new(lab.config()), ..lab };
    // The kernel may still be at the removal of the last interface, and the plugin stumbles over it.
    let mut tries = 0;
    while let Err(why) = again.cni.set_up(&pod("b"), "box-b", &plain()).await {
        tries += 1;
        assert!(tries < 300, "{why}");
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    let left = std::fs::read_dir(again.dir.path().join("cache/left")).expect("a folder").count();
    assert_eq!(left, 0);
    again.cni.tear_down(&pod("b"), "box-b").await.expect("gone");
}

#[tokio::test]
async fn what_its_own_configuration_cannot_remove_the_mended_one_can() {
    if !in_own_network() {
        return;
    }
    let lab = Lab::new(Some(BRIDGE));
    lab.cni.set_up(&pod("a"), "box-a", &plain()).await.expect("a network");
    // As if it had been attached with a chain that cannot be undone.
    let note = lab.dir.path().join("cache/results/box-a.json");
    let text = std::fs::read_to_string(&note).expect("the note");
    std::fs::write(&note, text.replace("10.99.0.0/24", "10.99.0.5/24")).expect("the note");
    lab.configure("{}");
    let error = lab.cni.tear_down(&pod("a"), "box-a").await.expect_err("not yet").to_string();
    assert!(error.starts_with("tear down network of pod default/a: "), "{error}");
    lab.configure(BRIDGE);
    lab.cni.tear_down(&pod("a"), "box-a").await.expect("gone");
    assert_eq!(lab.leases(), Vec::<String>::new());
}

#[tokio::test]
async fn a_pod_can_be_deleted_after_its_plugin_is_uninstalled() {
    if !in_own_network() {
        return;
    }
    let lab = Lab::new(Some(BRIDGE));
    let [plugin, conf] = ["meta", "net.d/00-meta.conf"].map(|name| lab.dir.path().join(name));
    std::fs::write(
        &plugin,
        r#"#!/bin/sh
echo '{"cniVersion":"1.0.0","ips":[{"address":"10.99.0.9/24"}]}'"#,
    )
    .expect("a file");
    let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(&plugin, executable).expect("a mode");
    std::fs::write(&conf, r#"{"cniVersion":"1.0.0","name":"meta","type":"meta"}"#).expect("a file");
    let mut config = lab.config();
    config.bin_dirs.push(lab.dir.path().into());
    let cni = Cni::new(config);
    let network = cni.set_up(&pod("a"), "box-a", &plain()).await.expect("a network");

    std::fs::remove_file(plugin).expect("removed");
    let second = conf.with_file_name("20-meta.conf");
    std::fs::rename(conf, &second).expect("renamed");
    cni.tear_down(&pod("a"), "box-a").await.expect_err("its network is still configured");
    std::fs::remove_file(second).expect("removed");
    cni.tear_down(&pod("a"), "box-a").await.expect("gone");
    assert!(!network.namespace_path.exists());
}

#[tokio::test]
async fn a_kernel_that_cannot_limit_bandwidth_is_told_apart_from_other_failures() {
    if !in_own_network() {
        return;
    }
    let lab = Lab::new(Some(
        r#"{"name":"net","plugins":[{"type":"bridge","capabilities":{"bandwidth":true}}]}"#,
    ));
    let built_in = BuiltIn {
        kind: "bridge",
        answer: |environment, _| match environment.contains(&("CNI_COMMAND", "ADD".into())) {
            true => Err(serde_json::json!({"code": 104, "msg": "no shaping", "details": "no ifb"})),
            false => Ok(None),
        },
        restore: |_, _| Ok(None),
        no_shaping: "no shaping",
    };
    let cni = Cni::new(Config { built_in: Some(built_in), ..lab.config() });
    let wanted = CapabilityArgs { bandwidth: Some(Default::default()), ..plain() };
    let error = cni.set_up(&pod("a"), "box-a", &wanted).await.expect_err("no network");
    assert!(matches!(&error, NetworkError::NoShaping(why) if why.contains("no ifb")), "{error}");
    assert!(!lab.dir.path().join("netns/box-a").exists());
}
