//! The folders and files of a kustomization. Files lie in its folder or below; bases may lie
//! anywhere.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde_json::Value;

use super::kustomization::Kustomization;
use super::{decode, provenance};
use crate::manifest;

const NAMES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
/// One file.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// Fields of a kustomization that run other programs or need OpenAPI schemas.
const UNSUPPORTED: [&str; 6] =
    ["helmCharts", "helmGlobals", "helmChartInflationGenerator", "validators", "crds", "openapi"];

#[derive(Debug)]
pub struct Folder {
    pub path: PathBuf,
    pub kustomization: Kustomization,
    /// Its files may lie elsewhere.
    pub anywhere: bool,
    /// The name of the kustomization file.
    file_name: &'static str,
    /// The path from the directory that is built, as the kustomizations spell it.
    relative: String,
}

impl Folder {
    pub fn open(path: &Path, anywhere: bool) -> anyhow::Result<Self> {
        let told = path.display().to_string();
        if told.contains("://") || told.contains("github.com/") {
            bail!(
                "{told}: remote bases are not supported: clone the repository and use the local directory"
            );
        }
        let path = path.canonicalize().with_context(|| format!("accumulate {told}"))?;
        let there: Vec<_> = NAMES.iter().filter(|name| path.join(name).is_file()).collect();
        let [name] = there.as_slice() else {
            match there.is_empty() {
                true => bail!(
                    "unable to find one of 'kustomization.yaml', 'kustomization.yml' or 'Kustomization' in directory '{told}'"
                ),
                false => bail!("Found multiple kustomization files: {told}"),
            }
        };
        let (kustomization, relative) = Default::default();
        let mut folder = Self { path, kustomization, anywhere, file_name: name, relative };
        let parsed = folder.yaml(name).and_then(kustomization_from);
        folder.kustomization =
            parsed.with_context(|| format!("invalid Kustomization in {told}"))?;
        Ok(folder)
    }

    /// Opens a base or a component.
    pub fn child(&self, name: &str, is_component: bool) -> anyhow::Result<Self> {
        let path = if name.contains("://") { PathBuf::from(name) } else { self.path.join(name) };
        let child = Self::open(&path, self.anywhere)?;
        let expected = if is_component { "Component" } else { "Kustomization" };
        let kind = &child.kustomization.kind;
        if kind != expected {
            bail!("expected kind '{expected}' for path '{}' but got '{kind}'", path.display());
        }
        Ok(Self { relative: self.origin_of(name), ..child })
    }

    /// The path of a file from the directory that is built.
    pub fn origin_of(&self, name: &str) -> String {
        provenance::join(&self.relative, name)
    }

    /// The same for the kustomization file.
    pub fn own_origin(&self) -> String {
        self.origin_of(self.file_name)
    }

    pub fn yaml(&self, name: &str) -> anyhow::Result<Value> {
        manifest::from_yaml(&self.text(name)?).map_err(anyhow::Error::msg)
    }

    pub fn bytes(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        let path = self.path.join(name);
        let told = || format!("read {}", path.display());
        let real = path.canonicalize().with_context(told)?;
        if !self.anywhere && !real.starts_with(&self.path) {
            bail!(
                "security; file '{}' is not in or below '{}'",
                real.display(),
                self.path.display()
            );
        }
        let size = std::fs::metadata(&real).with_context(told)?.len();
        anyhow::ensure!(size <= MAX_FILE_BYTES, "{} is too large", path.display());
        std::fs::read(&real).with_context(told)
    }

    pub fn text(&self, name: &str) -> anyhow::Result<String> {
        self.decoded(name, skiff_kit::text::Format::Commented)
    }

    pub fn decoded(&self, name: &str, format: skiff_kit::text::Format) -> anyhow::Result<String> {
        let bytes = self.bytes(name)?;
        Ok(skiff_kit::text::decode(&bytes, format)
            .with_context(|| format!("read {name}"))?
            .into_owned())
    }

    pub fn objects(&self, name: &str) -> anyhow::Result<Vec<Value>> {
        objects(name, &self.text(name)?)
    }
}

/// True if a list entry holds YAML rather than a path.
pub fn is_inline(entry: &str) -> bool {
    entry.contains('\n') || entry.starts_with('{')
}

pub fn unsupported(what: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "{what} is not supported: build this directory with `kubectl kustomize` and pass the output to `{}`",
        skiff_command::client("", "apply -f -")
    )
}

fn kustomization_from(mut tree: Value) -> anyhow::Result<Kustomization> {
    let is_set = |value: &Value| !value.is_null() && *value != "";
    let is_type =
        |key: &str| ["apiVersion", "kind"].iter().any(|one| one.eq_ignore_ascii_case(key));
    let mut fields = tree.as_object().into_iter().flatten();
    let has_content = fields.any(|(key, value)| !is_type(key) && is_set(value));
    for field in UNSUPPORTED {
        let value = tree.as_object_mut().and_then(|fields| fields.remove(field));
        if value.is_some_and(|value| is_set(&value) && value != Value::Array(Vec::new())) {
            return Err(unsupported(&format!("the field `{field}`")));
        }
    }
    let mut kustomization: Kustomization = decode::strict(tree)?;
    anyhow::ensure!(has_content, "kustomization.yaml is empty");
    let Kustomization { kind, api_version, .. } = &mut kustomization;
    if kind.is_empty() {
        kind.push_str("Kustomization");
    }
    let expected = match kind.as_str() {
        "Kustomization" => "kustomize.config.k8s.io/v1beta1",
        "Component" => "kustomize.config.k8s.io/v1alpha1",
        _ => bail!("kind should be Kustomization or Component"),
    };
    if !api_version.is_empty() && api_version != expected {
        bail!("apiVersion for {kind} should be {expected}");
    }
    Ok(kustomization)
}

pub fn objects(source: &str, text: &str) -> anyhow::Result<Vec<Value>> {
    let documents = manifest::parse_resources(source, text);
    documents.into_iter().map(|document| Ok(document?.object)).collect()
}
