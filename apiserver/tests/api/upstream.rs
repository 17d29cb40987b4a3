//! The same requests as a real kube-apiserver was asked, and its answers: `upstream/README.md`.

mod answer;
mod behavior;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::grpc::Said;
use skiff_client::rest::Rest;
use skiff_kinds::tree::{Duplicates, from_yaml};

use crate::access::with_tokens;
use crate::custom::served;
use crate::grpc::TlsServer;
use answer::{LONG, Lines, accepted, change, fields, refused, short};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const HERE: &str = "apiserver/tests/api/upstream";
/// A recording names each manifest by this prefix and its path within a directory of manifests.
const MANIFESTS: &str = "e2e/tests/manifests/";

/// Where skiff answers otherwise on purpose.
struct Difference {
    /// A part of what only one of them says.
    line: &'static str,
    #[allow(dead_code, reason = "for the reader")]
    because: &'static str,
}

const fn differs(line: &'static str, because: &'static str) -> Difference {
    Difference { line, because }
}

const NIL_SLICE: &str = "Go writes an empty list as null or as [], so clients must read both alike";

/// What upstream says, and what skiff says for it.
const REWORDED: [(&str, &str); 6] = [
    // As from version 1.35 on.
    ("63 characters", "63 bytes"),
    ("than 253 characters", "than 253 bytes"),
    // Where the writer has the field. Upstream tells where it was in `v1beta1`, if all versions
    // have the same.
    ("spec.validation.", "spec.versions[0].schema."),
    ("spec.subresources", "spec.versions[0].subresources"),
    ("spec.additionalPrinterColumns", "spec.versions[0].additionalPrinterColumns"),
    ("spec.selectableFields", "spec.versions[0].selectableFields"),
];

const MANIFEST_DIFFERENCES: [Difference; 3] = [
    differs("skiff-local", "every cluster has a default class"),
    differs(": null", NIL_SLICE),
    differs(": []", NIL_SLICE),
];

#[tokio::test]
async fn manifests_become_the_same_objects() {
    play("manifests.txt", &MANIFEST_DIFFERENCES).await;
}

#[tokio::test]
#[ignore = "needs SKIFF_TEST_DATA: run ./dev test --all"]
async fn third_party_manifests_become_the_same_objects() {
    let data = std::env::var_os("SKIFF_TEST_DATA").map(PathBuf::from);
    let data = data.expect("set SKIFF_TEST_DATA to the directory with manifests-recorded.txt");
    replay(&data, "manifests-recorded.txt", &data.join("manifests"), &MANIFEST_DIFFERENCES).await;
}

#[tokio::test]
async fn flow_control_and_address_kinds_have_the_same_defaults_and_errors() {
    play("traffic.txt", &[]).await;
}

#[tokio::test]
async fn faults_are_found_and_told_in_the_same_words() {
    let differences = [
        differs(": null", NIL_SLICE),
        differs(": []", NIL_SLICE),
        differs("updateStrategy.rollingUpdate.maxUnavailable: ", "served from version 1.35 on"),
    ];
    play("objects.txt", &differences).await;
}

#[tokio::test]
async fn device_kinds_are_defaulted_and_validated_alike() {
    play("devices.txt", &[differs(": null", NIL_SLICE)]).await;
}

#[tokio::test]
async fn several_managers_come_to_own_the_same_fields() {
    play("histories.txt", &[]).await;
}

#[tokio::test]
async fn admission_policies_give_the_same_errors_and_verdicts() {
    let differences = [
        differs("+ status: {}", "a policy is type-checked in the write, not by a controller"),
        differs("+ status.observedGeneration", "the same"),
        differs("+ status.typeChecking", "the same"),
        differs("type mismatch: unexpected type name", "skiff also quotes the expression"),
    ];
    play("policies.txt", &differences).await;
}

/// An object, and what is asked about it.
struct Section<'a> {
    source: &'a str,
    object: Value,
    /// The first request, which faults repeat.
    first: &'a str,
    /// The object as it was last answered, which the next answers are compared with.
    before: Option<Lines>,
}

