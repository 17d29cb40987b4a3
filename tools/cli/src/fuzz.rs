//! What users write and servers answer, at random: nothing of it may end the client. Bytes and
//! bent manifests go the whole way of `apply` up to the request; objects of any shape go through
//! every printer. A failure prints its seed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::SystemTime;

use serde_json::{Map, Value, json};

use skiff_kinds::json_path::Template;

use crate::columns::{self, Style};
use crate::describe::{Related, Traffic, describe};
use crate::manifest::{self, Document};
use crate::output;
use crate::verbs::{apply, pods};

const SEEDS: u64 = 500;

struct Random(u64);

impl Random {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ 0xD1B5_4A32_D192_ED03)
    }

    fn below(&mut self, n: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % n
    }

    fn pick<T: Clone>(&mut self, list: &[T]) -> T {
        list[self.below(list.len())].clone()
    }
}

/// Names that the client looks for, so that odd values stand where they are looked at.
const KEYS: [&str; 44] = [
    "apiVersion",
    "kind",
    "metadata",
    "name",
    "namespace",
    "labels",
    "annotations",
    "items",
    "spec",
    "status",
    "containers",
    "initContainers",
    "ports",
    "port",
    "containerPort",
    "env",
    "template",
    "selector",
    "matchLabels",
    "replicas",
    "conditions",
    "type",
    "data",
    "rules",
    "http",
    "paths",
    "backend",
    "service",
    "subsets",
    "addresses",
    "endpoints",
    "taints",
    "containerStatuses",
    "state",
    "waiting",
    "terminated",
    "lastState",
    "restartCount",
    "volumes",
    "tolerations",
    "finalizers",
    "ownerReferences",
    "strategy",
    manifest::LAST_APPLIED,
];
const KINDS: [&str; 20] = [
    "Pod",
    "Service",
    "Deployment",
    "ReplicaSet",
    "StatefulSet",
    "DaemonSet",
    "ConfigMap",
    "Secret",
    "Node",
    "Namespace",
    "Ingress",
    "IngressClass",
    "NetworkPolicy",
    "Endpoints",
    "EndpointSlice",
    "Event",
    "Lease",
    "ServiceAccount",
    "List",
    "Widget",
];

fn value(random: &mut Random, depth: usize) -> Value {
    match random.below(if depth > 5 { 7 } else { 12 }) {
        0 => Value::Null,
        1 => json!(random.below(2) == 0),
        2 => random.pick(&[
            json!(0),
            json!(-1),
            json!(53),
            json!(i64::MAX),
            json!(1.5),
            json!(u64::MAX),
        ]),
        3 => {
            json!(random.pick(&["", "a", "2024-01-01T00:00:00Z", "ä\u{1F600}", "{\"a\":", "a\nb"]))
        }
        4 => json!(random.pick(&KINDS)),
        5 => json!(random.pick(&["v1", "apps/v1", "$patch", "delete"])),
        6 => json!("x".repeat(random.below(70_000))),
        7 | 8 => (0..random.below(4)).map(|_| value(random, depth + 1)).collect(),
        _ => Value::Object(object(random, depth)),
    }
}

fn object(random: &mut Random, depth: usize) -> Map<String, Value> {
    (0..random.below(7))
        .map(|_| (random.pick(&KEYS).to_owned(), value(random, depth + 1)))
        .collect()
}

/// An object that gets past the first look, for the most part.
fn likely(random: &mut Random) -> Value {
    let mut object = object(random, 0);
    object.insert("kind".into(), random.pick(&KINDS).into());
    if random.below(4) > 0 {
        object.insert(
            "apiVersion".into(),
            random.pick(&["v1", "apps/v1", "networking.k8s.io/v1"]).into(),
        );
    }
    if random.below(4) > 0 {
        object.insert(
            "metadata".into(),
            json!({"name": "a", "annotations": value(random, 2), "labels": value(random, 2)}),
        );
    }
    Value::Object(object)
}

fn survive(what: &str, seed: u64, run: impl FnOnce()) {
    let ended = catch_unwind(AssertUnwindSafe(run));
    assert!(ended.is_ok(), "{what}, seed {seed}");
}

