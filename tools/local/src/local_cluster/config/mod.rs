//! The file of `--config`.

mod kind;

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::Context;
use clap::{Args, FromArgMatches};
use serde_json::Value;
use skiff_kinds::tree::{self, Duplicates};
use skiff_kit::text;

use super::args::Shape;

const MAX_FILE_BYTES: u64 = 1 << 20;

#[derive(Debug, Default)]
pub struct Config {
    pub name: Option<String>,
    pub shape: Shape,
    /// 0 for any.
    pub api_port: u16,
    /// The settings that have no effect, each with the reason.
    pub ignored: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{0}")]
    Syntax(String),
    #[error("unknown key {0:?}: the keys are `name` and {1}")]
    UnknownKey(String, String),
    #[error("{field}: {problem}")]
    Invalid { field: String, problem: String },
}

fn invalid(field: impl Into<String>, problem: impl ToString) -> ConfigError {
    ConfigError::Invalid { field: field.into(), problem: problem.to_string() }
}

/// The flags win over the file.
pub fn load(file: Option<&Path>, flags: Shape) -> anyhow::Result<Config> {
    let Some(path) = file else { return Ok(Config { shape: flags, ..Config::default() }) };
    let read = || -> anyhow::Result<Config> {
        let input: Box<dyn Read> =
            if path == "-" { Box::new(std::io::stdin()) } else { Box::new(File::open(path)?) };
        let mut bytes = Vec::new();
        let length = input.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        anyhow::ensure!(length as u64 <= MAX_FILE_BYTES, "it is larger than 1 MiB");
        let mut config = parse(&text::decode(&bytes, text::Format::Commented)?)?;
        for mount in config.shape.options.nodes.iter_mut().flat_map(|node| &mut node.mounts) {
            let found = mount.host.canonicalize();
            mount.host = found.with_context(|| format!("extraMounts: {}", mount.host.display()))?;
        }
        Ok(config)
    };
    let mut config = read().with_context(|| format!("read {}", path.display()))?;
    let Shape { servers, agents, options } = config.shape;
    config.shape = Shape {
        servers: flags.servers.or(servers),
        agents: flags.agents.or(agents),
        options: flags.options.over(options),
    };
    Ok(config)
}

fn parse(text: &str) -> Result<Config, ConfigError> {
    let mut keys = match tree::from_yaml(text, Duplicates::Refused).map_err(ConfigError::Syntax)? {
        Value::Object(keys) => keys,
        _ => return Err(ConfigError::Syntax("expected keys and values".into())),
    };
    let name = match keys.remove("name") {
        None | Some(Value::Null) => None,
        Some(name) => Some(scalar("name", &name)?),
    };
    if keys.contains_key("apiVersion") || keys.contains_key("kind") {
        return Ok(Config { name, ..kind::translate(keys)? });
    }
    let command = Shape::augment_args(clap::Command::new("create").no_binary_name(true));
    let flags = Vec::from_iter(command.get_arguments().filter_map(clap::Arg::get_long));
    let mut words = Vec::new();
    for (key, value) in &keys {
        if !flags.contains(&key.as_str()) {
            return Err(ConfigError::UnknownKey(key.clone(), flags.join(", ")));
        }
        for value in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
            match value {
                Value::Null | Value::Bool(false) => {}
                Value::Bool(true) => words.push(format!("--{key}")),
                value => words.push(format!("--{key}={}", scalar(key, value)?)),
            }
        }
    }
    let shape =
        command.clone().try_get_matches_from(words).and_then(|m| Shape::from_arg_matches(&m));
    let shape = shape.map_err(|error| {
        let message = error.to_string();
        ConfigError::Syntax(message.lines().next().unwrap_or_default().replacen("error: ", "", 1))
    })?;
    Ok(Config { name, shape, ..Config::default() })
}

fn scalar(field: &str, value: &Value) -> Result<String, ConfigError> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) if !number.is_f64() => Ok(number.to_string()),
        // `no` and `1.10` have lost their text.
        _ => Err(invalid(field, "expected a string: put it in quotes")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_are_the_flags() {
        let text = "{name: dev, agents: 2, port: ['8080:80', '0:53/udp'], host-port: 5432, \
            registry: true, dual-stack: false, server-arg: [--disable=ingress]}";
        let Config { name, shape: Shape { servers, agents, options }, .. } =
            parse(text).expect("valid");
        assert_eq!((name.as_deref(), servers, agents), (Some("dev"), None, Some(2)));
        assert_eq!((options.ports.len(), options.host_ports[0].port), (2, 5432));
        assert_eq!((options.registry, options.dual_stack), (Some(0), false));
        assert_eq!(options.server_args, ["--disable=ingress"]);
    }

    #[test]
    fn mistakes_are_named() {
        for (text, expected) in [
            ("ports: ['8080:80']", "unknown key \"ports\""),
            ("servers: 2", "must be 1, 3 or 5"),
            ("port: [{a: b}]", "port: expected a string"),
            ("name: no", "name: expected a string"),
            ("agents: 1\nagents: 2", "agents"),
            ("[agents]", "expected keys"),
            ("{apiVersion: k3d.io/v1alpha5, kind: Simple}", "apiVersion"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
