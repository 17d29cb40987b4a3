//! The settings that a server saves for a restore, and those that a restored server starts with.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use clap::{Arg, Command};
use serde_json::Value;
use skiff_cluster::directories::DATA_DIR;
use skiff_cluster::saved_settings::{self, SavedSettings};

use super::{Over, ServerArgs, file};

/// Keys and values of a configuration file.
pub type Settings = BTreeMap<String, String>;

/// Objects depend on these, so a restored server keeps them even if its flags repeat them.
const PERMANENT: [&str; 3] = ["cluster-cidr", "service-cidr", "cluster-domain"];
/// The values that a shared setting has if no flag sets it.
const DEFAULTS: [(&str, &str); 7] = [
    ("network-backend", "vxlan"),
    ("node-cidr-mask-size-ipv4", "24"),
    ("node-cidr-mask-size-ipv6", "64"),
    ("service-node-port-range", "30000-32767"),
    ("https-listen-port", "6443"),
    ("cluster-signing-duration", "31536000s"),
    ("anonymous-auth", "true"),
];
/// These describe one machine or one start, or the store has their value.
const NOT_SAVED: &str = "config server token token-file agent-token agent-token-file force-new-cluster \
    regenerate-missing-keys discard-missing-encryption-keys node-name node-ip node-ip-cidr bind-address data-dir \
    run-dir log-dir write-kubeconfig node-cidr-mask-size disable-anonymous-auth api-virtual-ip secrets-encryption";
const SECRET: [&str; 2] = ["s3-secret-key", "s3-session-token"];

/// What this process's command line and the configuration file set.
pub fn given(config: Option<&Path>) -> Settings {
    let command = file::command::<ServerArgs>();
    let mut settings = config.map(|path| of_file(&command, path)).unwrap_or_default();
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    settings.extend(of_words(&command, words));
    settings
}

pub fn file_keys(path: &Path) -> Vec<String> {
    of_file(&file::command::<ServerArgs>(), path).into_keys().collect()
}

/// The server reports the errors of the file.
fn of_file(command: &Command, path: &Path) -> Settings {
    let text = skiff_kit::text::read(path, skiff_kit::text::Format::Commented).unwrap_or_default();
    let entries = file::entries::<Value>(&text).unwrap_or_default();
    let setting = |(key, value): (&String, &Value)| {
        let flag = file::find_flag(command, key.trim_end_matches('+'));
        let name = flag.and_then(Arg::get_long).unwrap_or(file::leading_name(key));
        (name.to_owned(), as_text(value))
    };
    entries.iter().filter(|(_, value)| !value.is_null()).map(setting).collect()
}

