//! The kubeconfig that `skiff server` writes for the cluster's administrator.

use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use skiff_client::grpc::Server;
use skiff_client::kubeconfig::{Kubeconfig, KubeconfigError};

use crate::certificates::Identities;
use crate::claims::Claims;

/// No kernel event tells of free space.
const RETRY: Duration = Duration::from_secs(10);

/// Writes it unless it is there as it should be. A full disk does not keep the server from
/// starting: what is in the way can be found and deleted with a kubeconfig of before, and the
/// new one comes when there is space.
pub fn write(
    path: &Path,
    api: SocketAddr,
    identities: &Identities,
    claims: &mut Claims,
) -> anyhow::Result<()> {
    let path = path.to_owned();
    let server = Server {
        url: format!("https://{api}"),
        ca_pem: identities.cluster_ca.cert_pem.clone(),
        cert_pem: identities.admin.cert_pem.clone(),
        key_pem: skiff_kit::pki::key::to_sec1(&identities.admin.key_pem),
        tls_name: String::new(),
    };
    let kubeconfig = Kubeconfig::single("skiff", &server);
    // Such as /dev/null, which a rename would replace.
    if path.metadata().is_ok_and(|found| found.file_type().is_char_device()) {
        return Ok(());
    }
    claims.kubeconfig(&path)?;
    set_aside(&path).with_context(|| {
        format!("move {} aside: choose another path with --write-kubeconfig", path.display())
    })?;
    match kubeconfig.write(&path) {
        // The file that is there now is another one.
        Ok(()) => claims.kubeconfig(&path)?,
        Err(error) if is_full(&error) => {
            tracing::warn!("{error}; retrying until there is free disk space");
            skiff_kit::spawn(async move {
                while let Err(error) = kubeconfig.write(&path) {
                    tracing::debug!(%error, "cannot write the kubeconfig yet");
                    tokio::time::sleep(RETRY).await;
                }
                tracing::info!("wrote the kubeconfig {}", path.display());
            });
        }
        Err(error) => {
            return Err(error).with_context(|| {
                format!(
                    "write the kubeconfig {}: choose another path with --write-kubeconfig",
                    path.display()
                )
            });
        }
    }
    Ok(())
}

/// Renames a file that is more than a server's kubeconfig, such as a user's `~/.kube/config`.
fn set_aside(path: &Path) -> std::io::Result<()> {
    let has_content = path.symlink_metadata().is_ok_and(|found| found.is_file() && found.len() > 0);
    let is_own =
        |config: Kubeconfig| matches!(&config.clusters[..], [only] if only.name == "skiff");
    if !has_content || Kubeconfig::load(path).is_ok_and(is_own) {
        return Ok(());
    }
    let mut names =
        (1_u32..).map(|number| PathBuf::from(format!("{}.old-{number}", path.display())));
    let aside = names.find(|name| name.symlink_metadata().is_err()).unwrap_or_default();
    std::fs::rename(path, &aside)?;
    tracing::warn!(
        "{} was not this server's kubeconfig, and was moved to {}",
        path.display(),
        aside.display()
    );
    Ok(())
}

fn is_full(error: &KubeconfigError) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    let full = [StorageFull, QuotaExceeded];
    matches!(error, KubeconfigError::Io { source, .. } if full.contains(&source.kind()))
}
