//! Changes of a kubeconfig's tree, as `config` makes them. Pure.

use serde_json::{Map, Value, json};

use super::LISTS;

/// What stands in the place of secrets.
const OMITTED: &str = "DATA+OMITTED";
const REDACTED: &str = "REDACTED";
const DATA: [&str; 3] =
    ["certificate-authority-data", "client-certificate-data", "client-key-data"];

/// The fields of an entry, made if it is missing; says whether it was there.
pub fn entry_mut<'a>(
    config: &'a mut Value,
    list: &str,
    name: &str,
) -> Option<(&'a mut Map<String, Value>, bool)> {
    let (_, key) = LISTS.iter().find(|(known, _)| *known == list)?;
    let slot = config.as_object_mut()?.entry(list).or_insert(Value::Null);
    if slot.is_null() {
        *slot = json!([]);
    }
    let entries = slot.as_array_mut()?;
    let at = entries.iter().position(|entry| entry["name"] == name);
    let there = at.is_some();
    let at = at.unwrap_or_else(|| {
        entries.push(json!({"name": name}));
        entries.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
        entries.iter().position(|entry| entry["name"] == name).unwrap_or(0)
    });
    let fields = entries.get_mut(at)?.as_object_mut()?.entry(*key).or_insert(Value::Null);
    if fields.is_null() {
        *fields = json!({});
    }
    Some((fields.as_object_mut()?, there))
}

/// Whether there was such an entry.
pub fn remove(config: &mut Value, list: &str, name: &str) -> bool {
    let Some(entries) = config.get_mut(list).and_then(Value::as_array_mut) else { return false };
    let before = entries.len();
    entries.retain(|entry| entry["name"] != name);
    entries.len() < before
}

pub fn rename(config: &mut Value, list: &str, from: &str, to: &str) {
    let entries = config.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
    for entry in entries.filter(|entry| entry["name"] == from) {
        entry["name"] = json!(to);
    }
}

/// Only what the context joins. `None`: there is no such context.
pub fn minified(config: &Value, context: &str) -> Option<Value> {
    let chosen = super::entry(config, "contexts", context)?;
    let mut small = config.clone();
    small["current-context"] = json!(context);
    for (list, name) in [
        ("contexts", context),
        ("clusters", chosen["cluster"].as_str().unwrap_or_default()),
        ("users", chosen["user"].as_str().unwrap_or_default()),
    ] {
        if let Some(entries) = small.get_mut(list).and_then(Value::as_array_mut) {
            entries.retain(|entry| entry["name"] == name);
        }
    }
    Some(small)
}

/// Without certificates, keys and passwords.
pub fn redacted(mut config: Value) -> Value {
    for (list, key) in LISTS {
        for entry in config.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let fields = entry.get_mut(key).and_then(Value::as_object_mut);
            for (name, value) in fields.into_iter().flatten() {
                if DATA.contains(&name.as_str()) {
                    *value = json!(OMITTED);
                } else if matches!(name.as_str(), "token" | "password") {
                    *value = json!(REDACTED);
                }
            }
        }
    }
    config
}

