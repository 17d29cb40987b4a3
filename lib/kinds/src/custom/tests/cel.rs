//! CEL rules: the recorded answers of kube-apiserver 1.34, and what that recording cannot show.

use std::sync::LazyLock;

use regex::Regex;
use serde_json::{Value, json};

use super::{first, told, validate_create, validate_update, widgets};
use crate::custom::{Definition, Version};
use crate::validation::{flag, list, text};

const RECORDING: &str = include_str!("../../../tests/cel/recording.jsonl");
const RULES: &str = "x-kubernetes-validations";

/// Messages are compared after these replacements.
static UNSTABLE: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let replacements = [
        (r"spec\.versions\[0\]\.schema\.openAPIV3Schema", "@"),
        // Kubernetes 1.34 shows the type of the value, and 1.36 the value if it is a scalar.
        (r#"(Invalid|Duplicate) value: ("[^"]*"|\d+|null)"#, "$1 value"),
        (r"'no such overload[^']*'", "'no such overload'"),
        (
            r"(invalid semantic version|No Major|\w+ number must|Numeric Pre|short version).*",
            "semver",
        ),
        (r"selfType\d+(\.@?\w+)*", "object"),
        // The details of these are in the words of Go's libraries.
        (
            r"(?s)(Syntax error|qualifier type|error parsing regexp|conversion from string|\bparse \\).*",
            "$1",
        ),
    ];
    replacements.map(|(pattern, by)| (Regex::new(pattern).expect(pattern), by)).into()
});

fn normalized(message: &str) -> String {
    UNSTABLE.iter().fold(message.to_owned(), |text, (part, by)| part.replace_all(&text, *by).into())
}

fn crd(schema: &Value) -> Value {
    let mut crd = widgets(schema.clone());
    crd["spec"]["versions"][0]["subresources"] = json!({"status": {}});
    crd
}

fn widget(content: &Value) -> Value {
    let mut object = content.clone();
    object["apiVersion"] = json!("example.com/v1");
    object["kind"] = json!("Widget");
    object["metadata"] = json!({"name": "w", "namespace": "default"});
    object
}

/// The errors and the warnings of a recorded write.
fn write(version: &Version, write: &Value) -> (Vec<String>, Vec<String>) {
    let defaulted = |content: &Value| {
        let mut object = widget(content);
        version.apply_defaults(&mut object).expect("has small defaults");
        object
    };
    let (mut new, old) = (defaulted(&write["new"]), write.get("old").map(defaulted));
    let errors = match &old {
        Some(old) if flag(write, "status") => version.validate_status_update(&new, old),
        Some(old) => version.validate_update(&new, old),
        None => {
            version.prepare_for_create(&mut new);
            version.validate_create(&new)
        }
    };
    let warnings =
        if errors.is_empty() { version.warnings(&new, old.as_ref()) } else { Vec::new() };
    (told(&errors), warnings)
}

#[derive(Default)]
struct Differences(Vec<String>);

impl Differences {
    fn compare(&mut self, input: &Value, expected: &[Value], found: &[String]) {
        let sorted = |texts: Vec<&str>| {
            let mut texts: Vec<_> = texts.into_iter().map(normalized).collect();
            texts.sort();
            texts
        };
        let expected = sorted(expected.iter().filter_map(Value::as_str).collect());
        let found = sorted(found.iter().map(String::as_str).collect());
        if found != expected {
            self.0.push(format!(
                "{:.600}\n  expected {expected:?}\n     found {found:?}",
                input.to_string()
            ));
        }
    }

    fn replay_schema(&mut self, line: &Value) {
        let crd = crd(&line["schema"]);
        self.compare(&line["schema"], list(line, "errors"), &told(&validate_create(&crd)));
        let definition = Definition::load(&crd);
        for recorded in list(line, "writes") {
            let (errors, warnings) = write(first(&definition), recorded);
            self.compare(recorded, list(recorded, "errors"), &errors);
            self.compare(recorded, list(recorded, "warnings"), &warnings);
        }
    }

    /// Uses the same rules as `record_expressions` in `record.py`.
    fn replay_expression(&mut self, context: &Value, line: &Value) {
        let source = text(line, "expression");
        let outcome = |rule: Value| {
            let mut schema = context["schema"].clone();
            schema["properties"]["spec"][RULES] = json!([rule]);
            let errors = write(first(&Definition::load(&crd(&schema))), &context["writes"][0]).0;
            errors[0].lines().next().unwrap_or_default().to_owned()
        };
        let message = format!("'# %s'.format([dyn([{source}])])");
        let rule = format!("[{source}].size() == 0");
        let result = outcome(json!({"rule": rule, "message": "#", "messageExpression": message}));
        if let Some((_, error)) = result.split_once("rule compile error: ") {
            return self.compare(line, &[line["invalid"].clone()], &[error.to_owned()]);
        }
        let expected = format!("spec: Invalid value: {}", text(line, "result"));
        let mismatch = outcome(json!({"rule": format!("[{source}] == 0")}));
        let type_ =
            mismatch.split_once("'(list(").and_then(|(_, rest)| rest.strip_suffix("), int)'"));
        let found = [result, type_.unwrap_or(&mismatch).to_owned()];
        self.compare(&line["expression"], &[expected.into(), line["type"].clone()], &found);
    }
}

