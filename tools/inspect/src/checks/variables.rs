//! The environment variables and arguments that a container was given. No value is ever quoted.

use std::collections::BTreeMap;

use serde_json::Value;
use skiff_proto::resource::{CONFIG_MAPS, SECRETS, SERVICES};

use super::references::is_similar;
use super::{Cause, Facts, Finding, changes};
use crate::fields::{ValueShape, items, name, namespace, text};

/// What programs print when they reject a value or a login, in lowercase.
pub const REJECTIONS: [&str; 14] = [
    "noauth",
    "unauth",
    "401",
    "403",
    "access denied",
    "auth",
    "bad ",
    "credential",
    "invalid",
    "malformed",
    "pars",
    "password",
    "token",
    "unknown",
];

struct Variable<'a> {
    /// The ConfigMap or the Secret, and its key.
    source: Option<(&'a Value, &'a str)>,
    /// Empty for a Secret's value.
    text: &'a str,
    shape: ValueShape,
}

impl<'a> Variable<'a> {
    fn of(source: Option<(&'a Value, &'a str)>, value: &'a Value) -> Self {
        let text = text(value, &[]);
        // A snapshot has only the shape of a Secret's value.
        let shape = serde_json::from_value(value.clone()).unwrap_or_else(|_| ValueShape::of(text));
        Self { source, text, shape }
    }
}

/// Also returns the names whose optional source is missing.
fn variables<'a>(
    facts: Facts<'a>,
    pod: &Value,
    container: &'a Value,
) -> (BTreeMap<String, Variable<'a>>, Vec<(&'a str, String)>) {
    let read = |field: &str, source: &Value| {
        let resource = if field.starts_with("secret") { SECRETS } else { CONFIG_MAPS };
        facts.quiet().get(&resource, namespace(pod), source["name"].as_str()?)
    };
    let (mut all, mut absent) = (BTreeMap::new(), Vec::new());
    for from in items(&container["envFrom"]) {
        let objects = ["configMapRef", "secretRef"]
            .into_iter()
            .filter_map(|field| read(field, &from[field])?);
        for object in objects {
            for (key, value) in object["data"].as_object().into_iter().flatten() {
                all.insert(
                    format!("{}{key}", text(from, &["prefix"])),
                    Variable::of(Some((object, key)), value),
                );
            }
        }
    }
    for variable in items(&container["env"]) {
        let (own, from) = (text(variable, &["name"]), &variable["valueFrom"]);
        let mut fields = ["configMapKeyRef", "secretKeyRef"].into_iter();
        let Some(field) = fields.find(|field| from[field].is_object()) else {
            let value = if from.is_null() { &variable["value"] } else { &variable["name"] };
            all.insert(own.to_owned(), Variable::of(None, value));
            continue;
        };
        let key = text(&from[field], &["key"]);
        match read(field, &from[field])
            .map(|object| object.filter(|object| object["data"].get(key).is_some()))
        {
            Some(Some(object)) => drop(
                all.insert(own.to_owned(), Variable::of(Some((object, key)), &object["data"][key])),
            ),
            Some(None) => {
                absent.push((own, format!("the key {key} of {}", text(&from[field], &["name"]))))
            }
            None => drop(all.insert(own.to_owned(), Variable::of(None, &variable["name"]))),
        }
    }
    (all, absent)
}

fn is_name(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_uppercase())
        && word.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
}

/// The names that follow `opening`, such as `$(`.
fn references<'t>(text: &'t str, opening: &'static str) -> impl Iterator<Item = &'t str> {
    let words = text.split(opening).skip(1);
    words
        .filter_map(|rest| rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next())
        .filter(|word| is_name(word))
}

