//! What holds for any configurations of any managers.

use serde_json::{Map, Value, json};

use super::super::config::fields_of;
use super::super::managers::Operation;
use super::super::schema::Schema;
use super::super::{UNOWNED, changes_of, update};
use super::{Scene, bare, builtin, custom, paths};
use crate::KindRef;

const ROUNDS: u64 = 200;
const MANAGERS: [&str; 3] = ["a", "b", "c"];

/// Numbers that depend on nothing but the seed (SplitMix64).
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % limit
    }

    fn pick<'v, T>(&mut self, values: &'v [T]) -> &'v T {
        &values[self.below(values.len() as u64) as usize]
    }

    fn texts(&mut self) -> Value {
        let mut map = Map::new();
        for key in ["k", "l", "m"] {
            if self.below(2) == 0 {
                map.insert(key.into(), (*self.pick(&["1", "2"])).into());
            }
        }
        map.into()
    }

    /// Elements of these names, in any order, each with some fields.
    fn elements(&mut self, fields: &[(&str, &[&str])]) -> Value {
        let mut names = ["x", "y", "z", "w"].to_vec();
        let mut list = Vec::new();
        while !names.is_empty() && self.below(4) > 0 {
            let at = self.below(names.len() as u64) as usize;
            let mut element = json!({"name": names.remove(at)});
            for (field, values) in fields {
                if self.below(2) == 0 {
                    element[*field] = (**self.pick(values)).into();
                }
            }
            list.push(element);
        }
        list.into()
    }

    fn set(&mut self) -> Value {
        let all = ["example.com/a", "example.com/b", "example.com/c"];
        let mut set: Vec<&str> = all.into_iter().filter(|_| self.below(2) == 0).collect();
        if self.below(2) == 0 {
            set.reverse();
        }
        json!(set)
    }
}

fn pod(random: &mut Random) -> Value {
    let fields: [(&str, &[&str]); 2] = [("image", &["i", "j"]), ("workingDir", &["/a", "/b"])];
    let mut config = json!({"metadata": {}, "spec": {}});
    if random.below(3) > 0 {
        config["metadata"]["labels"] = random.texts();
    }
    if random.below(3) > 0 {
        config["metadata"]["finalizers"] = random.set();
    }
    if random.below(4) > 0 {
        config["spec"]["containers"] = random.elements(&fields);
    }
    if random.below(3) == 0 {
        config["spec"]["nodeSelector"] = random.texts();
    }
    config
}

fn thing(random: &mut Random) -> Value {
    let mut spec = json!({});
    if random.below(3) > 0 {
        spec["list"] = random.elements(&[("v", &["1", "2"]), ("w", &["1"])]);
    }
    if random.below(3) > 0 {
        spec["map"] = random.texts();
    }
    if random.below(3) > 0 {
        spec["free"] = json!({"deep": random.texts()});
    }
    if random.below(3) == 0 {
        spec["whole"] = random.texts();
    }
    json!({"spec": spec})
}

fn things() -> KindRef {
    let text = json!({"type": "string"});
    let texts = json!({"type": "object", "additionalProperties": text});
    let whole =
        json!({"type": "object", "x-kubernetes-map-type": "atomic", "additionalProperties": text});
    let item = json!({"type": "object", "required": ["name"], "properties": {"name": text, "v": text, "w": text}});
    custom(json!({"type": "object", "properties": {
        "map": texts, "whole": whole,
        "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        "list": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"], "items": item},
    }}))
}

/// Makes something that can be applied.
type Config = fn(&mut Random) -> Value;

/// Runs `check` on many objects to which several managers have applied something.
fn every(check: impl Fn(&mut Scene, &mut Random, Config)) {
    let kinds: [(KindRef, Config); 2] = [(builtin("v1 Pod"), pod), (things(), thing)];
    for (kind, config) in kinds {
        for seed in 0..ROUNDS {
            let mut random = Random(seed);
            let mut scene = Scene::new(kind.clone());
            for _ in 0..random.below(5) {
                let who = *random.pick(&MANAGERS);
                let config = config(&mut random);
                scene.apply(who, &config, random.below(2) == 0);
                scene.failed();
            }
            check(&mut scene, &mut random, config);
        }
    }
}

#[test]
fn a_creator_has_what_differs_from_nothing() {
    every(|scene, random, config| {
        let mut object = scene.stored(config(random));
        let differs = changes_of(&scene.kind, None, &object, "").written.difference(&UNOWNED);
        let writer = scene.writer("a");
        let entries = update(&scene.kind, None, &mut object, &writer);
        let fields = entries.map_or(json!({}), |entries| entries[0]["fieldsV1"].clone());
        assert_eq!(fields, differs.write(), "{object}");
    });
}

