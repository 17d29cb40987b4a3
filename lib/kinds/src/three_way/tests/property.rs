//! After an apply, live equals the manifest for all that was ever applied, and what others set
//! stays: over random pairs of manifests of every kind, and what others may do in between.

use serde_json::{Map, Value, json};
use skiff_proto::FieldValidation;

use super::random::{Random, changed, object};
use super::{applied, created};
use crate::field_table::{Field, FieldTable, Shape};
use crate::{Kind, kinds};

/// Manifests applied one after the other, for each kind.
const ROUNDS: u64 = 400;

#[test]
fn live_equals_the_manifest_and_others_keep_theirs() {
    let rounds = |kind: &'static Kind| (0..ROUNDS).map(move |seed| (kind, seed));
    let all = kinds().iter().copied().flat_map(rounds);
    let wrong: Vec<String> = all.filter_map(|(kind, seed)| round(kind, seed).err()).collect();
    assert!(
        wrong.is_empty(),
        "{} rounds: {}",
        wrong.len(),
        wrong[..wrong.len().min(5)].join("\n\n")
    );
}

fn round(kind: &'static Kind, seed: u64) -> Result<(), String> {
    let mut random = Random::new(seed);
    let first = manifest(kind, object(&mut random, kind.fields, 0));
    let second = match random.below(4) {
        0 => object(&mut random, kind.fields, 0),
        _ => changed(&mut random, first.as_object().expect("an object"), kind.fields, 0),
    };
    let second = manifest(kind, second);
    let mut live = created(kind, &first);
    others_write(&mut random, &mut live, kind.fields);
    let live = created(kind, &live);
    let after = applied(kind, &first, &second, &live);
    let ended = Ended {
        first: &decoded(kind, &first),
        second: &decoded(kind, &second),
        fresh: &created(kind, &second),
        live: &live,
        after: &after,
    };
    let again = applied(kind, &second, &second, &after);
    let checked = ended.check(kind.fields, "").and(match again == after {
        true => Ok(()),
        false => Err(format!("the second apply changes it to {again}")),
    });
    checked.map_err(|why| {
        let patch = kind.three_way(&first, &second, &live);
        format!(
            "{} seed {seed}: {why}\nfirst  {first}\nsecond {second}\nlive   {live}\npatch  {patch}\nafter  {after}",
            kind.kind
        )
    })
}

/// Both manifests are about one object.
fn manifest(kind: &Kind, mut object: Map<String, Value>) -> Value {
    let meta = object.entry("metadata").or_insert_with(|| json!({}));
    meta["name"] = "x".into();
    object.insert("apiVersion".to_owned(), kind.resource.api_version().into());
    object.insert("kind".to_owned(), kind.kind.into());
    Value::Object(object)
}

/// As the server reads it, before defaults.
fn decoded(kind: &Kind, manifest: &Value) -> Value {
    let decoded = kind.decode(manifest.to_string().as_bytes(), FieldValidation::Strict);
    decoded.expect("a manifest that decodes").0
}

/// Others add keys to maps and elements to lists that merge.
fn others_write(random: &mut Random, live: &mut Value, table: &'static FieldTable) {
    for field in table.fields {
        let Some(value) = live.get_mut(field.name) else { continue };
        match (field.shape, value) {
            (Shape::Object(below), value) => others_write(random, value, below),
            (Shape::Map(_), Value::Object(map)) if field.name == "labels" => {
                map.insert("other".to_owned(), "kept".into());
            }
            (Shape::Scalars(_), Value::Array(list)) if field.merge && random.one_in(2) => {
                list.insert(random.below(list.len() as u64 + 1) as usize, "other".into());
            }
            (Shape::Objects(below), Value::Array(list)) if field.merge => {
                for element in list.iter_mut() {
                    others_write(random, element, below);
                }
                let key = below.get(field.merge_key).map(|key| key.shape);
                if let Some(Shape::One(crate::field_table::Scalar::String)) = key
                    && random.one_in(2)
                {
                    let at = random.below(list.len() as u64 + 1) as usize;
                    list.insert(at, json!({field.merge_key: "other"}));
                }
            }
            _ => {}
        }
    }
}

/// One object, or one element of a list, at every stage. What is not there is null.
#[derive(Clone, Copy)]
struct Ended<'a> {
    first: &'a Value,
    second: &'a Value,
    /// What the second manifest becomes where nothing was before.
    fresh: &'a Value,
    live: &'a Value,
    after: &'a Value,
}

const NOTHING: Value = Value::Null;

impl<'a> Ended<'a> {
    fn at(self, key: &str) -> Self {
        let at = |side: &'a Value| side.get(key).unwrap_or(&NOTHING);
        Self {
            first: at(self.first),
            second: at(self.second),
            fresh: at(self.fresh),
            live: at(self.live),
            after: at(self.after),
        }
    }

    fn check(self, table: &'static FieldTable, path: &str) -> Result<(), String> {
        table.fields.iter().try_for_each(|field| {
            self.at(field.name).field(field, &format!("{path}.{}", field.name))
        })
    }

