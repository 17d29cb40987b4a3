//! The admission configuration file. PodSecurity is the only plugin that it can configure.

use std::collections::BTreeMap;
use std::path::{Path as FilePath, PathBuf};

use serde::Deserialize;
use serde_json::Value;
use skiff_kinds::path::Path;
use skiff_kinds::validation::Errors;
use skiff_proto::names::{dns_label, subdomain};

use super::policy::Policy;
use crate::config_file::{self, ConfigError};

const FILE_VERSIONS: &[&str] = &["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];
const VERSIONS: &[&str] = &[
    "pod-security.admission.config.k8s.io/v1",
    "pod-security.admission.config.k8s.io/v1beta1",
    "pod-security.admission.config.k8s.io/v1alpha1",
];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    plugins: Vec<Section>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Section {
    name: String,
    path: PathBuf,
    configuration: Option<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Configuration {
    defaults: BTreeMap<String, String>,
    exemptions: Exemptions,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Exemptions {
    pub usernames: Vec<String>,
    pub namespaces: Vec<String>,
    pub runtime_classes: Vec<String>,
}

#[derive(Debug, Default)]
pub struct PodSecurityConfig {
    /// What applies where a namespace has no label.
    pub(super) defaults: Policy,
    pub(super) exemptions: Exemptions,
}

impl PodSecurityConfig {
    /// Reads an AdmissionConfiguration.
    pub fn load(file: &FilePath) -> Result<Self, ConfigError> {
        let text = config_file::read(file)?;
        let File { plugins } = config_file::decode(&text, FILE_VERSIONS, "AdmissionConfiguration")?;
        let invalid = |why: &str| Err(ConfigError::Invalid(vec![why.to_owned()]));
        let others: Vec<_> =
            plugins.iter().map(|p| &p.name).filter(|n| *n != "PodSecurity").collect();
        if !others.is_empty() {
            return invalid(&format!(
                "only PodSecurity can be configured: remove the plugins {others:?}"
            ));
        }
        let text = match &plugins[..] {
            [] => return Ok(Self::default()),
            [only] => match (&only.configuration, only.path.as_os_str().is_empty()) {
                (None, true) => return Ok(Self::default()),
                (None, false) => config_file::read(&file.with_file_name("").join(&only.path))?,
                (Some(inline), true) => inline.to_string(),
                (Some(_), false) => return invalid("PodSecurity has both path and configuration"),
            },
            _ => return invalid("PodSecurity is configured more than once"),
        };
        let Configuration { defaults, exemptions } =
            config_file::decode(&text, VERSIONS, "PodSecurityConfiguration")?;
        let mut errors = Errors::default();
        let defaults = Policy::from_defaults(&defaults, &mut errors);
        let path = Path::ROOT.field("exemptions");
        for name in &exemptions.namespaces {
            errors.faults(&path.field("namespaces"), name, dns_label(name));
        }
        for name in &exemptions.runtime_classes {
            errors.faults(&path.field("runtimeClasses"), name, subdomain(name));
        }
        if exemptions.usernames.iter().any(String::is_empty) {
            errors.invalid(&path.field("usernames"), "", "username must not be empty");
        }
        config_file::check(errors).map(|()| Self { defaults, exemptions })
    }
}

impl Exemptions {
    pub fn covers_runtime_class(&self, pod: &Value) -> bool {
        self.runtime_classes.iter().any(|name| pod["spec"]["runtimeClassName"] == **name)
    }
}
