//! `-f`, `-R` and `-k`: objects that manifests name or hold.

use clap::Args;
use skiff_proto::Selector;

use super::apply::labels;
use crate::kustomize;
use crate::manifest::{self, Document, Parsed};

#[derive(Debug, Clone, Default, Args)]
pub struct Files {
    /// Manifest file, directory or URL, or `-` for standard input. Repeatable
    #[arg(short = 'f', long = "filename", value_delimiter = ',', value_name = "PATH")]
    pub filename: Vec<String>,
    /// Also read the subdirectories of the directories given with -f
    #[arg(short = 'R', long)]
    pub recursive: bool,
    /// Build the kustomization in this directory and use its objects
    #[arg(short = 'k', long, value_name = "DIR", conflicts_with = "filename")]
    pub kustomize: Option<String>,
}

impl Files {
    pub fn is_empty(&self) -> bool {
        self.filename.is_empty() && self.kustomize.is_none()
    }

    /// What they hold, for a verb such as `apply`.
    pub async fn read(&self, verb: &str) -> anyhow::Result<Vec<Parsed>> {
        self.read_selected(verb, &Selector::default()).await
    }

    /// Those with these labels. Fails if no object has them.
    pub async fn read_selected(
        &self,
        verb: &str,
        selector: &Selector,
    ) -> anyhow::Result<Vec<Parsed>> {
        let read = self.selected(selector).await?;
        anyhow::ensure!(!read.is_empty(), "no objects passed to {verb}");
        Ok(read)
    }

    /// Those with these labels, and those that cannot be read.
    pub async fn selected(&self, selector: &Selector) -> anyhow::Result<Vec<Parsed>> {
        let mut read = self.all().await?;
        read.retain(|read| {
            read.as_ref().map_or(true, |one| selector.matches(&labels(&one.object)))
        });
        Ok(read)
    }

    pub async fn all(&self) -> anyhow::Result<Vec<Parsed>> {
        let Some(folder) = &self.kustomize else {
            if self.filename.is_empty() {
                anyhow::bail!("must specify one of -f and -k");
            }
            return manifest::read(&self.filename, self.recursive).await;
        };
        let built = kustomize::build(std::path::Path::new(folder), false)?;
        let document = |object| Ok(Document { source: folder.clone(), object });
        Ok(built.into_iter().map(document).collect())
    }
}