    fn field(self, field: &'static Field, path: &str) -> Result<(), String> {
        let Self { first, second, fresh, live, after } = self;
        // The server derives it from `serviceAccountName`, and has it go with that.
        if field.name == "serviceAccount" {
            return Ok(());
        }
        if second.is_null() && first.is_null() {
            let kept = live.is_null() || live == after;
            return kept.then_some(()).ok_or(format!("{path} is others' and changed"));
        }
        if second.is_null() {
            let gone = after.is_null() || after == fresh;
            return gone.then_some(()).ok_or(format!("{path} was applied and is still there"));
        }
        match field.shape {
            Shape::Object(_) if field.replace => {
                (after == fresh).then_some(()).ok_or(format!("{path} is not as it is wanted"))
            }
            Shape::Object(table) if field.retain_keys => {
                // What others set there may be of the other side of the union.
                Self { live: &NOTHING, ..self }.check(table, path)
            }
            Shape::Object(table) => self.check(table, path),
            Shape::Map(_) => self.map(path),
            Shape::Scalars(_) if field.merge => self.set(path),
            Shape::Objects(table) if field.merge => self.elements(field, table, path),
            _ => (after == fresh).then_some(()).ok_or(format!("{path} is not as it is wanted")),
        }
    }

    fn map(self, path: &str) -> Result<(), String> {
        let keys = |side: &'a Value| side.as_object().into_iter().flat_map(Map::keys);
        for key in keys(self.first).chain(keys(self.second)).chain(keys(self.live)) {
            let at = self.at(key);
            let ours = !at.first.is_null() || !at.second.is_null();
            // A default of the server's, such as a request that follows from its limit, may
            // stand where nothing is wanted.
            let right = match ours {
                true => at.after == at.second || (at.second.is_null() && at.after == at.fresh),
                false => at.after == at.live,
            };
            if !right {
                return Err(format!("{path}[{key}]"));
            }
        }
        Ok(())
    }

    fn set(self, path: &str) -> Result<(), String> {
        let has = |side: &Value, value: &Value| side.as_array().is_some_and(|l| l.contains(value));
        let all = [self.first, self.second, self.live];
        for value in all.into_iter().filter_map(Value::as_array).flatten() {
            let wanted = has(self.second, value) || !has(self.first, value);
            if has(self.after, value) != wanted {
                return Err(format!("{path}: {value} is wanted: {wanted}"));
            }
        }
        in_order(self.second, self.after, |value| value.clone(), path)
    }

    fn elements(
        self,
        field: &'static Field,
        table: &'static FieldTable,
        path: &str,
    ) -> Result<(), String> {
        let key = field.merge_key;
        let list = |side: &'a Value| side.as_array().map_or(&[][..], Vec::as_slice);
        let keys = |side| -> Vec<&Value> { list(side).iter().map(|e| &e[key]).collect() };
        let twice = |side| {
            let keys = keys(side);
            (0..keys.len()).any(|n| keys[..n].contains(&keys[n]))
        };
        let find = |side, value: &Value| list(side).iter().find(|e| e[key] == *value);
        for other in list(self.live) {
            let ours = find(self.first, &other[key]).or(find(self.second, &other[key]));
            if ours.is_none() && !list(self.after).contains(other) {
                return Err(format!("{path}: others' {other} is gone"));
            }
        }
        in_order(self.second, self.after, |element| element[key].clone(), path)?;
        if [self.first, self.second, self.live].into_iter().any(twice) {
            // Elements are found by their place: the manifest's come first.
            return list(self.second).iter().zip(list(self.fresh)).enumerate().try_for_each(
                |(n, (second, fresh))| {
                    let after = list(self.after).get(n).unwrap_or(&NOTHING);
                    let at = Self { first: &NOTHING, second, fresh, live: &NOTHING, after };
                    at.check(table, &format!("{path}[{n}]"))
                },
            );
        }
        for value in keys(self.first) {
            if find(self.second, value).is_none() && find(self.after, value).is_some() {
                return Err(format!("{path}: {value} was applied and is still there"));
            }
        }
        for second in list(self.second) {
            let at = |side| find(side, &second[key]).unwrap_or(&NOTHING);
            let live = if field.retain_keys { &NOTHING } else { at(self.live) };
            let ended = Self {
                first: at(self.first),
                second,
                fresh: at(self.fresh),
                live,
                after: at(self.after),
            };
            ended.check(table, &format!("{path}[{}]", second[key]))?;
        }
        Ok(())
    }
}

/// What is wanted stands in the order in which it is wanted.
fn in_order(
    wanted: &Value,
    after: &Value,
    key: impl Fn(&Value) -> Value,
    path: &str,
) -> Result<(), String> {
    let list = |side: &Value| side.as_array().cloned().unwrap_or_default();
    let wanted: Vec<Value> = list(wanted).iter().map(&key).collect();
    let after: Vec<Value> =
        list(after).iter().map(&key).filter(|key| wanted.contains(key)).collect();
    (wanted == after).then_some(()).ok_or(format!("{path}: {after:?} instead of {wanted:?}"))
}
