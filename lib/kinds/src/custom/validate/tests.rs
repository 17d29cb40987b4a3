use serde_json::json;

use super::*;
use crate::custom::build::build;

fn told(errors: &[FieldError]) -> Vec<String> {
    errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect()
}

/// The errors of `spec.x` under a schema for `x`.
fn check(schema: Value, x: Value, expected: &[&str]) {
    let type_ = build(
        &json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {"x": schema}}}}),
    );
    let errors = validate(&json!({"spec": {"x": x}}), &type_, "");
    assert_eq!(told(&errors), expected, "{schema} {x}");
}

#[test]
fn types() {
    let typed = |name: &str| json!({"type": name});
    for (name, good, bad, found) in [
        ("string", json!("a"), json!(1), "integer"),
        ("integer", json!(1), json!("a"), "string"),
        ("integer", json!(1), json!(true), "boolean"),
        ("number", json!(1.5), json!("a"), "string"),
        ("number", json!(1), json!([1]), "array"),
        ("boolean", json!(true), json!(1.5), "number"),
        ("object", json!({}), json!([]), "array"),
        ("array", json!([]), json!({}), "object"),
        ("string", json!(""), json!(null), "null"),
    ] {
        check(typed(name), good, &[]);
        let expected = format!(
            "spec.x: Invalid value: {found:?}: spec.x in body must be of type {name}: {found:?}"
        );
        check(typed(name), bad, &[&expected]);
    }
    check(json!({"type": "string", "nullable": true}), json!(null), &[]);
    let either = json!({"x-kubernetes-int-or-string": true});
    check(either.clone(), json!(1), &[]);
    check(either.clone(), json!("1"), &[]);
    check(
        either,
        json!(true),
        &[
            "spec.x: Invalid value: \"boolean\": spec.x in body must be of type integer,string: \"boolean\"",
        ],
    );
    check(json!({"x-kubernetes-preserve-unknown-fields": true}), json!([1, "a", null]), &[]);
}

#[test]
fn numbers() {
    let upto = json!({"type": "integer", "maximum": 10, "minimum": 1});
    check(upto.clone(), json!(10), &[]);
    check(
        upto.clone(),
        json!(11),
        &["spec.x: Invalid value: 11: spec.x in body should be less than or equal to 10"],
    );
    check(
        upto,
        json!(0),
        &["spec.x: Invalid value: 0: spec.x in body should be greater than or equal to 1"],
    );
    let below = json!({"type": "number", "maximum": 0.5, "exclusiveMaximum": true, "minimum": -1, "exclusiveMinimum": true});
    check(
        below.clone(),
        json!(0.5),
        &["spec.x: Invalid value: 0.5: spec.x in body should be less than 0.5"],
    );
    check(
        below,
        json!(-1),
        &["spec.x: Invalid value: -1: spec.x in body should be greater than -1"],
    );
    check(
        json!({"type": "integer", "multipleOf": 5}),
        json!(12),
        &["spec.x: Invalid value: 12: spec.x in body should be a multiple of 5"],
    );
    check(json!({"type": "number", "multipleOf": 0.1}), json!(0.3), &[]);
    check(
        json!({"type": "integer", "format": "int32"}),
        json!(3_000_000_000u64),
        &[
            "<nil>: Invalid value: \"\": Checked value must be of type integer with format int32 in spec.x",
        ],
    );
    check(json!({"type": "integer", "format": "int64"}), json!(i64::MAX), &[]);
    check(
        json!({"type": "integer"}),
        json!(1.5),
        &[
            "spec.x: Invalid value: \"number\": spec.x in body must be of type integer: \"number\"",
            "<nil>: Invalid value: \"\": Checked value must be of type integer (default format) in spec.x",
        ],
    );
    check(
        json!({"type": "number", "format": "float"}),
        json!(1e300),
        &[
            "<nil>: Invalid value: \"\": Checked value must be of type number with format float in spec.x",
        ],
    );
}

#[test]
fn texts() {
    let schema = json!({"type": "string", "minLength": 2, "maxLength": 4, "pattern": "^[a-zäé]+$"});
    check(schema.clone(), json!("äéab"), &[]);
    check(schema.clone(), json!("abcde"), &["spec.x: Too long: may not be more than 4 bytes"]);
    check(
        schema.clone(),
        json!("a"),
        &["spec.x: Invalid value: \"a\": spec.x in body should be at least 2 chars long"],
    );
    check(
        schema,
        json!("A1"),
        &["spec.x: Invalid value: \"A1\": spec.x in body should match '^[a-zäé]+$'"],
    );
    let time = json!({"type": "string", "format": "date-time"});
    check(time.clone(), json!("2024-01-01T00:00:00Z"), &[]);
    check(
        time.clone(),
        json!("soon"),
        &["spec.x: Invalid value: \"soon\": spec.x in body must be of type date-time: \"soon\""],
    );
    check(
        time,
        json!(5),
        &["spec.x: Invalid value: \"int64\": spec.x in body must be of type date-time: \"int64\""],
    );
    check(json!({"type": "string", "format": "nobody-knows"}), json!("soon"), &[]);
}

