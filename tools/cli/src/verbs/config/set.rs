//! What `config set...` writes.

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::{Map, Value, json};

use crate::Global;
use crate::flags::truth;
use crate::kubeconfig::Files;
use crate::kubeconfig::edit::{self, FieldType, Property, entry_mut};
use crate::out::outln;

/// Fields that name a file whose content may stand in the kubeconfig itself.
const FILES: [&str; 3] = ["certificate-authority", "client-certificate", "client-key"];

#[derive(Debug, Args)]
pub struct Cluster {
    /// Store the CA certificate in the kubeconfig instead of its path
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    embed_certs: Option<bool>,
    /// Value of the cluster's proxy-url field
    #[arg(long, value_name = "URL")]
    proxy_url: Option<String>,
}

#[derive(Debug, Args)]
pub struct User {
    /// Store the certificate and key in the kubeconfig instead of their paths
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    embed_certs: Option<bool>,
    /// Credential plugin to run
    #[arg(long, value_name = "COMMAND")]
    exec_command: Option<String>,
    /// API version of the credential plugin
    #[arg(long, value_name = "VERSION")]
    exec_api_version: Option<String>,
    /// Argument for the credential plugin. Repeatable
    #[arg(long, value_delimiter = ',', value_name = "ARG")]
    exec_arg: Vec<String>,
    /// Environment variable for the credential plugin. NAME- removes one. Repeatable
    #[arg(long, value_name = "NAME=VALUE")]
    exec_env: Vec<String>,
    /// Whether the credential plugin may prompt for input
    #[arg(long, value_parser = ["Never", "IfAvailable", "Always"], value_name = "MODE")]
    exec_interactive_mode: Option<String>,
    /// Pass the cluster's details to the credential plugin
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = truth, value_name = "BOOL")]
    exec_provide_cluster_info: Option<bool>,
    /// Not supported: use a credential plugin
    #[arg(long, hide = true)]
    auth_provider: Option<String>,
    #[arg(long, hide = true)]
    auth_provider_arg: Vec<String>,
}

type Fields = Map<String, Value>;

fn change(
    files: &mut Files,
    list: &str,
    name: &str,
    change: impl FnOnce(&mut Fields) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    if name.is_empty() {
        bail!("you must specify a non-empty name");
    }
    let home = files.home(list, name);
    let Some((fields, there)) = entry_mut(&mut home.tree, list, name) else {
        bail!("{} is not a valid kubeconfig", home.path.display());
    };
    change(fields)?;
    home.save()?;
    Ok(there)
}

fn put(fields: &mut Fields, pairs: &[(&str, &Option<String>)], embed: bool) -> anyhow::Result<()> {
    for (key, value) in pairs {
        let Some(value) = value else { continue };
        let data = format!("{key}-data");
        // An empty value unsets a field, except those that every entry has.
        if value.is_empty() && !matches!(*key, "server" | "cluster" | "user") {
            fields.remove(*key);
        } else if !FILES.contains(key) {
            fields.insert((*key).to_owned(), json!(value));
        } else if embed {
            let content = std::fs::read(value)
                .with_context(|| format!("could not read {key} data from {value}"))?;
            fields.insert(data, json!(STANDARD.encode(content)));
            fields.remove(*key);
        } else {
            let path = std::path::absolute(value)?;
            fields.insert((*key).to_owned(), json!(path.display().to_string()));
            fields.remove(&data);
        }
    }
    Ok(())
}

fn is_given(flag: &Option<String>) -> bool {
    flag.as_ref().is_some_and(|value| !value.is_empty())
}

