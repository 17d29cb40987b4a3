//! Each rule of the specification, and each habit of CoreDNS that applications lean on, with the
//! answer it asks for.

use std::net::IpAddr;

use serde_json::{Value, json};
use skiff_dns::resolver::{Asked, Outcome, Resolver};
use skiff_dns::wire::u16_at;
use skiff_dns::{Config, resolver};
use skiff_proto::ObjectKey;

use super::support::{question, text, with_edns};

fn cluster() -> Resolver {
    let mut config = Config::new(([10, 43, 0, 10], 53).into(), "n1");
    config.cluster_cidrs = vec!["10.42.0.0/16".into(), "10.43.0.0/16".into()];
    let resolver = resolver(&config).expect("a resolver");
    let mut directory = resolver.change();
    directory.synced = true;
    for name in ["shop", "empty"] {
        directory.zone.set_namespace(name, true);
    }
    let http = json!([{"name": "http", "port": 80, "protocol": "TCP"}, {"port": 9000}]);
    let cluster_ip = |ips: &[&str]| json!({"clusterIP": ips[0], "clusterIPs": ips, "ports": http});
    for (name, spec) in [
        ("web", cluster_ip(&["10.43.0.1"])),
        ("six", cluster_ip(&["fd43::1"])),
        ("dual", cluster_ip(&["10.43.0.3", "fd43::3"])),
        ("db", json!({"clusterIP": "None", "ports": http})),
        ("portless", json!({"clusterIP": "None"})),
        ("idle", json!({"clusterIP": "None", "ports": http})),
        ("outside", json!({"type": "ExternalName", "externalName": "Db.Example."})),
        ("alias", json!({"type": "ExternalName", "externalName": "web.shop.svc.cluster.local"})),
        ("address", json!({"type": "ExternalName", "externalName": "192.0.2.1"})),
        (
            "circle",
            json!({"type": "ExternalName", "externalName": "circle.shop.svc.cluster.local"}),
        ),
    ] {
        let service = serde_json::from_value(json!({"spec": spec})).expect("a service");
        directory.zone.set_service(&ObjectKey::new("shop", name), Some(&service));
    }
    let endpoint = |ip: &str, hostname: Value, ready: Value| json!({"addresses": [ip], "hostname": hostname, "conditions": {"ready": ready}});
    let ports = json!([{"name": "http", "port": 8080, "protocol": "TCP"}]);
    let db = json!([
        endpoint("10.42.0.2", json!(null), json!(true)),
        endpoint("10.42.0.3", json!("db-0"), json!(null)),
        endpoint("10.42.0.4", json!("twin"), json!(true)),
        endpoint("10.42.0.5", json!("twin"), json!(true)),
        endpoint("10.42.0.6", json!("late"), json!(false)),
    ]);
    let six = json!([endpoint("fd42::7", json!(null), json!(true))]);
    let lone = json!([endpoint("10.42.0.20", json!(null), json!(true))]);
    let web = json!([endpoint("10.42.0.8", json!("web-0"), json!(true))]);
    for (name, service, endpoints, ports) in [
        ("db-1", "db", db, &ports),
        ("db-2", "db", six, &ports),
        // An endpoint that moves from one slice to another is in both for a moment.
        ("db-3", "db", json!([endpoint("10.42.0.3", json!("db-0"), json!(true))]), &ports),
        ("portless-1", "portless", lone, &json!([])),
        ("web-1", "web", web, &ports),
        ("idle-1", "idle", json!([]), &ports),
    ] {
        let slice = serde_json::from_value(json!({
            "metadata": {"labels": {"kubernetes.io/service-name": service}},
            "endpoints": endpoints, "ports": ports,
        }));
        directory.zone.set_slice(&ObjectKey::new("shop", name), Some(&slice.expect("a slice")));
    }
    directory.hosts.insert(b"\x07printer\x00"[..].into(), vec![IpAddr::from([192, 0, 2, 9])]);
    drop(directory);
    resolver
}

fn ask(resolver: &Resolver, message: &[u8]) -> Vec<u8> {
    let asked = Asked { client: [10, 42, 0, 99].into(), tcp: false, turn: 0 };
    let mut answer = Vec::new();
    match resolver.answer(message, asked, &mut answer) {
        Outcome::Answered { .. } => answer,
        Outcome::Ask(question) => format!("ask {}", question.name).into_bytes(),
        Outcome::Silent => Vec::new(),
    }
}

/// In the cluster's domain, for short.
const ZONE: &str = ".cluster.local.";