#[test]
fn enumerations() {
    let colors = json!({"type": "string", "enum": ["red", "green"]});
    check(colors.clone(), json!("red"), &[]);
    check(
        colors,
        json!("blue"),
        &["spec.x: Unsupported value: \"blue\": supported values: \"red\", \"green\""],
    );
    check(
        json!({"type": "integer", "enum": [1, 2.0]}),
        json!(3),
        &["spec.x: Unsupported value: 3: supported values: \"1\", \"2.0\""],
    );
    check(json!({"type": "integer", "enum": [1, 2.0]}), json!(2), &[]);
}

#[test]
fn lists_and_objects() {
    let list = json!({"type": "array", "minItems": 1, "maxItems": 2, "items": {"type": "integer"}});
    check(
        list.clone(),
        json!([]),
        &["spec.x: Invalid value: 0: spec.x in body should have at least 1 items"],
    );
    check(
        list,
        json!([1, "a", 3]),
        &[
            "spec.x[1]: Invalid value: \"string\": spec.x[1] in body must be of type integer: \"string\"",
            "spec.x: Too many: 3: must have at most 2 items",
        ],
    );
    let map = json!({"type": "object", "minProperties": 1, "maxProperties": 1, "additionalProperties": {"type": "string"}});
    check(
        map.clone(),
        json!({"a": "b", "c": 1}),
        &[
            "spec.x: Too many: 2: must have at most 1 item",
            "spec.x.c: Invalid value: \"integer\": spec.x.c in body must be of type string: \"integer\"",
        ],
    );
    check(
        map,
        json!({}),
        &["spec.x: Invalid value: 0: spec.x in body should have at least 1 properties"],
    );
    let object =
        json!({"type": "object", "required": ["a", "b"], "properties": {"a": {"type": "string"}}});
    check(object, json!({"a": "x"}), &["spec.x.b: Required value"]);
    check(
        json!({"type": "object", "additionalProperties": false}),
        json!({"a": 1}),
        &["spec.x: Invalid value: \"a\": spec.x.a in body is a forbidden property"],
    );
}

#[test]
fn conditions() {
    let one = json!({"type": "object", "properties": {"a": {"type": "string"}, "b": {"type": "string"}},
        "oneOf": [{"required": ["a"]}, {"required": ["b"]}]});
    check(one.clone(), json!({"a": "x"}), &[]);
    check(
        one.clone(),
        json!({}),
        &[
            "<nil>: Invalid value: \"\": \"spec.x\" must validate one and only one schema (oneOf). Found none valid",
            "spec.x.a: Required value",
        ],
    );
    check(
        one,
        json!({"a": "x", "b": "y"}),
        &[
            "<nil>: Invalid value: \"\": \"spec.x\" must validate one and only one schema (oneOf). Found 2 valid alternatives",
        ],
    );
    let any = json!({"type": "integer", "anyOf": [{"maximum": 5}, {"minimum": 10}]});
    check(any.clone(), json!(3), &[]);
    check(
        any,
        json!(7),
        &[
            "<nil>: Invalid value: \"\": \"spec.x\" must validate at least one schema (anyOf)",
            "spec.x: Invalid value: 7: spec.x in body should be less than or equal to 5",
        ],
    );
    let all = json!({"type": "integer", "allOf": [{"maximum": 5}, {"minimum": 1}]});
    check(
        all.clone(),
        json!(9),
        &[
            "spec.x: Invalid value: 9: spec.x in body should be less than or equal to 5",
            "<nil>: Invalid value: \"\": \"spec.x\" must validate all the schemas (allOf)",
        ],
    );
    check(all, json!(3), &[]);
    let not = json!({"type": "string", "not": {"enum": ["a"]}});
    check(not.clone(), json!("b"), &[]);
    check(
        not,
        json!("a"),
        &["<nil>: Invalid value: \"\": \"spec.x\" must not validate the schema (not)"],
    );
}

