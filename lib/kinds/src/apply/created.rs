//! The fields of an object that was not there before. All of them are its creator's, so they are
//! written down as they stand, without the sets that tell the fields of several managers apart:
//! every object that a client of the REST API makes comes by here.

use serde_json::{Map, Value};

use super::compare::is_empty;
use super::schema::{Form, Schema};
use super::set::{By, MEMBER};

/// As `fieldsV1`.
pub type Fields = Map<String, Value>;

/// The fields of an object, or of a part of one that has its own writers for each.
pub fn fields_of(schema: Schema<'_>, object: &Map<String, Value>) -> Fields {
    fields_within(schema, object, true)
}

/// `stands`: the object around them was there before. Of one that was not, all is written.
fn fields_within(schema: Schema<'_>, object: &Map<String, Value>, stands: bool) -> Fields {
    let entry = |(name, value): (&String, &Value)| {
        let inner = schema.below(name);
        let fields = owned(inner, value, inner.standing().filter(|_| stands))?;
        Some((By::Field.key(name), Value::Object(fields)))
    };
    object.iter().filter_map(entry).collect()
}

/// What stands at the key of a value. `standing`: what is there without anybody having written it.
fn owned(schema: Schema<'_>, value: &Value, standing: Option<&Value>) -> Option<Fields> {
    if standing == Some(value) {
        return None;
    }
    let mut below = match (schema.form(value), value) {
        _ if is_empty(Some(value)) => return Some(Fields::new()),
        (Form::Map, Value::Object(object)) => fields_within(schema, object, standing.is_some()),
        (Form::List, Value::Array(list)) => elements_of(schema, list),
        _ => return Some(Fields::new()),
    };
    if standing.is_some() {
        return (!below.is_empty()).then_some(below);
    }
    if !below.is_empty() {
        below.insert(MEMBER.to_owned(), Value::Object(Map::new()));
    }
    Some(below)
}

fn elements_of(schema: Schema<'_>, list: &[Value]) -> Fields {
    let mut fields = Fields::new();
    for item in list {
        let Ok(element) = schema.element(item) else { continue };
        let key = element.written();
        // Of one that stands there twice nobody knows whose the fields are.
        let own = match fields.contains_key(&key) {
            true => None,
            false => owned(schema.items(), item, None),
        };
        fields.insert(key, Value::Object(own.unwrap_or_default()));
    }
    fields
}