/// Replays one of the repository's own recordings.
async fn play(file: &str, differences: &[Difference]) {
    let root = Path::new(ROOT);
    replay(&root.join(HERE), file, &root.join("tests").join(MANIFESTS), differences).await;
}

async fn replay(directory: &Path, file: &str, manifests: &Path, differences: &[Difference]) {
    let recording = read(&directory.join(file));
    assert!(recording.starts_with("== "), "{file} in {} is no recording", directory.display());
    let open = read(&Path::new(ROOT).join(HERE).join("open.txt"));
    let face = TlsServer::with(with_tokens()).await;
    let rest = Rest::new(&face.endpoint("admin", Some("system:masters")), &Said::default());
    let rest = rest.unwrap();
    let definition = document(&format!("{HERE}/sample.yaml 0"), manifests).to_string();
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    rest.ask("POST", definitions, "application/json", definition.into()).await.unwrap();
    served(&face.server, "samples.upstream.test", true).await;

    let open: BTreeSet<&str> =
        open.lines().filter_map(|line| line.strip_prefix(file)?.strip_prefix(' ')).collect();
    let mut lines = recording.lines().peekable();
    let mut section = None;
    let (mut differ, mut found) = (BTreeSet::new(), String::new());
    let mut used = vec![false; differences.len()];
    while let Some(line) = lines.next() {
        if let Some(source) = line.strip_prefix("== ") {
            let object = document(source, manifests);
            section = Some(Section { source, object, first: "", before: None });
            continue;
        }
        let section = section.as_mut().expect("a section before its requests");
        let mut theirs = Lines::new();
        while let Some(said) = lines.peek().and_then(|line| line.strip_prefix("  ")) {
            theirs.insert(REWORDED.iter().fold(said.to_owned(), |said, (a, b)| said.replace(a, b)));
            lines.next();
        }
        let ours = section.ask(&rest, line).await;
        let plain = |said: &Lines| said.iter().map(|line| without_values(line)).collect();
        let mut other = change(&plain(&theirs), &plain(&ours));
        for (difference, used) in differences.iter().zip(&mut used) {
            let all = other.len();
            other.retain(|line| !line.contains(difference.line));
            *used |= other.len() < all;
        }
        if other.is_empty() {
            continue;
        }
        let request = format!("{} {line}", section.source.rsplit('/').next().unwrap());
        if !open.contains(request.as_str()) {
            found += &format!("{file} {request}\n");
            found.extend(other.iter().map(|line| format!("    {line}\n")));
        }
        differ.insert(request);
    }
    assert!(found.is_empty(), "upstream says -, skiff says +:\n{found}");
    let mended: Vec<_> = open.iter().filter(|open| !differ.contains(**open)).collect();
    assert!(mended.is_empty(), "answered alike now, to be taken out of open.txt:\n{mended:#?}");
    for (difference, used) in differences.iter().zip(used) {
        assert!(used, "no difference any more in {file}: {:?}", difference.line);
    }
}

impl<'a> Section<'a> {
    async fn ask(&mut self, rest: &Rest, line: &'a str) -> Lines {
        let (verb, asked) = line.split_once(' ').unwrap();
        if verb == "FAULT" {
            let (pointer, fault) = asked.split_once(' ').unwrap();
            let object = broken(&self.object, pointer, fault);
            return self.send(rest, "POST", self.first, Some(object)).await;
        }
        let (path, more) = asked.split_once(' ').unwrap_or((asked, ""));
        let more = (!more.is_empty()).then(|| serde_json::from_str(more).unwrap());
        if self.first.is_empty() {
            self.first = path;
        }
        let body = match verb {
            "DELETE" => more,
            _ => {
                let mut body = self.object.clone();
                merge(&mut body, more.unwrap_or_else(|| json!({})));
                Some(body)
            }
        };
        self.send(rest, verb, path, body).await
    }