#[test]
fn the_branch_that_fits_best_is_told() {
    let schema = json!({"type": "object",
    "properties": {"kind": {"type": "string"}, "a": {"type": "integer"}},
    "anyOf": [
        {"properties": {"kind": {"enum": ["other"]}}},
        {"properties": {"kind": {"enum": ["this"]}, "a": {"maximum": 1}}},
    ]});
    check(
        schema,
        json!({"kind": "this", "a": 2}),
        &[
            "<nil>: Invalid value: \"\": \"spec.x\" must validate at least one schema (anyOf)",
            "spec.x.a: Invalid value: 2: spec.x.a in body should be less than or equal to 1",
        ],
    );
}

#[test]
fn an_update_is_forgiven_what_it_does_not_change() {
    let item = json!({"type": "object", "properties": {"name": {"type": "string"}, "n": {"type": "integer", "maximum": 1}}});
    let type_ = build(&json!({"type": "object", "properties": {
        "a": {"type": "integer", "maximum": 1},
        "b": {"type": "integer"},
        "atomic": {"type": "array", "items": item},
        "map": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"], "items": item},
    }}));
    let old = json!({"a": 5, "b": 1, "atomic": [{"name": "x", "n": 5}],
        "map": [{"name": "x", "n": 5}, {"name": "y", "n": 6}]});
    let update = |change: &dyn Fn(&mut Value)| {
        let mut new = old.clone();
        change(&mut new);
        told(&validate_update(&new, &old, &type_, ""))
    };
    assert_eq!(validate(&old, &type_, "").len(), 4);
    assert_eq!(update(&|_| {}), Vec::<String>::new());
    assert_eq!(update(&|new| new["b"] = json!(2)), Vec::<String>::new());
    assert_eq!(
        update(&|new| new["a"] = json!(6)),
        ["a: Invalid value: 6: a in body should be less than or equal to 1"]
    );
    // Elements with keys are told apart, so only the changed one counts.
    assert_eq!(
        update(&|new| new["map"] = json!([{"name": "y", "n": 7}, {"name": "x", "n": 5}])),
        ["map[0].n: Invalid value: 7: map[0].n in body should be less than or equal to 1"]
    );
    // A list without keys is forgiven as a whole or not at all.
    assert_eq!(
        update(&|new| new["atomic"] = json!([{"name": "z"}, {"name": "x", "n": 5}])),
        ["atomic[1].n: Invalid value: 5: atomic[1].n in body should be less than or equal to 1"]
    );
}

#[test]
fn the_status_is_told_below_its_path() {
    let type_ = build(
        &json!({"type": "object", "required": ["phase"], "properties": {"n": {"type": "integer"}}}),
    );
    assert_eq!(
        told(&validate(&json!({"n": "x"}), &type_, "status")),
        [
            "status.n: Invalid value: \"string\": n in body must be of type integer: \"string\"",
            "status.phase: Required value",
        ]
    );
}

#[test]
fn errors_are_bounded() {
    let type_ = build(
        &json!({"type": "object", "properties": {"l": {"type": "array", "items": {"type": "integer"}}}}),
    );
    let errors = validate(&json!({"l": vec!["x"; 100_000]}), &type_, "");
    assert_eq!(errors.len(), errors::MAX_ERRORS);
    // What is not told still counts.
    let either = build(
        &json!({"type": "object", "properties": {"l": {"type": "array", "items": {"type": "string"}}},
        "not": {"properties": {"l": {"maxItems": 1}}}}),
    );
    assert_eq!(validate(&json!({"l": ["a", "b"]}), &either, ""), []);
}

/// Branches within branches, each of which fails at the bottom, are walked a few times, not
/// once for each combination.
#[test]
fn nested_conditions_take_no_exponential_time() {
    let mut schema = json!({"maximum": 1});
    for _ in 0..12 {
        schema = json!({"anyOf": [schema, {"minimum": 100}]});
    }
    schema["type"] = json!("integer");
    let type_ = build(&schema);
    let mut checker = Checker::new("");
    checker.value(&type_, &json!(50), None, &Path::ROOT);
    assert!(checker.failures > 0);
    assert!(checker.steps < 1_000, "{} steps", checker.steps);
}

#[test]
fn the_work_on_one_object_is_bounded() {
    let any: Vec<Value> = (0..50).map(|n| json!({"items": {"maximum": -1 - n}})).collect();
    let type_ = build(&json!({"type": "array", "items": {"type": "integer"}, "anyOf": any}));
    let mut checker = Checker::new("");
    checker.steps = MAX_STEPS - 100;
    checker.value(&type_, &json!(vec![1; 1_000]), None, &Path::ROOT);
    let errors = told(&checker.finish());
    let last =
        "<nil>: Invalid value: \"\": the schema needs more than 20000000 steps for this object";
    assert_eq!(errors.last().map(String::as_str), Some(last));
}
