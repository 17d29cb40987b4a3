//! `kustomize FOLDER`: what a kustomization makes, without applying it.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;

use crate::out::out;
use crate::{goyaml, kustomize};

#[derive(Debug, Args)]
pub struct Kustomize {
    /// Directory that contains kustomization.yaml
    #[arg(default_value = ".", value_name = "DIR")]
    folder: PathBuf,
    /// Write to this file instead of standard output
    #[arg(short = 'o', long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Set to LoadRestrictionsNone to allow files outside the kustomization's directory
    #[arg(long, default_value = "LoadRestrictionsRootOnly", hide_default_value = true, value_parser = ["LoadRestrictionsRootOnly", "LoadRestrictionsNone"], hide_possible_values = true, value_name = "MODE")]
    load_restrictor: String,
    #[command(flatten)]
    plugins: Plugins,
}

// Functions and charts run other programs, which nothing here does.
#[derive(Debug, Args)]
struct Plugins {
    #[arg(long, hide = true)]
    enable_alpha_plugins: bool,
    #[arg(long, hide = true)]
    enable_helm: bool,
    /// This flag and the following ones only configure plugins and Helm.
    #[arg(long, hide = true)]
    as_current_user: bool,
    #[arg(short = 'e', long, hide = true)]
    env: Vec<String>,
    #[arg(long, hide = true)]
    helm_api_versions: Vec<String>,
    #[arg(long, hide = true)]
    helm_command: Option<String>,
    #[arg(long, hide = true)]
    helm_debug: bool,
    #[arg(long, hide = true)]
    helm_kube_version: Option<String>,
    #[arg(long, hide = true)]
    mount: Vec<String>,
    #[arg(long, hide = true)]
    network: bool,
    #[arg(long, hide = true)]
    network_name: Option<String>,
}

impl Kustomize {
    pub fn run(self) -> anyhow::Result<i32> {
        if self.plugins.enable_alpha_plugins || self.plugins.enable_helm {
            return Err(kustomize::unsupported("running plugins or Helm"));
        }
        let anywhere = self.load_restrictor == "LoadRestrictionsNone";
        let objects = kustomize::build(&self.folder, anywhere)?;
        let objects: Vec<String> = objects.iter().map(goyaml::text).collect();
        let text = objects.join("---\n");
        match &self.output {
            Some(path) => {
                std::fs::write(path, text).with_context(|| format!("write {}", path.display()))?
            }
            None => out!("{text}"),
        }
        Ok(0)
    }
}