#[test]
fn applying_twice_is_applying_once() {
    every(|scene, random, config| {
        let config = config(random);
        scene.apply("a", &config, true);
        let once = scene.object.clone();
        if once.as_ref().is_some_and(|object| object["metadata"].get("managedFields").is_none()) {
            // Nobody has anything: from the second apply on, what there is is told by itself.
            return;
        }
        scene.apply("a", &config, false);
        assert_eq!(scene.failed(), None, "{config}");
        assert_eq!(scene.object, once, "{config}");
    });
}

#[test]
fn a_configuration_is_there_and_owned_once_it_is_applied() {
    every(|scene, random, config| {
        let config = config(random);
        scene.apply("a", &config, true);
        let object = scene.object.clone().unwrap_or_default();
        let schema = Schema::of(&scene.kind);
        let wanted = fields_of(schema, &scene.named(config.clone())).difference(&UNOWNED);
        let owned = scene.entry("a", Operation::Apply).map(|entry| entry.fields);
        assert!(wanted.is_within(&owned.unwrap_or_default()), "{config}");
        // An empty list or map is as good as none.
        let empty = |path: &String| !path.contains('[') && path.matches('.').count() < 3;
        let there = paths(&wanted.difference(&fields_of(schema, &object)));
        assert!(there.iter().all(empty), "{there:?} of {config} are not in {object}");
    });
}

#[test]
fn what_nobody_else_has_goes_with_its_manager_and_all_else_stays() {
    every(|scene, _, _| {
        let Some(before) = scene.object.clone() else { return };
        let kind = scene.kind.clone();
        let schema = Schema::of(&kind);
        let of = |scene: &Scene, who| scene.entry(who, Operation::Apply).map(|entry| entry.fields);
        let mine = of(scene, "a").unwrap_or_default();
        let others = ["b", "c"].iter().filter_map(|who| of(scene, who));
        let others = others
            .fold(Default::default(), |all: super::super::set::FieldSet, one| all.union(&one));
        scene.apply("a", &json!({}), false);
        assert_eq!(scene.failed(), None);
        let after = scene.object.clone().unwrap_or_default();
        let (had, has) = (fields_of(schema, &before), fields_of(schema, &after));
        let lost = others.intersection(&had).difference(&has);
        assert!(lost.is_empty(), "{:?} went from {before}", paths(&lost));
        let stayed = paths(&mine.difference(&others).intersection(&has));
        // Of what somebody else has a part of, the way there stays.
        let needed = |path: &String| paths(&others).iter().any(|other| other.starts_with(path));
        assert!(stayed.iter().all(needed), "{stayed:?} stayed in {after}");
        assert!(of(scene, "a").is_none());
    });
}

/// What one of two managers applies of a configuration, so that they have no field in common. Lists
/// and maps without entries are left out: they go when another's last entry does.
fn half(config: &Value, first: bool) -> Value {
    part(config, &[first])
}

fn part(config: &Value, sides: &[bool]) -> Value {
    let is_empty = |value: &Value| *value == json!({}) || *value == json!([]);
    match config {
        Value::Object(fields) => {
            let is_mine = |name: &str| match name {
                "k" | "nodeSelector" | "whole" => sides.contains(&true),
                "l" | "m" => sides.contains(&false),
                _ => true,
            };
            let mine = fields.iter().filter(|(name, _)| is_mine(name));
            let halves = mine.map(|(name, value)| (name.clone(), part(value, sides)));
            halves.filter(|(_, value)| !is_empty(value)).collect()
        }
        Value::Array(list) => {
            let is_mine = |item: &&Value| {
                let name = item["name"].as_str().or(item.as_str());
                sides.contains(&["x", "y", "example.com/a"].contains(&name.unwrap_or_default()))
            };
            list.iter().filter(is_mine).cloned().collect()
        }
        value => value.clone(),
    }
}

/// The same with all lists in one order.
fn sorted(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| (name.clone(), sorted(value))).collect()
        }
        Value::Array(list) => {
            let mut list: Vec<Value> = list.iter().map(sorted).collect();
            list.sort_by_cached_key(Value::to_string);
            list.into()
        }
        value => value.clone(),
    }
}

#[test]
fn managers_of_different_fields_may_come_in_any_order() {
    every(|scene, random, config| {
        let base = part(&config(random), &[true, false]);
        let [old_a, new_a] = [(); 2].map(|()| half(&config(random), true));
        let [old_b, new_b] = [(); 2].map(|()| half(&config(random), false));
        let outcome = |last: [(&str, &Value); 2]| {
            let mut scene = Scene::new(scene.kind.clone());
            for (who, config) in
                [("c", &base), ("a", &old_a), ("b", &old_b)].into_iter().chain(last)
            {
                scene.apply(who, config, true);
                assert_eq!(scene.failed(), None, "{config}");
            }
            let owned = MANAGERS.map(|who| scene.entry(who, Operation::Apply).map(|e| e.fields));
            (sorted(&bare(scene.object.unwrap_or_default())), owned)
        };
        let (a, b) = (("a", &new_a), ("b", &new_b));
        assert_eq!(outcome([a, b]), outcome([b, a]), "{base} {old_a} {old_b}, {new_a} and {new_b}");
    });
}
