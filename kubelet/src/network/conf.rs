//! The network configuration of a node: the lexicographically first valid file, as container runtimes
//! choose it, a list of plugins or a single one.

use std::path::{Path, PathBuf};

use serde_json::Value;
use skiff_kit::cidr::Cidr;

/// What this side of CNI speaks.
const VERSIONS: [&str; 7] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Conf {
    pub name: String,
    pub version: String,
    pub plugins: Vec<Plugin>,
    /// The text it was read from: removals use the configuration that the addition used.
    pub text: String,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Plugin {
    /// The name of its program.
    pub kind: String,
    pub conf: Value,
    /// It gets the pod's bandwidth limits.
    pub shapes: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ConfError {
    #[error("{0}")]
    Unreadable(#[from] std::io::Error),
    #[error("not JSON: {0}")]
    NotJson(#[from] serde_json::Error),
    #[error("field name is missing")]
    NoName,
    #[error("cniVersion {0} is not one of {versions}", versions = VERSIONS.join(", "))]
    Version(String),
    #[error("field plugins is not a list")]
    NoList,
    #[error("field plugins is empty")]
    NoPlugins,
    #[error("plugins[{at}].type {kind:?} is not a valid plugin name")]
    Type { at: usize, kind: String },
    #[error("no network config found in {0}")]
    NoFile(String),
    #[error("no valid networks found in {dir}: {faults}")]
    NoneValid { dir: String, faults: String },
}

impl Conf {
    pub fn parse(text: &str) -> Result<Conf, ConfError> {
        let value: Value = serde_json::from_str(text)?;
        let word = |key: &str| value.get(key).and_then(Value::as_str).map(str::to_owned);
        let name = word("name").filter(|name| !name.is_empty()).ok_or(ConfError::NoName)?;
        let version = word("cniVersion").unwrap_or_else(|| "0.2.0".to_owned());
        if !VERSIONS.contains(&version.as_str()) {
            return Err(ConfError::Version(version));
        }
        let list = match value.get("plugins") {
            Some(Value::Array(list)) => list.clone(),
            Some(_) => return Err(ConfError::NoList),
            None => vec![value.clone()],
        };
        if list.is_empty() {
            return Err(ConfError::NoPlugins);
        }
        let plugins = list.into_iter().enumerate().map(|(at, conf)| plugin(at, conf));
        Ok(Conf {
            name,
            version,
            plugins: plugins.collect::<Result<_, _>>()?,
            text: text.to_owned(),
        })
    }

    /// If the chain has the plugin `kind`, only that one applies a pod's bandwidth limits. A second plugin would fail,
    /// and upstream's takes the qdisc that NetworkPolicies need. Fixed limits of upstream's plugin take precedence.
    pub fn shape_only_in(&mut self, kind: &str) {
        if !self.has(kind) {
            return;
        }
        let is_fixed = |plugin: &Plugin| {
            plugin.kind == "bandwidth"
                && ["ingressRate", "egressRate"].iter().any(|key| !plugin.conf[key].is_null())
        };
        let shapes =
            self.plugins.iter().any(|plugin| plugin.shapes) && !self.plugins.iter().any(is_fixed);
        self.plugins.iter_mut().for_each(|plugin| plugin.shapes = shapes && plugin.kind == kind);
    }

    pub fn has(&self, kind: &str) -> bool {
        self.plugins.iter().any(|plugin| plugin.kind == kind)
    }

    /// The subnets of the plugin `kind`, if it is the whole chain: another plugin may add any address.
    /// Empty, too, if one of them cannot be read.
    pub fn ranges(&self, kind: &str) -> Vec<Cidr> {
        let ipam = match &self.plugins[..] {
            [only] if only.kind == kind => &only.conf["ipam"],
            _ => return Vec::new(),
        };
        let sets = ipam["ranges"].as_array().into_iter().flatten();
        let ranges = sets.filter_map(Value::as_array).flatten().chain([ipam]);
        let subnets = ranges.filter_map(|range| range["subnet"].as_str());
        subnets.map(str::parse).collect::<Result<_, _>>().unwrap_or_default()
    }
}

fn plugin(at: usize, conf: Value) -> Result<Plugin, ConfError> {
    let kind = conf.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
    if kind.is_empty() || kind.contains('/') {
        return Err(ConfError::Type { at, kind });
    }
    Ok(Plugin { kind, shapes: conf["capabilities"]["bandwidth"] == true, conf })
}

/// Read at every use, so that a new file needs no restart.
pub(super) fn load(dir: &Path) -> Result<Conf, ConfError> {
    let mut faults = Vec::new();
    for path in files(dir) {
        match read(&path) {
            Ok(conf) => return Ok(conf),
            Err(why) => faults.push(format!("{}: {why}", path.display())),
        }
    }
    let dir = dir.display().to_string();
    match faults.is_empty() {
        true => Err(ConfError::NoFile(dir)),
        false => Err(ConfError::NoneValid { dir, faults: faults.join("; ") }),
    }
}

/// The first valid configuration that has the plugin `kind`.
pub(super) fn load_with(dir: &Path, kind: &str) -> Option<Conf> {
    all(dir).find(|conf| conf.has(kind))
}

/// The valid configurations, in order.
pub(super) fn all(dir: &Path) -> impl Iterator<Item = Conf> {
    files(dir).into_iter().filter_map(|path| read(&path).ok())
}

fn read(path: &Path) -> Result<Conf, ConfError> {
    Conf::parse(&skiff_kit::text::read(path, skiff_kit::text::Format::Lines)?)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let suffixes = ["conflist", "conf", "json"];
    let wanted = |path: &PathBuf| {
        path.extension().is_some_and(|suffix| suffixes.iter().any(|one| suffix == *one))
    };
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(wanted).collect();
    files.sort();
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expect: &str) {
        let got = match Conf::parse(text) {
            Ok(conf) => {
                let kinds: Vec<_> =
                    conf.plugins.iter().map(|plugin| plugin.kind.as_str()).collect();
                format!("{} {} {}", conf.name, conf.version, kinds.join(","))
            }
            Err(why) => why.to_string(),
        };
        assert_eq!(got, expect);
    }

    #[test]
    fn lists_and_single_plugins() {
        check(
            r#"{"cniVersion":"1.0.0","name":"n","plugins":[{"type":"bridge"},{"type":"portmap"}]}"#,
            "n 1.0.0 bridge,portmap",
        );
        check(r#"{"cniVersion":"0.4.0","name":"n","type":"bridge"}"#, "n 0.4.0 bridge");
        check(r#"{"name":"n","plugins":[]}"#, "field plugins is empty");
        check(r#"{"plugins":[{"type":"bridge"}]}"#, "field name is missing");
        check(
            r#"{"name":"n","type":"../sh"}"#,
            "plugins[0].type \"../sh\" is not a valid plugin name",
        );
        check(
            r#"{"cniVersion":"9.0.0","name":"n","type":"x"}"#,
            "cniVersion 9.0.0 is not one of 0.1.0, 0.2.0, 0.3.0, 0.3.1, 0.4.0, 1.0.0, 1.1.0",
        );
    }

    #[test]
    fn ranges_are_known_of_our_own_plugin_alone() {
        let own = r#"{"type":"own","ipam":{"ranges":[[{"subnet":"10.42.1.0/24"}],[{"subnet":"fd42::/64"}]]}}"#;
        let ranges = |plugins: &str| {
            let conf = Conf::parse(&format!(r#"{{"name":"n","plugins":[{plugins}]}}"#));
            let ranges = conf.expect("a configuration").ranges("own");
            ranges.iter().map(Cidr::to_string).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(ranges(own), "10.42.1.0/24 fd42::/64");
        assert_eq!(ranges(&own.replace("own", "bridge")), "");
        assert_eq!(ranges(&format!(r#"{own},{{"type":"other"}}"#)), "");
    }

    #[test]
    fn a_chain_with_the_own_plugin_shapes_once() {
        let shapers = |plugins: &[&str]| {
            let text = format!(r#"{{"name":"n","plugins":[{}]}}"#, plugins.join(","));
            let mut conf = Conf::parse(&text).expect("a configuration");
            conf.shape_only_in("own");
            let shapers = conf.plugins.into_iter().filter(|plugin| plugin.shapes);
            shapers.map(|plugin| plugin.kind).collect::<Vec<_>>().join(",")
        };
        let own = r#"{"type":"own","capabilities":{"bandwidth":true}}"#;
        let upstream = r#"{"type":"bandwidth","capabilities":{"bandwidth":true}}"#;
        assert_eq!(shapers(&[own, upstream]), "own");
        assert_eq!(shapers(&[r#"{"type":"own"}"#, upstream]), "own");
        assert_eq!(shapers(&[r#"{"type":"own"}"#]), "");
        assert_eq!(shapers(&[r#"{"type":"bridge"}"#, upstream]), "bandwidth");
        assert_eq!(shapers(&[own, r#"{"type":"bandwidth","ingressRate":8000}"#]), "");
    }

    #[test]
    fn the_first_valid_file_is_taken() {
        let dir = tempfile::tempdir().expect("a folder");
        let write =
            |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("a file");
        let refused = || load(dir.path()).expect_err("refused").to_string();
        assert!(refused().starts_with("no network config found"));
        write("00-readme.txt", "no");
        write("05-broken.conflist", "{");
        assert!(refused().contains("05-broken.conflist: not JSON"));
        write("20-b.conf", r#"{"name":"b","type":"x"}"#);
        write("10-a.conflist", r#"{"name":"a","plugins":[{"type":"x"}]}"#);
        assert_eq!(load(dir.path()).expect("a configuration").name, "a");
    }
}
