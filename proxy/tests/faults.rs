//! Bad input: a clear error, or the others go on. Needs root, iproute2, nftables and iptables.

use std::io;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use skiff_client::testing::FakeApi;
use skiff_proxy::backend::Backend;
use skiff_proxy::backend::iptables::Iptables;
use skiff_proxy::{Config, Mode, backend};
use skiff_test_support::rerun;
use skiff_test_support::wait::block_until;
use tokio_util::sync::CancellationToken;

use crate::lab::Lab;
use crate::plan::{service, slice};
use crate::policies::services::{deny, is_open, one_and_two, put, responds};
use crate::policies::{pod, policy};
use crate::ways::{TARGET, apply};
use crate::{plan, ways};

with_rules!(
    services_that_make_no_sense_hold_up_no_other,
    a_restart_repairs_an_interrupted_write,
    rules_of_other_firewalls_stay_as_they_are
);
in_mode!(Userspace, userspace, [services_that_make_no_sense_hold_up_no_other]);

/// Why a mode cannot begin here.
fn refusal(mode: Mode) -> Option<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _entered = runtime.enter();
    let config = Config::new("10.42.0.0/16", "192.0.2.1".parse().unwrap(), "n1");
    let opened = backend::open(
        mode,
        config.ipvs_scheduler,
        config.settings().unwrap(),
        None,
        Default::default(),
    );
    let mut backend = match opened {
        Ok(backend) => backend,
        Err(why) => return Some(why.to_string()),
    };
    let (table, none) = (plan::table(&[]), Default::default());
    let wanted =
        backend::Wanted { table: &table, changed: &none, node_addresses: &Default::default() };
    backend.write(&wanted).err().map(|why| why.to_string())
}

#[test]
fn a_missing_program_is_named_with_its_package() {
    if rerun::is_child() {
        for (mode, package) in
            [(Mode::Nftables, "nftables"), (Mode::Iptables, "iptables"), (Mode::Auto, "iptables")]
        {
            let why = refusal(mode).unwrap();
            assert!(why.ends_with(&format!("install the {package} package")), "{mode}: {why}");
        }
        return;
    }
    let lab = Lab::new();
    let wrapper = ["ip", "netns", "exec", &lab.node.name, "env", "PATH=/nowhere"];
    rerun::assert_passes(&mut rerun::command(&wrapper));
}

/// Older hosts have iptables' legacy variant, of whose changes the kernel announces nothing.
#[test]
fn legacy_iptables_serves_and_a_flush_is_found_by_the_clock() {
    if rerun::is_child() {
        return with_legacy_iptables();
    }
    let programs = tempfile::tempdir().unwrap();
    for family in ["iptables", "ip6tables"] {
        for verb in ["", "-save", "-restore"] {
            let link = programs.path().join(format!("{family}{verb}"));
            std::os::unix::fs::symlink("/usr/sbin/xtables-legacy-multi", link).unwrap();
        }
    }
    let path = format!("{}:{}", programs.path().display(), std::env::var("PATH").unwrap());
    rerun::assert_passes(rerun::command(&[]).env("PATH", path));
}

fn with_legacy_iptables() {
    let (lab, api, objects) = (Lab::new(), FakeApi::new(), &ways::services()[..2]);
    let answers = |pod| lab.client.ask("192.0.2.1:30080").is_ok_and(|said| said.starts_with(pod));
    apply(&api, objects);
    let proxy = lab.start(&api, Mode::Iptables);
    assert!(answers("one") && !lab.node.run("nft list ruleset").contains("SKIFF"));
    apply(&api, &[slice("web", TARGET, &["10.42.0.6@n1"])]);
    block_until("the endpoint has moved", || answers("two"));
    proxy.stop();

    // What the driver does when the time has come, without waiting for it.
    let repair = || {
        let mut backend = Iptables::new(vec![plan::settings()])?;
        assert!(!backend.is_announced() && backend.look_again().is_some());
        let (table, changed) = (plan::table(objects), &Default::default());
        let node_addresses = &["192.0.2.1".parse().unwrap()].into();
        let wanted = backend::Wanted { table: &table, changed, node_addresses };
        backend.write(&wanted)?;
        assert!(backend.verify()?);
        lab.node.run("iptables -t nat -F");
        assert!(!backend.verify()?);
        backend.write(&wanted)?;
        assert!(answers("one"));
        skiff_proxy::cleanup()
    };
    assert!(lab.node.within(|| repair().map_err(io::Error::other)).unwrap());
    assert!(!lab.rules().contains("SKIFF"));
}

