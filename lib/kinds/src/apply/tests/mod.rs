//! The rules of server-side apply as data. A case is a sentence and the steps that show it:
//!
//! ```text
//! kind v1 ConfigMap             what the cases below are about; `custom SCHEMA` for a custom kind
//!
//! The same value may have several owners
//!   apply a {data: {x: "1"}}    manager a applies this; `force` takes fields from others
//!   update u {..}               writer u puts this in the object's place; `patch` merges it
//!   forget {..}                 the object is this, and nobody has kept account
//!   client m {..}               m applies this the old way, with the annotation
//!   keep m                      m applies the annotation alone
//!   hand m                      what client-side apply has written is handed to m
//!   schema SCHEMA               the definition of the custom kind says this from now on
//!   version v2                  requests are about this version of the kind from now on
//!   is {..}                     the object, without what it is; `has`: among others (null: not)
//!   owns a .data.x              all fields that a has by applying; `wrote`: by updates
//!   since a 2                   when a's entry was last changed: by which step
//!   kept                        the last step wrote nothing
//!   conflict TEXT, refused TEXT what the step before is told
//! ```
//!
//! `a/status` is a through the subresource `status`.

mod properties;
mod sets;

use std::sync::Arc;

use serde_json::{Map, Value, json};
use skiff_proto::{FieldValidation, Status, Timestamp};

use super::managers::{Entry, Managers, Operation};
use super::set::FieldSet;
use super::versions::convert;
use super::{Writer, apply, hand_over, is_same, record, update};
use crate::KindRef;
use crate::custom::{CustomKind, Definition};
use crate::tree::{Duplicates, from_yaml};

const CASES: &[(&str, &str)] = &[
    ("fields", include_str!("fields.txt")),
    ("lists", include_str!("lists.txt")),
    ("conflicts", include_str!("conflicts.txt")),
    ("client_side", include_str!("client_side.txt")),
    ("custom", include_str!("custom.txt")),
    ("shared", include_str!("shared.txt")),
    ("duplicates", include_str!("duplicates.txt")),
    ("entries", include_str!("entries.txt")),
];

/// An object and what has become of it.
pub(super) struct Scene {
    pub kind: KindRef,
    pub object: Option<Value>,
    step: i64,
    wrote: bool,
    failed: Option<Status>,
}