pub fn context(
    files: &mut Files,
    global: &Global,
    name: Option<String>,
    current: Option<&str>,
) -> anyhow::Result<()> {
    let name = match (name, current) {
        (Some(_), Some(_)) => bail!("you cannot specify both a context name and --current"),
        (None, Some("")) => bail!("no current context is set"),
        (Some(name), None) if !name.is_empty() => name,
        (None, Some(current)) => current.to_owned(),
        _ => bail!("you must specify a non-empty context name or --current"),
    };
    let pairs =
        [("cluster", &global.cluster), ("user", &global.user), ("namespace", &global.namespace)];
    let there = change(files, "contexts", &name, |fields| {
        for key in ["cluster", "user"] {
            fields.entry(key).or_insert_with(|| json!(""));
        }
        put(fields, &pairs, false)
    })?;
    outln!("Context {name:?} {}.", if there { "modified" } else { "created" });
    Ok(())
}

impl Cluster {
    pub fn set(self, files: &mut Files, global: &Global, name: &str) -> anyhow::Result<()> {
        let insecure = global.insecure_skip_tls_verify;
        let has_ca = is_given(&global.certificate_authority);
        if insecure == Some(true) && has_ca {
            bail!("you cannot specify a certificate authority and insecure mode at the same time");
        }
        if self.embed_certs == Some(true) && !has_ca {
            bail!("you must specify a --certificate-authority to embed");
        }
        let pairs = [
            ("server", &global.server),
            ("certificate-authority", &global.certificate_authority),
            ("tls-server-name", &global.tls_server_name),
            ("proxy-url", &self.proxy_url),
        ];
        change(files, "clusters", name, |fields| {
            fields.entry("server").or_insert_with(|| json!(""));
            // The name belongs to the old server.
            if global.server.is_some() {
                fields.remove("tls-server-name");
            }
            if insecure == Some(true) {
                fields.insert("insecure-skip-tls-verify".to_owned(), json!(true));
                fields.remove("certificate-authority");
                fields.remove("certificate-authority-data");
            } else if insecure.is_some() || has_ca {
                fields.remove("insecure-skip-tls-verify");
            }
            put(fields, &pairs, self.embed_certs == Some(true))
        })?;
        outln!("Cluster {name:?} set.");
        Ok(())
    }
}

impl User {
    pub fn set(self, files: &mut Files, global: &Global, name: &str) -> anyhow::Result<()> {
        if self.auth_provider.is_some() || !self.auth_provider_arg.is_empty() {
            bail!(
                "auth providers are not supported: specify a credential plugin with --exec-command"
            );
        }
        if self.embed_certs == Some(true)
            && !is_given(&global.client_certificate)
            && !is_given(&global.client_key)
        {
            bail!("you must specify a --client-certificate or --client-key to embed");
        }
        let has_token = is_given(&global.token);
        let has_password = is_given(&global.username) || is_given(&global.password);
        if has_token && has_password {
            bail!(
                "you cannot specify more than one authentication method at the same time: --token, --username/--password"
            );
        }
        let pairs = [
            ("client-certificate", &global.client_certificate),
            ("client-key", &global.client_key),
            ("token", &global.token),
            ("username", &global.username),
            ("password", &global.password),
        ];
        change(files, "users", name, |fields| {
            // A token and a password replace each other.
            fields.retain(|key, _| match key.as_str() {
                "token" => !has_password,
                "username" | "password" => !has_token,
                _ => true,
            });
            put(fields, &pairs, self.embed_certs == Some(true))?;
            self.merge_exec(fields)
        })?;
        outln!("User {name:?} set.");
        Ok(())
    }