fn check(resolver: &Resolver, rule: &str, asked: &str, expected: &str) {
    let (name, kind) = asked.split_once(' ').expect("a name and a type");
    let full = name.strip_suffix('~').map(|name| format!("{name}cluster.local"));
    let answer = ask(resolver, &question(&format!("{} {kind}", full.as_deref().unwrap_or(name))));
    let answer = match answer.starts_with(b"ask ") {
        true => String::from_utf8(answer).expect("text"),
        false => text(&answer).replace(ZONE, ".~"),
    };
    assert_eq!(answer, expected.trim().replace("\n            ", "\n"), "{rule}: {asked}");
}

const NO_NAME: &str = "NXDOMAIN\nns cluster.local. SOA ns.dns.~";
const NO_DATA: &str = "NOERROR\nns cluster.local. SOA ns.dns.~";

#[test]
fn services_with_an_address() {
    let cluster = &cluster();
    let check = |rule: &str, asked: &str, expected: &str| check(cluster, rule, asked, expected);
    check("2.2 version", "dns-version.~ TXT", "NOERROR\ndns-version.~ TXT 1.1.0");
    check("2.3.1 A", "web.shop.svc.~ A", "NOERROR\nweb.shop.svc.~ A 10.43.0.1");
    check("2.3.1 AAAA", "six.shop.svc.~ AAAA", "NOERROR\nsix.shop.svc.~ AAAA fd43::1");
    check("2.3.1 both families", "dual.shop.svc.~ AAAA", "NOERROR\ndual.shop.svc.~ AAAA fd43::3");
    check(
        "2.3.2 SRV of a named port",
        "_http._tcp.web.shop.svc.~ SRV",
        "NOERROR
            _http._tcp.web.shop.svc.~ SRV 0 100 80 web.shop.svc.~
            + web.shop.svc.~ A 10.43.0.1",
    );
    check(
        "2.3.2 SRV with both addresses beside it",
        "_http._tcp.dual.shop.svc.~ SRV",
        "NOERROR
            _http._tcp.dual.shop.svc.~ SRV 0 100 80 dual.shop.svc.~
            + dual.shop.svc.~ A 10.43.0.3
            + dual.shop.svc.~ AAAA fd43::3",
    );
    check("2.3.2 no SRV of a port without a name", "_9000._tcp.web.shop.svc.~ SRV", NO_NAME);
    check(
        "CoreDNS: all ports at the Service's own name",
        "web.shop.svc.~ SRV",
        "NOERROR
            web.shop.svc.~ SRV 0 100 80 web.shop.svc.~
            web.shop.svc.~ SRV 0 100 9000 web.shop.svc.~
            + web.shop.svc.~ A 10.43.0.1",
    );
    check(
        "2.3.3 PTR",
        "1.0.43.10.in-addr.arpa PTR",
        "NOERROR\n1.0.43.10.in-addr.arpa. PTR web.shop.svc.~",
    );
    check(
        "CoreDNS: an endpoint's name",
        "web-0.web.shop.svc.~ A",
        "NOERROR\nweb-0.web.shop.svc.~ A 10.42.0.8",
    );
}

