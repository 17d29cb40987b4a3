//! A certificate and its key in files that an administrator replaces before the certificate expires.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_kit::clock;
use skiff_kit::pki::{self, Identity};
use skiff_kit::text::{self, Format};
use skiff_kit::tls::Live;

/// A file may be replaced, or be a symlink, so no event reports a change.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub struct IdentityFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl IdentityFiles {
    pub fn read(&self) -> io::Result<Identity> {
        let read = |path| text::read(path, Format::Commented);
        Ok(Identity { cert_pem: read(&self.certificate)?, key_pem: read(&self.key)? })
    }

    /// Loads the files into `live` when they have changed. It reads them only in the last third of
    /// the certificate's life, and after it. Never returns.
    pub async fn follow(self, live: Arc<Live>) {
        loop {
            let current = live.pem();
            if let Ok(fresh) = pki::fresh_during(&current.cert_pem) {
                clock::until_outside(fresh).await;
            }
            let path = self.certificate.display();
            match self.read() {
                Ok(new) if new.cert_pem == current.cert_pem => {}
                Ok(new) => match live.replace(&new) {
                    Ok(()) => {
                        tracing::info!(%path, "loaded the renewed certificate");
                        continue;
                    }
                    Err(error) => tracing::warn!(%path, "cannot load the certificate: {error}"),
                },
                Err(error) => tracing::warn!(%path, "cannot read the certificate: {error}"),
            }
            // More often as the end comes closer.
            let left = pki::expires_at(&current.cert_pem).ok();
            let left = left.and_then(|end| end.duration_since(SystemTime::now()).ok());
            let pause = (left.unwrap_or_default() / 4).clamp(MIN_PAUSE, MAX_PAUSE);
            tokio::time::sleep(pause).await;
        }
    }
}
