//! Options of upstream's bridge by what they do to frames and links, and GC over networks of every kind. Needs root,
//! nftables and iproute2.

use serde_json::{Value, json};

use crate::lab::{Lab, OURS, Space};

fn reaches(from: &Space, address: &str) -> bool {
    from.succeeds("busybox", &["ping", "-c", "1", "-W", "2", address])
}

#[test]
fn frames_with_a_borrowed_source_are_dropped() {
    let lab = Lab::new();
    let (one, two) = (Space::new("c1"), Space::new("c2"));
    let mut conf = lab.conf("10.99.0.0/24");
    conf["macspoofchk"] = json!(true);
    let result = lab.add(&one, &conf);
    lab.add(&two, &conf);
    assert!(reaches(&one, "10.99.0.3"));
    let mut check = conf.clone();
    check["prevResult"] = result;
    lab.call("CHECK", &one.name, &one.path(), &check).unwrap();

    one.run("ip", &["link", "set", "eth0", "address", "02:00:00:00:00:99"]);
    two.run("ip", &["neigh", "flush", "all"]);
    assert!(!reaches(&one, "10.99.0.3"), "another address than the one that was given");
    assert!(reaches(&two, "10.99.0.1"), "the neighbour is left alone");

    let tables = || lab.host.run("nft", &["list", "tables", "bridge"]);
    lab.host.run("nft", &["flush", "ruleset"]);
    let error = lab.call("CHECK", &two.name, &two.path(), &check).unwrap_err();
    assert!(error["details"].as_str().unwrap().contains("MAC spoof check"), "{error}");
    lab.del(&one, &conf);
    lab.del(&two, &conf);
    assert_eq!(tables(), "");
    // One that nobody deletes goes with GC, and with the network.
    let (three, four) = (Space::new("c3"), Space::new("c4"));
    lab.add(&three, &conf);
    lab.add(&four, &conf);
    let mut forgetful = conf.clone();
    forgetful["macspoofchk"] = json!(false);
    lab.add(&one, &conf);
    lab.del(&one, &forgetful);
    assert_eq!(tables().lines().count(), 3, "its DEL did not know of it");
    gc(&lab, &conf, |conf| conf["cni.dev/valid-attachments"] = attachments(&[&four])).unwrap();
    assert_eq!(tables().lines().count(), 1);
    let removed =
        lab.host.within(|| Ok(skiff_cni::remove_network("pods", "cni0", &lab.data_dir())));
    assert_eq!(removed.unwrap().unwrap().host_links.len(), 1);
    assert_eq!(tables(), "");
}

#[test]
fn isolated_ports_reach_the_host_alone() {
    let lab = Lab::new();
    let (one, two) = (Space::new("c1"), Space::new("c2"));
    let mut conf = lab.conf("10.99.0.0/24");
    conf["portIsolation"] = json!(true);
    let result = lab.add(&one, &conf);
    lab.add(&two, &conf);
    assert!(reaches(&one, "10.99.0.1") && reaches(&two, "10.99.0.1"));
    assert!(!reaches(&one, "10.99.0.3"));
    let veth = skiff_cni::names::host_veth("pods", &one.name, "eth0");
    let mut check = conf.clone();
    check["prevResult"] = result;
    lab.call("CHECK", &one.name, &one.path(), &check).unwrap();
    lab.host.run("bridge", &["link", "set", "dev", &veth, "isolated", "off"]);
    let error = lab.call("CHECK", &one.name, &one.path(), &check).unwrap_err();
    assert!(error["details"].as_str().unwrap().contains("isolation true"), "{error}");
}

