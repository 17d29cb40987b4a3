//! Several kubeconfig files as one: of entries with one name, and of the current context, the
//! first file's count. Pure.

use std::path::Path;

use serde_json::{Map, Value, json};

/// The lists of a kubeconfig, and the key under which each entry has its fields.
pub const LISTS: [(&str, &str); 3] =
    [("clusters", "cluster"), ("contexts", "context"), ("users", "user")];

/// Fields that name a file, seen from the kubeconfig's folder.
const PATHS: [&str; 4] = ["certificate-authority", "client-certificate", "client-key", "tokenFile"];

/// The fields of an entry: `entry(config, "users", "admin")`.
pub fn entry<'a>(config: &'a Value, list: &str, name: &str) -> Option<&'a Value> {
    let (_, key) = LISTS.iter().find(|(known, _)| *known == list)?;
    let entries = config.get(list)?.as_array()?;
    entries.iter().find(|entry| entry["name"] == name)?.get(*key)
}

pub fn merged(files: &[(&Path, &Value)]) -> Value {
    let mut config = Map::new();
    config.insert("apiVersion".into(), json!("v1"));
    config.insert("kind".into(), json!("Config"));
    let current = files.iter().filter_map(|(_, tree)| tree["current-context"].as_str());
    let current = current.into_iter().find(|name| !name.is_empty()).unwrap_or_default();
    config.insert("current-context".into(), json!(current));
    let preferences = files.iter().filter_map(|(_, tree)| tree.get("preferences"));
    if let Some(preferences) = preferences.into_iter().next() {
        config.insert("preferences".into(), preferences.clone());
    }
    for (list, key) in LISTS {
        let mut entries: Vec<Value> = Vec::new();
        for (path, tree) in files {
            for entry in tree[list].as_array().into_iter().flatten() {
                if !entries.iter().any(|known| known["name"] == entry["name"]) {
                    entries.push(absolute(entry.clone(), key, path.parent()));
                }
            }
        }
        entries.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
        let entries = if entries.is_empty() { Value::Null } else { Value::Array(entries) };
        config.insert(list.to_owned(), entries);
    }
    Value::Object(config)
}

fn absolute(mut entry: Value, key: &str, folder: Option<&Path>) -> Value {
    let fields = entry.get_mut(key).and_then(Value::as_object_mut);
    if let (Some(fields), Some(folder)) = (fields, folder) {
        for name in PATHS {
            if let Some(Value::String(path)) = fields.get_mut(name)
                && !path.is_empty()
            {
                *path = folder.join(&*path).display().to_string();
            }
        }
        // A bare name is looked for on the PATH.
        let command = fields.get_mut("exec").and_then(|exec| exec.get_mut("command"));
        if let Some(Value::String(path)) = command
            && path.contains(std::path::is_separator)
        {
            *path = folder.join(&*path).display().to_string();
        }
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_plugin_is_seen_from_its_file_too() {
        for (command, expected) in [("bin/cr", "/one/bin/cr"), ("/cr", "/cr"), ("cr", "cr")] {
            let file = json!({"users": [{"name": "u", "user": {"exec": {"command": command}}}]});
            let config = merged(&[(Path::new("/one/config"), &file)]);
            assert_eq!(config["users"][0]["user"]["exec"]["command"], expected);
        }
    }

    #[test]
    fn the_first_file_wins_and_paths_are_seen_from_theirs() {
        let a =
            json!({"current-context": "", "users": [{"name": "u", "user": {"client-key": "k"}}]});
        let b = json!({"current-context": "x", "clusters": [{"name": "c", "cluster": {"server": "s"}}],
                       "users": [{"name": "u", "user": {"token": "t"}}, {"name": "a", "user": {"client-key": "/k"}}]});
        let config = merged(&[(Path::new("/one/config"), &a), (Path::new("/two/config"), &b)]);
        assert_eq!(
            config,
            json!({"apiVersion": "v1", "kind": "Config", "current-context": "x", "contexts": null,
                   "clusters": [{"name": "c", "cluster": {"server": "s"}}],
                   "users": [{"name": "a", "user": {"client-key": "/k"}},
                             {"name": "u", "user": {"client-key": "/one/k"}}]})
        );
        assert_eq!(entry(&config, "clusters", "c"), Some(&json!({"server": "s"})));
        for odd in
            [json!(null), json!({"users": 1}), json!({"users": [1, {"user": "x", "name": []}]})]
        {
            merged(&[(Path::new("x"), &odd)]);
            assert_eq!(entry(&odd, "users", "u"), None);
        }
    }
}
