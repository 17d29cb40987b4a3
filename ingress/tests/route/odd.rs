//! Whoever may write an Ingress may write anything into it: tables are made of Ingresses and settings from a seed.
//! None panics, none takes long, and none costs its neighbour a route. A failure names its seed.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::testing::random::Random;
use skiff_ingress::model::client::Client;
use skiff_ingress::model::route::conditions::RequestHead;
use skiff_ingress::model::settings::Settings;
use skiff_ingress::model::template::Variables;

use crate::fixture::world::World;

const SEEDS_PER_TEST: u64 = 1000;
/// The CPU time that one table may take in an unoptimized build, in hundredths of a second.
const MAX_CPU_TICKS: u64 = 2000;

const ANNOTATIONS: [&str; 37] = [
    "affinity",
    "allowlist-source-range",
    "app-root",
    "auth-url",
    "backend-protocol",
    "configuration-snippet",
    "cors-allow-credentials",
    "cors-allow-headers",
    "cors-allow-methods",
    "cors-allow-origin",
    "cors-expose-headers",
    "cors-max-age",
    "denylist-source-range",
    "enable-access-log",
    "enable-cors",
    "force-ssl-redirect",
    "from-to-www-redirect",
    "permanent-redirect",
    "permanent-redirect-code",
    "proxy-body-size",
    "proxy-connect-timeout",
    "proxy-next-upstream",
    "proxy-next-upstream-timeout",
    "proxy-next-upstream-tries",
    "proxy-read-timeout",
    "proxy-send-timeout",
    "rewrite-target",
    "server-alias",
    "session-cookie-max-age",
    "session-cookie-name",
    "session-cookie-path",
    "ssl-redirect",
    "temporal-redirect",
    "upstream-vhost",
    "use-regex",
    "whitelist-source-range",
    "x-forwarded-prefix",
];
const SETTINGS: [&str; 6] = [
    "access-log",
    "proxy-body-size",
    "proxy-read-timeout",
    "proxy-real-ip-cidr",
    "use-forwarded-headers",
    "use-proxy-protocol",
];
const VALUES: [&str; 30] = [
    "true",
    "false",
    "cookie",
    "*",
    "",
    "0",
    "-1",
    "18446744073709551615",
    "18446744073709551615g",
    "8m",
    "m",
    "\u{e9}m",
    "10.0.0.0/8",
    "10.0.0.0/33",
    "::/0, 0.0.0.0/0",
    "https://*.a.example, https://b.example:1",
    "https://$host$request_uri",
    "$scheme://$",
    "/$1$2$9$",
    "/a b",
    "/a?b#c",
    "/\u{e9}",
    "a.example,*.b.example,,..",
    "a\r\nSet-Cookie: b=c",
    "\u{0}",
    "grpcs",
    "1e999",
    "GET, PUT",
    "//evil.example/..",
    "[::1]:80",
];
const PATHS: [&str; 20] = [
    "/",
    "",
    "//",
    "/a/",
    "/a(/|$)(.*)",
    "/(?i)a",
    "/((((((((((a{9}){9}){9}){9}){9}){9}){9}){9}){9}){9})",
    "/(a",
    ")|(",
    "/\\",
    "/[",
    "/(?P<x>a)(?P<x>b)",
    "/\\pL+",
    "/.*.*.*.*.*.*.*.*.*=.*",
    "/%00",
    "/\u{e9}",
    "a",
    "/(?:)*",
    "/$",
    "/a?b",
];
const HOSTS: [&str; 9] =
    ["", "a.example", "A.Example", "*.example", "*", "*.", "www.a.example", "..", "\u{e9}"];

fn one(random: &mut Random, of: &[&str]) -> String {
    let mut text = of[random.below(of.len() as u64) as usize].to_owned();
    // Two together, or many times the same.
    match random.below(12) {
        0 => text += of[random.below(of.len() as u64) as usize],
        1 => text = text.repeat(random.below(200) as usize),
        _ => {}
    }
    text
}