#[test]
fn rules_behave_as_on_kube_apiserver() {
    let other = std::env::var_os("SKIFF_CEL_RECORDING").map(std::fs::read_to_string);
    let recording = other.map_or_else(|| RECORDING.to_owned(), |text| text.expect("can be read"));
    let lines: Vec<Value> = recording.lines().map(|line| line.parse().expect(line)).collect();
    let mut differences = Differences::default();
    for line in &lines {
        match line.get("schema") {
            Some(_) => differences.replay_schema(line),
            None => differences.replay_expression(&lines[0], line),
        }
    }
    assert!(
        differences.0.is_empty(),
        "{} differ:\n{}",
        differences.0.len(),
        differences.0.join("\n")
    );
}

fn with_rules(mut schema: Value, rules: &[&str]) -> Value {
    schema[RULES] = rules.iter().map(|rule| json!({"rule": rule})).collect();
    schema
}

fn object_of(name: &str, schema: Value) -> Value {
    json!({"type": "object", "properties": {name: schema}})
}

#[test]
fn an_error_shows_the_value_if_it_is_a_scalar() {
    let spec = with_rules(
        object_of("n", with_rules(json!({"type": "integer"}), &["self < 0"])),
        &["false"],
    );
    let definition = Definition::load(&crd(&object_of("spec", spec)));
    assert_eq!(
        told(&first(&definition).validate_create(&widget(&json!({"spec": {"n": 7}})))),
        [
            "spec: Invalid value: failed rule: false",
            "spec.n: Invalid value: 7: failed rule: self < 0"
        ]
    );
}

#[test]
fn evaluation_stops_at_the_limits() {
    let errors = |rule: &str, lists: usize| {
        let items = with_rules(json!({"type": "array", "items": {"type": "string"}}), &[rule]);
        let schema = object_of("spec", json!({"type": "array", "items": items}));
        let object = widget(&json!({"spec": vec![["a".repeat(5_000)]; lists]}));
        told(&first(&Definition::load(&crd(&schema))).validate_create(&object))
    };
    let costs_250k = "self[0].contains(self[0])";
    assert_eq!(errors(costs_250k, 39), Vec::<String>::new());
    assert_eq!(
        errors(costs_250k, 50),
        [
            "spec[39]: Invalid value: \"array\": validation failed due to running out of cost budget, no further validation rules will be run"
        ]
    );
    let rule = format!("[1, 2, 3, 4].all(n, {costs_250k})");
    assert_eq!(
        errors(&rule, 2),
        [format!(
            "spec[0]: Invalid value: \"array\": 'operation cancelled: actual cost limit exceeded': no further validation rules will be run due to call cost exceeds limit for rule: {rule}"
        )]
    );
    assert_eq!(errors("false", 500).len(), crate::custom::MAX_ERRORS);
}

/// A CRD as a release that did not compile rules could have stored it.
fn unchecked(rule: &str) -> Value {
    crd(&with_rules(object_of("spec", object_of("n", json!({"type": "integer"}))), &[rule]))
}

#[test]
fn a_stored_crd_with_a_broken_rule_can_be_updated() {
    let old = unchecked("self.nothing");
    assert_eq!(validate_create(&old).len(), 1);
    let mut new = old.clone();
    new["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["more"] =
        json!({"type": "string"});
    assert_eq!(validate_update(&new, &old), []);
    assert_eq!(validate_update(&unchecked("true"), &old), []);
    assert_eq!(validate_update(&unchecked("self.other"), &old).len(), 1);
}

#[test]
fn objects_that_are_older_than_their_rules_can_be_deleted() {
    let mut old = widget(&json!({"spec": {}}));
    old["metadata"]["finalizers"] = json!(["example.com/a"]);
    let changed = |object: &Value, key: &str, value: Value| {
        let mut object = object.clone();
        object["metadata"][key] = value;
        object
    };
    let terminating = changed(&old, "deletionTimestamp", json!("2026-01-01T00:00:00Z"));
    let labeled = changed(&old, "labels", json!({"a": "b"}));
    for (rule, may_be_labeled) in
        [("self.nothing", true), ("self.spec.n > 0", false), ("false", false)]
    {
        let definition = Definition::load(&unchecked(rule));
        let version = first(&definition);
        for old in [&old, &terminating] {
            let mut released = changed(old, "finalizers", json!([]));
            assert_eq!(version.validate_update(&released, old), [], "{rule}");
            released["spec"]["n"] = json!(0);
            assert_eq!(version.validate_update(&released, old).len(), 1, "{rule}");
        }
        assert_eq!(version.validate_update(&labeled, &old).is_empty(), may_be_labeled, "{rule}");
    }
}
