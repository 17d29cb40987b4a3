//! The configuration file: a YAML map whose keys are the flags of `skiff server` or `skiff agent`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use clap::error::ContextKind;
use clap::{Args, Command};
use serde_json::Value;

use super::ServerArgs;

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

pub fn read<T: Args>(path: &Path) -> anyhow::Result<T> {
    let text = skiff_kit::text::read(path, skiff_kit::text::Format::Commented);
    let flags = text.map_err(Into::into).and_then(|text| parse(&text));
    flags.with_context(|| format!("read the configuration file {}", path.display()))
}

fn parse<T: Args>(text: &str) -> anyhow::Result<T> {
    let options = serde_saphyr::options! { emit_comments: false };
    let documents: Vec<Option<BTreeMap<String, Value>>> =
        serde_saphyr::from_multiple_with_options(text, options).context("invalid YAML")?;
    ensure!(documents.len() <= 1, "found a second YAML document where one was expected");
    let mut flags = Vec::new();
    for (key, value) in documents.into_iter().flatten().flatten() {
        let values = match value {
            Value::Null | Value::Bool(false) => continue,
            Value::Bool(true) => {
                flags.push(format!("--{key}"));
                continue;
            }
            Value::Array(values) => values,
            value => vec![value],
        };
        ensure!(key != "config", "the key config is not allowed in a configuration file");
        for value in values {
            flags.push(format!("--{key}={}", scalar(&key, value)?));
        }
    }
    let matches = command::<T>().try_get_matches_from(flags).map_err(|error| explain(&error))?;
    T::from_arg_matches(&matches).map_err(|error| explain(&error))
}

fn command<T: Args>() -> Command {
    T::augment_args(Command::new("skiff").no_binary_name(true).disable_help_flag(true))
}

/// Rewrites an error about flags as an error about keys.
fn explain(error: &clap::Error) -> anyhow::Error {
    let flag = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    let key = flag.trim_start_matches("--");
    if error.kind() == clap::error::ErrorKind::UnknownArgument
        && command::<ServerArgs>().get_arguments().any(|known| known.get_long() == Some(key))
    {
        return anyhow!("the key {key} applies only to servers: remove it from this agent's file");
    }
    if error.kind() == clap::error::ErrorKind::UnknownArgument {
        return match error.get(ContextKind::SuggestedArg).map(ToString::to_string) {
            Some(flag) => {
                anyhow!("unknown key {key}: did you mean {}?", flag.trim_start_matches("--"))
            }
            None => anyhow!("unknown key {key}: the keys are the flags that --help lists"),
        };
    }
    let text = error.to_string();
    let first = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
    anyhow!("{}", first.replace("--", ""))
}

fn scalar(key: &str, value: Value) -> anyhow::Result<String> {
    match value {
        Value::String(text) => Ok(text),
        Value::Number(number) => Ok(number.to_string()),
        other => bail!("{key}: {other} is not a string or a number"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::AgentArgs;
    use crate::config::groups::Over;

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