fn as_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(as_text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

fn of_words(command: &Command, mut words: impl Iterator<Item = String>) -> Settings {
    let mut settings = Settings::new();
    while let Some(word) = words.next() {
        let Some(word) = word.strip_prefix("--") else { continue };
        let (key, inline) =
            word.split_once('=').map_or((word, None), |(key, value)| (key, Some(value)));
        let Some(flag) = file::find_flag(command, key) else { continue };
        let needs_value = flag.get_num_args().is_some_and(|range| range.min_values() > 0);
        let value = match inline {
            Some(value) => value.to_owned(),
            None if needs_value => words.next().unwrap_or_default(),
            None => "true".to_owned(),
        };
        let known = settings.entry(flag.get_long().unwrap_or(key).to_owned()).or_default();
        if !known.is_empty() {
            known.push(',');
        }
        known.push_str(&value);
    }
    settings
}

/// `shared` has the settings that joining machines copy.
pub(super) fn to_save(args: &ServerArgs, shared: &Settings) -> SavedSettings {
    let mut cluster = shared.clone();
    cluster.retain(|key, value| !value.is_empty() && !DEFAULTS.contains(&(key, value)));
    if cluster.remove("anonymous-auth").is_some() {
        cluster.insert("disable-anonymous-auth".to_owned(), "true".to_owned());
    }
    if args.services.cluster_dns.is_empty() {
        cluster.remove("cluster-dns");
    }
    let mut server = Settings::new();
    for (key, value) in &args.given {
        // The other components of `disable` concern only this server.
        let is_shared = shared.contains_key(key) && (key != "disable" || shared[key] == *value);
        if is_shared || NOT_SAVED.split_whitespace().any(|name| name == key) {
            continue;
        }
        let is_secret = SECRET.contains(&&**key);
        let value = if is_secret { "(not saved)".into() } else { skiff_kit::redact::urls(value) };
        server.insert(key.clone(), value.to_string());
    }
    SavedSettings { cluster, server }
}

impl ServerArgs {
    /// Fills in what neither a flag nor the configuration file sets from the cluster that was restored.
    ///
    /// A setting that the user makes is removed from the restored ones, so that removing the flag later
    /// returns it to its default.
    pub fn with_restored(self) -> anyhow::Result<Self> {
        let data_dir = self.folders.data_dir.as_deref().unwrap_or(DATA_DIR.as_ref());
        let path = saved_settings::restored_path(data_dir);
        let context = || format!("read {}", path.display());
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() != ErrorKind::InvalidData => return Ok(self),
            text => text.with_context(context)?,
        };
        let entries = file::entries::<Value>(&text).with_context(context)?;
        let mut restored: Settings =
            entries.iter().map(|(key, value)| (key.clone(), as_text(value))).collect();
        for (key, value) in &restored {
            if let Some(own) = self.given.get(key).filter(|own| *own != value) {
                tracing::warn!("--{key} is {own}, but the restored cluster had {value}");
            }
        }
        let is_given = |key: &str| {
            self.given.contains_key(key)
                || key.starts_with("node-cidr-mask-size")
                    && self.given.contains_key("node-cidr-mask-size")
        };
        restored.retain(|key, _| PERMANENT.contains(&&**key) || !is_given(key));
        if restored.len() < entries.len()
            && let Err(error) = saved_settings::write_restored(data_dir, &restored)
        {
            tracing::warn!("the next start tries again: {error}");
        }
        let flags = file::parse(&saved_settings::to_lines(&restored).join("\n"));
        Ok(self.over(flags.with_context(context)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ServerConfig;

    fn args(line: &str) -> ServerArgs {
        let words = || line.split_whitespace().map(str::to_owned);
        let command = file::command::<ServerArgs>();
        let matches = command.clone().try_get_matches_from(words()).expect("valid flags");
        let args = <ServerArgs as clap::FromArgMatches>::from_arg_matches(&matches);
        ServerArgs { given: of_words(&command, words()), ..args.expect("valid flags") }
    }

    fn saved(args: ServerArgs) -> SavedSettings {
        let config = ServerConfig::from_args(args).expect("a configuration");
        config.control_plane.settings.saved.clone()
    }

    #[test]
    fn a_default_is_not_saved_unless_objects_depend_on_it() {
        let saved = saved(args("--node-name a"));
        assert_eq!(
            Vec::from_iter(saved.cluster.keys()),
            ["cluster-cidr", "cluster-domain", "service-cidr"]
        );
        assert_eq!(saved.server, Settings::new());
    }

    #[test]
    fn a_restored_server_has_the_settings_of_the_original_until_a_flag_replaces_one() {
        let original = saved(args(
            "--node-name a --cluster-cidr 10.66.0.0/18 --service-cidr=10.77.0.0/18 --cluster-domain corp.example \
             --cluster-dns 10.77.0.53 --node-cidr-mask-size 25 --disable ingress --disable-anonymous-auth \
             --tls-san a.example --tls-san b.example --network-backend host-gw --max-pods 50 \
             --token 0123456789abcdef --s3-secret-key hunter2 --s3-bucket b --snapshot-passphrase-file /p",
        ));
        let server = saved_settings::to_lines(&original.server).join(" ");
        assert!(server.contains(r#"max-pods: "50""#), "{server}");
        assert!(!server.contains("hunter2") && !server.contains("0123"), "{server}");

        let dir = tempfile::tempdir().expect("a directory");
        saved_settings::write_restored(dir.path(), &original.cluster).expect("writes");
        let start = |flags: &str| {
            let line = format!("--node-name b --data-dir {} {flags}", dir.path().display());
            saved(args(&line).with_restored().expect("valid settings")).cluster
        };
        assert_eq!(start(""), original.cluster);
        assert_eq!(
            start("--network-backend auto --cluster-domain x.example")["network-backend"],
            "auto"
        );
        let later = start("");
        assert_eq!(later.get("network-backend"), None);
        assert_eq!(later["cluster-domain"], "corp.example");
    }
}
