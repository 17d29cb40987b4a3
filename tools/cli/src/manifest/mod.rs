//! Reads manifests from files, directories, URLs and standard input.

mod fetch;
mod files;
mod pattern;

pub use skiff_inspect::fields::{LAST_APPLIED, text};
pub use skiff_kinds::manifest::{Document, from_yaml, value};

/// A document, or why it could not be read. The other documents are still read.
pub type Parsed = anyhow::Result<Document>;

/// Reads `-f` arguments.
pub async fn read(names: &[String], recursive: bool) -> anyhow::Result<Vec<Parsed>> {
    let mut documents = Vec::new();
    for name in names {
        let texts = match fetch::is_url(name) {
            true => vec![fetch::fetch(name).await?],
            false => files::texts(std::slice::from_ref(name), recursive)?,
        };
        for text in texts {
            documents.extend(parse(&text.source, &text.text));
        }
    }
    Ok(documents)
}

pub fn parse(source: &str, text: &str) -> Vec<Parsed> {
    skiff_kinds::manifest::parse(source, text).into_iter().map(|parsed| Ok(parsed?)).collect()
}

/// Parses a resource of a kustomization.
pub fn parse_resources(source: &str, text: &str) -> Vec<Parsed> {
    let documents = skiff_kinds::manifest::parse_resources(source, text);
    documents.into_iter().map(|parsed| Ok(parsed?)).collect()
}

#[cfg(test)]
mod tests;