fn ingress(random: &mut Random, number: u64) -> Value {
    let annotations: BTreeMap<String, String> = (0..random.below(8))
        .map(|_| {
            let name = one(random, &ANNOTATIONS);
            (format!("nginx.ingress.kubernetes.io/{name}"), one(random, &VALUES))
        })
        .collect();
    let rules: Vec<_> = (0..random.below(4))
        .map(|_| {
            let paths: Vec<_> = (0..random.below(4))
                .map(|_| {
                    let path_type = ["Exact", "Prefix", "ImplementationSpecific", ""];
                    json!({"path": one(random, &PATHS), "pathType": one(random, &path_type),
                        "backend": {"service": {"name": "web", "port": {"number": 80}}}})
                })
                .collect();
            json!({"host": one(random, &HOSTS), "http": {"paths": paths}})
        })
        .collect();
    json!({
        "metadata": {"namespace": "odd", "name": format!("n{number}"), "annotations": annotations,
            "creationTimestamp": "2026-01-02T00:00:00Z"},
        "spec": {"ingressClassName": "skiff", "rules": rules},
    })
}

/// This thread's user CPU time. Unlike wall-clock time, it does not depend on the host's load.
fn cpu_ticks() -> u64 {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").expect("procfs is mounted");
    let fields = stat.rsplit_once(") ").expect("the thread's name").1;
    fields.split(' ').nth(11).and_then(|utime| utime.parse().ok()).expect("utime")
}

#[test]
fn random_ingresses_leave_others_served_1() {
    check_seeds(0);
}

#[test]
fn random_ingresses_leave_others_served_2() {
    check_seeds(1);
}

#[test]
fn random_ingresses_leave_others_served_3() {
    check_seeds(2);
}

fn check_seeds(batch: u64) {
    let mut world = World::new();
    world.ingress(json!({
        "metadata": {"namespace": "good", "name": "web", "creationTimestamp": "2026-01-01T00:00:00Z"},
        "spec": {"ingressClassName": "skiff", "rules": [{"host": "good.example", "http": {"paths": [
            {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}},
        ]}}]},
    }));
    let mut router = world.router();
    for seed in batch * SEEDS_PER_TEST..(batch + 1) * SEEDS_PER_TEST {
        let mut random = Random::new(seed);
        let data = (0..random.below(3))
            .map(|_| (one(&mut random, &SETTINGS), one(&mut random, &VALUES)))
            .collect();
        world.settings = Arc::new(Settings::read(&data).0);
        (0..3).for_each(|number| world.ingress(ingress(&mut random, number)));
        let begin = cpu_ticks();
        world.tell(&mut router);
        let table = router.table();
        for _ in 0..20 {
            let (host, path) = (one(&mut random, &HOSTS), one(&mut random, &PATHS));
            if let Some(route) = table.find(&host, &path)
                && let Some(rewrite) = route.rewrite()
                && let Ok(uri) = path.parse()
            {
                let (client, headers) =
                    (Client::new([192, 0, 2, 1].into(), 80, false), Default::default());
                let head = RequestHead {
                    method: &Default::default(),
                    uri: &uri,
                    headers: &headers,
                    host: &host,
                };
                rewrite.expand(&Variables { route, client: &client, head });
            }
        }
        let ticks = cpu_ticks() - begin;
        assert!(ticks < MAX_CPU_TICKS, "seed {seed} took {ticks} CPU ticks");
        assert_eq!(skiff_kit::panics::count(), 0, "seed {seed}");
        let good = table.find("good.example", "/x").map(|route| route.source.to_string());
        assert_eq!(good.as_deref(), Some("good/web"), "seed {seed}");
    }
}

/// Aliases share the paths of their host: a copy for each would take gigabytes.
#[test]
fn aliases_do_not_multiply_without_end() {
    let paths: Vec<_> = (0..2000)
        .map(|n| {
            json!({"path": format!("/{n}"), "pathType": "Prefix",
            "backend": {"service": {"name": "web", "port": {"number": 80}}}})
        })
        .collect();
    let aliases: Vec<String> = (0..10_000).map(|n| format!("a{n}.example")).collect();
    let many = json!({
        "metadata": {"namespace": "odd", "name": "many", "annotations":
            {"nginx.ingress.kubernetes.io/server-alias": aliases.join(",")}},
        "spec": {"ingressClassName": "skiff", "rules": [{"host": "a.example", "http": {"paths": paths}}]},
    });
    let mut world = World::new();
    world.ingress(many);
    let mut router = world.router();
    let table = router.table();
    let served = |host: &str| table.find(host, "/7").is_some();
    assert!(served("a.example") && served("a0.example") && !served("a9999.example"));
    let told = router.told();
    let told: Vec<&str> = told.iter().map(|told| told.message.as_str()).collect();
    assert_eq!(told, ["server-alias: only the first 5000 hosts are served"]);
}
