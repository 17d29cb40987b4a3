//! `label` and `annotate`: `KEY=VALUE` sets, `KEY-` removes.

use bytes::Bytes;
use clap::Args;
use serde_json::{Map, Value, json};
use skiff_client::Patch;

use super::objects::{self, Chosen, Found};
use super::writing::{Writer, Writing};
use crate::connect::Session;
use crate::manifest::text;
use crate::out::outln;

/// May always be written anew: each change has a cause of its own.
const CHANGE_CAUSE: &str = "kubernetes.io/change-cause";

#[derive(Debug, Args)]
pub struct Label {
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, Args)]
pub struct Annotate {
    #[command(flatten)]
    change: Change,
}

#[derive(Debug, Args)]
struct Change {
    /// Objects as TYPE NAME... or TYPE/NAME..., then KEY=VALUE to set a key or KEY- to remove it
    #[arg(value_name = "ARG")]
    words: Vec<String>,
    /// Allow changing the value of an existing key
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    overwrite: bool,
    /// Print the keys and values of the objects
    #[arg(long)]
    list: bool,
    /// Make the change only if the object has this resourceVersion
    #[arg(long, default_value = "", hide_default_value = true, value_name = "VERSION")]
    resource_version: String,
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    writing: Writing,
}

/// Labels or annotations: their field, and kubectl's words for them.
struct Field {
    name: &'static str,
    singular: &'static str,
    manager: &'static str,
}

const LABELS: Field = Field { name: "labels", singular: "label", manager: "kubectl-label" };
const ANNOTATIONS: Field =
    Field { name: "annotations", singular: "annotation", manager: "kubectl-annotate" };

impl Label {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        self.change.run(session, &LABELS).await
    }
}

impl Annotate {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        self.change.run(session, &ANNOTATIONS).await
    }
}

impl Change {
    async fn run(self, session: &Session, field: &Field) -> anyhow::Result<i32> {
        let (resources, words) = objects::split(&self.words, field.singular)?;
        if resources.is_empty() && self.chosen.files.is_empty() {
            anyhow::bail!(
                "one or more resources must be specified as <resource> <name> or <resource>/<name>"
            );
        }
        if words.is_empty() && !self.list {
            anyhow::bail!("at least one {} update is required", field.singular);
        }
        let changes = changes(&words, field)?;
        let writer = self.writing.writer(field.manager)?;
        let (all, mut errors) = self.chosen.found(session, &resources).await?;
        if all.len() + errors.len() > 1 && !self.resource_version.is_empty() {
            anyhow::bail!("--resource-version may only be used with a single resource");
        }
        let single = all.len() == 1;
        for mut found in all {
            let done = match self.list {
                true => {
                    let patch = json!({"metadata": {field.name: changes}});
                    json_patch::merge(&mut found.object, &patch);
                    list(&found, field, single);
                    Ok(())
                }
                false => self.change(session, &writer, found, field, &changes).await,
            };
            errors.extend(done.err());
        }
        Ok(objects::outcome(&errors))
    }

    async fn change(
        &self,
        session: &Session,
        writer: &Writer,
        found: Found,
        field: &Field,
        changes: &Map<String, Value>,
    ) -> anyhow::Result<()> {
        let now = &found.object["metadata"][field.name];
        if !self.overwrite {
            refuse_overwriting(now, field, changes)?;
        }
        let what = outcome(now, field, changes);
        if field.name == LABELS.name {
            let lost = changes.iter().filter(|(key, value)| value.is_null() && now[*key].is_null());
            lost.for_each(|(key, _)| outln!("label {key:?} not found."));
        }
        let mut patch = json!({"metadata": {field.name: changes}});
        if !self.resource_version.is_empty() {
            patch["metadata"]["resourceVersion"] = json!(self.resource_version);
        }
        let object = if self.chosen.local || self.writing.is_client() {
            let mut object = found.object;
            json_patch::merge(&mut object, &patch);
            object
        } else if what == Outcome::NotLabeled {
            found.object
        } else {
            let patch = Patch::Merge(Bytes::from(patch.to_string()));
            writer.patch(session, &found.target, patch).await?
        };
        writer.report(&found.info, &object, what.as_str())
    }
}