/// A property such as `contexts.dev.namespace` or `current-context`. A name may contain dots: it
/// ends before the first part that is a field.
#[derive(Debug, PartialEq, Eq)]
pub enum Property<'a> {
    Top(&'a str),
    List(&'static str),
    Entry { list: &'static str, name: &'a str, field: Option<(&'a str, FieldType)> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldType {
    Text,
    Bool,
    /// Stored as base64.
    Bytes,
    /// A map or a list, which can only be unset.
    Structured,
}

fn field_type(list: &str, field: &str) -> Option<FieldType> {
    Some(match (list, field) {
        ("clusters", "server" | "tls-server-name" | "certificate-authority" | "proxy-url")
        | ("contexts", "cluster" | "user" | "namespace")
        | ("users", "client-certificate" | "client-key" | "token" | "tokenFile")
        | ("users", "username" | "password" | "as" | "as-uid") => FieldType::Text,
        ("clusters", "insecure-skip-tls-verify" | "disable-compression") => FieldType::Bool,
        ("clusters", "certificate-authority-data")
        | ("users", "client-certificate-data" | "client-key-data") => FieldType::Bytes,
        ("users", "as-groups" | "as-user-extra" | "auth-provider" | "exec") | (_, "extensions") => {
            FieldType::Structured
        }
        _ => return None,
    })
}

pub fn property(path: &str) -> Result<Property<'_>, String> {
    let unknown = || {
        format!(
            "unable to parse path {path:?}: expected current-context, or clusters, contexts or users with .NAME.FIELD"
        )
    };
    if matches!(path, "current-context" | "kind" | "apiVersion") {
        return Ok(Property::Top(path));
    }
    let (list, rest) = path.split_once('.').map_or((path, None), |(list, rest)| (list, Some(rest)));
    let (list, _) = LISTS.into_iter().find(|(known, _)| *known == list).ok_or_else(unknown)?;
    let Some(rest) = rest else { return Ok(Property::List(list)) };
    for (at, _) in rest.match_indices('.') {
        let tail = &rest[at + 1..];
        // kubectl's paths have `act-as` where the file has `as`.
        let tail = tail.strip_prefix("act-").filter(|tail| tail.starts_with("as")).unwrap_or(tail);
        let field = tail.split('.').next().unwrap_or(tail);
        match field_type(list, field) {
            Some(_) if field != tail => return Err(unknown()),
            Some(kind) => {
                return Ok(Property::Entry { list, name: &rest[..at], field: Some((field, kind)) });
            }
            None => {}
        }
    }
    Ok(Property::Entry { list, name: rest, field: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> Value {
        json!({"current-context": "dev", "clusters": [{"name": "k.example", "cluster": {"certificate-authority-data": "x"}}],
            "users": [{"name": "u", "user": {"token": "t", "client-key-data": "k"}}, {"name": "v", "user": {}}],
            "contexts": [{"name": "dev", "context": {"cluster": "k.example", "user": "u"}}]})
    }

    #[test]
    fn entries_come_change_and_go() {
        let mut tree = json!({"clusters": null});
        for there in [false, true] {
            let (fields, found) = entry_mut(&mut tree, "clusters", "b").expect("an entry");
            assert_eq!(found, there);
            fields.insert("server".into(), "s".into());
        }
        entry_mut(&mut tree, "clusters", "a").expect("an entry");
        rename(&mut tree, "clusters", "b", "c");
        assert_eq!(
            tree,
            json!({"clusters": [{"name": "a", "cluster": {}}, {"name": "c", "cluster": {"server": "s"}}]})
        );
        assert!(remove(&mut tree, "clusters", "a") && !remove(&mut tree, "clusters", "a"));
    }

    #[test]
    fn secrets_stay_untold_and_one_context_stands_alone() {
        let small = redacted(minified(&config(), "dev").expect("there"));
        assert_eq!(
            small["users"],
            json!([{"name": "u", "user": {"token": "REDACTED", "client-key-data": "DATA+OMITTED"}}])
        );
        assert_eq!(small["clusters"][0]["cluster"]["certificate-authority-data"], "DATA+OMITTED");
        assert_eq!(minified(&config(), "none"), None);
    }

    #[test]
    fn names_with_dots_are_found() {
        let entry = |list, name, field: Option<&'static str>| {
            Ok(Property::Entry { list, name, field: field.map(|field| (field, FieldType::Text)) })
        };
        for (path, expected) in [
            ("current-context", Ok(Property::Top("current-context"))),
            ("clusters.k.example.server", entry("clusters", "k.example", Some("server"))),
            ("clusters.k.example", entry("clusters", "k.example", None)),
            ("contexts.new.one.namespace", entry("contexts", "new.one", Some("namespace"))),
        ] {
            assert_eq!(property(path), expected);
        }
        assert!(property("nope.x").is_err());
    }
}
