//! The rules of schemas: a table of broken ones with upstream's words for them.

use serde_json::{Value, json};

use super::{told, validate_create, widgets};

pub(super) const AT: &str = "spec.versions[0].schema.openAPIV3Schema";

pub(super) fn spec_schema(spec: Value) -> Value {
    json!({"type": "object", "properties": {"spec": spec}})
}

/// The errors of a definition with this schema, `@` for the schema's path.
fn check_schema(schema: Value, expected: &[&str]) {
    let errors = told(&validate_create(&widgets(schema.clone())));
    let expected: Vec<String> = expected.iter().map(|text| text.replace('@', AT)).collect();
    assert_eq!(errors, expected, "{schema}");
}

#[test]
fn a_plain_one_is_valid() {
    check_schema(
        spec_schema(json!({"type": "object", "properties": {"a": {"type": "string"}}})),
        &[],
    );
}

#[test]
fn schemas_must_be_structural() {
    let text = json!({"type": "string"});
    let object = |fields: Value| json!({"type": "object", "properties": fields});
    for (schema, expected) in [
        (json!({"properties": {}}), vec!["@.type: Required value: must not be empty at the root"]),
        (
            json!({"type": "string"}),
            vec!["@.type: Invalid value: \"string\": must be object at the root"],
        ),
        (
            json!({"type": "object", "properties": {"spec": {}}}),
            vec![
                "@.properties[spec].type: Required value: must not be empty for specified object fields",
            ],
        ),
        (
            spec_schema(json!({"type": "array"})),
            vec!["@.properties[spec].items: Required value: must be specified"],
        ),
        (
            spec_schema(json!({"type": "array", "items": {}})),
            vec![
                "@.properties[spec].items.type: Required value: must not be empty for specified array items",
            ],
        ),
        (
            json!({"type": "object", "additionalProperties": text}),
            vec!["@.additionalProperties: Forbidden: must not be used at the root"],
        ),
        (
            spec_schema(json!({"type": "object", "properties": {"a": text}, "oneOf": [
                {"type": "object", "properties": {"a": {"type": "string", "default": "x", "description": "d"}}}]})),
            vec![
                "@.properties[spec].oneOf[0].properties[a].default: Forbidden: must be undefined to be structural",
                "@.properties[spec].oneOf[0].properties[a].description: Forbidden: must be empty to be structural",
                "@.properties[spec].oneOf[0].properties[a].type: Forbidden: must be empty to be structural",
                "@.properties[spec].oneOf[0].type: Forbidden: must be empty to be structural",
            ],
        ),
        (
            spec_schema(json!({"type": "object", "properties": {"a": text}, "allOf": [
                {"nullable": true, "x-kubernetes-preserve-unknown-fields": true, "x-kubernetes-int-or-string": true,
                 "additionalProperties": {}, "title": "t"}]})),
            vec![
                "@.properties[spec].allOf[0].additionalProperties: Forbidden: must be undefined to be structural",
                "@.properties[spec].allOf[0].nullable: Forbidden: must be false to be structural",
                "@.properties[spec].allOf[0].title: Forbidden: must be empty to be structural",
                "@.properties[spec].allOf[0].x-kubernetes-int-or-string: Forbidden: must be false to be structural",
                "@.properties[spec].allOf[0].x-kubernetes-preserve-unknown-fields: Forbidden: must be false to be structural",
            ],
        ),
        (
            json!({"type": "object", "properties": {"a": text}, "anyOf": [
                {"properties": {"b": {"minLength": 1}}}]}),
            vec![
                "@.properties[b]: Required value: because it is defined in @.anyOf[0].properties[b]",
            ],
        ),
        (
            json!({"type": "object", "properties": {"l": {"type": "array", "items": text}},
                "not": {"properties": {"l": {"items": {"properties": {"x": {}}}}}}}),
            vec![
                "@.properties[l].items.properties[x]: Required value: because it is defined in @.not.properties[l].items.properties[x]",
            ],
        ),
        (
            object(
                json!({"metadata": {"type": "object", "properties": {"labels": {"type": "object"}}}}),
            ),
            vec![
                "@.properties[metadata]: Forbidden: must not specify anything other than name and generateName, but metadata is implicitly specified",
            ],
        ),
        (
            object(json!({"metadata": {"type": "string"}, "kind": {"type": "integer"}})),
            vec![
                "@.properties[kind].type: Invalid value: \"integer\": must be string",
                "@.properties[metadata].type: Invalid value: \"string\": must be object",
            ],
        ),
        (
            spec_schema(json!({"type": "object", "x-kubernetes-embedded-resource": true})),
            vec![
                "@.properties[spec].properties: Required value: must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields",
            ],
        ),
        (
            spec_schema(
                json!({"type": "string", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}),
            ),
            vec![
                "@.properties[spec].type: Invalid value: \"string\": must be object if x-kubernetes-embedded-resource is true",
            ],
        ),
        (
            spec_schema(
                json!({"x-kubernetes-int-or-string": true, "x-kubernetes-preserve-unknown-fields": true}),
            ),
            vec![
                "@.properties[spec].x-kubernetes-preserve-unknown-fields: Invalid value: true: must be false if x-kubernetes-int-or-string is true",
            ],
        ),
        (
            spec_schema(json!({"type": "string", "pattern": "a(b"})),
            vec![
                "@.properties[spec].pattern: Invalid value: \"a(b\": must be a valid regular expression, but isn't: error parsing regexp: unclosed group",
            ],
        ),
    ] {
        check_schema(schema, &expected);
    }
}