#[test]
fn a_promiscuous_bridge() {
    let (lab, one) = (Lab::new(), Space::new("c1"));
    let mut conf = lab.conf("10.99.0.0/24");
    conf["hairpinMode"] = json!(false);
    conf["promiscMode"] = json!(true);
    let result = lab.add(&one, &conf);
    one.echo_peer(8080);
    let mut check = conf.clone();
    check["prevResult"] = result;
    lab.call("CHECK", &one.name, &one.path(), &check).unwrap();
    lab.host.run("ip", &["link", "set", "cni0", "promisc", "off"]);
    let error = lab.call("CHECK", &one.name, &one.path(), &check).unwrap_err();
    assert!(error["details"].as_str().unwrap().contains("promiscuous mode true"), "{error}");
}

#[test]
fn ipv6_where_the_runtime_has_it_off() {
    let (lab, one) = (Lab::new(), Space::new("c1"));
    for link in ["all", "default", "lo"] {
        one.run("sh", &["-c", &format!("echo 1 > /proc/sys/net/ipv6/conf/{link}/disable_ipv6")]);
    }
    let mut conf = lab.conf("10.99.0.0/24");
    conf["ipam"]["ranges"] = json!([[{"subnet": "fd99::/64"}]]);
    lab.add(&one, &conf);
    assert!(one.succeeds("busybox", &["ping", "-6", "-c", "1", "-W", "60", "fd99::1"]));
}

fn attachments(of: &[&Space]) -> Value {
    of.iter().map(|space| json!({"containerID": space.name, "ifname": "eth0"})).collect()
}

fn gc(lab: &Lab, conf: &Value, change: impl FnOnce(&mut Value)) -> Result<Value, Value> {
    let mut conf = conf.clone();
    conf["cniVersion"] = json!("1.1.0");
    change(&mut conf);
    lab.call_raw(OURS, &[("CNI_COMMAND", "GC")], conf.to_string().as_bytes())
}

/// With and without addresses: what is listed lives, by either key, and without a list everything does.
#[test]
fn gc_takes_what_is_named_by_nobody() {
    for addresses in [true, false] {
        let lab = Lab::new();
        let mut conf = lab.conf("10.99.0.0/24");
        if !addresses {
            conf["ipam"] = json!({});
        }
        let spaces: Vec<Space> = (0..3).map(|n| Space::new(&format!("g{n}"))).collect();
        for space in &spaces {
            lab.add(space, &conf);
        }
        let mut other = conf.clone();
        other["name"] = json!("others");
        let neighbour = Space::new("n");
        other["ipam"] = json!({});
        lab.add(&neighbour, &other);
        let live = || spaces.iter().map(|space| space.links().len() == 2).collect::<Vec<_>>();

        let error = gc(&lab, &conf, |_| ()).unwrap_err();
        assert_eq!(error["code"], json!(7), "{error}");
        for odd in [json!({}), json!("all"), json!([7])] {
            let error = gc(&lab, &conf, |conf| conf["cni.dev/valid-attachments"] = odd);
            assert_eq!(error.unwrap_err()["code"], json!(6));
        }
        let error = gc(&lab, &conf, |conf| conf["cniVersion"] = json!("1.0.0")).unwrap_err();
        assert_eq!(error["code"], json!(1), "{error}");
        assert_eq!(live(), [true, true, true]);

        gc(&lab, &conf, |conf| {
            conf["cni.dev/attachments"] = attachments(&[&spaces[1], &spaces[2]]);
        })
        .unwrap();
        assert_eq!(live(), [false, true, true]);
        gc(&lab, &conf, |conf| {
            conf["cni.dev/valid-attachments"] = attachments(&[&spaces[2]]);
            conf["cni.dev/attachments"] = json!(null);
        })
        .unwrap();
        assert_eq!(live(), [false, false, true]);
        assert_eq!(lab.leases().len(), usize::from(addresses));
        // Go writes a list without elements so.
        gc(&lab, &conf, |conf| conf["cni.dev/valid-attachments"] = json!(null)).unwrap();
        assert_eq!(live(), [false, false, false]);
        assert!(lab.leases().is_empty());
        assert_eq!(neighbour.links().len(), 2, "another network's on the same bridge");
    }
}
