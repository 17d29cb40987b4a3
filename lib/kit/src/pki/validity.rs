//! The period in which a certificate is valid, and when to warn about its end.

use std::time::{Duration, SystemTime};

use super::{Facts, PkiError, certificates, fault};

/// The longest time between the first warning and the expiry.
const MAX_NOTICE: Duration = Duration::from_secs(365 * 24 * 3600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub not_before: SystemTime,
    pub not_after: SystemTime,
}

impl Validity {
    /// Of the first certificate in a PEM text.
    pub fn of(pem: &str) -> Result<Self, PkiError> {
        Self::from_facts(Facts::read(pem))
    }

    pub fn of_der(der: &[u8]) -> Result<Self, PkiError> {
        Self::from_facts(Facts::from_der(der))
    }

    /// Of each certificate in a PEM text that can be parsed.
    pub fn of_each(pem: &str) -> impl Iterator<Item = Self> {
        certificates(pem).filter_map(|text| {
            // A private key may precede the certificate.
            let start = text.rfind("-----BEGIN CERTIFICATE-----")?;
            Self::of(&text[start..]).ok()
        })
    }

    fn from_facts(facts: Result<Facts, String>) -> Result<Self, PkiError> {
        let facts = facts.map_err(|why| fault("being checked for expiry", why))?;
        Ok(Self { not_before: facts.not_before, not_after: facts.not_after })
    }

    pub fn contains(self, time: SystemTime) -> bool {
        (self.not_before..self.not_after).contains(&time)
    }

    pub fn lifetime(self) -> Duration {
        self.not_after.duration_since(self.not_before).unwrap_or_default()
    }

    /// A year before the end, but not before the last quarter of the lifetime. A certificate that
    /// is renewed after the usual two thirds therefore never causes a warning.
    pub fn warn_from(self) -> SystemTime {
        self.not_after - MAX_NOTICE.min(self.lifetime() / 4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{Ca, Request};

    const DAY: Duration = Duration::from_secs(24 * 3600);

    #[test]
    fn the_notice_is_a_year_or_a_quarter_of_the_lifetime() {
        for (lifetime_days, notice_days) in [(3650, 365), (1460, 365), (364, 91), (4, 1)] {
            let not_before = SystemTime::UNIX_EPOCH;
            let validity = Validity { not_before, not_after: not_before + lifetime_days * DAY };
            assert_eq!(validity.warn_from(), validity.not_after - notice_days * DAY);
        }
    }

    #[test]
    fn every_certificate_of_a_file_is_read_even_after_a_key() {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
        let leaf = ca.issue(&Request::default(), DAY).expect("a certificate");
        let file = [&*leaf.key_pem, &leaf.cert_pem, "# The CA\n", &ca.cert_pem].concat();
        let expected = [&leaf.cert_pem, &ca.cert_pem].map(|pem| Validity::of(pem).expect("PEM"));
        assert_eq!(Validity::of_each(&file).collect::<Vec<_>>(), expected);
    }
}
