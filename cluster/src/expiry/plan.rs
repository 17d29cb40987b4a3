//! Which certificates need a warning, and when to check again. Pure.

use std::time::{Duration, SystemTime};

use skiff_kit::pki::Validity;
use skiff_proto::Timestamp;
use skiff_proto::expiry::{Expiring, Remedy};

/// A file may be replaced with one that expires sooner.
const CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// So that a warning ends soon after its file was replaced.
const WARNING_CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub struct Certificate {
    /// The label of its metrics.
    pub name: String,
    /// Begins a sentence.
    pub subject: String,
    pub validity: Validity,
    pub remedy: Remedy,
}

pub fn expiring(certificates: &[Certificate], now: SystemTime) -> Vec<Expiring> {
    let due = certificates.iter().filter(|certificate| now >= certificate.validity.warn_from());
    due.map(|certificate| Expiring {
        subject: certificate.subject.clone(),
        expires: Timestamp::seconds(certificate.validity.not_after),
        has_expired: now >= certificate.validity.not_after,
        remedy: certificate.remedy,
    })
    .collect()
}

pub fn next_check(certificates: &[Certificate], now: SystemTime) -> SystemTime {
    let times = certificates.iter().map(|certificate| {
        let warn_from = certificate.validity.warn_from();
        let not_after = certificate.validity.not_after;
        if now < warn_from {
            warn_from
        } else if now < not_after {
            not_after.min(now + WARNING_CHECK_INTERVAL)
        } else {
            now + WARNING_CHECK_INTERVAL
        }
    });
    times.fold(now + CHECK_INTERVAL, SystemTime::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_warns_in_its_last_year_and_fails_after_it() {
        let day = |number: u32| SystemTime::UNIX_EPOCH + number * CHECK_INTERVAL;
        let all = [Certificate {
            name: "cluster-ca".into(),
            subject: "The cluster CA".into(),
            validity: Validity { not_before: day(0), not_after: day(3650) },
            remedy: Remedy::RotateCa,
        }];
        let failures = |now| Vec::from_iter(expiring(&all, now).iter().map(Expiring::is_failure));
        let just_before = day(3285) - Duration::from_secs(1);
        assert!(failures(just_before).is_empty());
        assert_eq!(failures(day(3285)), [false]);
        assert_eq!(failures(day(3650)), [true]);

        assert_eq!(next_check(&all, day(1)), day(2));
        assert_eq!(next_check(&all, just_before), day(3285));
        assert_eq!(next_check(&all, day(3285)), day(3285) + WARNING_CHECK_INTERVAL);
        assert_eq!(next_check(&all, day(3650) - Duration::from_secs(1)), day(3650));
        assert_eq!(next_check(&all, day(3650)), day(3650) + WARNING_CHECK_INTERVAL);
    }
}