#[test]
fn rules() {
    let (mut count, mut wrong) = (0, Vec::new());
    for (file, text) in CASES {
        let mut kind = KindRef::Builtin(crate::kinds()[0]);
        for case in text.split("\n\n") {
            let lines: Vec<&str> = case.lines().filter(|line| !line.starts_with('#')).collect();
            let Some((title, steps)) = lines.split_first() else { continue };
            match title.split_once(' ') {
                Some(("kind", name)) => kind = builtin(name),
                Some(("custom", schema)) => kind = custom(yaml(schema)),
                _ if steps.is_empty() => {}
                _ => {
                    count += 1;
                    let mut scene = Scene::new(kind.clone());
                    let failed = steps.iter().find_map(|step| scene.play(step.trim()).err());
                    let failed = failed.or_else(|| scene.failed.map(|status| status.message));
                    wrong.extend(failed.map(|why| format!("{file}: {title}\n    {why}\n")));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{} of {count} rules are broken:\n{}", wrong.len(), wrong.concat());
    assert!(count >= 150, "there are {count} rules");
}

fn yaml(text: &str) -> Value {
    from_yaml(text, Duplicates::Refused).unwrap_or_else(|why| panic!("{text}: {why}"))
}

pub(super) fn builtin(name: &str) -> KindRef {
    let (version, kind) = name.split_once(' ').expect("a version and a kind");
    let mut kinds = crate::kinds().iter().copied();
    let found = kinds.find(|k| k.kind == kind && k.resource.api_version() == version);
    KindRef::Builtin(found.expect(name))
}

/// A kind whose spec has this schema.
pub(super) fn custom(spec: Value) -> KindRef {
    let status = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let schema = json!({"type": "object", "properties": {"spec": spec, "status": status}});
    let definition = json!({
        "metadata": {"name": "things.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "things", "kind": "Thing"},
            "versions": [
                {"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}},
                {"name": "v2", "served": true, "storage": false, "schema": {"openAPIV3Schema": schema}},
            ],
        },
    });
    version(&Arc::new(Definition::load(&definition)), "v1")
}

fn version(definition: &Arc<Definition>, name: &str) -> KindRef {
    let served = CustomKind::served(definition, 1).into_iter();
    let mut named = served.filter(|kind| *kind.version().name == *name);
    KindRef::Custom(named.next().expect(name))
}

impl Scene {
    pub fn new(kind: KindRef) -> Self {
        Self { kind, object: None, step: 0, wrote: false, failed: None }
    }

    fn play(&mut self, line: &str) -> Result<(), String> {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        let (who, body) = rest.split_once(' ').unwrap_or((rest, ""));
        if !matches!(word, "conflict" | "refused")
            && let Some(status) = self.failed.take()
        {
            return Err(format!("before {line}: {}", status.message));
        }
        match word {
            "apply" | "force" => self.apply(who, &yaml(body), word == "force"),
            "update" => self.write(who, yaml(body)),
            "patch" => {
                let mut object = self.object.clone().unwrap_or_else(|| json!({}));
                merge_patch(&mut object, &yaml(body));
                self.write(who, object);
            }
            "client" => {
                let config = yaml(body);
                let mut object = self.named(config.clone());
                let last = self.named(config).to_string();
                object["metadata"]["annotations"] =
                    json!({"kubectl.kubernetes.io/last-applied-configuration": last});
                self.write(who, object);
            }
            "keep" => {
                let record = record(self.object.as_ref().ok_or("there is none")?);
                self.apply(who, &record.ok_or("there is nothing to keep")?, false);
            }
            "hand" => {
                let entries = hand_over(self.object.as_ref().ok_or("there is none")?, who);
                let entries = entries.ok_or("there is nothing to hand over")?;
                let mut object = self.object.clone().unwrap_or_default();
                object["metadata"]["managedFields"] = entries;
                self.write(who, object);
            }
            "forget" => self.object = Some(self.stored(yaml(rest))),
            "schema" => self.kind = custom(yaml(rest)),
            "version" => {
                let new = match &self.kind {
                    KindRef::Custom(kind) => version(kind.definition(), rest),
                    KindRef::Builtin(kind) => {
                        builtin(&format!("{}/{rest} {}", kind.resource.group, kind.kind))
                    }
                };
                self.object = self.object.take().map(|object| convert(&self.kind, &new, &object));
                self.kind = new;
            }
            "conflict" | "refused" => {
                let status = self.failed.take().ok_or("it was let through")?;
                let expected = rest.replace("\\n", "\n");
                let fits = match word {
                    "conflict" => status.message == format!("Apply failed with {expected}"),
                    _ => status.message.contains(&expected),
                };
                return if fits { Ok(()) } else { Err(format!("told: {}", status.message)) };
            }
            _ => return self.check(word, rest, who, body),
        }
        Ok(())
    }

    fn check(&self, word: &str, rest: &str, who: &str, body: &str) -> Result<(), String> {
        match word {
            "kept" if self.wrote => Err("something was written".to_owned()),
            "kept" => Ok(()),
            "is" => equal(&self.shown(), &yaml(rest)),
            "has" if has(&self.shown(), &yaml(rest)) => Ok(()),
            "has" => Err(format!("{rest}\n    is not in {}", self.shown())),
            "last" => {
                let object = self.shown();
                let key = "kubectl.kubernetes.io/last-applied-configuration";
                let last = object["metadata"]["annotations"][key].as_str().unwrap_or("null");
                let last: Value = serde_json::from_str(last).map_err(|error| error.to_string())?;
                equal(&bare(last), &yaml(rest))
            }
            "owns" | "wrote" => {
                let operation = if word == "owns" { Operation::Apply } else { Operation::Update };
                let fields = self.entry(who, operation).map(|entry| paths(&entry.fields));
                let mut fields = fields.unwrap_or_default();
                let mut expected: Vec<&str> = body.split_whitespace().collect();
                fields.sort_unstable();
                expected.sort_unstable();
                if fields == expected {
                    Ok(())
                } else {
                    Err(format!(
                        "{who} has {}\n    instead of {}",
                        fields.join(" "),
                        expected.join(" ")
                    ))
                }
            }
            "since" => {
                let entry = self.entry(who, Operation::Apply).ok_or("there is no such entry")?;
                let time = Timestamp::parse(&entry.time).ok_or("there is no time")?.unix();
                if time.to_string() == body { Ok(()) } else { Err(format!("since {time}")) }
            }
            word => panic!("there is no step {word:?}"),
        }
    }

    pub fn entry(&self, who: &str, operation: Operation) -> Option<Entry> {
        let (name, subresource) = who.split_once('/').unwrap_or((who, ""));
        let managers = Managers::of(self.object.as_ref()?).expect("reads");
        managers.0.into_iter().find(|entry| {
            let manager = &entry.manager;
            (manager.name.as_str(), manager.subresource.as_str()) == (name, subresource)
                && manager.operation == operation
        })
    }

    pub fn apply(&mut self, who: &str, config: &Value, force: bool) {
        let config = self.named(config.clone());
        let writer = self.writer(who);
        match apply(&self.kind, self.object.as_ref(), &config, &writer, force) {
            Ok(object) => {
                let object = self.stored(object);
                self.settle(object);
            }
            Err(status) => self.failed = Some(status),
        }
    }

    pub fn failed(&mut self) -> Option<Status> {
        self.failed.take()
    }

    fn write(&mut self, who: &str, object: Value) {
        let mut object = self.stored(object);
        let writer = self.writer(who);
        let managers = update(&self.kind, self.object.as_ref(), &mut object, &writer);
        let metadata = object["metadata"].as_object_mut().expect("metadata");
        match managers {
            Some(managers) => drop(metadata.insert("managedFields".to_owned(), managers)),
            None => drop(metadata.remove("managedFields")),
        }
        self.settle(object);
    }

    fn writer<'a>(&mut self, who: &'a str) -> Writer<'a> {
        self.step += 1;
        let (manager, subresource) = who.split_once('/').unwrap_or((who, ""));
        let now = Timestamp::from_unix(self.step).expect("a time");
        Writer { manager, subresource, now }
    }

    /// What the server does with what was written.
    fn settle(&mut self, object: Value) {
        self.wrote = !self.object.as_ref().is_some_and(|old| is_same(&object, old));
        if self.wrote {
            self.object = Some(object);
        }
    }

    fn named(&self, mut object: Value) -> Value {
        let mut put = |key: &str, value: String| {
            if object.get(key).is_none() {
                object[key] = value.into();
            }
        };
        put("apiVersion", self.kind.resource().api_version());
        put("kind", self.kind.name().to_owned());
        object["metadata"]["name"] = "x".into();
        object
    }

    fn stored(&self, object: Value) -> Value {
        let json = self.named(object).to_string();
        let (mut object, _) =
            self.kind.decode(json.as_bytes(), FieldValidation::Ignore).expect("it reads");
        self.kind.apply_defaults(&mut object).expect("it is small");
        object
    }

    fn shown(&self) -> Value {
        bare(self.object.clone().unwrap_or_default())
    }
}

pub(super) fn paths(set: &FieldSet) -> Vec<String> {
    set.paths(&mut { usize::MAX })
}

/// Without what every object has.
fn bare(mut object: Value) -> Value {
    let Some(fields) = object.as_object_mut() else { return object };
    fields.remove("apiVersion");
    fields.remove("kind");
    if let Some(metadata) = fields.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("name");
        metadata.remove("managedFields");
    }
    fields.retain(|_, value| *value != json!({}) && !value.is_null());
    object
}

fn equal(found: &Value, expected: &Value) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{found}\n    is not {expected}")) }
}

/// Whether `part` is in `whole`; a null stands for what is not there.
fn has(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => {
            part.iter().all(|(key, part)| has(whole.get(key).unwrap_or(&Value::Null), part))
        }
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len()
                && whole.iter().zip(part).all(|(whole, part)| has(whole, part))
        }
        (whole, part) => whole == part,
    }
}

fn merge_patch(object: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *object = patch.clone();
        return;
    };
    if !object.is_object() {
        *object = Value::Object(Map::new());
    }
    for (key, value) in patch {
        if value.is_null() {
            drop(object.as_object_mut().and_then(|object| object.remove(key)));
        } else {
            merge_patch(&mut object[key], value);
        }
    }
}
