//! The configuration file: a YAML map whose keys are the flags of `skiff server` or `skiff agent`.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use clap::error::{ContextKind, ErrorKind as ClapError};
use clap::{Arg, Args, Command};
use serde::de::value::SeqAccessDeserializer;
use serde::de::{DeserializeOwned, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_saphyr::Spanned;

use super::groups::MachineArgs;
use super::{ServerArgs, k3s};

const VARIABLE: &str = "SKIFF_CONFIG_FILE";

/// The file that `--config` names, otherwise the file in `SKIFF_CONFIG_FILE` if it exists.
pub fn locate(flag: Option<PathBuf>) -> Option<PathBuf> {
    let is_missing = |path: &Path| {
        path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    flag.or_else(|| std::env::var_os(VARIABLE).map(PathBuf::from).filter(|path| !is_missing(path)))
}

/// The file that the Debian package's service reads, if that package is installed and `SKIFF_CONFIG_FILE` is not set.
pub fn of_package() -> Option<PathBuf> {
    let path = PathBuf::from("/etc/skiff/config.yaml");
    let is_installed = Path::new("/lib/systemd/system/skiff.service").exists();
    (is_installed && path.exists() && std::env::var_os(VARIABLE).is_none()).then_some(path)
}

/// `machine` selects the flags that name the node.
pub fn read<T: Args>(path: &Path, machine: fn(&mut T) -> &mut MachineArgs) -> anyhow::Result<T> {
    let context = || format!("read the configuration file {}", path.display());
    let text =
        skiff_kit::text::read(path, skiff_kit::text::Format::Commented).with_context(context)?;
    let mut flags = parse(&text).with_context(context)?;
    let name = entries::<Value>(&text)?.remove("node-name");
    machine(&mut flags).numeric_name = name.filter(Value::is_number).map(|name| name.to_string());
    Ok(flags)
}

pub(super) fn entries<T: DeserializeOwned>(text: &str) -> anyhow::Result<BTreeMap<String, T>> {
    let options = serde_saphyr::options! { emit_comments: false };
    let mut documents: Vec<Option<_>> = serde_saphyr::from_multiple_with_options(text, options)
        .map_err(|error| {
            anyhow!("invalid YAML: {}", skiff_kinds::tree::yaml_error(&error, text))
        })?;
    ensure!(documents.len() <= 1, "found a second YAML document where one was expected");
    Ok(documents.pop().flatten().unwrap_or_default())
}

/// The items of a list with their positions. Any other value has none.
struct Items(Vec<Spanned<Value>>);

impl<'de> Deserialize<'de> for Items {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self(Vec::new()))
    }
}

macro_rules! no_items {
    ($($method:ident($($type:ty)?))*) => {
        $(fn $method<E>(self $(, _: $type)?) -> Result<Self, E> { Ok(self) })*
    };
}

impl<'de> Visitor<'de> for Items {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a value")
    }

    no_items! { visit_unit() visit_none() visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) visit_str(&str) }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self, A::Error> {
        IgnoredAny.visit_map(map).map(|_| self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items)).map(Self)
    }
}

/// Reports all faults at once, each with its position. No error quotes a value of a text key.
pub(super) fn parse<T: Args>(text: &str) -> anyhow::Result<T> {
    let mut lists = entries::<Items>(text)?;
    let mut entries: Vec<_> = entries::<Spanned<Value>>(text)?.into_iter().collect();
    entries.sort_by_key(|(_, value)| value.referenced.line());
    // In k3s, this switch turns the other S3 keys off.
    let is_off = |value: &Value| {
        value == false || value.as_str().is_some_and(|text| text.eq_ignore_ascii_case("false"))
    };
    if entries.iter().any(|(key, value)| key == "etcd-s3" && is_off(&value.value)) {
        entries.retain(|(key, _)| !key.starts_with("etcd-s3"));
    }
    let mut reader = Reader { command: command::<T>(), server: command::<ServerArgs>() };
    let (mut flags, mut faults) = (Vec::new(), Vec::new());
    for (key, value) in entries {
        let at = format!("line {}, column {}", value.referenced.line(), value.referenced.column());
        let items = lists.remove(&key).map(|items| items.0).unwrap_or_default();
        // k3s appends to a list with `key+`.
        let key = key.trim_end_matches('+');
        for value in reader.values(key, value, items, text, &at) {
            match value.and_then(|value| reader.flag(key, &value)) {
                Ok(flag) => flags.extend(flag),
                Err(fault) => faults.push(format!("\n  {at}: {fault}")),
            }
        }
    }
    faults.dedup();
    ensure!(faults.is_empty(), "invalid settings:{}", faults.concat());
    let matches = reader.command.try_get_matches_from(flags).map_err(|error| explain(&error))?;
    T::from_arg_matches(&matches).map_err(|error| explain(&error))
}