    async fn send(&mut self, rest: &Rest, verb: &str, path: &str, body: Option<Value>) -> Lines {
        let (method, content) = match verb {
            "APPLY" => ("PATCH", "application/apply-patch+yaml"),
            "MERGE" => ("PATCH", "application/merge-patch+json"),
            "STRATEGIC" => ("PATCH", "application/strategic-merge-patch+json"),
            _ => (verb, "application/json"),
        };
        let text = body.as_ref().map(|body| Bytes::from(body.to_string())).unwrap_or_default();
        let answer = rest.send(method, path, content, text).await.unwrap();
        let (code, warnings) = (answer.code, answer.warnings.clone());
        let told: Value = serde_json::from_slice(&answer.whole().await.unwrap()).unwrap();
        if code >= 300 {
            return refused(code, &told);
        }
        let after = accepted(&told, path.contains("fieldManager"));
        let mut lines = match &self.before {
            _ if told["kind"] == "Status" => change(&Lines::new(), &after),
            Some(before) => change(before, &after),
            None => change(&fields(&body.unwrap()), &after),
        };
        lines.insert(code.to_string());
        // The recorded version does not have these yet. `wire` compares them with 1.36.
        let newer = ["spec.externalIPs is deprecated", "spec.trafficDistribution: "];
        let warnings =
            warnings.iter().filter(|text| !newer.iter().any(|new| text.starts_with(new)));
        lines.extend(warnings.map(|warning| format!("warning: {}", short(warning))));
        if self.before.is_none() || !path.contains("dryRun") {
            self.before = Some(after);
        }
        lines
    }
}

/// A refusal without the objects that it shows: upstream shows them as Go has them in memory.
fn without_values(line: &str) -> String {
    if !line.starts_with("message: ") {
        return line.to_owned();
    }
    let (mut plain, mut depth) = (String::new(), 0);
    for letter in line.chars() {
        depth -= usize::from(letter == '}' && depth > 0);
        if depth == 0 {
            plain.push(letter);
        }
        depth += usize::from(letter == '{');
    }
    plain
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

/// One of a file, counted from 0; or what stands there itself.
fn document(source: &str, manifests: &Path) -> Value {
    if source.starts_with('{') {
        return serde_json::from_str(source).unwrap();
    }
    let (file, n) = source.rsplit_once(' ').unwrap();
    let path = match file.strip_prefix(MANIFESTS) {
        Some(name) => manifests.join(name),
        None => Path::new(ROOT).join(file),
    };
    let text = format!("\n{}", read(&path));
    let read = text.split("\n---").map(|text| from_yaml(text, Duplicates::LastWins).unwrap());
    let mut object = read.filter(|read| !read.is_null()).nth(n.parse().unwrap()).unwrap();
    // Manifests are for many namespaces, which are not there.
    object["metadata"].as_object_mut().unwrap().remove("namespace");
    object
}

/// As a merge patch without removals.
fn merge(into: &mut Value, more: Value) {
    match (into, more) {
        (Value::Object(into), Value::Object(more)) => {
            for (key, value) in more {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, more) => *into = more,
    }
}

/// The object with one field as it must not, or need not, be.
fn broken(object: &Value, pointer: &str, fault: &str) -> Value {
    let mut object = object.clone();
    if fault == "absent" {
        let (parent, key) = pointer.rsplit_once('/').unwrap();
        match object.pointer_mut(parent).unwrap() {
            Value::Array(items) => _ = items.remove(key.parse().unwrap()),
            parent => {
                let key = key.replace("~1", "/").replace("~0", "~");
                parent.as_object_mut().unwrap().remove(&key).unwrap();
            }
        }
        return object;
    }
    let field = object.pointer_mut(pointer).unwrap();
    *field = match (fault, &*field) {
        ("null", _) => Value::Null,
        ("empty", Value::String(_)) => "".into(),
        ("empty", Value::Array(_)) => json!([]),
        ("empty", _) => json!({}),
        ("not", value) => (value != true).into(),
        ("long", _) => "x".repeat(LONG).into(),
        ("doubled", Value::Array(items)) => items.iter().chain(&items[..1]).cloned().collect(),
        ("Bad_Value!" | "other", _) => fault.into(),
        (number, _) => number.parse::<i64>().unwrap().into(),
    };
    object
}
