//! What a runtime, a crash and a full disk do to the plugin: documents made odd at random, a kill in the middle, two
//! calls at once, no room for leases. Whatever happens, the next DEL cleans up, and the next ADD works.
//!
//! Needs root, iptables, iproute2 and mount.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_cni::conf::BridgeConf;
use skiff_cni::gojson::Node;

use crate::lab::{Lab, OURS, Space};

/// A small generator (xorshift), so that a failure's seed gives the same document again.
struct Random(u64);

impl Random {
    fn next(&mut self, below: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % below
    }
}

fn whole_conf(lab: &Lab) -> Value {
    let mut conf = lab.conf("10.99.0.0/24");
    conf["ipMasq"] = json!(true);
    conf["mtu"] = json!(1400);
    conf["vlanTrunk"] = json!([]);
    conf["dns"] = json!({"nameservers": ["10.0.0.1"], "search": ["a"]});
    conf["args"] = json!({"cni": {"mac": "02:00:00:00:00:01", "ips": []}});
    conf["nonMasqueradeCIDRs"] = json!(["10.0.0.0/8"]);
    conf["runtimeConfig"] = json!({"ips": ["10.99.0.7/24"], "portMappings":
        [{"HostPort": 8081, "ContainerPort": 80, "Protocol": "TCP", "HostIP": "192.0.2.1"}]});
    conf["ipam"]["routes"] = json!([{"dst": "10.7.0.0/16", "gw": "10.99.0.9", "mtu": 1300}]);
    conf
}

fn odd_value(random: &mut Random) -> Value {
    let values = [
        json!(null),
        json!(true),
        json!(0),
        json!(-1),
        json!(1.5),
        json!(1e300),
        json!(u64::MAX),
        json!(65536),
        json!(""),
        json!("x"),
        json!("10.99.0.1"),
        json!("::"),
        json!("0.0.0.0/0"),
        json!("\u{0}"),
        json!("é/../.."),
        json!("a".repeat(5000)),
        json!([]),
        json!([null]),
        json!([[]]),
        json!([[[{}]]]),
        json!({}),
        json!({"": null}),
        json!(["10.99.0.8"]),
        json!([[{"subnet": "10.98.0.0/30"}]]),
    ];
    values[random.next(values.len())].clone()
}

/// One change somewhere: another value, a key gone, or its case turned. Where leases lie is never changed: a lab
/// must not write into the machine's own folder.
fn mutate(value: &mut Value, random: &mut Random) {
    match value {
        Value::Object(fields) if !fields.is_empty() && random.next(4) > 0 => {
            let at = random.next(fields.len());
            let key = fields.keys().nth(at).unwrap().clone();
            if key == "dataDir" {
                return;
            }
            match random.next(6) {
                0 => drop(fields.remove(&key)),
                1 => {
                    let value = fields.remove(&key).unwrap();
                    fields.insert(key.to_uppercase(), value);
                }
                2 => drop(fields.insert(key, odd_value(random))),
                _ => mutate(fields.get_mut(&key).unwrap(), random),
            }
        }
        Value::Array(list) if !list.is_empty() && random.next(4) > 0 => {
            let at = random.next(list.len());
            match random.next(4) {
                0 => list.push(list[at].clone()),
                1 => list[at] = odd_value(random),
                _ => mutate(&mut list[at], random),
            }
        }
        Value::Object(fields) if fields.contains_key("dataDir") || fields.contains_key("ipam") => {}
        value => *value = odd_value(random),
    }
}

