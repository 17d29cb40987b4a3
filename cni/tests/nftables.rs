//! Masquerade and host ports on a host whose only program is `nft`.

use std::net::UdpSocket;
use std::time::Duration;

use serde_json::{Value, json};

use crate::hostport::{mapping, wired};
use crate::lab::{Lab, Space};

fn masquerading(lab: &Lab) -> Value {
    let mut conf = lab.conf("10.99.0.0/24");
    conf["ipMasq"] = json!(true);
    conf["ipam"]["ranges"] = json!([[{"subnet": "10.99.0.0/24"}], [{"subnet": "fd99::/64"}]]);
    conf
}

fn ruleset(lab: &Lab) -> String {
    lab.host.run("nft", &["list", "ruleset"])
}

fn remove_network(lab: &Lab) {
    let remove = || Ok(skiff_cni::remove_network("pods", "cni0", &lab.data_dir()).unwrap());
    assert!(lab.host.within(remove).unwrap().masquerade);
    assert!(!ruleset(lab).to_lowercase().contains("skiff"), "{}", ruleset(lab));
}

#[test]
fn nft_alone_writes_checks_and_repairs_the_rules() {
    let (lab, outside) = wired();
    lab.hide_programs_except(&["nft"]);
    let (conf, one, two) = (masquerading(&lab), Space::new("c1"), Space::new("c2"));
    let mut mapped = mapping(&conf, 8081, "");
    mapped["prevResult"] = lab.add(&one, &mapped);
    lab.add(&two, &conf);
    one.echo_peer(8080);
    outside.echo_peer(80);
    let works = || {
        assert_eq!(two.ask("192.0.2.2:80").unwrap(), "192.0.2.1");
        assert_eq!(outside.ask("192.0.2.1:8081").unwrap(), "192.0.2.2");
        assert_eq!(lab.host.ask("192.0.2.1:8081").unwrap(), "192.0.2.1");
        assert_eq!(one.ask("192.0.2.1:8081").unwrap(), "10.99.0.1");
        assert_eq!(two.ask("10.99.0.2:8080").unwrap(), "10.99.0.3");
        assert!(two.ask("192.0.2.2:8081").is_err(), "another host's port is not translated");
        assert!(ruleset(&lab).contains("dnat to [fd99::2]:8080"), "{}", ruleset(&lab));
        lab.call("CHECK", &one.name, &one.path(), &mapped).unwrap();
    };
    works();

    // This process has iptables, but the tables that exist stay in use.
    let repair = || lab.host.within(|| Ok(skiff_cni::repair_rules(&conf).unwrap())).unwrap();
    assert!(!repair());
    let flush = lab.host.run("nft", &["list", "tables"]).replace("table ", "flush table ");
    lab.host.run("nft", &[&flush]);
    let error = lab.call("CHECK", &one.name, &one.path(), &mapped).unwrap_err().to_string();
    assert!(error.contains("masquerade rules") && error.contains("host port rules"), "{error}");
    assert!(repair());
    works();
    assert!(!ruleset(&lab).contains("SKIFF"));

    lab.del(&one, &mapped);
    assert!(!ruleset(&lab).contains("8081"));
    remove_network(&lab);
}

#[test]
fn host_ports_move_to_nft_after_iptables_is_uninstalled() {
    let (lab, outside) = wired();
    let (conf, one, two) = (masquerading(&lab), Space::new("c1"), Space::new("c2"));
    lab.add(&one, &mapping(&conf, 8081, ""));
    one.echo_peer(8080);
    assert!(ruleset(&lab).contains("SKIFF-HP-") && !ruleset(&lab).contains("skiff-hp-"));
    lab.hide_programs_except(&["nft"]);
    lab.add(&two, &mapping(&conf, 8082, "192.0.2.1"));
    two.echo_peer(8080);
    assert!(!lab.host.run("iptables-save", &[]).contains("SKIFF-H"));
    assert!(outside.ask("192.0.2.1:8081").is_ok() && outside.ask("192.0.2.1:8082").is_ok());
    lab.del(&one, &conf);
    assert!(outside.ask("192.0.2.1:8081").is_err());
    assert!(!ruleset(&lab).contains("SKIFF-H"), "{}", ruleset(&lab));
    remove_network(&lab);
}

#[test]
fn an_open_udp_flow_reaches_the_new_owner_of_a_host_port() {
    let (lab, outside) = wired();
    lab.hide_programs_except(&["nft"]);
    let mut conf = mapping(&lab.conf("10.99.0.0/24"), 5300, "");
    conf["runtimeConfig"]["portMappings"][0]["protocol"] = json!("udp");
    let client = outside.within(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    // This port keeps connection tracking on while the other changes hands.
    let other = Space::new("other");
    lab.add(&other, &mapping(&conf, 8081, ""));
    for name in ["c1", "c2"] {
        let container = Space::new(name);
        lab.add(&container, &conf);
        let server = container.within(|| UdpSocket::bind("0.0.0.0:8080")).unwrap();
        server.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        client.send_to(b"x", "192.0.2.1:5300").unwrap();
        server.recv(&mut [0]).expect(name);
        lab.del(&container, &conf);
    }
}

#[test]
fn status_fails_without_a_program_for_the_rules() {
    let lab = Lab::new();
    let mut conf = masquerading(&lab);
    conf["cniVersion"] = json!("1.1.0");
    lab.hide_programs_except(&[]);
    assert_eq!(lab.call("STATUS", "", "", &conf).unwrap_err()["code"], 50);
    lab.hide_programs_except(&["nft"]);
    lab.call("STATUS", "", "", &conf).unwrap();
    assert_eq!(ruleset(&lab), "");
}