/// The two shapes in which a schema may say once more that a value is an integer or a text.
#[test]
fn int_or_string_may_be_said_twice() {
    let either = json!([{"type": "integer"}, {"type": "string"}]);
    for schema in [
        json!({"x-kubernetes-int-or-string": true}),
        json!({"x-kubernetes-int-or-string": true, "anyOf": either}),
        json!({"x-kubernetes-int-or-string": true, "allOf": [{"anyOf": either}, {"not": {"enum": [1]}}]}),
    ] {
        check_schema(spec_schema(schema), &[]);
    }
    check_schema(
        spec_schema(json!({"x-kubernetes-int-or-string": true, "anyOf": [{"type": "string"}]})),
        &["@.properties[spec].anyOf[0].type: Forbidden: must be empty to be structural"],
    );
}

#[test]
fn what_schemas_may_not_have() {
    let text = json!({"type": "string"});
    for (schema, expected) in [
        (
            spec_schema(json!({"type": "null"})),
            vec![
                "@.properties[spec].type: Unsupported value: \"null\": supported values: \"array\", \"boolean\", \"integer\", \"number\", \"object\", \"string\"",
                "@.properties[spec].type: Forbidden: type cannot be set to null, use nullable as an alternative",
            ],
        ),
        (
            spec_schema(json!({"type": "string", "$ref": "x"})),
            vec!["@.properties[spec].$ref: Forbidden: $ref is not supported"],
        ),
        (
            spec_schema(json!({"type": "object", "patternProperties": {"a": {}}})),
            vec![
                "@.properties[spec].patternProperties: Forbidden: patternProperties is not supported",
            ],
        ),
        (
            spec_schema(json!({"type": "array", "items": [text]})),
            vec![
                "@.properties[spec].items: Forbidden: items must be a schema object and not an array",
            ],
        ),
        (
            json!({"type": "object", "$schema": "x"}),
            vec!["@: Invalid value: \"\": OpenAPIV3Schema 'schema' is not supported"],
        ),
        (
            spec_schema(json!({"type": "array", "items": text, "uniqueItems": true})),
            vec![
                "@.properties[spec].uniqueItems: Forbidden: uniqueItems cannot be set to true since the runtime complexity becomes quadratic",
            ],
        ),
        (
            spec_schema(
                json!({"type": "object", "properties": {"a": text}, "additionalProperties": text}),
            ),
            vec![
                "@.properties[spec].additionalProperties: Forbidden: additionalProperties and properties are mutual exclusive",
            ],
        ),
        (
            spec_schema(json!({"type": "object", "x-kubernetes-preserve-unknown-fields": false})),
            vec![
                "@.properties[spec].x-kubernetes-preserve-unknown-fields: Invalid value: false: must be true or undefined",
            ],
        ),
        (
            spec_schema(json!({"type": "string", "x-kubernetes-map-type": "x"})),
            vec![
                "@.properties[spec].type: Invalid value: \"string\": must be object if x-kubernetes-map-type is specified",
                "@.properties[spec].x-kubernetes-map-type: Unsupported value: \"x\": supported values: \"atomic\", \"granular\"",
            ],
        ),
        (
            json!({"type": "object", "nullable": true}),
            vec!["@.nullable: Forbidden: nullable cannot be true at the root"],
        ),
        (
            json!({"type": "object", "properties": {"kind": {"type": "string", "default": "x"}}}),
            vec!["@.properties[kind].default: Forbidden: must not be set in top-level kind"],
        ),
    ] {
        check_schema(schema, &expected);
    }
}

