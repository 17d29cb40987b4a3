//! Warns a user whose client certificate nears its expiry. No server knows where kubeconfigs were
//! copied to, so the warning goes to the client, which prints it, and to the log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::pki_types::CertificateDer;
use skiff_kit::pki::Validity;
use skiff_kit::tls::peer;
use skiff_proto::Timestamp;
use skiff_proto::expiry::MIN_CLIENT_LIFETIME;

use crate::join::WITNESS;

const LOG_INTERVAL_SECONDS: u64 = 3600;

pub struct Notice {
    user: String,
    validity: Validity,
}

impl Notice {
    /// `None` if the certificate needs no person.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let validity = Validity::of_der(certificate).ok()?;
        let user = peer(certificate).ok()?.common_name;
        let renews_itself = user.starts_with("system:node:") || user.starts_with(WITNESS);
        if renews_itself || validity.lifetime() < MIN_CLIENT_LIFETIME {
            return None;
        }
        Some(Self { user, validity })
    }

    /// The warning for a request that arrives now. At most one an hour is logged.
    pub fn due(&self) -> Option<String> {
        static LOGGED_INTERVAL: AtomicU64 = AtomicU64::new(0);
        let now = SystemTime::now();
        if now < self.validity.warn_from() {
            return None;
        }
        let warning = format!(
            "the client certificate of {} expires at {}: create a new kubeconfig with `skiff \
             kubeconfig` on a server",
            self.user.escape_debug(),
            Timestamp::seconds(self.validity.not_after)
        );
        let seconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let interval = seconds / LOG_INTERVAL_SECONDS;
        if LOGGED_INTERVAL.swap(interval, Ordering::Relaxed) != interval {
            tracing::warn!("{warning}");
        }
        Some(warning)
    }
}
