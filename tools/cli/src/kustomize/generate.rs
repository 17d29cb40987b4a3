//! ConfigMaps and Secrets from literals and files.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::kustomization::{Generator, Options, Pairs};
use super::provenance::Origin;
use super::read::{Folder, unsupported};
use super::resource::{Resource, map_at};
use super::{decode, transformers};

/// Longer values in base64 stand in lines of this length, as upstream's do: their digest is of the
/// lines, too.
const LINE_CHARS: usize = 70;

type Data = BTreeMap<String, Vec<u8>>;

pub fn all(folder: &Folder) -> anyhow::Result<Vec<Resource>> {
    let rules = &folder.kustomization;
    let mut made = Vec::new();
    for (kind, generators) in
        [("ConfigMap", &rules.config_map_generator), ("Secret", &rules.secret_generator)]
    {
        for generator in generators {
            let origin = Origin::builtin(folder.own_origin(), &format!("{kind}Generator"));
            made.push(one(folder, kind, generator, &rules.generator_options, origin)?);
        }
    }
    Ok(made)
}

/// Runs an entry of `generators`. The kustomization's `generatorOptions` do not apply to it.
pub fn from_manifest(folder: &Folder, manifest: &Resource) -> anyhow::Result<Resource> {
    let settings = transformers::builtin_settings(manifest)?;
    let kind = match manifest.id().kind.as_str() {
        "ConfigMapGenerator" => "ConfigMap",
        "SecretGenerator" => "Secret",
        other => return Err(unsupported(&format!("the generator {other}"))),
    };
    let mut generator: Generator = decode::lenient(settings)?;
    for (own, key) in [(&mut generator.name, "name"), (&mut generator.namespace, "namespace")] {
        if own.is_empty() {
            own.push_str(manifest.object["metadata"][key].as_str().unwrap_or_default());
        }
    }
    one(folder, kind, &generator, &Options::default(), Origin::manifest(manifest))
}

fn one(
    folder: &Folder,
    kind: &str,
    generator: &Generator,
    common: &Options,
    origin: Origin,
) -> anyhow::Result<Resource> {
    let object = object(folder, kind, generator);
    let object = object.with_context(|| format!("generate {kind} {:?}", generator.name))?;
    let mut resource = Resource::new(object, origin);
    let options = &generator.options;
    resource.hashed = !(options.disable_name_suffix_hash || common.disable_name_suffix_hash);
    resource.behavior = generator.behavior;
    dress(&mut resource, common, options);
    Ok(resource)
}

/// The generator's own options count before the common ones.
fn dress(resource: &mut Resource, common: &Options, own: &Options) {
    let both = |common: &Pairs, own: &Pairs| -> Pairs {
        common.iter().chain(own).map(|(key, value)| (key.clone(), value.clone())).collect()
    };
    for (key, pairs) in [
        ("labels", both(&common.labels, &own.labels)),
        ("annotations", both(&common.annotations, &own.annotations)),
    ] {
        if !pairs.is_empty() {
            resource.metadata().insert(key.to_owned(), json!(pairs));
        }
    }
    if common.immutable || own.immutable {
        resource.object["immutable"] = json!(true);
    }
}

fn object(folder: &Folder, kind: &str, generator: &Generator) -> anyhow::Result<Value> {
    if generator.name.is_empty() {
        bail!("a configmap must have a name");
    }
    let data = data(folder, generator)?;
    let mut object =
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": generator.name}});
    if !generator.namespace.is_empty() {
        object["metadata"]["namespace"] = json!(generator.namespace);
    }
    if kind == "Secret" {
        let type_ = if generator.type_.is_empty() { "Opaque" } else { &generator.type_ };
        object["type"] = json!(type_);
    }
    for (key, value) in data {
        let (field, value) = match String::from_utf8(value) {
            Ok(text) if kind == "ConfigMap" => ("data", text),
            Ok(text) => ("data", lines(&STANDARD.encode(text))),
            Err(error) => {
                let field = if kind == "ConfigMap" { "binaryData" } else { "data" };
                (field, lines(&STANDARD.encode(error.as_bytes())))
            }
        };
        map_at(&mut object, field).insert(key, value.into());
    }
    Ok(object)
}

fn lines(encoded: &str) -> String {
    if encoded.len() < LINE_CHARS {
        return encoded.to_owned();
    }
    let line = |line: &[u8]| String::from_utf8_lossy(line).into_owned() + "\n";
    encoded.as_bytes().chunks(LINE_CHARS).map(line).collect()
}

fn data(folder: &Folder, generator: &Generator) -> anyhow::Result<Data> {
    let mut pairs = Vec::new();
    let env = Some(&generator.env).filter(|env| !env.is_empty());
    for name in generator.envs.iter().chain(env) {
        pairs.extend(env_lines(&folder.decoded(name, skiff_kit::text::Format::Lines)?)?);
    }
    for literal in &generator.literals {
        let Some((key, value)) = literal.split_once('=').filter(|(key, _)| !key.is_empty()) else {
            bail!("invalid literal source {literal}, expected key=value");
        };
        pairs.push((key.to_owned(), unquoted(value).as_bytes().to_vec()));
    }
    for source in &generator.files {
        let (key, path) = match source.split_once('=') {
            None => (source.rsplit('/').next().unwrap_or(source), source.as_str()),
            Some(("", path)) => {
                bail!("missing key name for file path {path:?} in source {source:?}")
            }
            Some((key, "")) => bail!("missing file path for key name {key:?} in source {source:?}"),
            Some((_, path)) if path.contains('=') => {
                bail!("source {source:?} key name or file path contains '='")
            }
            Some(pair) => pair,
        };
        pairs.push((key.to_owned(), folder.bytes(path)?));
    }
    let mut data = Data::new();
    for (key, value) in pairs {
        let part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if key.is_empty() || !key.chars().all(part) {
            bail!("{key:?} is not a valid key name");
        }
        if data.insert(key.clone(), value).is_some() {
            bail!("{} illegally repeats the key `{key}`", generator.name);
        }
    }
    Ok(data)
}

fn unquoted(text: &str) -> &str {
    let inner = |quote| text.strip_prefix(quote).and_then(|text| text.strip_suffix(quote));
    inner('"').or_else(|| inner('\'')).unwrap_or(text)
}

fn env_lines(text: &str) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
    let lines = text.lines().map(str::trim_start);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let pair = |line: &str| {
        let (key, value) = line.split_once('=').unwrap_or((line, ""));
        (key.to_owned(), value.as_bytes().to_vec())
    };
    Ok(lines.map(pair).collect())
}
