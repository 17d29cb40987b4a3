//! The kubeconfig files in force, as trees: what is changed in one must keep what this program
//! does not know.

pub mod credentials;
mod default;
pub mod edit;
mod merge;
pub mod selection;

use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::{Value, json};

use crate::Global;
pub use merge::{LISTS, entry, merged};

const MAX_BYTES: u64 = 16 << 20;

/// One file; an empty tree where there is none yet.
#[derive(Debug, Clone)]
pub struct File {
    pub path: PathBuf,
    pub tree: Value,
    exists: bool,
}

#[derive(Debug)]
pub struct Files {
    files: Vec<File>,
    /// Named by `--kubeconfig`: it has to be there.
    explicit: bool,
}

impl Files {
    /// `--kubeconfig`, or all that `$KUBECONFIG` names, or the user's or the server's own.
    pub fn load(global: &Global) -> anyhow::Result<Self> {
        let paths = paths(global)?;
        let files = paths.into_iter().map(File::load).collect::<anyhow::Result<_>>()?;
        Ok(Self { files, explicit: global.kubeconfig.is_some() })
    }

    /// All of them as one; paths in it are absolute.
    pub fn merged(&self) -> Value {
        merged(&self.files.iter().map(|file| (&*file.path, &file.tree)).collect::<Vec<_>>())
    }

    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(|file| &*file.path)
    }

    /// Whether there is anything to connect with.
    pub fn found(&self) -> bool {
        self.files.iter().any(|file| file.exists)
    }

    /// Where an entry of `clusters`, `users` or `contexts` is changed: where it stands, or where
    /// new ones go.
    pub fn home(&mut self, list: &str, name: &str) -> &mut File {
        let holds = |file: &File| entry(&file.tree, list, name).is_some();
        let at = self.files.iter().position(holds).unwrap_or_else(|| self.default());
        &mut self.files[at]
    }

    /// Where the current context is said.
    pub fn main(&mut self) -> &mut File {
        let at = self.default();
        &mut self.files[at]
    }

    /// The file whose current context is in force.
    pub fn with_current_context(&mut self) -> Option<&mut File> {
        let is_set =
            |tree: &Value| tree["current-context"].as_str().is_some_and(|name| !name.is_empty());
        self.files.iter_mut().find(|file| is_set(&file.tree))
    }

    /// What messages call them.
    pub fn shown(&self) -> String {
        self.files[self.default()].path.display().to_string()
    }

    /// The first that is there, or else the last. There is always one.
    fn default(&self) -> usize {
        let first = self.files.iter().position(|file| file.exists);
        first.unwrap_or(self.files.len().saturating_sub(1))
    }

    pub fn must_exist(&self) -> anyhow::Result<()> {
        match self.files.first() {
            Some(file) if self.explicit && !file.exists => {
                anyhow::bail!("stat {}: no such file or directory", file.path.display())
            }
            _ => Ok(()),
        }
    }
}

fn paths(global: &Global) -> anyhow::Result<Vec<PathBuf>> {
    if let Some(path) = &global.kubeconfig {
        return Ok(vec![path.clone()]);
    }
    if let Some(list) = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        let mut paths = Vec::new();
        for path in std::env::split_paths(&list).filter(|path| !path.as_os_str().is_empty()) {
            if !paths.contains(&path) {
                paths.push(path);
            }
        }
        if !paths.is_empty() {
            return Ok(paths);
        }
    }
    Ok(vec![default::path()?])
}

impl File {
    fn load(path: PathBuf) -> anyhow::Result<Self> {
        let size = match std::fs::metadata(&path) {
            Ok(found) => found.len(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self { path, tree: empty(), exists: false });
            }
            Err(error) => {
                return Err(error).with_context(|| format!("read kubeconfig {}", path.display()));
            }
        };
        anyhow::ensure!(size <= MAX_BYTES, "kubeconfig {} is too large", path.display());
        let text = skiff_kit::text::read(&path, skiff_kit::text::Format::Commented)
            .with_context(|| format!("read kubeconfig {}", path.display()))?;
        let tree = match crate::manifest::from_yaml(&text) {
            Ok(Value::Null) => empty(),
            Ok(tree @ Value::Object(_)) => tree,
            other => anyhow::bail!(
                "error loading config file \"{}\": not a valid kubeconfig{}",
                path.display(),
                other.err().map(|cause| format!(": {cause}")).unwrap_or_default()
            ),
        };
        Ok(Self { path, tree, exists: true })
    }

    /// A new file is for its owner's eyes only: the keys in it are the user. An old one keeps its
    /// mode.
    pub fn save(&self) -> anyhow::Result<()> {
        let text = crate::output::yaml(&self.tree);
        let told = || format!("write kubeconfig {}", self.path.display());
        if let Some(folder) = self.path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            crate::platform::private_directory()
                .recursive(true)
                .create(folder)
                .with_context(told)?;
        }
        // A link leads to the file that is meant.
        let path = std::fs::canonicalize(&self.path).or_else(|_| std::path::absolute(&self.path));
        let path = path.with_context(told)?;
        let mode = std::fs::metadata(&path).map(|old| old.permissions());
        skiff_kit::pki::write_private(&path, text.as_bytes()).with_context(told)?;
        mode.map_or(Ok(()), |mode| std::fs::set_permissions(&path, mode)).with_context(told)
    }
}

fn empty() -> Value {
    json!({"apiVersion": "v1", "kind": "Config", "clusters": null, "contexts": null, "users": null,
           "current-context": ""})
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_new_file_is_private_and_an_old_one_keeps_its_mode() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("config");
        let saved = || {
            File::load(path.clone()).expect("loads").save().expect("saves");
            std::fs::metadata(&path).expect("a file").permissions().mode() & 0o777
        };
        assert_eq!(saved(), 0o600);
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o640)).expect("a mode");
        assert_eq!(saved(), 0o640);
    }
}
