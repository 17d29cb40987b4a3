//! What holds for all schemas and all values: random ones of both. A failure prints its seed.

use serde_json::{Map, Value, json};

use super::golden::{CERTIFICATE, MONITOR, ROUTE, definition};
use super::{told, validate_create, validate_update, widgets};
use crate::custom::build::build;
use crate::custom::definition;
use crate::custom::{Definition, defaults, lists, metadata, prune, validate};

/// SplitMix64: small, and the same everywhere.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, limit: usize) -> usize {
        (self.next() % limit as u64) as usize
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        from[self.below(from.len())]
    }
}

const NAMES: [&str; 9] =
    ["a", "b", "c", "spec", "metadata", "kind", "apiVersion", "status", "name"];
const TEXTS: [&str; 6] = ["", "a", "b", "10.0.0.1", "2024-01-01T00:00:00Z", "ünï"];

fn value(random: &mut Random, depth: usize) -> Value {
    match random.below(if depth == 0 { 5 } else { 8 }) {
        0 => Value::Null,
        1 => json!(random.one_in(2)),
        2 => json!(random.below(20) as i64 - 10),
        3 => json!(random.below(100) as f64 / 8.0),
        4 => json!(random.pick(&TEXTS)),
        5 => (0..random.below(4)).map(|_| value(random, depth - 1)).collect(),
        _ => {
            let fields = (0..random.below(5))
                .map(|_| (random.pick(&NAMES).to_owned(), value(random, depth - 1)));
            Value::Object(fields.collect())
        }
    }
}

/// A structural schema, mostly: of all kinds, with conditions and defaults.
fn schema(random: &mut Random, depth: usize) -> Value {
    let types = ["string", "integer", "number", "boolean", "object", "array", "object", ""];
    let type_ = if depth == 0 { random.pick(&types[..4]) } else { random.pick(&types) };
    let mut out = json!({});
    match type_ {
        "object" if random.one_in(3) => {
            out["additionalProperties"] = schema(random, depth - 1);
        }
        "object" => {
            let fields: Map<String, Value> = (0..random.below(4))
                .map(|_| (random.pick(&NAMES[..4]).to_owned(), schema(random, depth - 1)))
                .collect();
            if random.one_in(3)
                && let Some(name) = fields.keys().next()
            {
                out["required"] = json!([name]);
                // What holds stays true when fields are added, so that defaults cannot break it.
                out["anyOf"] = json!([{"required": [name]}, {"minProperties": 2}]);
            }
            out["properties"] = Value::Object(fields);
            if random.one_in(5) {
                out["x-kubernetes-embedded-resource"] = json!(true);
            }
        }
        "array" => {
            out["items"] = schema(random, depth - 1);
            if random.one_in(3) {
                out["x-kubernetes-list-type"] = json!(random.pick(&["set", "map", "atomic"]));
                out["x-kubernetes-list-map-keys"] = json!(["a"]);
            }
        }
        "string" if random.one_in(3) => {
            out["format"] = json!(random.pick(&["ipv4", "date-time", "x"]))
        }
        "string" if random.one_in(3) => out["pattern"] = json!("^[a-z]*$"),
        "integer" | "number" if random.one_in(3) => out["maximum"] = json!(random.below(10)),
        "" if random.one_in(2) => out["x-kubernetes-int-or-string"] = json!(true),
        "" => out["x-kubernetes-preserve-unknown-fields"] = json!(true),
        _ => {}
    }
    if !type_.is_empty() {
        out["type"] = json!(type_);
    }
    if random.one_in(4) {
        out["nullable"] = json!(true);
    }
    if random.one_in(5) && depth > 0 {
        out["x-kubernetes-preserve-unknown-fields"] = json!(true);
    }
    if random.one_in(3) {
        out["default"] = value(random, 2);
    }
    out
}

fn root(random: &mut Random) -> Value {
    let fields: Map<String, Value> = ["spec", "a", "status"]
        .map(|name| (name.to_owned(), schema(random, 3)))
        .into_iter()
        .collect();
    json!({"type": "object", "properties": fields})
}

fn each_seed(count: u64, then: impl Fn(u64, &mut Random)) {
    (0..count).for_each(|seed| then(seed, &mut Random(seed)));
}

#[test]
fn pruning_twice_is_pruning_once() {
    each_seed(3_000, |seed, random| {
        let type_ = build(&root(random));
        let mut object = value(random, 5);
        prune::prune(&mut object, &type_);
        let once = object.clone();
        assert_eq!(prune::prune(&mut object, &type_), Vec::<String>::new(), "seed {seed}");
        assert_eq!(object, once, "seed {seed}");
    });
}