#[test]
fn headless_services() {
    let cluster = &cluster();
    let check = |rule: &str, asked: &str, expected: &str| check(cluster, rule, asked, expected);
    check(
        "2.4.1 A of each ready endpoint, once",
        "db.shop.svc.~ A",
        "NOERROR
            db.shop.svc.~ A 10.42.0.2
            db.shop.svc.~ A 10.42.0.3
            db.shop.svc.~ A 10.42.0.4
            db.shop.svc.~ A 10.42.0.5",
    );
    check("2.4.1 AAAA", "db.shop.svc.~ AAAA", "NOERROR\ndb.shop.svc.~ AAAA fd42::7");
    check("2.4.1 none ready", "idle.shop.svc.~ A", NO_NAME);
    check(
        "2.4.1 without ports",
        "portless.shop.svc.~ A",
        "NOERROR\nportless.shop.svc.~ A 10.42.0.20",
    );
    check("2.4.1 by hostname", "db-0.db.shop.svc.~ A", "NOERROR\ndb-0.db.shop.svc.~ A 10.42.0.3");
    check(
        "2.4.1 several addresses of one hostname",
        "twin.db.shop.svc.~ A",
        "NOERROR\ntwin.db.shop.svc.~ A 10.42.0.4\ntwin.db.shop.svc.~ A 10.42.0.5",
    );
    check("2.4.1 not ready", "late.db.shop.svc.~ A", NO_NAME);
    check(
        "CoreDNS: by address",
        "10-42-0-2.db.shop.svc.~ A",
        "NOERROR\n10-42-0-2.db.shop.svc.~ A 10.42.0.2",
    );
    check(
        "CoreDNS: by address",
        "fd42--7.db.shop.svc.~ AAAA",
        "NOERROR\nfd42--7.db.shop.svc.~ AAAA fd42::7",
    );
    check("CoreDNS: only without a hostname", "10-42-0-3.db.shop.svc.~ A", NO_NAME);
    check(
        "2.4.2 SRV of each endpoint, by the ports that it has",
        "_http._tcp.db.shop.svc.~ SRV",
        "NOERROR
            _http._tcp.db.shop.svc.~ SRV 0 16 8080 10-42-0-2.db.shop.svc.~
            _http._tcp.db.shop.svc.~ SRV 0 16 8080 db-0.db.shop.svc.~
            _http._tcp.db.shop.svc.~ SRV 0 16 8080 twin.db.shop.svc.~
            _http._tcp.db.shop.svc.~ SRV 0 16 8080 fd42--7.db.shop.svc.~
            + 10-42-0-2.db.shop.svc.~ A 10.42.0.2
            + db-0.db.shop.svc.~ A 10.42.0.3
            + twin.db.shop.svc.~ A 10.42.0.4
            + twin.db.shop.svc.~ A 10.42.0.5
            + fd42--7.db.shop.svc.~ AAAA fd42::7",
    );
    check("2.4.2 without ports", "_http._tcp.portless.shop.svc.~ SRV", NO_NAME);
    check(
        "2.4.3 PTR of an endpoint with a hostname",
        "3.0.42.10.in-addr.arpa PTR",
        "NOERROR\n3.0.42.10.in-addr.arpa. PTR db-0.db.shop.svc.~",
    );
    check(
        "2.4.3 PTR of an endpoint without a hostname",
        "2.0.42.10.in-addr.arpa PTR",
        "NOERROR\n2.0.42.10.in-addr.arpa. PTR 10-42-0-2.db.shop.svc.~",
    );
}

#[test]
fn other_names_for_names() {
    let cluster = &cluster();
    let check = |rule: &str, asked: &str, expected: &str| check(cluster, rule, asked, expected);
    check("2.5 CNAME", "outside.shop.svc.~ CNAME", "NOERROR\noutside.shop.svc.~ CNAME db.example.");
    check("2.5 followed outside", "outside.shop.svc.~ A", "ask db.example.");
    check(
        "2.5 followed inside",
        "alias.shop.svc.~ A",
        "NOERROR\nalias.shop.svc.~ CNAME web.shop.svc.~\nweb.shop.svc.~ A 10.43.0.1",
    );
    check(
        "2.5 followed to nothing",
        "alias.shop.svc.~ AAAA",
        "NOERROR\nalias.shop.svc.~ CNAME web.shop.svc.~\nns cluster.local. SOA ns.dns.~",
    );
    check("an address is no name", "address.shop.svc.~ A", NO_NAME);
    check("a circle", "circle.shop.svc.~ A", "SERVFAIL");
    check("2.6 pods", "10-42-0-7.shop.pod.~ A", "NOERROR\n10-42-0-7.shop.pod.~ A 10.42.0.7");
    check("2.6 no address", "web.shop.pod.~ A", NO_NAME);
    check("2.6 no namespace", "10-42-0-7.nowhere.pod.~ A", NO_NAME);
    check("hosts", "printer A", "NOERROR\nprinter. A 192.0.2.9");
}

#[test]
fn what_is_missing_and_what_is_only_empty() {
    let cluster = &cluster();
    let check = |rule: &str, asked: &str, expected: &str| check(cluster, rule, asked, expected);
    for name in ["svc", "pod", "shop.svc", "empty.svc", "shop.pod", "dns", "_tcp.web.shop.svc"] {
        check("there is something below it", &format!("{name}.~ A"), NO_DATA);
    }
    for asked in
        ["web.shop.svc.~ AAAA", "web.shop.svc.~ TXT", "web.shop.svc.~ PTR", "dns-version.~ A"]
    {
        check("it has other records", asked, NO_DATA);
    }
    check("only SRV", "_http._tcp.web.shop.svc.~ A", NO_DATA);
    for name in [
        "nothing.shop.svc",
        "web.nowhere.svc",
        "nowhere.svc",
        "nowhere",
        "a.web.shop.svc",
        "_udp.web.shop.svc",
        "_http._udp.web.shop.svc",
        "_http._any.web.shop.svc",
        "a.b.web.shop.svc",
        "a._http._tcp.web.shop.svc",
        "www.example.org",
        "www.outside.shop.svc",
        // Wildcards are names like others.
        "*.shop.svc",
        "web.*.svc",
        "*._tcp.web.shop.svc",
    ] {
        check("there is none", &format!("{name}.~ A"), NO_NAME);
    }
    check("apex", "~ A", NO_DATA);
    check("apex", "~ SOA", "NOERROR\ncluster.local. SOA ns.dns.~");
    check("apex", "~ NS", "NOERROR\ncluster.local. NS ns.dns.~\n+ ns.dns.~ A 10.43.0.10");
    check("the server itself", "ns.dns.~ A", "NOERROR\nns.dns.~ A 10.43.0.10");
    check("NS at the apex alone", "shop.svc.~ NS", NO_DATA);
    check("elsewhere", "www.example.org A", "ask www.example.org.");
    let soa = "ns 42.10.in-addr.arpa. SOA ns.dns.42.10.in-addr.arpa.";
    check("whose", "99.0.42.10.in-addr.arpa PTR", &format!("NXDOMAIN\n{soa}"));
    check("of others", "1.2.0.192.in-addr.arpa PTR", "ask 1.2.0.192.in-addr.arpa.");
}