/// Turns keys into flags.
struct Reader {
    command: Command,
    server: Command,
}

impl Reader {
    /// The values of one key as text. `source` is the file.
    fn values(
        &self,
        key: &str,
        value: Spanned<Value>,
        items: Vec<Spanned<Value>>,
        source: &str,
        at: &str,
    ) -> Vec<anyhow::Result<String>> {
        let flag = find_flag(&self.command, key);
        let is_list = flag.is_none_or(|flag| flag.get_value_delimiter().is_some());
        // YAML would turn the secret 0012e3 into 12000, and the name 1.10 into 1.1.
        let as_written = |value: Spanned<Value>| {
            let span = value.defined.span();
            let written = source.chars().skip(span.offset() as usize).take(span.len() as usize);
            let is_text = value.value.is_number() && flag.is_some_and(is_text);
            if is_text { written.collect::<String>().into() } else { value.value }
        };
        let items = match value.value {
            Value::Bool(on) if flag.is_some_and(is_boolean) => vec![on.to_string().into()],
            // Released versions ignore these, whatever the key. It may be a piece of a secret.
            Value::Null | Value::Bool(false) => {
                let is_unknown = find_flag(&self.server, key).is_none()
                    && k3s::translate(key, "true").0 == key
                    && k3s::advice(key, "", &self.server).is_none();
                if is_unknown || value.value.is_boolean() && flag.is_some() {
                    tracing::warn!(
                        "ignoring the configuration at {at}: the key is unknown, or needs a value in quotes"
                    );
                }
                Vec::new()
            }
            Value::Bool(true) if flag.is_some() => {
                return vec![Err(anyhow!(
                    "a value is required for {key}: put true, yes or on in quotes"
                ))];
            }
            Value::Bool(true) => vec!["true".into()],
            Value::Array(_) => items.into_iter().map(as_written).collect(),
            _ => vec![as_written(value)],
        };
        let texts = items.into_iter().flat_map(|item| match item {
            // The flags in k3s's `*-arg` keys contain commas.
            Value::String(text) if is_list && text.contains(',') && !key.ends_with("-arg") => {
                let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
                parts.map(|part| Ok(part.to_owned())).collect()
            }
            Value::String(text) => vec![Ok(text)],
            Value::Number(number) => vec![Ok(number.to_string())],
            _ => vec![Err(anyhow!("{} must be a string or a number", leading_name(key)))],
        });
        texts.collect()
    }