#[test]
fn list_types() {
    let list = |more: Value| {
        let mut list = json!({"type": "array", "items": {"type": "object", "required": ["k"],
            "properties": {"k": {"type": "string"}, "o": {"type": "object"}}}});
        list.as_object_mut()
            .expect("an object")
            .extend(more.as_object().cloned().unwrap_or_default());
        spec_schema(list)
    };
    for (schema, expected) in [
        (
            list(json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]})),
            vec![],
        ),
        (
            list(json!({"x-kubernetes-list-type": "map"})),
            vec![
                "@.properties[spec].x-kubernetes-list-map-keys: Required value: must not be empty if x-kubernetes-list-type is map",
            ],
        ),
        (
            list(json!({"x-kubernetes-list-map-keys": ["k"]})),
            vec![
                "@.properties[spec].x-kubernetes-list-type: Required value: must be map if x-kubernetes-list-map-keys is non-empty",
            ],
        ),
        (
            list(
                json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k", "k", "z"]}),
            ),
            vec![
                "@.properties[spec].x-kubernetes-list-map-keys: Invalid value: [\"k\",\"k\",\"z\"]: must not contain duplicate entries",
                "@.properties[spec].x-kubernetes-list-map-keys: Invalid value: [\"k\",\"k\",\"z\"]: entries must all be names of item properties",
            ],
        ),
        (
            list(json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["o"]})),
            vec![
                "@.properties[spec].items.properties[o].type: Invalid value: \"object\": must be a scalar type if parent array's x-kubernetes-list-type is map",
                "@.properties[spec].items.properties[o].default: Required value: this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property",
            ],
        ),
        (
            list(json!({"x-kubernetes-list-type": "set"})),
            vec![
                "@.properties[spec].items.x-kubernetes-map-type: Invalid value: \"null\": must be atomic as item of a list with x-kubernetes-list-type=set",
            ],
        ),
        (
            list(json!({"x-kubernetes-list-type": "bag"})),
            vec![
                "@.properties[spec].x-kubernetes-list-type: Unsupported value: \"bag\": supported values: \"atomic\", \"set\", \"map\"",
            ],
        ),
        (
            spec_schema(json!({"type": "object", "x-kubernetes-list-type": "set"})),
            vec![
                "@.properties[spec].type: Invalid value: \"object\": must be array if x-kubernetes-list-type is specified",
            ],
        ),
        (
            spec_schema(
                json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string", "nullable": true}}),
            ),
            vec![
                "@.properties[spec].items.nullable: Forbidden: cannot be nullable when x-kubernetes-list-type is set",
            ],
        ),
    ] {
        check_schema(schema, &expected);
    }
}

