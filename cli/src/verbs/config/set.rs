//! What `config set...` writes.

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::{Map, Value, json};

use crate::Global;
use crate::kubeconfig::Files;
use crate::kubeconfig::edit::{self, Property, entry_mut};
use crate::out::outln;

/// Fields that name a file whose content may stand in the kubeconfig itself.
const FILES: [&str; 3] = ["certificate-authority", "client-certificate", "client-key"];

#[derive(Debug, Args)]
pub struct Cluster {
    /// Keep the certificate in the kubeconfig, not the file's name
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    embed_certs: Option<bool>,
    #[arg(long)]
    proxy_url: Option<String>,
}

#[derive(Debug, Args)]
pub struct User {
    /// Keep certificate and key in the kubeconfig, not the files' names
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    embed_certs: Option<bool>,
    /// A program that tells who speaks
    #[arg(long)]
    exec_command: Option<String>,
    #[arg(long)]
    exec_api_version: Option<String>,
    #[arg(long, value_delimiter = ',')]
    exec_arg: Vec<String>,
    /// NAME=VALUE
    #[arg(long)]
    exec_env: Vec<String>,
    /// Whether the program may ask the user: Never, IfAvailable, Always
    #[arg(long, default_value = "IfAvailable", value_parser = ["Never", "IfAvailable", "Always"])]
    exec_interactive_mode: String,
    /// Tell the program which cluster it is for
    #[arg(long)]
    exec_provide_cluster_info: bool,
    /// Providers are programs today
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
    let home = files.home(list, name);
    let Some((fields, there)) = entry_mut(&mut home.tree, list, name) else {
        bail!("{} is no kubeconfig", home.path.display());
    };
    change(fields)?;
    home.save()?;
    Ok(there)
}

fn put(fields: &mut Fields, pairs: &[(&str, &Option<String>)], embed: bool) -> anyhow::Result<()> {
    for (key, value) in pairs {
        let Some(value) = value else { continue };
        let data = format!("{key}-data");
        if !FILES.contains(key) {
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
        if global.insecure_skip_tls_verify && global.certificate_authority.is_some() {
            bail!("you cannot specify a certificate authority and insecure mode at the same time");
        }
        let pairs = [
            ("server", &global.server),
            ("certificate-authority", &global.certificate_authority),
            ("tls-server-name", &global.tls_server_name),
            ("proxy-url", &self.proxy_url),
        ];
        change(files, "clusters", name, |fields| {
            fields.entry("server").or_insert_with(|| json!(""));
            if global.insecure_skip_tls_verify {
                fields.insert("insecure-skip-tls-verify".to_owned(), json!(true));
                fields.remove("certificate-authority");
                fields.remove("certificate-authority-data");
            } else if global.certificate_authority.is_some() {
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
                "auth providers are gone from kubectl, too: name their program with --exec-command"
            );
        }
        if global.token.is_some() && global.username.is_some() {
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
            put(fields, &pairs, self.embed_certs == Some(true))?;
            if let Some(command) = &self.exec_command {
                let version =
                    self.exec_api_version.as_deref().unwrap_or("client.authentication.k8s.io/v1");
                let variable = |pair: &String| {
                    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                    json!({"name": name, "value": value})
                };
                let env: Vec<Value> = self.exec_env.iter().map(variable).collect();
                let exec = json!({"apiVersion": version, "command": command, "args": self.exec_arg,
                    "env": env, "interactiveMode": self.exec_interactive_mode,
                    "provideClusterInfo": self.exec_provide_cluster_info});
                fields.insert("exec".to_owned(), exec);
            }
            Ok(())
        })?;
        outln!("User {name:?} set.");
        Ok(())
    }
}

pub fn property(
    files: &mut Files,
    merged: &Value,
    path: &str,
    value: &str,
    encoded: bool,
) -> anyhow::Result<()> {
    let value = match encoded {
        true => String::from_utf8(STANDARD.decode(value).context("error decoding input value")?)?,
        false => value.to_owned(),
    };
    match edit::property(merged, path).map_err(anyhow::Error::msg)? {
        Property::Top(key) => {
            let main = files.main();
            main.tree[key] = json!(value);
            main.save()?;
        }
        Property::Entry { field: None, .. } => bail!("can't set a map to a value: {path}"),
        Property::Entry { list, name, field: Some(field) } => {
            let value = match field {
                "insecure-skip-tls-verify" => json!(value == "true"),
                field if field.ends_with("-data") && !encoded => json!(STANDARD.encode(value)),
                _ => json!(value),
            };
            change(files, list, name, |fields| {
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