#[test]
fn odd_documents_are_answered_and_leave_nothing() {
    const DOCUMENTS: u64 = 250;
    let (lab, one) = (Lab::new(), Space::new("c1"));
    let (mut added, mut refused) = (0, 0);
    for seed in 1..=DOCUMENTS {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut conf = whole_conf(&lab);
        for _ in 0..=random.next(3) {
            mutate(&mut conf, &mut random);
        }
        let bytes = conf.to_string().into_bytes();
        let call = |command: &str| {
            let variables = [
                ("CNI_COMMAND", command.to_owned()),
                ("CNI_CONTAINERID", one.name.clone()),
                ("CNI_IFNAME", "eth0".to_owned()),
                ("CNI_NETNS", one.path()),
            ];
            let of = |name: &str| {
                variables.iter().find(|(key, _)| *key == name).map(|(_, value)| value.clone())
            };
            let answer = lab.host.within(|| Ok(skiff_cni::answer(&of, &bytes)));
            answer.unwrap_or_else(|error| panic!("seed {seed}: {command} of {conf}: {error}"))
        };
        match call("ADD") {
            Ok(_) => added += 1,
            Err(error) => {
                refused += 1;
                assert!(!error.to_string().is_empty() && error.code() > 0, "seed {seed}");
                assert_eq!(one.links(), ["lo"], "seed {seed}: {error}");
            }
        }
        call("CHECK").unwrap_err();
        for _ in 0..2 {
            let done = call("DEL");
            let may_fail = |error: &skiff_cni::CniError| [1, 6, 7].contains(&error.code());
            assert!(
                done.as_ref().map_or_else(may_fail, |_| true),
                "seed {seed}: {done:?} of {conf}"
            );
            assert!(done.is_ok() || one.links() == ["lo"], "seed {seed}: added, and {done:?}");
        }
        assert_eq!(one.links(), ["lo"], "seed {seed}: {conf}");
        assert!(lab.leases().is_empty(), "seed {seed}: {conf}");
        assert!(!lab.host.links().iter().any(|link| link.starts_with("veth")), "seed {seed}");
    }
    assert!(added > 30 && refused > 30, "the documents reach both ends: {added}, {refused}");
}

/// Bytes that were cut or turned over: an answer, never a panic. Reading touches nothing.
#[test]
fn odd_bytes_are_read_or_refused() {
    let lab = Lab::new();
    let good = whole_conf(&lab).to_string().into_bytes();
    for seed in 1..=3000u64 {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut bytes = good.clone();
        for _ in 0..=random.next(3) {
            let at = random.next(bytes.len());
            match random.next(3) {
                0 => bytes.truncate(at.max(1)),
                1 => bytes[at] = random.next(256) as u8,
                _ => bytes.insert(at, b"{}[]\",:0e-"[random.next(10)]),
            }
        }
        if let Ok(document) = Node::parse(&bytes) {
            let _ = BridgeConf::read(&document, &[]);
            skiff_cni::conf::lease_data_dir(&document);
        }
        skiff_cni::request::answer_version(&bytes);
    }
    let deep = [b"[".repeat(100_000), b"]".repeat(100_000)].concat();
    assert_eq!(Node::parse(&deep).unwrap_err().code(), 6);
}

#[test]
fn more_than_any_configuration_is_not_read() {
    let lab = Lab::new();
    let long = format!("{}{}", " ".repeat(5 << 20), lab.conf("10.99.0.0/24"));
    let variables = [("CNI_COMMAND", "STATUS")];
    let error = lab.call_raw(OURS, &variables, long.as_bytes()).unwrap_err();
    assert_eq!(error["code"], json!(5));
    assert!(error["details"].as_str().unwrap().contains("longer than 4194304 bytes"), "{error}");
}

/// Killed after any time: DEL takes away what there is, and the next ADD works.
#[test]
fn a_kill_in_the_middle_of_add() {
    const KILLS: u64 = 40;
    let (lab, one) = (Lab::new(), Space::new("c1"));
    let mut conf = lab.conf("10.99.0.0/24");
    conf["ipMasq"] = json!(true);
    conf["macspoofchk"] = json!(true);
    conf["runtimeConfig"] = json!({"portMappings": [{"hostPort": 8081, "containerPort": 80}]});
    let path = one.path();
    let variables = [
        ("CNI_COMMAND", "ADD"),
        ("CNI_CONTAINERID", one.name.as_str()),
        ("CNI_IFNAME", "eth0"),
        ("CNI_NETNS", path.as_str()),
    ];
    for kill in 0..KILLS {
        let mut child = lab.start(OURS, &variables, conf.to_string().as_bytes());
        std::thread::sleep(Duration::from_micros(kill * 1500));
        child.kill().unwrap();
        child.wait().unwrap();
        lab.del(&one, &conf);
        assert_eq!(one.links(), ["lo"], "kill {kill}");
        assert!(lab.leases().is_empty(), "kill {kill}");
        assert!(!lab.host.links().iter().any(|link| link.starts_with("veth")), "kill {kill}");
    }
    // An iptables that the killed one had begun may end after its DEL: the next change renders all anew.
    lab.add(&one, &conf);
    lab.del(&one, &conf);
    assert!(!lab.host.run("iptables-save", &["-t", "nat"]).contains("8081"));
    assert!(!lab.host.run("nft", &["list", "tables", "bridge"]).contains("skiff-"));
}