#[test]
fn defaults_must_fit() {
    for (schema, expected) in [
        (json!({"type": "integer", "default": 1}), vec![]),
        (
            json!({"type": "integer", "default": "a"}),
            vec![
                "@.properties[spec].default: Invalid value: \"string\":  in body must be of type integer: \"string\"",
            ],
        ),
        (
            json!({"type": "integer", "maximum": 5, "default": 6}),
            vec![
                "@.properties[spec].default: Invalid value: 6:  in body should be less than or equal to 5",
            ],
        ),
        (
            json!({"type": "object", "properties": {"a": {"type": "string"}}, "default": {"a": "x", "b": 1}}),
            vec![
                "@.properties[spec].default: Invalid value: {\"a\":\"x\",\"b\":1}: must not have unknown fields",
            ],
        ),
        (
            json!({"type": "object", "required": ["a"], "properties": {"a": {"type": "string"}}, "default": {}}),
            vec!["@.properties[spec].default.a: Required value"],
        ),
        (
            json!({"type": "array", "items": {"type": "object", "properties": {"n": {"type": "string", "enum": ["a"], "default": "b"}}}}),
            vec![
                "@.properties[spec].items.properties[n].default: Unsupported value: \"b\": supported values: \"a\"",
            ],
        ),
        (
            json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true, "default": {"kind": "Pod"}}),
            vec!["@.properties[spec].default.apiVersion: Required value"],
        ),
        (
            json!({"type": "object", "x-kubernetes-embedded-resource": true, "properties": {"kind": {"type": "string", "default": "No kind"}}}),
            vec![
                "@.properties[spec].properties[kind].default: Invalid value: \"No kind\": must result in valid metadata: kind: Invalid value: \"No kind\": may have mixed case, but should otherwise match: a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')",
            ],
        ),
    ] {
        check_schema(spec_schema(schema), &expected);
    }
}

#[test]
fn rules_in_the_expression_language_are_checked_from_outside() {
    let with = |rule: Value| {
        spec_schema(
            json!({"type": "object", "properties": {"a": {"type": "integer"}}, "x-kubernetes-validations": [rule]}),
        )
    };
    for (rule, expected) in [
        (json!({"rule": "self.a > 0", "reason": "FieldValueInvalid", "fieldPath": ".a"}), vec![]),
        (json!({"rule": " "}), vec!["[0].rule: Required value: rule is not specified"]),
        (
            json!({"rule": "x", "message": " "}),
            vec!["[0].message: Invalid value: \" \": must be non-empty if specified"],
        ),
        (
            json!({"rule": "x", "message": "a\nb"}),
            vec!["[0].message: Invalid value: \"a\\nb\": must not contain line breaks"],
        ),
        (
            json!({"rule": "x\ny"}),
            vec![
                "[0].message: Required value: message must be specified if rule contains line breaks",
            ],
        ),
        (
            json!({"rule": "x", "fieldPath": ".b"}),
            vec!["[0].fieldPath: Invalid value: \".b\": must be a valid path"],
        ),
        (
            json!({"rule": "x", "reason": "Why"}),
            vec![
                "[0].reason: Unsupported value: \"Why\": supported values: \"FieldValueDuplicate\", \"FieldValueForbidden\", \"FieldValueInvalid\", \"FieldValueRequired\"",
            ],
        ),
    ] {
        let expected: Vec<String> = expected
            .iter()
            .map(|text| format!("@.properties[spec].x-kubernetes-validations{text}"))
            .collect();
        let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        check_schema(with(rule), &expected);
    }
}

#[test]
fn a_schema_nested_too_deep_is_refused() {
    let mut schema = json!({"type": "string"});
    for _ in 0..100 {
        schema = json!({"type": "object", "properties": {"a": schema}});
    }
    let errors = told(&validate_create(&widgets(schema)));
    assert_eq!(errors.len(), 1);
    assert!(
        errors[0].ends_with("Forbidden: schemas may not be nested deeper than 60 levels"),
        "{errors:?}"
    );
}