#[test]
fn pruning_nulls_twice_is_pruning_once() {
    each_seed(3_000, |seed, random| {
        let type_ = build(&root(random));
        let mut object = value(random, 5);
        defaults::prune_nulls(&mut object, &type_);
        let once = object.clone();
        defaults::prune_nulls(&mut object, &type_);
        assert_eq!(object, once, "seed {seed}");
    });
}

/// A default may bring a null that another default would fill, but such a default is refused
/// with its definition; so only schemas that pass the rules count.
fn accepted(random: &mut Random) -> Option<Definition> {
    Definition::parse(&widgets(root(random))).ok()
}

#[test]
fn accepted_schemas_complete_and_check_consistently() {
    let mut seen = 0;
    for seed in 0..8_000 {
        let random = &mut Random(seed);
        let Some(definition) = accepted(random) else { continue };
        let type_ = definition.versions[0].type_();
        for _ in 0..5 {
            let mut object = value(random, 4);
            if !object.is_object() {
                object = json!({"spec": object});
            }
            prune::prune(&mut object, type_);
            defaults::prune_nulls(&mut object, type_);
            let valid = validate::validate(&object, type_, "").is_empty();
            let mut completed = object.clone();
            defaults::apply(&mut completed, type_).expect("it is small");
            let once = completed.clone();
            defaults::apply(&mut completed, type_).expect("it is small");
            assert_eq!(completed, once, "seed {seed}: defaults once and twice");
            assert_eq!(
                prune::prune(&mut completed, type_),
                Vec::<String>::new(),
                "seed {seed}: defaults are known fields"
            );
            if valid {
                let errors = validate::validate(&once, type_, "");
                assert_eq!(told(&errors), Vec::<String>::new(), "seed {seed}: valid stays valid");
                seen += 1;
            }
        }
    }
    assert!(seen > 1_000, "only {seen} objects were valid");
}

#[test]
fn an_object_that_does_not_change_is_always_forgiven() {
    each_seed(3_000, |seed, random| {
        let type_ = build(&root(random));
        let object = value(random, 4);
        assert_eq!(validate::validate_update(&object, &object, &type_, ""), [], "seed {seed}");
    });
}

/// The engines over values of any shape and schemas of any, also those that the rules refuse.
#[test]
fn nothing_panics_over_random_values() {
    each_seed(5_000, |_, random| {
        let schema = if random.one_in(3) { value(random, 6) } else { root(random) };
        let type_ = build(&schema);
        let mut object = value(random, 6);
        validate::validate(&object, &type_, "");
        lists::validate(&object, &type_);
        metadata::validate_embedded(&object, &type_, true);
        prune::prune(&mut object, &type_);
        defaults::prune_nulls(&mut object, &type_);
        defaults::apply(&mut object, &type_).expect("it is small");
        let mut definition = widgets(schema);
        let errors = validate_create(&definition);
        definition["status"] = value(random, 3);
        validate_update(&definition, &definition);
        definition::warnings(&definition, None);
        if errors.is_empty() {
            Definition::load(&definition);
        }
    });
    each_seed(2_000, |_, random| {
        let mut anything = value(random, 6);
        definition::apply_defaults(&mut anything);
        let _ = Definition::parse(&anything);
        Definition::load(&anything);
        validate_create(&anything);
    });
}

/// Real definitions and objects that are broken at random.
#[test]
fn versions_stand_any_object() {
    for text in [CERTIFICATE, MONITOR, ROUTE] {
        let (_, definition) = definition(text);
        each_seed(500, |_, random| {
            for version in &definition.versions {
                let mut object = value(random, 6);
                if !object.is_object() {
                    object = json!({});
                }
                object["kind"] = json!(version.names.kind);
                object["apiVersion"] = json!(version.api_version());
                let old = object.clone();
                object["spec"] = value(random, 6);
                version.validate_create(&object);
                version.validate_update(&object, &old);
                version.validate_status_update(&object, &old);
                version.cells(&object);
                version.warnings(&object, Some(&old));
                if let Some(scale) = &version.scale {
                    let _ = scale.read(&object);
                    let _ = scale.write(&mut object, &json!({"spec": {"replicas": 1}}));
                }
                let mut shown = object;
                version.present(&mut shown);
                let once = shown.clone();
                version.present(&mut shown);
                assert_eq!(shown, once);
                let _ = version
                    .decode(shown.to_string().as_bytes(), skiff_proto::FieldValidation::Strict);
            }
        });
    }
}
