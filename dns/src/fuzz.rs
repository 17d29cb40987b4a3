//! Fuzz targets for the queries of clients and the responses of upstream servers.

use serde_json::json;
use skiff_proto::ObjectKey;

use crate::Config;
use crate::cache::{Entry, Question};
use crate::resolver::{Asked, Outcome, Resolver};
use crate::wire::record::Record;
use crate::wire::{HEADER_BYTES, Name, QUESTION_AT, Query, flag, kind, u16_at};

const POD: [u8; 4] = [10, 42, 0, 7];
/// An OPT record for 1,232 bytes.
const EDNS: &[u8] = b"\0\0\x29\x04\xd0\0\0\0\0\0\0";

fn resolver() -> Resolver {
    let resolver = crate::resolver(&Config::new(([10, 43, 0, 10], 53).into(), "n1")).unwrap();
    let mut directory = resolver.change();
    directory.synced = true;
    directory.zone.set_namespace("ns", true);
    let ports = json!([{"name": "http", "port": 80, "protocol": "TCP"}]);
    for (name, spec) in [
        ("web", json!({"clusterIP": "10.43.0.1", "clusterIPs": ["10.43.0.1"], "ports": ports})),
        ("db", json!({"clusterIP": "None", "ports": ports})),
        ("alias", json!({"type": "ExternalName", "externalName": "a.example"})),
    ] {
        let service = serde_json::from_value(json!({"spec": spec})).unwrap();
        directory.zone.set_service(&ObjectKey::new("ns", name), Some(&service));
    }
    // Too many for 512 bytes.
    let endpoint = |n| json!({"addresses": [format!("10.42.1.{n}")], "hostname": format!("h{n}")});
    let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "db"}},
        "endpoints": (1..20).map(endpoint).collect::<Vec<_>>(), "ports": ports});
    let slice = serde_json::from_value(slice).unwrap();
    directory.zone.set_slice(&ObjectKey::new("ns", "db"), Some(&slice));
    let searches = ["ns.svc.cluster.local", "svc.cluster.local"].map(String::from);
    directory.pods.set(&ObjectKey::new("ns", "pod"), "", vec![POD.into()], &searches);
    drop(directory);
    resolver
}

fn message(name: &Name, kind: u16, counts: [u8; 3], records: &[&[u8]]) -> Vec<u8> {
    let [answers, authorities, additional] = counts;
    let header = [0x12, 0x34, 1, 0, 0, 1, 0, answers, 0, authorities, 0, additional];
    [&header, name.as_bytes(), &kind.to_be_bytes(), &[0, 1], &records.concat()].concat()
}

fn name(text: &str) -> Name {
    Name::from_text(text).unwrap()
}

/// Checks that the response matches the query, fits its limit and consists of whole records.
/// Returns true if the query was valid and answered.
fn check_response(resolver: &Resolver, query: &[u8], tcp: bool) -> bool {
    let mut response = Vec::new();
    let outcome = resolver.answer(query, Asked { client: POD.into(), tcp, turn: 1 }, &mut response);
    let Outcome::Answered { .. } = outcome else { return false };
    assert_eq!(response[..2], query[..2]);
    assert_ne!(u16_at(&response, 2).unwrap() & flag::RESPONSE, 0);
    let Ok(parsed) = Query::read(query) else {
        assert!(response.len() <= query.len(), "an error must not amplify");
        return false;
    };
    assert!(response.len() <= if tcp { 65_535 } else { parsed.udp_limit() });
    assert!(response[QUESTION_AT..].starts_with(parsed.question));
    let mut end = HEADER_BYTES + parsed.question.len();
    for _ in [6, 8, 10].into_iter().flat_map(|count| 0..u16_at(&response, count).unwrap()) {
        end = Record::read(&response, end).expect("a whole record").data.end;
    }
    assert_eq!(end, response.len());
    true
}

#[test]
fn fuzz_dns_query() {
    let seeds = [
        ("web.ns.svc.cluster.local", kind::A),
        ("web.ns.ns.svc.cluster.local", kind::AAAA),
        ("_http._tcp.db.ns.svc.cluster.local", kind::SRV),
        ("h1.db.ns.svc.cluster.local", kind::A),
        ("10-42-0-7.ns.pod.cluster.local", kind::A),
        ("1.0.43.10.in-addr.arpa", kind::PTR),
        ("cluster.local", kind::NS),
    ];
    let seeds = seeds.map(|(text, kind)| message(&name(text), kind, [0, 0, 1], &[EDNS]));
    let resolver = resolver();
    skiff_fuzz::check(20_000, &seeds, |input| {
        check_response(&resolver, input, false) && check_response(&resolver, input, true)
    });
}

/// A cached response is served directly, and as the target of an ExternalName Service.
#[test]
fn fuzz_dns_response() {
    let cname = b"\xc0\x0c\0\x05\0\x01\0\0\0\x3c\0\x04\x01b\xc0\x0e";
    let address = b"\xc0\x27\0\x01\0\x01\0\0\0\x3c\0\x04\xc0\0\x02\x01";
    let soa = [&b"\xc0\x0e\0\x06\0\x01\0\0\0\x3c\0\x18\xc0\x0e\xc0\x0e"[..], &[1; 20]].concat();
    let target = name("a.example");
    let seeds = [
        message(&target, kind::A, [2, 0, 2], &[cname, address, address, EDNS]),
        message(&target, kind::A, [0, 1, 0], &[&soa]),
        message(&target, kind::A, [31, 0, 0], &[&address.repeat(31)]),
    ];
    let (resolver, alias) = (resolver(), name("alias.ns.svc.cluster.local"));
    let key = Question::plain(target.clone(), kind::A).key();
    skiff_fuzz::check(5_000, &seeds, |input| {
        let question_bytes = target.as_bytes().len() + 4;
        let Some(entry) = Entry::read(input, question_bytes, resolver.now()) else { return false };
        entry.has_address();
        resolver.cache().store(&key, entry);
        // The entry may expire in between, so there may be no response.
        for name in [&target, &alias] {
            check_response(&resolver, &message(name, kind::A, [0; 3], &[]), false);
        }
        true
    });
}
