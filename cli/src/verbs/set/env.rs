//! `set env`: variables of containers, by value or from a ConfigMap or Secret.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use anyhow::bail;
use clap::Args;
use serde_json::{Value, json};

use super::{Change, containers, resolve};
use crate::connect::Session;
use crate::manifest::text;
use crate::out::{errln, outln};
use crate::verbs::Selection;
use crate::verbs::objects;

/// Of variables on stdin.
const MAX_STDIN_BYTES: u64 = 4 << 20;

#[derive(Debug, Args)]
pub struct Env {
    /// TYPE/NAME, then NAME=VALUE or NAME-; `-` reads more from stdin
    #[arg(allow_hyphen_values = false)]
    words: Vec<String>,
    /// NAME=VALUE; may be repeated
    #[arg(short = 'e', long)]
    env: Vec<String>,
    /// Take the keys of configmap/NAME or secret/NAME
    #[arg(long)]
    from: Option<String>,
    /// Only these keys of it
    #[arg(long, value_delimiter = ',')]
    keys: Vec<String>,
    /// In front of every name
    #[arg(long, default_value = "")]
    prefix: String,
    /// Only these containers; * stands for anything
    #[arg(short = 'c', long, default_value = "*")]
    containers: String,
    /// Show them, and change nothing
    #[arg(long)]
    list: bool,
    /// With --list: the values of those that come from elsewhere
    #[arg(long)]
    resolve: bool,
    /// false: refuse to change a variable that is there
    #[arg(long, default_value_t = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set)]
    overwrite: bool,
    #[command(flatten)]
    change: Change,
}

impl Env {
    pub async fn run(mut self, session: &Session) -> anyhow::Result<i32> {
        if let Some(at) = self.words.iter().position(|word| word == "-") {
            self.words.remove(at);
            let mut text = String::new();
            std::io::stdin().lock().take(MAX_STDIN_BYTES).read_to_string(&mut text)?;
            let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
            self.env.extend(lines.filter(|line| !line.is_empty()).map(str::to_owned));
        }
        let (resources, mut changes) = objects::split(&self.words, "env")?;
        changes.append(&mut self.env);
        if !self.keys.is_empty() && self.from.is_none() {
            bail!("when specifying --keys, a configmap or secret must be provided with --from");
        }
        if self.list {
            return self.show(session, &resources).await;
        }
        let (mut variables, mut removed) = (Vec::new(), Vec::new());
        for change in &changes {
            match change.split_once('=') {
                Some((name, value)) => variables.push(json!({"name": name, "value": value})),
                None if change.ends_with('-') => removed.push(change.trim_end_matches('-')),
                None => bail!("environment variables must be of the form key=value: {change}"),
            }
        }
        if let Some(from) = &self.from {
            variables.extend(from_object(session, from, &self.keys).await?);
        }
        if variables.is_empty() && removed.is_empty() {
            bail!("at least one environment variable must be provided");
        }
        for variable in &mut variables {
            variable["name"] = json!(format!("{}{}", self.prefix, text(variable, &["name"])));
        }
        let edit = |object: &mut Value| {
            let name =
                format!("{}/{}", text(object, &["kind"]), text(object, &["metadata", "name"]));
            let found = containers(object, &self.containers)?;
            if found.is_empty() {
                errln!(
                    "Warning: {name} does not have any containers matching {:?}",
                    self.containers
                );
            }
            for container in found {
                update(container, &variables, &removed, self.overwrite)?;
            }
            Ok(())
        };
        self.change.run(session, &resources, "env updated", edit).await
    }

    async fn show(&self, session: &Session, resources: &[String]) -> anyhow::Result<i32> {
        for mut found in self.change.chosen.find(session, resources).await? {
            let whole = found.object.clone();
            let kind = text(&whole, &["kind"]);
            for container in containers(&mut found.object, &self.containers)? {
                let name = text(container, &["name"]);
                outln!("# {kind} {}, container {name}", found.target.name);
                let mut faults = BTreeMap::<String, Vec<&str>>::new();
                for variable in container["env"].as_array().into_iter().flatten() {
                    let (name, from) = (text(variable, &["name"]), &variable["valueFrom"]);
                    let Some(source) = source(from) else {
                        outln!("{name}={}", text(variable, &["value"]));
                        continue;
                    };
                    if self.resolve {
                        match resolve::value(session, from, &whole, container).await {
                            Ok(value) => {
                                outln!("{name}={value}");
                                continue;
                            }
                            Err(why) => faults.entry(why.to_string()).or_default().push(name),
                        }
                    }
                    outln!("# {name} from {source}");
                }
                let told = faults.into_iter().map(|(why, mut names)| {
                    names.sort_unstable();
                    format!("error retrieving reference for {}: {why}", names.join(", "))
                });
                let told: BTreeSet<String> = told.collect();
                told.iter().for_each(|fault| errln!("{fault}"));
            }
        }
        Ok(0)
    }
}

fn source(from: &Value) -> Option<String> {
    let (kind, of) = from.as_object()?.iter().next()?;
    let name = text(of, &["name"]);
    Some(match kind.as_str() {
        "configMapKeyRef" => format!("configmap {name}, key {}", text(of, &["key"])),
        "secretKeyRef" => format!("secret {name}, key {}", text(of, &["key"])),
        "resourceFieldRef" => match text(of, &["containerName"]) {
            "" => format!("resource field {}", text(of, &["resource"])),
            name => format!("resource field {name}/{}", text(of, &["resource"])),
        },
        _ => format!("field path {}", text(of, &["fieldPath"])),
    })
}

/// A key such as `app.level` becomes the variable `APP_LEVEL`.
async fn from_object(session: &Session, from: &str, keys: &[String]) -> anyhow::Result<Vec<Value>> {
    let mut variables = Vec::new();
    for asked in session.catalog.asked(&[from.to_owned()])? {
        let reference = match asked.info.kind.as_str() {
            "ConfigMap" => "configMapKeyRef",
            "Secret" => "secretKeyRef",
            _ => bail!("unsupported resource specified in --from"),
        };
        for object in session.fetch(&asked, &Selection::default()).await? {
            let tree: Value = object.parse()?;
            let data = tree["data"].as_object().into_iter().flatten();
            for (key, _) in data.filter(|(key, _)| keys.is_empty() || keys.contains(key)) {
                let plain =
                    |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
                let name: String = key.chars().map(plain).collect();
                if name != *key {
                    errln!("Warning: key {key} transferred to {name}");
                }
                variables.push(json!({"name": name,
                    "valueFrom": {reference: {"name": object.name(), "key": key}}}));
            }
        }
    }
    Ok(variables)
}

pub fn update(
    container: &mut Value,
    variables: &[Value],
    removed: &[&str],
    overwrite: bool,
) -> anyhow::Result<()> {
    let mut env = container["env"].as_array().cloned().unwrap_or_default();
    for variable in variables {
        match env.iter_mut().find(|known| known["name"] == variable["name"]) {
            Some(known) if !overwrite && known["value"] != variable["value"] => bail!(
                "'{}' already has a value ({}), and --overwrite is false",
                text(known, &["name"]),
                text(known, &["value"])
            ),
            Some(known) => known.clone_from(variable),
            None => env.push(variable.clone()),
        }
    }
    env.retain(|variable| !removed.contains(&text(variable, &["name"])));
    if let Some(fields) = container.as_object_mut() {
        match env.is_empty() {
            true => drop(fields.remove("env")),
            false => drop(fields.insert("env".to_owned(), env.into())),
        }
    }
    Ok(())
}