#[test]
fn a_kernel_without_ipvs_is_told_with_the_way_on() {
    let lab = Lab::new();
    let refused = lab.node.within(|| Ok(refusal(Mode::Ipvs))).unwrap();
    match refused {
        None => assert!(Path::new("/sys/module/ip_vs").exists()),
        Some(why) => assert!(
            why.contains("modprobe ip_vs") && why.contains("choose another proxy mode"),
            "{why}"
        ),
    }
}

#[test]
fn an_unknown_mode_is_told_with_those_there_are() {
    let why = "ebpf".parse::<Mode>().unwrap_err();
    for mode in ["ebpf", "nftables", "iptables", "ipvs", "userspace", "auto"] {
        assert!(why.contains(mode), "{why}");
    }
}

/// As a store may hold them from before the server refused such.
#[test]
fn policies_that_make_no_sense_hold_up_no_other() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    put(&api, &one_and_two());
    let from = |peer: serde_json::Value, port: serde_json::Value| json!({"podSelector": {"matchLabels": {"app": "two"}}, "ingress": [{"from": [peer], "ports": [port]}]});
    let nobody = json!({"podSelector": {"matchLabels": {"app": "nobody"}}});
    let outside = json!({"ipBlock": {"cidr": "300.1.2.3/40"}});
    put(
        &api,
        &[
            pod("shop/odd", "n1", "not-an-address", json!({}), json!([])),
            policy("shop/nobody", nobody.clone()),
            policy(
                "shop/upside-down",
                from(json!({"podSelector": {}}), json!({"port": 90, "endPort": 80})),
            ),
            policy("shop/no-block", from(outside, json!({"port": 8080}))),
            policy("shop/no-protocol", from(nobody, json!({"port": 8080, "protocol": "ICMP"}))),
        ],
    );
    let (_policies, _gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    block_until("a list without anything that can be read allows nothing", || {
        !is_open(&lab.one, "10.42.0.6:8080")
    });
    assert!(responds(&lab.two, "10.42.0.5:8080"));
    put(&api, &[deny("shop/deny")]);
    block_until("others are in force", || !is_open(&lab.two, "10.42.0.5:8080"));
}

fn services_that_make_no_sense_hold_up_no_other(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    let ports =
        |port: u16, node_port: u16| json!([{"name": "http", "port": port, "nodePort": node_port}]);
    apply(
        &api,
        &[
            service("away", json!({"clusterIP": "203.0.113.77", "ports": ports(80, 0)})),
            slice("away", TARGET, &["203.0.113.78@n1"]),
            service(
                "none",
                json!({"clusterIP": "nowhere", "type": "NodePort", "ports": ports(0, 30099)}),
            ),
            slice("none", TARGET, &["10.42.0.5@n1"]),
            service("six", json!({"clusterIP": "10.43.0.66", "ports": ports(80, 0)})),
            slice("six", TARGET, &["fd42::5@n1"]),
            service("twice", json!({"clusterIP": "10.43.0.10", "ports": ports(80, 0)})),
            slice("twice", TARGET, &[]),
            service(
                "lost",
                json!({"clusterIP": "10.43.0.67", "loadBalancerSourceRanges": ["10.0.0.0/99", "x"],
                    "externalIPs": ["127.0.0.1", "0.0.0.0"], "ports": ports(80, 0)}),
            ),
            slice("lost", ("http", "TCP", 0), &["10.42.0.5@n1"]),
            service("web", json!({"clusterIP": "10.43.0.11", "ports": ports(80, 0)})),
            slice("web", TARGET, &["10.42.0.5@n1"]),
        ],
    );
    let _proxy = lab.start(&api, mode);
    let answer = lab.two.ask("10.43.0.11:80").unwrap();
    assert!(answer.starts_with("one"), "{mode}: {answer}");
}

/// More than one transaction holds.
fn many() -> Arc<FakeApi> {
    let api = FakeApi::new();
    for number in 0..600 {
        let address = format!("10.43.{}.{}", 1 + number / 250, number % 250);
        let spec = json!({"clusterIP": address, "ports": [{"name": "http", "port": 80}]});
        let endpoints = [2, 3, 4].map(|n| format!("10.42.{}.{n}@n2", 1 + number % 250));
        let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
        let name = format!("s{number}");
        apply(&api, &[service(&name, spec), slice(&name, TARGET, &endpoints)]);
    }
    apply(&api, &ways::services()[..2]);
    api
}

/// A process that ends with this at the latest.
struct Victim(Child);

impl Victim {
    /// Whether a program runs that it has started.
    fn has_child(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.0.id())).unwrap();
        let mut lists = threads.flatten().map(|thread| thread.path().join("children"));
        lists.any(|list| std::fs::read_to_string(list).is_ok_and(|children| !children.is_empty()))
    }
}

