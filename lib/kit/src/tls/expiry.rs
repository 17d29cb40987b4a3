//! The time at which the client certificates of an open connection stop being valid. TLS checks
//! them only in the handshake, and a connection can outlive them.

use std::time::{Duration, SystemTime};

use rustls_pki_types::CertificateDer;

use super::not_after;
use crate::clock;

/// Long enough for a client to hear that it should use another connection.
const NOTICE: Duration = Duration::from_secs(2);

/// The default never passes, as for a client without a certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Expiry(Option<SystemTime>);

impl Expiry {
    /// The earliest end of a certificate and its intermediates, which were verified after `since`.
    ///
    /// An intermediate that had expired by then, or that cannot be parsed, was not needed to verify
    /// the certificate, and does not count.
    pub fn of(chain: &[CertificateDer<'_>], since: SystemTime) -> Self {
        let Some((leaf, intermediates)) = chain.split_first() else { return Self(None) };
        // A certificate is still valid during its last second.
        let end = |certificate| not_after(certificate).map(|last| last + Duration::from_secs(1));
        let ends = intermediates.iter().filter_map(|certificate| end(certificate).ok());
        let own = end(leaf).unwrap_or(SystemTime::UNIX_EPOCH);
        Self(Some(ends.filter(|end| *end > since).fold(own, SystemTime::min)))
    }

    /// When to move to a new connection, so that no request arrives just after the expiry. It is
    /// the expiry itself for a connection that was opened too late for that.
    pub fn with_notice(self) -> Self {
        let earlier = Self(self.0.and_then(|end| end.checked_sub(NOTICE)));
        if earlier.has_passed() { self } else { earlier }
    }

    /// It only reads the clock, so it can be called for each request.
    pub fn has_passed(self) -> bool {
        self.0.is_some_and(|end| SystemTime::now() >= end)
    }

    /// Returns when it has passed. It can be late after a step of the clock, so do not rely on it
    /// to reject a request.
    pub async fn passed(self) {
        match self.0 {
            Some(end) => clock::until(end).await,
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls_pki_types::pem::PemObject;

    use super::*;
    use crate::pki::{Ca, Request};

    #[test]
    fn a_chain_expires_with_the_first_certificate_that_it_may_have_needed() {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let hour = Duration::from_secs(3600);
        let [short, long] = [hour, 9 * hour].map(|lifetime| {
            let identity = ca.issue(&Request::default(), lifetime).expect("a certificate");
            CertificateDer::from_pem_slice(identity.cert_pem.as_bytes()).expect("PEM")
        });
        let end = |of| Expiry(Some(not_after(of).expect("an end") + Duration::from_secs(1)));
        let now = SystemTime::now();
        let later = now + 2 * hour;

        assert_eq!(Expiry::of(&[long.clone(), short.clone()], now), end(&short));
        assert_eq!(Expiry::of(&[long.clone(), short.clone()], later), end(&long));
        assert_eq!(Expiry::of(&[short.clone(), long.clone()], later), end(&short));
        assert!(!end(&short).has_passed());
        assert!(end(&short).with_notice().0 < end(&short).0);
        assert_eq!(Expiry(Some(now + NOTICE / 2)).with_notice(), Expiry(Some(now + NOTICE / 2)));
        assert!(!Expiry::of(&[], now).has_passed());
        assert!(Expiry::of(&[CertificateDer::from(vec![0])], now).has_passed());
    }
}
