//! Compares the flags that choose a cluster with the cluster on which a command acts. It connects
//! to nothing, and runs no credential plugin.

use std::fmt;

use serde_json::{Value, json};
use skiff_command::quote;
use skiff_inspect::fields::items;

use super::entry;
use crate::Global;
use crate::manifest::text;

/// A flag with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flag {
    pub name: &'static str,
    pub value: String,
}

impl Flag {
    pub fn new(name: &'static str, value: &str) -> Self {
        Self { name, value: value.to_owned() }
    }
}

impl fmt::Display for Flag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, quote(&skiff_kit::redact::urls(&self.value)))
    }
}

/// True if a flag chooses a cluster.
pub fn is_explicit(global: &Global) -> bool {
    let names = [&global.context, &global.cluster, &global.server, &global.user];
    global.kubeconfig.is_some() || names.iter().any(|name| name.is_some())
}

/// The fields of the cluster to which a client would connect.
pub fn cluster(config: &Value, global: &Global) -> Value {
    let context = global.context.as_deref().unwrap_or(text(config, &["current-context"]));
    let found = match &global.cluster {
        Some(name) => entry(config, "clusters", name),
        None => cluster_of(config, context),
    };
    let mut fields = found.filter(|fields| fields.is_object()).cloned().unwrap_or(json!({}));
    if let Some(url) = &global.server {
        fields["server"] = json!(url);
    }
    if let Some(file) = &global.certificate_authority {
        fields["certificate-authority"] = json!(file);
        fields["certificate-authority-data"] = Value::Null;
    }
    fields
}

/// The first flag that does not lead to a cluster whose fields `is_target` accepts.
pub fn conflict(
    config: &Value,
    global: &Global,
    is_target: &dyn Fn(&Value) -> bool,
) -> Option<Flag> {
    let leads_there = |context: &str| cluster_of(config, context).is_some_and(is_target);
    if let Some(name) = &global.context
        && !leads_there(name)
    {
        return Some(Flag::new("--context", name));
    }
    if let Some(name) = &global.cluster
        && !entry(config, "clusters", name).is_some_and(is_target)
    {
        return Some(Flag::new("--cluster", name));
    }
    if let Some(url) = &global.server {
        // The CA of the current context says nothing about another URL.
        let alone = json!({"server": url, "certificate-authority": global.certificate_authority});
        let known = items(&config["clusters"]).iter().map(|entry| &entry["cluster"]);
        if !known.filter(|fields| fields["server"] == *url).chain([&alone]).any(is_target) {
            return Some(Flag::new("--server", url));
        }
    }
    if let Some(user) = &global.user {
        let contexts = items(&config["contexts"]).iter();
        let mut own = contexts.filter(|entry| entry["context"]["user"] == *user);
        if !own.any(|entry| leads_there(text(entry, &["name"]))) {
            return Some(Flag::new("--user", user));
        }
    }
    if let Some(path) = &global.kubeconfig
        && global.context.is_none()
        && global.cluster.is_none()
        && global.server.is_none()
        && !leads_there(text(config, &["current-context"]))
    {
        return Some(Flag::new("--kubeconfig", &path.to_string_lossy()));
    }
    None
}

fn cluster_of<'a>(config: &'a Value, context: &str) -> Option<&'a Value> {
    entry(config, "clusters", text(entry(config, "contexts", context)?, &["cluster"]))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::Kubectl;

    #[test]
    fn each_flag_must_lead_to_the_target() {
        let config = json!({
            "current-context": "far",
            "clusters": [
                {"name": "a", "cluster": {"server": "https://near", "mark": "target"}},
                {"name": "b", "cluster": {"server": "https://far"}},
            ],
            "contexts": [
                {"name": "near", "context": {"cluster": "a", "user": "ann"}},
                {"name": "far", "context": {"cluster": "b", "user": "bob"}},
            ],
        });
        for (flags, expected) in [
            ("-n shop", None),
            ("--kubeconfig f --context near --cluster a --user ann -s https://near", None),
            ("--kubeconfig f", Some("--kubeconfig f")),
            ("--context far", Some("--context far")),
            ("--context a;b", Some("--context 'a;b'")),
            ("--context near --cluster b", Some("--cluster b")),
            ("--context near --server https://other", Some("--server https://other")),
            ("--context near --user bob", Some("--user bob")),
        ] {
            let words = ["kubectl", "version"].into_iter().chain(flags.split(' '));
            let global = Kubectl::parse_from(words).global;
            let found = conflict(&config, &global, &|fields| fields["mark"] == "target");
            assert_eq!(found.map(|flag| flag.to_string()).as_deref(), expected, "{flags}");
        }
    }
}
