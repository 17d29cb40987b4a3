//! The node name stored in the data directory. Pods and local volumes are bound to that name, so
//! it must not change when the host is renamed.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use skiff_kit::pki::write_private;
use skiff_proto::names::is_subdomain;

const FILE: &str = "node-name";
/// A restore leaves the name of the backed-up node in this file.
pub const RESTORED_FILE: &str = "restored-node";

#[derive(Debug, thiserror::Error)]
pub enum StoredNameError {
    #[error("{0}: {1}")]
    Read(PathBuf, #[source] std::io::Error),
    #[error("{0} does not contain a valid node name")]
    Invalid(PathBuf),
}

/// The node name if `--node-name` is not set: the stored name, or else the hostname.
pub fn default(data_dir: &Path) -> Result<String, StoredNameError> {
    let certified = from_certificates(data_dir);
    // A truncated file lacks its newline, and may hold a shorter name that is valid too.
    let text = std::fs::read_to_string(data_dir.join(FILE)).ok();
    let is_cut_from = |name: &&String| text.as_ref().is_some_and(|text| name.starts_with(text));
    if let Some(name) = certified.as_ref().filter(is_cut_from) {
        return Ok(name.clone());
    }
    Ok(read(data_dir)?.or(certified).unwrap_or_else(host_name))
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim().to_ascii_lowercase();
    if name.is_empty() { "localhost".into() } else { name }
}

/// The name with which a node last ran on this directory.
pub fn stored(data_dir: &Path) -> Option<String> {
    read(data_dir).ok().flatten().or_else(|| from_certificates(data_dir))
}

fn read(data_dir: &Path) -> Result<Option<String>, StoredNameError> {
    use ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    let path = data_dir.join(FILE);
    match std::fs::read_to_string(&path) {
        Ok(text) if is_subdomain(text.trim()) => Ok(Some(text.trim().to_owned())),
        Ok(_) => Err(StoredNameError::Invalid(path)),
        // Only root can read it, and only root can run a node.
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
            Ok(None)
        }
        Err(error) => Err(StoredNameError::Read(path, error)),
    }
}

/// Earlier releases stored no name, but a server or an agent has it in its newest certificate.
fn from_certificates(data_dir: &Path) -> Option<String> {
    // A `tls` directory by itself was copied from another server.
    let has_run = ["store", "kubelet"].iter().any(|dir| data_dir.join(dir).exists());
    let files = has_run.then_some("tls/kubelet.crt").into_iter().chain(["agent/client.crt"]);
    let names = files.filter_map(|file| {
        let path = data_dir.join(file);
        let name = from_certificate(&std::fs::read_to_string(&path).ok()?)?;
        Some((path.metadata().ok()?.modified().ok(), name))
    });
    names.max().map(|(_, name)| name)
}

/// The name in a certificate for the user `system:node:NAME`.
pub fn from_certificate(pem: &str) -> Option<String> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let user = skiff_kit::tls::peer(&certificate).ok()?.common_name;
    user.strip_prefix("system:node:").map(str::to_owned)
}

/// Stores the node name if it has changed. Call it only after the cluster has accepted the name,
/// so that renaming the host still resolves a conflict with another node.
pub fn save(data_dir: &Path, name: &str) {
    let stored = read(data_dir).ok().flatten();
    if stored.as_deref() == Some(name) {
        return;
    }
    let is_whole = std::fs::read(data_dir.join(FILE)).is_ok_and(|text| text.ends_with(b"\n"));
    // The first start after a restore moves the pods and volumes along.
    let is_restored = data_dir.join(RESTORED_FILE).exists();
    if let Some(old) = stored.filter(|_| is_whole && !is_restored) {
        tracing::warn!(
            "the node name has changed from {old} to {name}. The pods of {old} stop, and its \
             local volumes stay bound to it: restart with --node-name {old} to undo this, or run \
             `skiff delete node {old}`"
        );
    }
    // A full disk must not prevent the start.
    if let Err(error) = write_private(&data_dir.join(FILE), format!("{name}\n").as_bytes()) {
        tracing::warn!("cannot store the node name; the next start tries again: {error}");
    }
}

#[cfg(test)]
mod tests {
    use skiff_kit::pki::{Ca, Request};

    use super::*;

    fn name(data_dir: &Path) -> String {
        default(data_dir).expect("a valid name")
    }

    fn issue(dir: &Path, file: &str, node: &str) {
        let ca = Ca::load_or_create(dir, "cluster-ca").expect("a CA");
        let request = Request { common_name: format!("system:node:{node}"), ..Request::default() };
        ca.load_or_issue(dir, file, &request).expect("a certificate");
    }

    #[test]
    fn the_stored_name_overrides_the_hostname() {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path();
        assert_eq!(name(dir), host_name());
        for node in ["first", "second"] {
            save(dir, node);
            assert_eq!(name(dir), node);
        }
        std::fs::write(dir.join(FILE), "Not a name\n").expect("writes");
        let error = default(dir).expect_err("an invalid file").to_string();
        assert!(error.contains("node-name does not contain a valid node name"), "{error}");
    }

    #[test]
    fn a_data_directory_without_a_stored_name_has_it_in_a_certificate() {
        let server = tempfile::tempdir().expect("a directory");
        issue(&server.path().join("tls"), "kubelet", "old-server");
        assert_eq!(name(server.path()), host_name(), "copied from another server");
        std::fs::create_dir(server.path().join("store")).expect("creates");
        assert_eq!(name(server.path()), "old-server");

        let agent = tempfile::tempdir().expect("a directory");
        issue(&agent.path().join("agent"), "client", "old-agent");
        assert_eq!(name(agent.path()), "old-agent");
    }
}
