//! Reads `registries.yaml` for each pull, and falls back to the last valid version. A copy of that
//! version is in the data directory, so it survives a restart and `skiff image pull` finds it too.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use skiff_kit::bounded;
use skiff_kit::text::{self, Format};

use crate::config::{ParseError, Registries, TlsSettings};
use crate::manifest::sha256;

const MAX_FILE_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} is invalid: {source}", path.display())]
    Parse { path: PathBuf, source: ParseError },
}

pub struct Loaded {
    pub registries: Arc<Registries>,
    /// Problems with the file that do not prevent a pull.
    pub warnings: Vec<String>,
}

/// The TLS settings in the file, by host. A pull reports a file that is invalid.
pub fn registry_tls_settings(path: &Path) -> BTreeMap<String, TlsSettings> {
    let file = read(path).ok().flatten();
    file.map(|(_, registries)| registries.tls_settings()).unwrap_or_default()
}

pub struct RegistriesFile {
    path: PathBuf,
    backup: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Used if there is no backup: the file did not exist, or the disk was full.
    last_valid: Option<Arc<Registries>>,
    /// Each warning is logged once, not at every pull.
    logged: Vec<String>,
}

impl RegistriesFile {
    pub fn new(path: &Path, data_dir: &Path) -> Self {
        // Each path has its own backup, so a command with another file does not replace the node's.
        let digest = sha256(path.as_os_str().as_encoded_bytes());
        let backup = data_dir.join(format!("runtime/registries-{}.yaml", &digest[7..19]));
        Self { path: path.to_owned(), backup, state: Mutex::default() }
    }

    /// Blocks. Fails only if the file is invalid and no valid version is known.
    pub fn load(&self) -> Result<Loaded, LoadError> {
        let mut state = self.state.lock();
        let mut warnings = Vec::new();
        let registries = match read(&self.path) {
            Ok(file) => {
                if let Err(error) = self.back_up(file.as_ref().map(|(text, _)| text.as_str())) {
                    warnings.push(format!("cannot update {}: {error}", self.backup.display()));
                }
                Arc::new(file.map(|(_, registries)| registries).unwrap_or_default())
            }
            Err(error) => {
                let backup = read(&self.backup).ok().flatten().map(|(_, old)| Arc::new(old));
                let Some(previous) = backup.or(state.last_valid.clone()) else { return Err(error) };
                warnings.push(format!("{error}; using the last valid configuration"));
                previous
            }
        };
        if !registries.unknown_keys.is_empty() {
            let keys = registries.unknown_keys.join(", ");
            warnings.push(format!("{} has unknown keys: {keys}", self.path.display()));
        }
        for warning in warnings.iter().filter(|warning| !state.logged.contains(warning)) {
            tracing::warn!("{warning}");
        }
        *state = State { last_valid: Some(registries.clone()), logged: warnings.clone() };
        Ok(Loaded { registries, warnings })
    }

    /// Writes to the disk only after a change.
    fn back_up(&self, text: Option<&str>) -> io::Result<()> {
        let saved = bounded::read_text(&self.backup, MAX_FILE_BYTES).ok();
        match text {
            _ if saved.as_deref() == text => Ok(()),
            None => std::fs::remove_file(&self.backup),
            Some(text) => skiff_kit::pki::write_private(&self.backup, text.as_bytes())
                .map_err(io::Error::other),
        }
    }
}

/// The text and its meaning, or `None` if the file does not exist.
fn read(path: &Path) -> Result<Option<(String, Registries)>, LoadError> {
    let text = match read_text(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(LoadError::Read { path: path.to_owned(), source }),
    };
    match Registries::parse(&text) {
        Ok(registries) => Ok(Some((text, registries))),
        Err(source) => Err(LoadError::Parse { path: path.to_owned(), source }),
    }
}

/// Reads the configuration, or a PEM file that it names.
pub fn read_text(path: &Path) -> io::Result<String> {
    // Opening a pipe would block.
    if !std::fs::metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    text::read_from(std::fs::File::open(path)?, MAX_FILE_BYTES as u64, Format::Commented)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_valid_version_survives_a_restart() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("runtime")).expect("a directory");
        let path = dir.path().join("registries.yaml");
        let load = || RegistriesFile::new(&path, dir.path()).load();
        let has_login = |loaded: &Loaded| loaded.registries.login_for("a.test").is_some();
        let write = |text| std::fs::write(&path, text).expect("a file");

        write("configs: {a.test: {auth: {username: ann}}}");
        assert!(has_login(&load().expect("valid")));
        write("\nconfigs: ]");
        let loaded = load().expect("the backup");
        assert!(has_login(&loaded));
        assert!(loaded.warnings[0].contains("line 2"), "{:?}", loaded.warnings);

        std::fs::remove_file(&path).expect("removed");
        assert!(!has_login(&load().expect("no file is valid")));
        write("\nconfigs: ]");
        assert!(matches!(load(), Err(LoadError::Parse { .. })), "the backup went with the file");
    }
}