#[test]
fn before_all_is_known_nothing_is_said_to_be_missing() {
    let resolver = cluster();
    resolver.change().synced = false;
    check(&resolver, "unknown", "new.shop.svc.~ A", "SERVFAIL");
    check(&resolver, "known", "web.shop.svc.~ A", "NOERROR\nweb.shop.svc.~ A 10.43.0.1");
}

#[test]
fn objects_change_and_go() {
    let resolver = cluster();
    let web = ObjectKey::new("shop", "web");
    let moved = json!({"spec": {"clusterIP": "10.43.0.77"}});
    let moved = serde_json::from_value(moved).expect("a service");
    resolver.change().zone.set_service(&web, Some(&moved));
    check(&resolver, "moved", "web.shop.svc.~ A", "NOERROR\nweb.shop.svc.~ A 10.43.0.77");
    let none = "NXDOMAIN\nns 43.10.in-addr.arpa. SOA ns.dns.43.10.in-addr.arpa.";
    check(&resolver, "its old address", "1.0.43.10.in-addr.arpa PTR", none);
    resolver.change().zone.set_service(&web, None);
    check(&resolver, "gone", "web.shop.svc.~ A", NO_NAME);
    let known = resolver.directory().zone.services();
    assert!(known.contains(&ObjectKey::new("shop", "db")) && !known.contains(&web), "{known:?}");
    let slices = resolver.directory().zone.slices();
    for slice in slices {
        resolver.change().zone.set_slice(&slice, None);
    }
    check(&resolver, "without endpoints", "db.shop.svc.~ A", NO_NAME);
    let none = "NXDOMAIN\nns 42.10.in-addr.arpa. SOA ns.dns.42.10.in-addr.arpa.";
    check(&resolver, "nobody's address", "3.0.42.10.in-addr.arpa PTR", none);
}

#[test]
fn the_case_of_a_question_is_kept_and_makes_no_difference() {
    let message = question("wEb.ShOp.SVC.cluster.LOCAL A");
    let answer = ask(&cluster(), &message);
    assert_eq!(answer[12..message.len()], message[12..]);
    assert!(text(&answer).ends_with("web.shop.svc.cluster.local. A 10.43.0.1"));
}

#[test]
fn answers_fit_what_their_client_takes() {
    let resolver = cluster();
    let endpoints: Vec<Value> =
        (0..200).map(|n| json!({"addresses": [format!("10.42.1.{n}")]})).collect();
    let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "idle"}},
        "endpoints": endpoints});
    let slice = serde_json::from_value(slice).expect("a slice");
    resolver.change().zone.set_slice(&ObjectKey::new("shop", "idle-2"), Some(&slice));
    let message = question("idle.shop.svc.cluster.local A");
    for (message, limit, records) in [
        (message.clone(), 512, 29),
        (with_edns(message.clone(), 100), 512, 28),
        (with_edns(message.clone(), 800), 800, 46),
        (with_edns(message.clone(), 65_535), 1232, 73),
    ] {
        let answer = ask(&resolver, &message);
        assert!(answer.len() <= limit, "{} bytes", answer.len());
        assert!(text(&answer).starts_with("NOERROR truncated"), "{}", text(&answer));
        assert_eq!(u16_at(&answer, 6), Some(records));
    }
    let asked = Asked { client: [10, 42, 0, 99].into(), tcp: true, turn: 7 };
    let mut answer = Vec::new();
    resolver.answer(&message, asked, &mut answer);
    let text = text(&answer);
    assert!(text.starts_with("NOERROR\n") && text.lines().count() == 201);
    assert!(text.lines().nth(1).is_some_and(|line| line.ends_with(" 10.42.1.7")), "{text}");
}