    /// `None` for a switch that is off.
    fn flag(&mut self, key: &str, value: &str) -> anyhow::Result<Option<String>> {
        ensure!(key != "config", "the key config is not allowed in a configuration file");
        let (key, value) = k3s::translate(key, value);
        if let Some(advice) = k3s::advice(key, value, &self.server) {
            bail!(advice);
        }
        let flag = match find_flag(&self.command, key) {
            Some(flag) if takes_value(flag) => format!("--{key}={value}"),
            Some(_) if value.eq_ignore_ascii_case("true") => format!("--{key}"),
            Some(_) if value.eq_ignore_ascii_case("false") => return Ok(None),
            Some(_) => bail!("{key} must be true or false"),
            None if find_flag(&self.server, key).is_some() => {
                bail!("the key {key} applies only to servers: remove it from this agent's file")
            }
            None => {
                let name = leading_name(key);
                let error = self.command.try_get_matches_from_mut([format!("--{name}")]).err();
                let similar = error.as_ref().and_then(|error| error.get(ContextKind::SuggestedArg));
                match similar.map(|flag| flag.to_string().replacen("--", "", 1)) {
                    _ if name != key => {
                        bail!("unknown key {name}...: write a setting as `key: value`")
                    }
                    Some(similar) => bail!("unknown key {name}: did you mean {similar}?"),
                    None => bail!("unknown key {name}: the keys are the flags that --help lists"),
                }
            }
        };
        match self.command.try_get_matches_from_mut([&flag]) {
            Err(error) if error.kind() != ClapError::MissingRequiredArgument => {
                Err(explain(&error))
            }
            _ => Ok(Some(flag)),
        }
    }
}

pub(super) fn command<T: Args>() -> Command {
    let mut command =
        T::augment_args(Command::new("skiff").no_binary_name(true).disable_help_flag(true));
    command.build();
    command
}

pub(super) fn find_flag<'a>(command: &'a Command, key: &str) -> Option<&'a Arg> {
    let is_alias = |flag: &Arg| flag.get_all_aliases().is_some_and(|all| all.contains(&key));
    command.get_arguments().find(|flag| flag.get_long() == Some(key) || is_alias(flag))
}

/// The part of a key that is safe to show. In `{token:abc}`, YAML reads the secret as part of the key.
pub(super) fn leading_name(key: &str) -> &str {
    key.split(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_')
        .next()
        .unwrap_or_default()
}

fn takes_value(flag: &Arg) -> bool {
    flag.get_action().takes_values()
}

fn is_boolean(flag: &Arg) -> bool {
    flag.get_value_parser().type_id() == TypeId::of::<bool>()
}

fn is_text(flag: &Arg) -> bool {
    let kind = flag.get_value_parser().type_id();
    kind == TypeId::of::<String>() || kind == TypeId::of::<PathBuf>()
}

/// Rewrites an error about flags as an error about keys.
fn explain(error: &clap::Error) -> anyhow::Error {
    let text = error.to_string();
    let first = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
    anyhow!("{}", first.replace("--", ""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{AgentArgs, Over};

    #[test]
    fn a_file_without_keys_sets_nothing() {
        for text in ["", "# node-name: a\n", "---\n# node-name: a\n", "{}\n"] {
            let flags: ServerArgs = parse(text).expect(text);
            assert_eq!(flags.machine.node_name, None);
        }
    }

    #[test]
    fn an_agent_rejects_the_keys_of_servers() {
        for (text, expected) in [
            ("cluster-cidr: 10.1.0.0/16", "the key cluster-cidr applies only to servers"),
            ("disable-agent: true", "the key disable-agent applies only to servers"),
            ("node-nam: a", "unknown key node-nam: did you mean node-name?"),
            ("config: other.yaml", "the key config is not allowed"),
        ] {
            let error = parse::<AgentArgs>(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    /// `skiff cleanup` and `skiff check` read an agent's file as a server's.
    #[test]
    fn a_server_has_every_flag_of_an_agent() {
        let server = command::<ServerArgs>();
        for flag in command::<AgentArgs>().get_arguments() {
            let name = flag.get_long();
            assert!(server.get_arguments().any(|known| known.get_long() == name), "{name:?}");
        }
    }

    #[test]
    fn a_flag_also_replaces_its_alternative_in_the_file() {
        let flags: AgentArgs = parse("{token: a, node-ip-cidr: 192.0.2.0/24}").expect("valid");
        let file = parse("{token-file: /b, node-ip: 192.0.2.1, node-name: c}").expect("valid");
        let AgentArgs { join, machine, .. } = flags.over(file);
        assert_eq!(join.token().expect("no file is read").as_deref(), Some("a"));
        assert_eq!((machine.node_ip.len(), machine.node_ip_cidr.len()), (0, 1));
        assert_eq!(machine.node_name.as_deref(), Some("c"));
    }
}
