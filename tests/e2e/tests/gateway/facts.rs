//! What a request or an object shows, as keys and values, and how it is compared.

use std::collections::BTreeMap;

use serde_json::Value;

#[derive(Debug, Default)]
pub struct Facts(BTreeMap<String, String>);

impl Facts {
    /// Joins the values of a repeated key with commas.
    pub fn add(&mut self, key: &str, value: impl ToString) {
        let value = value.to_string().replace(", ", ",");
        let append = |old: &mut String| *old = format!("{old},{value}");
        self.0.entry(key.into()).and_modify(append).or_insert(value.clone());
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Counts one of many responses: `pod=a,b` lists the pods, and `pod.a=7` counts one of them.
    pub fn tally(&mut self, response: &Self) {
        for key in ["status", "grpc-status", "pod", "got.x-tag", "error", "timeout"] {
            let Some(value) = response.get(key) else { continue };
            let count = self.0.entry(format!("{key}.{value}")).or_default();
            *count = (count.parse().unwrap_or(0) + 1).to_string();
            let prefix = format!("{key}.");
            let values: Vec<_> = self.0.keys().filter_map(|of| of.strip_prefix(&prefix)).collect();
            self.0.insert(key.into(), values.join(","));
        }
    }

    /// Checks words of these forms: `KEY`, `!KEY`, `KEY=VALUE`, `KEY=ONE|OTHER`, `KEY=MIN..MAX` and
    /// `KEY~SUBSTRING`.
    pub fn check(&self, expected: &str) -> Result<(), String> {
        let failed: Vec<_> = expected.split_whitespace().filter(|word| !self.has(word)).collect();
        if failed.is_empty() {
            return Ok(());
        }
        let is_detail = |key: &str| key.starts_with('.') && !expected.contains(key);
        let shown = self.0.iter().filter(|(key, _)| !is_detail(key));
        let shown: Vec<_> = shown.map(|(key, value)| format!("{key}={value}")).collect();
        Err(format!("expected {}\n    found {}", failed.join(" "), shown.join(" ")))
    }

    fn has(&self, word: &str) -> bool {
        let Some(at) = word.find(['=', '~']) else {
            return self.0.contains_key(word.trim_start_matches('!')) != word.starts_with('!');
        };
        let (Some(found), expected) = (self.get(&word[..at]), &word[at + 1..]) else {
            return false;
        };
        let number = |text: &str| text.parse::<u64>().ok();
        let range =
            expected.split_once("..").and_then(|(min, max)| Some(number(min)?..=number(max)?));
        match range {
            _ if word[at..].starts_with('~') => found.contains(expected),
            Some(range) => number(found).is_some_and(|found| range.contains(&found)),
            None => expected.split('|').any(|expected| expected == found),
        }
    }

    /// Each field by its path, such as `.spec.ports.0.port`, and a summary of each list of
    /// conditions. The key of a summary is `self`, a listener's name, or `GATEWAY[/SECTION]` for a
    /// parent or ancestor, after `CONTROLLER:` unless that is skiff. A listener also has
    /// `NAME.routes` and `NAME.kinds`.
    pub fn of_object(object: &Value) -> Self {
        let (mut facts, status) = (Self::default(), &object["status"]);
        facts.add_fields("", object);
        let generation = &object["metadata"]["generation"];
        if status["conditions"].is_array() {
            let required = if object["kind"] == "Gateway" { 2 } else { 1 };
            facts.add_conditions(
                "self",
                status,
                generation,
                &["Accepted", "Programmed"][..required],
            );
        }
        for listener in items(&status["listeners"]) {
            let name = text(&listener["name"]);
            let required = ["Accepted", "Programmed", "ResolvedRefs"];
            facts.add_conditions(name, listener, generation, &required);
            facts.add(&format!("{name}.routes"), &listener["attachedRoutes"]);
            for kind in items(&listener["supportedKinds"]) {
                facts.add(&format!("{name}.kinds"), text(&kind["kind"]));
            }
        }
        for entry in items(&status["parents"]).chain(items(&status["ancestors"])) {
            let to = entry.get("parentRef").unwrap_or(&entry["ancestorRef"]);
            let name = format!("{}/{}", text(&to["name"]), text(&to["sectionName"]));
            let name = match text(&entry["controllerName"]) {
                "skiff.dev/gateway" => name,
                other => format!("{other}:{name}"),
            };
            let name = name.trim_end_matches('/');
            facts.add_conditions(name, entry, generation, &["Accepted", "ResolvedRefs"]);
        }
        facts
    }

    fn add_fields(&mut self, path: &str, value: &Value) {
        let mut nested =
            |name: &str, value: &Value| self.add_fields(&format!("{path}.{name}"), value);
        match value {
            Value::Object(fields) => fields.iter().for_each(|(name, value)| nested(name, value)),
            Value::Array(all) => {
                (0..).zip(all).for_each(|(at, value)| nested(&at.to_string(), value))
            }
            Value::String(text) => self.add(path, text),
            other => self.add(path, other),
        }
    }

    /// The summary is `ok`, or lists all unusual conditions as `TYPE:STATUS:REASON`. Their messages
    /// go into `message`. `current` is true for a list that describes the object's generation.
    fn add_conditions(&mut self, key: &str, owner: &Value, generation: &Value, required: &[&str]) {
        let all = || items(&owner["conditions"]);
        let missing = required.iter().filter(|name| all().all(|of| of["type"] != **name));
        let mut unusual: Vec<_> = missing.map(|name| format!("{name}:missing")).collect();
        for condition in all() {
            let [name, status, reason] =
                ["type", "status", "reason"].map(|of| text(&condition[of]));
            let is_usual = match name {
                "Accepted" | "Programmed" | "ResolvedRefs" => (status, reason) == ("True", name),
                _ => (name, status, reason) == ("Conflicted", "False", "NoConflicts"),
            };
            if condition["observedGeneration"] != *generation {
                unusual.push(format!("{name}:stale"));
            } else if !is_usual {
                unusual.push(format!("{name}:{status}:{reason}"));
                self.add("message", text(&condition["message"]));
            }
        }
        if all().any(|condition| condition["observedGeneration"] == *generation) {
            self.add("current", true);
        }
        unusual.sort();
        self.add(key, if unusual.is_empty() { "ok".into() } else { unusual.join(",") });
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
