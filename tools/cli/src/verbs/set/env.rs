//! `set env`: variables of containers, by value or from a ConfigMap or Secret.

use anyhow::bail;
use clap::Args;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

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
    /// TYPE/NAME, then NAME=VALUE to set a variable or NAME- to remove it. `-` reads variables from
    /// standard input
    #[arg(allow_hyphen_values = false, value_name = "ARG")]
    words: Vec<String>,
    /// Variable to set. Repeatable
    #[arg(short = 'e', long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Add a variable for each key of configmap/NAME or secret/NAME
    #[arg(long, value_name = "TYPE/NAME")]
    from: Option<String>,
    /// With --from, use only these comma-separated keys
    #[arg(long, value_delimiter = ',')]
    keys: Vec<String>,
    /// Prefix for the variable names
    #[arg(long, default_value = "")]
    prefix: String,
    /// Containers to change, by name. `*` is a wildcard
    #[arg(short = 'c', long, default_value = "*", value_name = "PATTERN")]
    containers: String,
    /// Print the variables instead of changing them
    #[arg(long)]
    list: bool,
    /// With --list, look up values that come from references
    #[arg(long)]
    resolve: bool,
    /// Allow changing the value of an existing variable
    #[arg(long, default_value_t = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    overwrite: bool,
    #[command(flatten)]
    change: Change,
}

impl Env {
    pub async fn run(mut self, session: &Session) -> anyhow::Result<i32> {
        // The position of `-` among the arguments does not matter.
        let reads_stdin = self.words.iter().chain(&self.env).any(|word| word == "-");
        self.words.retain(|word| word != "-");
        let (resources, words) = objects::split(&self.words, "env")?;
        let mut changes: Vec<String> = self.env.iter().filter(|one| *one != "-").cloned().collect();
        changes.extend(words);
        if reads_stdin {
            let text = skiff_kit::text::read_from(
                std::io::stdin().lock(),
                MAX_STDIN_BYTES,
                skiff_kit::text::Format::Lines,
            )?;
            let lines = text.lines().filter_map(|line| line.split('#').next());
            changes.extend(lines.filter(|line| line.contains('=')).map(str::to_owned));
        }
        if !self.keys.is_empty() && self.from.is_none() {
            bail!("when specifying --keys, a configmap or secret must be provided with --from");
        }
        let (mut variables, mut removed) = (Vec::new(), Vec::new());
        for change in &changes {
            match (change.split_once('='), change.strip_suffix('-')) {
                (Some((name, "")), _) => variables.push(json!({"name": name})),
                (Some((name, value)), _) => variables.push(json!({"name": name, "value": value})),
                (None, Some(name)) => removed.push(name),
                (None, None) => {
                    bail!("environment variables must be of the form key=value: {change}")
                }
            }
        }
        if variables.iter().any(|variable| removed.contains(&text(variable, &["name"]))) {
            bail!(
                "can not both modify and remove the same environment variable in the same command"
            );
        }
        if let Some(from) = &self.from {
            variables.extend(from_object(session, from, &self.keys).await?);
        }
        if variables.is_empty() && removed.is_empty() && !self.list {
            bail!("at least one environment variable must be provided");
        }
        for variable in &mut variables {
            variable["name"] = json!(format!("{}{}", self.prefix, text(variable, &["name"])));
        }
        if self.list {
            return self.show(session, &resources, &variables, &removed).await;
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

    /// Lists the variables as they would be after the changes.
    async fn show(
        &self,
        session: &Session,
        resources: &[String],
        variables: &[Value],
        removed: &[&str],
    ) -> anyhow::Result<i32> {
        for mut found in self.change.chosen.find(session, resources).await? {
            let whole = found.object.clone();
            let kind = text(&whole, &["kind"]);
            for container in containers(&mut found.object, &self.containers)? {
                update(container, variables, removed, self.overwrite)?;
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
    for (at, variable) in variables.iter().enumerate() {
        let is_same = |other: &Value| other["name"] == variable["name"];
        // As with kubectl, the first value for a name wins.
        if variables[..at].iter().any(is_same) {
            continue;
        }
        if !env.iter().any(is_same) {
            env.push(variable.clone());
        }
        for known in env.iter_mut().filter(|known| is_same(known)) {
            let (name, value) = (text(known, &["name"]), text(known, &["value"]));
            if !overwrite && value != text(variable, &["value"]) {
                bail!("'{name}' already has a value ({value}), and --overwrite is false");
            }
            known.clone_from(variable);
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