impl Drop for Victim {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

fn a_restart_repairs_an_interrupted_write(mode: Mode) {
    if rerun::is_child() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let config = Config::new("10.42.0.0/16", "192.0.2.1".parse().unwrap(), "n1");
        let config = Config { mode, ..config };
        let proxy =
            skiff_proxy::run(many(), config, None, CancellationToken::new(), Box::new(|| ()));
        return runtime.block_on(proxy).unwrap();
    }

    let (lab, api) = (Lab::new(), many());
    lab.start(&api, mode).stop();
    let whole = lab.rules();
    lab.node.within(|| skiff_proxy::cleanup().map_err(io::Error::other)).unwrap();
    let killed =
        rerun::command(&["ip", "netns", "exec", &lab.node.name]).stdout(Stdio::null()).spawn();
    let killed = Victim(killed.unwrap());
    block_until("it writes", || match mode {
        Mode::Nftables => lab.node.run("nft list tables").contains("table ip skiff-proxy"),
        _ => killed.has_child(),
    });
    drop(killed);
    let _proxy = lab.start(&api, mode);
    block_until("all is there", || lab.rules() == whole);
    assert!(lab.client.ask("10.43.0.10:80").unwrap().starts_with("one"), "{mode}");
}

/// What Docker, ufw and firewalld write, in short.
const DOCKER: &str = "*nat
:DOCKER - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
-A DOCKER -i docker0 -j RETURN
COMMIT
*filter
:FORWARD DROP [0:0]
:DOCKER - [0:0]
:DOCKER-USER - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o docker0 -j DOCKER
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
-A DOCKER-USER -j RETURN
COMMIT
";
const UFW: &str = "*filter
:INPUT DROP [0:0]
:FORWARD DROP [0:0]
:ufw-before-input - [0:0]
:ufw-before-forward - [0:0]
:ufw-user-input - [0:0]
-A INPUT -j ufw-before-input
-A FORWARD -j ufw-before-forward
-A ufw-before-input -i lo -j ACCEPT
-A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-input -j ufw-user-input
-A ufw-before-forward -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-user-input -p tcp -m tcp --dport 22 -j ACCEPT
COMMIT
";
const FIREWALLD: &str = "table inet firewalld {
    chain filter_INPUT {
        type filter hook input priority filter + 10; policy accept;
        ct state { established, related } accept
        iifname \"lo\" accept
        tcp dport 22 accept
        reject with icmpx admin-prohibited
    }
    chain filter_FORWARD {
        type filter hook forward priority filter + 10; policy accept;
        ct state { established, related } accept
        ct status dnat accept
        reject with icmpx admin-prohibited
    }
}
";

/// Ours are whole beside them, theirs stay as they are, and go on to decide what they decide.
fn rules_of_other_firewalls_stay_as_they_are(mode: Mode) {
    for (firewall, program, text) in [
        ("docker", "iptables-restore --noflush", DOCKER),
        ("ufw", "iptables-restore --noflush", UFW),
        ("firewalld", "nft -f", FIREWALLD),
    ] {
        let (lab, api) = (Lab::new(), FakeApi::new());
        let file = std::env::temp_dir().join(format!("{}-rules", lab.node.name));
        std::fs::write(&file, text).unwrap();
        lab.node.run(&format!("{program} {}", file.display()));
        std::fs::remove_file(&file).unwrap();
        let theirs = || {
            let tables = lab.node.run("nft list tables");
            let has = tables.contains("inet firewalld");
            let own = if has { lab.node.run("nft -s list table inet firewalld") } else { tables };
            let saved = lab.node.run("iptables-save");
            let saved = saved.lines().filter(|line| !line.starts_with('#'));
            saved.chain(own.lines()).map(str::to_owned).collect::<Vec<String>>()
        };
        // The tables with their own chains are there before and after.
        for line in ["-t nat -N empty", "-t nat -X empty", "-N empty", "-X empty"] {
            lab.node.run(&format!("iptables {line}"));
        }
        let before = theirs();
        apply(&api, &ways::services()[..2]);
        let proxy = lab.start(&api, mode);
        let answer = lab.node.ask("10.43.0.10:80").unwrap();
        assert!(answer.starts_with("one"), "{mode}, {firewall}: {answer}");
        // A chain that drops is passed by a rule in its own table alone.
        if mode == Mode::Iptables || firewall == "firewalld" {
            let answer = lab.client.ask("192.0.2.1:30080").unwrap();
            assert!(answer.starts_with("one"), "{mode}, {firewall}: {answer}");
        }
        let mut now = theirs().into_iter();
        let kept = before.iter().all(|line| now.any(|rule| rule == *line));
        assert!(kept, "{mode}, {firewall}: not all of {before:#?} is there in its order");
        proxy.stop();
        lab.node.within(|| skiff_proxy::cleanup().map_err(io::Error::other)).unwrap();
        assert_eq!(theirs(), before, "{mode}, {firewall}");
    }
}
