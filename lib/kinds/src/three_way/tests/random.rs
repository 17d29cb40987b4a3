//! Random manifests of any kind, drawn from its field table, and random changes to them.

use serde_json::{Map, Value, json};

use crate::field_table::{Field, FieldTable, Scalar, Shape};

/// A small generator of random numbers: a seed replays its case.
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ 0xD1B5_4A32_D192_ED03)
    }

    /// Below `n`.
    pub fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) % n
    }

    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    fn pick<T: Copy>(&mut self, list: &[T]) -> T {
        list[self.below(list.len() as u64) as usize]
    }
}

/// Most fields are left out, so that objects stay small and two of them differ.
const FIELDS_OF_TEN: u64 = 3;
const MAX_DEPTH: usize = 7;

pub fn object(random: &mut Random, table: &'static FieldTable, depth: usize) -> Map<String, Value> {
    let mut object = Map::new();
    for field in table.fields {
        if is_own(field) && random.below(10) < FIELDS_OF_TEN {
            object.extend(value(random, field, depth).map(|v| (field.name.to_owned(), v)));
        }
    }
    object
}

/// Manifests name their kind elsewhere; what only the server writes they leave alone, and
/// what it derives from other fields have tests of their own.
fn is_own(field: &Field) -> bool {
    !matches!(
        field.name,
        "apiVersion" | "kind" | "status" | "managedFields" | "stringData" | "serviceAccount"
    )
}

fn value(random: &mut Random, field: &'static Field, depth: usize) -> Option<Value> {
    Some(match field.shape {
        Shape::One(one) => scalar(random, one),
        Shape::Object(_) | Shape::Objects(_) if depth >= MAX_DEPTH => return None,
        Shape::Object(table) => Value::Object(object(random, table, depth + 1)),
        Shape::Scalars(one) => {
            let mut list: Vec<Value> = (0..=random.below(3)).map(|_| scalar(random, one)).collect();
            if field.merge {
                list.sort_by_key(Value::to_string);
                list.dedup();
            }
            Value::Array(list)
        }
        Shape::Map(one) => (0..=random.below(3))
            .map(|_| (random.pick(&["a", "b", "c", "d"]).to_owned(), scalar(random, one)))
            .collect(),
        Shape::ObjectMap(table) => {
            let entry = Value::Object(object(random, table, depth + 1));
            [(random.pick(&["a", "b"]).to_owned(), entry)].into_iter().collect()
        }
        Shape::Objects(table) => {
            (0..=random.below(3)).map(|_| element(random, field, table, depth)).collect()
        }
    })
}

/// An element has the key it is told apart by.
fn element(
    random: &mut Random,
    field: &'static Field,
    table: &'static FieldTable,
    depth: usize,
) -> Value {
    let mut element = object(random, table, depth + 1);
    if let Some(key) = table.get(field.merge_key).filter(|_| field.merge)
        && let Shape::One(one) = key.shape
    {
        element.insert(key.name.to_owned(), scalar(random, one));
    }
    Value::Object(element)
}

fn scalar(random: &mut Random, scalar: Scalar) -> Value {
    match scalar {
        Scalar::String => random.pick(&["a", "b", "c", "d"]).into(),
        Scalar::Int32 | Scalar::Int64 => random.pick(&[1, 2, 3, 53]).into(),
        Scalar::Bool => random.one_in(2).into(),
        Scalar::Bytes => random.pick(&["YQ==", "Yg=="]).into(),
        Scalar::Quantity => random.pick(&["1", "500m", "1Gi"]).into(),
        Scalar::IntOrString => random.pick(&[json!(80), json!("http")].each_ref()).clone(),
        Scalar::Time => random.pick(&["2024-01-02T03:04:05Z", "2025-01-02T03:04:05Z"]).into(),
        Scalar::MicroTime => random.pick(&["2024-01-02T03:04:05.000006Z"]).into(),
        Scalar::Any => json!({"any": ["1"]}),
    }
}

/// The manifest after somebody worked on it: fields and elements go, come, change and move.
pub fn changed(
    random: &mut Random,
    before: &Map<String, Value>,
    table: &'static FieldTable,
    depth: usize,
) -> Map<String, Value> {
    let mut after = Map::new();
    for field in table.fields.iter().filter(|field| is_own(field)) {
        let now = match (before.get(field.name), random.below(8)) {
            (None, 0) | (Some(_), 1) => value(random, field, depth),
            (None, _) | (Some(_), 0) => None,
            (Some(before), 2..=4) => Some(before.clone()),
            (Some(before), _) => Some(changed_value(random, before, field, depth)),
        };
        after.extend(now.map(|value| (field.name.to_owned(), value)));
    }
    after
}

fn changed_value(
    random: &mut Random,
    before: &Value,
    field: &'static Field,
    depth: usize,
) -> Value {
    match (before, field.shape) {
        (Value::Object(before), Shape::Object(table)) => {
            Value::Object(changed(random, before, table, depth + 1))
        }
        (Value::Object(before), Shape::Map(one)) => {
            let mut after = before.clone();
            after.retain(|_, _| !random.one_in(3));
            after.insert(random.pick(&["a", "b", "e"]).to_owned(), scalar(random, one));
            Value::Object(after)
        }
        (Value::Array(before), Shape::Objects(table)) => {
            let mut after = Vec::new();
            for element in before {
                match (element, random.below(4)) {
                    (_, 0) => {}
                    (Value::Object(old), 1) => {
                        let mut new = changed(random, old, table, depth + 1);
                        let key = old.get_key_value(field.merge_key);
                        new.extend(key.map(|(key, value)| (key.clone(), value.clone())));
                        after.push(Value::Object(new));
                    }
                    (element, _) => after.push(element.clone()),
                }
            }
            if random.one_in(3) || after.is_empty() {
                after.push(element(random, field, table, depth));
            }
            if random.one_in(3) {
                after.reverse();
            }
            Value::Array(after)
        }
        (before, _) => value(random, field, depth).unwrap_or_else(|| before.clone()),
    }
}