/// Nobody may do this to one container, and then one of the two gets it and the other is told.
#[test]
fn two_adds_of_one_container_at_once() {
    let lab = Lab::new();
    let conf = lab.conf("10.99.0.0/24");
    for round in 0..10 {
        let one = Space::new(&format!("r{round}"));
        let add = || lab.call("ADD", &one.name, &one.path(), &conf);
        let (first, second) = std::thread::scope(|scope| {
            let second = scope.spawn(add);
            (add(), second.join().unwrap())
        });
        assert!(first.is_ok() != second.is_ok(), "{first:?} {second:?}");
        assert_eq!(one.links(), ["lo", "eth0"]);
        assert_eq!(lab.leases().len(), 1);
        lab.del(&one, &conf);
        assert!(lab.leases().is_empty());
    }
}

/// A file system with room for a few files, unmounted on drop.
struct Small(PathBuf);

impl Small {
    fn new(folder: &Path, files: u32) -> Small {
        let path = folder.join("small");
        std::fs::create_dir(&path).unwrap();
        let small = Small(path);
        small.mount(&format!("nr_inodes={}", files + 1));
        small
    }

    fn mount(&self, options: &str) {
        let done = Command::new("mount")
            .args(["-t", "tmpfs", "-o", options, "tmpfs"])
            .arg(&self.0)
            .output()
            .unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }

    fn files(&self, files: u32) {
        self.mount(&format!("remount,nr_inodes={}", files + 1));
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).output();
    }
}

#[test]
fn a_full_lease_folder() {
    for files in 0..8 {
        let (lab, one) = (Lab::new(), Space::new("c1"));
        let small = Small::new(&lab.data_dir(), files);
        let mut conf = lab.conf("10.99.0.0/24");
        conf["ipam"]["dataDir"] = json!(small.0);
        conf["ipMasq"] = json!(true);
        conf["runtimeConfig"] = json!({"portMappings": [{"hostPort": 8081, "containerPort": 80}]});
        let added = lab.call("ADD", &one.name, &one.path(), &conf);
        if let Err(error) = &added {
            assert_eq!(error["code"], json!(5), "{files} files: {error}");
            assert!(error["details"].as_str().unwrap().contains("No space left"), "{error}");
            assert_eq!(one.links(), ["lo"]);
        }
        assert_eq!(added.is_ok(), files >= 8, "{files} files: {added:?}");
        for _ in 0..2 {
            lab.del(&one, &conf);
        }
        let held = std::fs::read_dir(small.0.join("pods")).into_iter().flatten();
        let names = held.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        assert!(!names.into_iter().any(|name| name.starts_with("10.99")), "{files} files");
        small.files(20);
        lab.add(&one, &conf);
        lab.del(&one, &conf);
    }
}

/// A host that lacks what rules are made with: ADD says what to install, and nothing is stuck.
#[test]
fn a_host_without_the_programs_of_rules() {
    type Change = fn(&mut Value);
    let options: [(Change, &str); 3] = [
        (|conf| conf["ipMasq"] = json!(true), "install the iptables package"),
        (
            |conf| {
                conf["runtimeConfig"] =
                    json!({"portMappings": [{"hostPort": 8081, "containerPort": 80}]});
            },
            "install the iptables package",
        ),
        (|conf| conf["macspoofchk"] = json!(true), "needs the nftables package"),
    ];
    for (change, expect) in options {
        let (lab, one) = (Lab::new(), Space::new("c1"));
        let mut conf = lab.conf("10.99.0.0/24");
        change(&mut conf);
        let call = |command: &str| {
            let path = one.path();
            let variables = [
                ("CNI_COMMAND", command),
                ("CNI_CONTAINERID", &one.name),
                ("CNI_IFNAME", "eth0"),
                ("CNI_NETNS", &path),
            ];
            lab.call_alone(&variables, conf.to_string().as_bytes())
        };
        let error = call("ADD").unwrap_err();
        assert!(error["details"].as_str().unwrap().contains(expect), "{error}");
        assert_eq!(one.links(), ["lo"]);
        assert!(lab.leases().is_empty());
        for _ in 0..2 {
            call("DEL").unwrap_or_else(|error| panic!("{expect}: {error}"));
        }
    }
}