/// What is set, and null where something is removed.
fn changes(words: &[String], field: &Field) -> anyhow::Result<Map<String, Value>> {
    let (mut set, mut removed) = (Map::new(), Map::new());
    for word in words {
        match word.split_once('=') {
            Some((_, value)) if field.name == LABELS.name && value.contains('=') => {
                anyhow::bail!("invalid label spec: {word}")
            }
            Some((key, value)) => drop(set.insert(key.to_owned(), value.into())),
            None => {
                let key = word.strip_suffix('-').unwrap_or(word);
                removed.insert(key.to_owned(), Value::Null);
            }
        }
    }
    let both: Vec<&str> =
        removed.keys().filter(|key| set.contains_key(*key)).map(|k| &**k).collect();
    if !both.is_empty() {
        match field.name == LABELS.name {
            true => anyhow::bail!("can not both modify and remove a label in the same command"),
            false => anyhow::bail!(
                "can not both modify and remove the following annotation(s) in the same command: {}",
                both.join(", ")
            ),
        }
    }
    set.extend(removed);
    Ok(set)
}

fn refuse_overwriting(
    now: &Value,
    field: &Field,
    changes: &Map<String, Value>,
) -> anyhow::Result<()> {
    let is_label = field.name == LABELS.name;
    let other = |(key, value): (&String, &Value)| {
        let before = now[key].as_str().filter(|before| value.is_string() && value != before)?;
        (is_label || key != CHANGE_CAUSE).then(|| format!("'{key}' already has a value ({before})"))
    };
    let others: Vec<String> = changes.iter().filter_map(other).collect();
    match (others.as_slice(), is_label) {
        ([], _) => Ok(()),
        ([one], true) => anyhow::bail!("{one}, and --overwrite is false"),
        (many, true) => {
            let each = many.iter().map(|one| format!("{one}, and --overwrite is false"));
            anyhow::bail!("[{}]", each.collect::<Vec<_>>().join(", "))
        }
        (many, false) => anyhow::bail!(
            "--overwrite is false but found the following declared annotation(s): {}",
            many.join("; ")
        ),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Annotated,
    Modified,
    Labeled,
    Unlabeled,
    NotLabeled,
}

impl Outcome {
    fn as_str(self) -> &'static str {
        match self {
            Self::Annotated => "annotated",
            Self::Modified => "modified",
            Self::Labeled => "labeled",
            Self::Unlabeled => "unlabeled",
            Self::NotLabeled => "not labeled",
        }
    }
}

fn outcome(now: &Value, field: &Field, changes: &Map<String, Value>) -> Outcome {
    if field.name == ANNOTATIONS.name {
        return Outcome::Annotated;
    }
    let added = changes.iter().any(|(key, value)| value.is_string() && now[key] != *value);
    let removed = changes.iter().any(|(key, value)| value.is_null() && !now[key].is_null());
    match (added, removed) {
        (true, true) => Outcome::Modified,
        (true, false) => Outcome::Labeled,
        (false, true) => Outcome::Unlabeled,
        (false, false) => Outcome::NotLabeled,
    }
}

fn list(found: &Found, field: &Field, single: bool) {
    let indent = if single { "" } else { " " };
    if !single {
        let group = &found.info.resource.group;
        outln!("Listing {} for {}.{group}/{}:", field.name, found.info.kind, found.target.name);
    }
    for (key, _) in found.object["metadata"][field.name].as_object().into_iter().flatten() {
        outln!("{indent}{key}={}", text(&found.object, &["metadata", field.name, key]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn objects_then_changes() {
        let (resources, changes) = objects::split(&words("pod web a=b c-"), "label").expect("fits");
        assert_eq!((resources, changes), (words("pod web"), words("a=b c-")));
        let error = objects::split(&words("pod a=b web"), "label").expect_err("a name behind");
        assert_eq!(error.to_string(), "all resources must be specified before label changes: web");
    }

    #[test]
    fn what_is_set_stays_unless_asked() {
        let now = json!({"a": "1", "b": "2", CHANGE_CAUSE: "x"});
        let check = |text: &str, field: &Field| {
            let changes = changes(&words(text), field)?;
            refuse_overwriting(&now, field, &changes)?;
            Ok(outcome(&now, field, &changes).as_str())
        };
        let told =
            |text, field| check(text, field).map_err(|error: anyhow::Error| error.to_string());
        assert_eq!(told("a=1", &LABELS), Ok("not labeled"));
        assert_eq!(told("c=1 a-", &LABELS), Ok("modified"));
        assert_eq!(told("x-", &LABELS), Ok("not labeled"));
        assert_eq!(told("b-", &LABELS), Ok("unlabeled"));
        assert_eq!(
            told("a=2", &LABELS),
            Err("'a' already has a value (1), and --overwrite is false".into())
        );
        assert_eq!(
            told("a=2 b=1", &ANNOTATIONS),
            Err("--overwrite is false but found the following declared annotation(s): 'a' already has a value (1); 'b' already has a value (2)".into())
        );
        assert_eq!(told("kubernetes.io/change-cause=y", &ANNOTATIONS), Ok("annotated"));
        assert_eq!(
            told("a=2 a-", &LABELS),
            Err("can not both modify and remove a label in the same command".into())
        );
    }
}