/// From a text to what would be sent.
fn way_of_apply(text: &[u8], live: &Value) {
    let Ok(text) = std::str::from_utf8(text) else { return };
    for parse in [manifest::parse, manifest::parse_resources] {
        for Document { object, .. } in parse("fuzz", text).into_iter().flatten() {
            let wanted = apply::recorded(&object, "n").expect("what was let through can be noted");
            for kind in skiff_kinds::kinds().iter().filter(|k| object["kind"] == k.kind) {
                let patch = kind.three_way(&value_at(live), &wanted, live);
                // The server may refuse it, in words.
                let _ = kind.strategic_merge(&mut live.clone(), &patch);
            }
            skiff_kinds::three_way::json_merge(live, &wanted, live);
            apply::is_unchanged(&wanted, live);
        }
    }
    let _ = manifest::value(text);
}

fn value_at(live: &Value) -> Value {
    apply::last_applied(live).unwrap_or_default()
}

#[test]
fn manifests_of_any_shape() {
    apply_random_manifests(0..SEEDS / 5);
}

mod release_check {
    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn manifests_of_any_shape() {
        super::apply_random_manifests(super::SEEDS / 5..super::SEEDS);
    }
}

fn apply_random_manifests(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let mut random = Random::new(seed);
        let (manifest, live) = (likely(&mut random), likely(&mut random));
        let text = match random.below(3) {
            0 => manifest.to_string(),
            1 => output::yaml(&manifest),
            _ => format!("{}\n---\n{}{}", value(&mut random, 0), manifest, manifest),
        };
        survive("a bent manifest", seed, || way_of_apply(text.as_bytes(), &live));
        let mut bytes = text.into_bytes();
        for _ in 0..=random.below(8) {
            let at = random.below(bytes.len());
            match random.below(3) {
                0 => bytes[at] = random.pick(b"{}[]:-&*!|>'\"%@`#,?\n\t \\0"),
                1 => bytes.truncate(at + 1),
                _ => bytes.insert(at, random.below(256) as u8),
            }
        }
        survive("a broken text", seed, || way_of_apply(&bytes, &live));
    }
}

#[test]
fn bytes_of_any_kind() {
    for seed in 0..SEEDS {
        let mut random = Random::new(seed);
        let bytes: Vec<u8> = (0..random.below(200))
            .map(|_| random.pick(b"{}[]:-&*!|>'\"%@`#,?\n\t \\\0abkind<=~0179.eE+_"))
            .collect();
        survive("bytes", seed, || way_of_apply(&bytes, &json!({})));
        let text = String::from_utf8_lossy(&bytes).into_owned();
        survive("a template", seed, || {
            let _ = Template::parse(&text).map(|template| template.render(&json!({"a": [1]})));
            let _ = text.parse::<output::Format>();
            let _ = text.parse::<crate::duration::GoDuration>();
            let _ = crate::verbs::wait::Goal::parse(&text);
        });
    }
}

#[test]
fn objects_of_any_shape_are_printed() {
    let now = SystemTime::now();
    let template =
        Template::parse("{range ..name}{.a[0]}{end}{.items[-1:].metadata}{..labels[?(@.a>1)]}");
    let template = template.expect("parses");
    for seed in 0..SEEDS {
        let mut random = Random::new(seed);
        let odd = if random.below(8) == 0 { value(&mut random, 0) } else { likely(&mut random) };
        survive("an odd object", seed, || {
            for kind in KINDS {
                let style = Style {
                    wide: true,
                    show_labels: true,
                    all_namespaces: true,
                    ..Default::default()
                };
                let info = columns::tests::info(kind);
                columns::table(&info, std::slice::from_ref(&odd), style, now);
            }
            let some = vec![odd.clone()];
            for custom in [false, true] {
                let related = Related {
                    refused: None,
                    events: Some(some.clone()),
                    slices: some.clone(),
                    traffic: Traffic { counted: vec![Default::default()], ..Default::default() },
                    pods: some.clone(),
                    replica_sets: some.clone(),
                    services: some.clone(),
                    lease: Some(odd.clone()),
                    quotas: some.clone(),
                    limits: some.clone(),
                    custom,
                };
                describe(&odd, &related, now);
            }
            let _ = output::json(&odd);
            output::yaml(&odd);
            let _ = template.render(&odd);
            pods::container(&odd, None);
            for goal in ["condition=Ready", "jsonpath={.status.phase}=x"] {
                let _ = crate::verbs::wait::Goal::parse(goal).expect("parses").reached(&odd);
            }
        });
    }
}