/// Each finding has the words with which a log confirms it. An empty word confirms it always.
pub fn suspects(
    facts: Facts<'_>,
    pod: &Value,
    container: &Value,
    log: &str,
) -> Vec<(Vec<String>, Finding)> {
    let (all, absent) = variables(facts, pod, container);
    let mut found = Vec::new();
    let mut add = |clues: &[&str], object: &Value, summary: String, fix: &str| {
        let clues = clues.iter().map(|clue| clue.to_lowercase()).collect();
        let restart = if object["kind"] == "Pod" { String::new() } else { changes::restart(pod) };
        found.push((
            clues,
            Cause::Variable.at(object, summary).fix(format!("{fix} {restart}").trim_end()),
        ));
    };
    for (own, Variable { source, text, shape }) in &all {
        let object = source.map_or(pod, |(object, _)| object);
        let place =
            source.map_or(format!("the variable {own}"), |(_, key)| format!("its key {key}"));
        let clues = [&REJECTIONS[..], &[own.as_str()]].concat();
        if shape.ends_with_space {
            let fix = "Store the value without it. `echo VALUE | base64` adds a newline, and `echo -n` does not.";
            add(&clues, object, format!("has a newline or a space at the end of {place}"), fix);
        } else if shape.is_quoted {
            add(
                &clues,
                object,
                format!("has quotes as a part of {place}"),
                "Store the value without them. They are not removed, as a shell would.",
            );
        } else if shape.is_base64 && object["kind"] == "Secret" {
            let fix = "Store the plain value. stringData and `create secret` encode it themselves.";
            add(
                &clues,
                object,
                format!("has a value in {place} that is encoded in base64 twice"),
                fix,
            );
        } else if shape.is_empty {
            add(&[own], object, format!("has an empty value in {place}"), "Set the value.");
        }
        if let Some(other) = references(text, "${").chain(references(text, "$")).next() {
            let fix =
                format!("Write $({other}) in the container's env, after the entry for {other}.");
            add(
                &[&format!("${other}"), &format!("${{{other}")],
                object,
                format!("has ${other} in {place}, which only a shell would expand"),
                &fix,
            );
        }
        let defined = items(&container["env"])
            .iter()
            .map(|variable| crate::fields::text(variable, &["name"]));
        let later: Vec<_> = defined.skip_while(|other| other != own).collect();
        let is_unexpanded =
            |other: &&str| source.is_some() || later.contains(other) || !all.contains_key(*other);
        if let Some(other) = references(text, "$(").find(is_unexpanded) {
            let fix =
                format!("Only an entry of env is expanded. Define {other} there, before {own}.");
            add(
                &[&format!("$({other})"), own],
                object,
                format!("has $({other}) in {place}, which was not expanded"),
                &fix,
            );
        }
        if let Some(host) = ["localhost", "127.0.0.1"].into_iter().find(|host| text.contains(host))
        {
            let is_refused = log.lines().any(|line| {
                ["refused", "failed to connect"]
                    .iter()
                    .any(|word| line.to_lowercase().contains(word))
                    && (line.contains(host) || line.contains("127.0.0.1"))
            });
            if is_refused && pod["spec"]["hostNetwork"] != true {
                add(
                    &[""],
                    object,
                    format!("has {host} in {place}, which is the pod itself"),
                    "Use the name of the Service that it should reach.",
                );
            }
        }
    }
    for (own, source) in &absent {
        add(
            &[own],
            pod,
            format!("lacks the variable {own}, because {source} is optional and does not exist"),
            "Create it, or correct the reference.",
        );
    }
    let words: Vec<_> = ["command", "args"]
        .iter()
        .flat_map(|field| items(&container[field]))
        .filter_map(Value::as_str)
        .collect();
    if !words
        .iter()
        .any(|word| matches!(*word, "-c" | "-e" | "-ec" | "-ce" | "-xc" | "-euc" | "-lc"))
    {
        for other in
            words.iter().flat_map(|word| references(word, "${").chain(references(word, "$")))
        {
            add(
                &[&format!("${other}"), &format!("${{{other}")],
                pod,
                format!("has ${other} in its arguments, which only a shell would expand"),
                &format!("Write $({other})."),
            );
        }
    }
    for other in words
        .iter()
        .flat_map(|word| references(word, "$("))
        .filter(|other| !all.contains_key(*other))
    {
        add(
            &[&format!("$({other})")],
            pod,
            format!("has $({other}) in its arguments, but no such variable"),
            "Define it in env, or correct its name.",
        );
    }
    let links = facts
        .quiet()
        .each(&SERVICES, namespace(pod))
        .filter(|_| pod["spec"]["enableServiceLinks"] != false);
    let links = links.filter_map(|service| {
        let own = format!("{}_PORT", name(service).to_uppercase().replace('-', "_"));
        let address = format!("tcp://{}:", service["spec"]["clusterIP"].as_str()?);
        (!all.contains_key(&own) && log.contains(&address)).then(|| (own, name(service)))
    });
    if let Some((own, service)) = links.into_iter().next() {
        let fix = "Set enableServiceLinks: false in the pod, or set the variable yourself.";
        add(
            &[""],
            pod,
            format!("gets a URL in the variable {own}, because of the Service {service}"),
            fix,
        );
        return found;
    }
    let complaints = log.lines().filter(|line| {
        let line = line.to_lowercase();
        [
            "not set",
            "unset",
            "missing",
            "required",
            "must ",
            "undefined",
            "unbound",
            "keyerror",
            "not defined",
            "not specified",
            "specify",
        ]
        .iter()
        .any(|word| line.contains(word))
    });
    let named =
        complaints.flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    let mut unset =
        named.filter(|word| is_name(word) && word.contains('_') && !all.contains_key(*word));
    if let Some(wanted) = unset.find(|word| absent.iter().all(|(own, _)| own != word)) {
        let hint =
            all.keys().find(|own| is_similar(own, wanted)).map(|own| format!(", but has {own}"));
        add(
            &[""],
            pod,
            format!("lacks the variable {wanted} that its log names{}", hint.unwrap_or_default()),
            "Add it to the container's env, with exactly that name.",
        );
    }
    found
}
