//! Version 2 as protobuf: the message `openapi.v2.Document` of the gnostic models, which kubectl
//! asks for to check and to patch objects. Written straight from the JSON; numbers are the fields'.

use serde_json::{Map, Value};

use crate::validation::{list, text};

/// The media type of an answer. Clients ask with an @ for the last dot of the name, which no media
/// type may have.
pub const MEDIA_TYPE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// Encodes a document of `Form::V2`.
pub fn encode(document: &Value) -> Vec<u8> {
    let mut out = Message::default();
    out.text(1, text(document, "swagger"));
    out.message(2, |info| {
        info.text(1, text(&document["info"], "title"));
        info.text(2, text(&document["info"], "version"));
    });
    out.message(8, |paths| {
        named(paths, 2, &document["paths"], path_item);
    });
    out.message(9, |definitions| named(definitions, 1, &document["definitions"], schema));
    out.0
}

#[derive(Default)]
struct Message(Vec<u8>);

impl Message {
    fn varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    fn bytes(&mut self, field: u64, bytes: &[u8]) {
        const LENGTH_DELIMITED: u64 = 2;
        self.varint(field << 3 | LENGTH_DELIMITED);
        self.varint(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    fn text(&mut self, field: u64, text: &str) {
        if !text.is_empty() {
            self.bytes(field, text.as_bytes());
        }
    }

    fn message(&mut self, field: u64, write: impl FnOnce(&mut Message)) {
        let mut inner = Message::default();
        write(&mut inner);
        self.bytes(field, &inner.0);
    }

    fn flag(&mut self, field: u64, value: &Value) {
        if *value == true {
            self.varint(field << 3);
            self.varint(1);
        }
    }

    fn integer(&mut self, field: u64, value: &Value) {
        if let Some(number) = value.as_i64().filter(|number| *number != 0) {
            self.varint(field << 3);
            self.varint(number as u64);
        }
    }

    fn double(&mut self, field: u64, value: &Value) {
        const FIXED_64: u64 = 1;
        if let Some(number) = value.as_f64().filter(|number| *number != 0.0) {
            self.varint(field << 3 | FIXED_64);
            self.0.extend_from_slice(&number.to_le_bytes());
        }
    }

    /// `Any`: YAML, which JSON is.
    fn any(&mut self, field: u64, value: &Value) {
        self.message(field, |any| any.text(2, &value.to_string()));
    }

    /// What begins with `x-`.
    fn extensions(&mut self, field: u64, of: &Value) {
        let extensions = members(of).filter(|(name, _)| name.starts_with("x-"));
        for (name, value) in extensions {
            self.message(field, |named| {
                named.text(1, name);
                named.any(2, value);
            });
        }
    }
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flat_map(Map::iter)
}

/// Pairs of a name and a message.
fn named(out: &mut Message, field: u64, all: &Value, write: fn(&mut Message, &Value)) {
    for (name, value) in members(all) {
        out.message(field, |pair| {
            pair.text(1, name);
            pair.message(2, |out| write(out, value));
        });
    }
}

fn path_item(out: &mut Message, item: &Value) {
    for (field, method) in [(2, "get"), (3, "put"), (4, "post"), (5, "delete"), (8, "patch")] {
        if item[method].is_object() {
            out.message(field, |out| operation(out, &item[method]));
        }
    }
    list(item, "parameters").iter().for_each(|known| parameter(out, 9, known));
}

fn operation(out: &mut Message, operation: &Value) {
    out.text(3, text(operation, "description"));
    out.text(5, text(operation, "operationId"));
    for kind in list(operation, "consumes").iter().filter_map(Value::as_str) {
        out.text(7, kind);
    }
    list(operation, "parameters").iter().for_each(|known| parameter(out, 8, known));
    out.message(9, |responses| {
        named(responses, 1, &operation["responses"], |out, response| {
            out.message(1, |out| {
                out.text(1, text(response, "description"));
                out.message(2, |item| item.message(1, |out| schema(out, &response["schema"])));
            });
        });
    });
    out.extensions(13, operation);
}

/// A `ParametersItem`: each place that a parameter can stand in has a message of its own.
fn parameter(out: &mut Message, field: u64, parameter: &Value) {
    let place = text(parameter, "in");
    out.message(field, |item| {
        item.message(1, |out| {
            if place == "body" {
                out.message(1, |body| {
                    body.text(2, text(parameter, "name"));
                    body.text(3, place);
                    body.message(5, |out| schema(out, &parameter["schema"]));
                });
                return;
            }
            let (kind, type_, unique) = if place == "path" { (4, 5, 19) } else { (3, 6, 20) };
            out.message(2, |out| {
                out.message(kind, |out| {
                    out.flag(1, &parameter["required"]);
                    out.text(2, place);
                    out.text(3, text(parameter, "description"));
                    out.text(4, text(parameter, "name"));
                    out.text(type_, text(parameter, "type"));
                    out.flag(unique, &parameter["uniqueItems"]);
                });
            });
        });
    });
}

fn schema(out: &mut Message, schema: &Value) {
    for (field, key) in [(1, "$ref"), (2, "format"), (3, "title"), (4, "description")] {
        out.text(field, text(schema, key));
    }
    if let Some(default) = schema.get("default") {
        out.any(5, default);
    }
    for (field, key) in [(6, "multipleOf"), (7, "maximum"), (9, "minimum")] {
        out.double(field, &schema[key]);
    }
    for (field, key) in [(8, "exclusiveMaximum"), (10, "exclusiveMinimum"), (16, "uniqueItems")] {
        out.flag(field, &schema[key]);
    }
    let sizes = [
        (11, "maxLength"),
        (12, "minLength"),
        (14, "maxItems"),
        (15, "minItems"),
        (17, "maxProperties"),
        (18, "minProperties"),
    ];
    sizes.into_iter().for_each(|(field, key)| out.integer(field, &schema[key]));
    out.text(13, text(schema, "pattern"));
    for name in list(schema, "required").iter().filter_map(Value::as_str) {
        out.text(19, name);
    }
    list(schema, "enum").iter().for_each(|value| out.any(20, value));
    match &schema["additionalProperties"] {
        Value::Null => {}
        Value::Bool(any) => out.message(21, |item| item.flag(2, &Value::Bool(*any))),
        below => out.message(21, |item| item.message(1, |out| self::schema(out, below))),
    }
    if schema["type"].is_string() {
        out.message(22, |item| item.text(1, text(schema, "type")));
    }
    if schema["items"].is_object() {
        out.message(23, |item| item.message(1, |out| self::schema(out, &schema["items"])));
    }
    if schema["properties"].is_object() {
        out.message(25, |out| named(out, 1, &schema["properties"], self::schema));
    }
    out.extensions(31, schema);
}
