//! Bandwidth limits against the real kernel.

use std::net::UdpSocket;

use serde_json::{Value, json};
use skiff_cni::names;

use crate::lab::{Lab, Space};

fn limited(lab: &Lab, ingress: u64, egress: u64) -> Value {
    let mut conf = lab.conf("10.99.0.0/24");
    conf["runtimeConfig"] = json!({"bandwidth": {"ingressRate": ingress, "ingressBurst": u32::MAX,
        "egressRate": egress, "egressBurst": u32::MAX}});
    conf
}

fn links(container: &Space) -> [String; 2] {
    let veth = names::host_veth("pods", &container.name, "eth0");
    [veth.clone(), names::ifb(&veth)]
}

fn qdisc(lab: &Lab, link: &str) -> Value {
    let listing = lab.host.run("tc", &["-j", "-s", "qdisc", "show", "dev", link, "root"]);
    serde_json::from_str::<Value>(&listing).unwrap()[0].take()
}

#[test]
fn both_directions_are_limited_without_any_program() {
    let (lab, one) = (Lab::new(), Space::new("c1"));
    lab.hide_programs_except(&[]);
    let mut conf = limited(&lab, 80_000, 160_000);
    conf["prevResult"] = lab.add(&one, &conf);
    lab.host.echo_peer(80);
    assert_eq!(one.ask("10.99.0.1:80").unwrap(), "10.99.0.2");
    let [veth, ifb] = links(&one);
    for (link, bytes_per_second, from, to) in
        [(&veth, 10_000, &lab.host, "10.99.0.2:9"), (&ifb, 20_000, &one, "10.99.0.1:9")]
    {
        let socket = from.within(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
        socket.set_nonblocking(true).unwrap();
        // Far more than the bucket and the queue hold.
        (0..2000).for_each(|_| drop(socket.send_to(&[0; 1400], to)));
        let found = qdisc(&lab, link);
        assert_eq!(found["options"]["rate"], bytes_per_second, "{found}");
        assert!(found["overlimits"].as_u64().unwrap() > 0, "{found}");
    }
    lab.call("CHECK", &one.name, &one.path(), &conf).unwrap();
    lab.host.run("tc", &["qdisc", "del", "dev", &ifb, "root"]);
    let error = lab.call("CHECK", &one.name, &one.path(), &conf).unwrap_err();
    assert!(error.to_string().contains("bandwidth limit"), "{error}");
    lab.del(&one, &lab.conf("10.99.0.0/24"));
    assert!(!lab.host.links().contains(&ifb));
}

#[test]
fn the_smallest_and_the_largest_limit_pass_packets() {
    let (lab, one) = (Lab::new(), Space::new("c1"));
    lab.add(&one, &limited(&lab, 1000, 1_000_000_000_000_000));
    lab.host.echo_peer(80);
    assert_eq!(one.ask("10.99.0.1:80").unwrap(), "10.99.0.2");
    let rates = links(&one).map(|link| qdisc(&lab, &link)["options"]["rate"].as_u64());
    assert_eq!(rates, [Some(125), Some(125_000_000_000_000)]);
}

#[test]
fn gc_and_the_removal_of_the_network_delete_ifb_links() {
    let (lab, one, two) = (Lab::new(), Space::new("c1"), Space::new("c2"));
    let mut conf = limited(&lab, 0, 1_000_000);
    // Without a lease or a veth, only the link itself shows its owner.
    conf["ipam"] = json!({});
    for container in [&one, &two] {
        lab.add(container, &conf);
        assert_ne!(qdisc(&lab, &links(container)[0])["kind"], "tbf");
        container.run("ip", &["link", "del", "eth0"]);
    }
    let exists = |container| lab.host.links().contains(&links(container)[1]);
    conf["cniVersion"] = json!("1.1.0");
    conf["cni.dev/valid-attachments"] = json!([{"containerID": two.name, "ifname": "eth0"}]);
    lab.call("GC", "", "", &conf).unwrap();
    assert!(!exists(&one) && exists(&two));
    let remove = || Ok(skiff_cni::remove_network("pods", "cni0", &lab.data_dir()).unwrap());
    lab.host.within(remove).unwrap();
    assert!(!exists(&two));
}