    /// Changes the settings of the credential plugin that the flags name, and keeps the others.
    fn merge_exec(&self, user: &mut Fields) -> anyhow::Result<()> {
        let flags = [
            ("command", json!(self.exec_command)),
            ("apiVersion", json!(self.exec_api_version)),
            ("interactiveMode", json!(self.exec_interactive_mode)),
            ("provideClusterInfo", json!(self.exec_provide_cluster_info)),
        ];
        let given = flags.into_iter().filter(|(_, value)| !value.is_null());
        let mut changes: Fields = given.map(|(key, value)| (key.to_owned(), value)).collect();
        // The arguments of the old command do not apply to a new one.
        if self.exec_command.is_some() || !self.exec_arg.is_empty() {
            changes.insert("args".to_owned(), null_if_empty(json!(self.exec_arg)));
        }
        if changes.is_empty() && self.exec_env.is_empty() {
            return Ok(());
        }
        let exec = user.entry("exec").or_insert(Value::Null);
        if exec.is_null() && self.exec_command.is_some() {
            *exec = json!({"apiVersion": "client.authentication.k8s.io/v1",
                "interactiveMode": "IfAvailable", "provideClusterInfo": false});
        }
        let Some(exec) = exec.as_object_mut() else {
            bail!("the user has no credential plugin yet: specify --exec-command");
        };
        exec.extend(changes);
        let mut env = exec.get("env").and_then(Value::as_array).cloned().unwrap_or_default();
        for word in &self.exec_env {
            match (word.split_once('='), word.strip_suffix('-')) {
                (Some((name, value)), _) if !name.is_empty() => {
                    let variable = json!({"name": name, "value": value});
                    match env.iter_mut().find(|known| known["name"] == name) {
                        Some(known) => *known = variable,
                        None => env.push(variable),
                    }
                }
                (None, Some(name)) => env.retain(|known| known["name"] != name),
                _ => bail!("invalid exec-env format: {word}"),
            }
        }
        exec.insert("env".to_owned(), null_if_empty(env.into()));
        Ok(())
    }
}

/// kubectl writes an empty list as null.
fn null_if_empty(list: Value) -> Value {
    if list == json!([]) { Value::Null } else { list }
}

pub fn property(files: &mut Files, path: &str, value: &str, is_raw: bool) -> anyhow::Result<()> {
    if value.is_empty() {
        bail!("you cannot use set to unset a property");
    }
    match edit::property(path).map_err(anyhow::Error::msg)? {
        Property::Top(key) => {
            let main = files.main();
            main.tree[key] = json!(value);
            main.save()?;
        }
        Property::List(_) | Property::Entry { field: None, .. } => {
            bail!("can't set a map to a value: {path} does not end in a known field")
        }
        Property::Entry { list, name, field: Some((field, kind)) } => {
            let value = match kind {
                FieldType::Text => json!(value),
                FieldType::Bool => {
                    json!(truth(value).map_err(|why| anyhow::anyhow!("{value:?} is {why}"))?)
                }
                FieldType::Bytes if is_raw => json!(STANDARD.encode(value)),
                FieldType::Bytes => {
                    // `base64` wraps its output.
                    let bytes = STANDARD.decode(value.replace(['\r', '\n'], ""));
                    json!(STANDARD.encode(bytes.context("error decoding input value")?))
                }
                FieldType::Structured => bail!("can't set a map or a list to a value: {path}"),
            };
            change(files, list, name, |fields| {
                if list == "clusters" {
                    fields.entry("server").or_insert_with(|| json!(""));
                }
                fields.insert(field.to_owned(), value);
                Ok(())
            })?;
        }
    }
    outln!("Property {path:?} set.");
    Ok(())
}

/// Files that are named become their content.
pub fn embed(config: &mut Value) -> anyhow::Result<()> {
    for (list, key) in crate::kubeconfig::LISTS {
        for entry in config[list].as_array_mut().into_iter().flatten() {
            let Some(fields) = entry[key].as_object_mut() else { continue };
            let named = |key: &str| fields.get(key).and_then(Value::as_str).map(str::to_owned);
            let pairs: Vec<(&str, Option<String>)> =
                FILES.iter().map(|key| (*key, named(key))).collect();
            let pairs: Vec<(&str, &Option<String>)> =
                pairs.iter().map(|(key, value)| (*key, value)).collect();
            put(fields, &pairs, true)?;
        }
    }
    Ok(())
}
