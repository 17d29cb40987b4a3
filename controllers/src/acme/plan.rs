//! Which hosts may get a certificate, and when to order one. Pure.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::time::{Duration, SystemTime};

use skiff_client::cache::Entry;

use super::backoff::{Record, Records};
use super::certificate::Certificate;
use crate::caches::acme::Source;

/// Let's Encrypt's limit for one certificate.
pub const MAX_HOSTS: usize = 100;

/// Why `source` cannot get a certificate for `host`. `claims` are all sources that have the host.
pub fn rejection(
    source: &Entry<Source>,
    host: &str,
    claims: &[Entry<Source>],
    cluster_domain: &str,
) -> Option<String> {
    if host.starts_with('*') {
        return Some(format!("{host} is a wildcard, which needs a DNS-01 challenge"));
    }
    let dotted = format!(".{host}");
    let cluster_domain = cluster_domain.trim_matches('.').to_ascii_lowercase();
    let internal = [&*cluster_domain, "svc", "kubernetes.default", "localhost"];
    if !host.contains('.') || internal.iter().any(|domain| dotted.ends_with(&format!(".{domain}")))
    {
        return Some(format!("{host} is a name inside the cluster"));
    }
    let oldest = claims.iter().min_by_key(|claim| (claim.value.created, claim.object.namespace()));
    // The message does not name the other namespace, which this one may not be allowed to see.
    oldest
        .filter(|oldest| oldest.object.namespace() != source.object.namespace())
        .map(|_| format!("{host} belongs to an older Ingress or Gateway in another namespace"))
}

/// What is known of a certificate's renewal information (ARI, RFC 9773).
#[derive(Debug, Clone, PartialEq)]
pub struct RenewalInfo {
    pub certificate_id: String,
    /// When the CA suggests renewing. `None` if it has made no suggestion.
    pub window: Option<Range<SystemTime>>,
    pub refresh_at: SystemTime,
}

#[derive(Debug)]
pub enum Stored {
    Missing,
    /// The Secret belongs to a user or to another program.
    Foreign,
    Ours(Certificate),
}

pub struct Observed<'a> {
    pub hosts: &'a BTreeSet<String>,
    pub stored: &'a Stored,
    pub renewal_info: Option<&'a RenewalInfo>,
    pub backoff: &'a Records,
    pub directory: &'a str,
    pub now: SystemTime,
}

#[derive(Debug, PartialEq)]
pub enum Step {
    ReportForeign,
    ReportTooManyHosts,
    FetchRenewalInfo(Certificate),
    WaitUntil(SystemTime),
    BackOff(Record),
    /// `replaces` is the ID of the current certificate, if the CA supports ARI.
    Order {
        replaces: Option<String>,
    },
}

pub fn plan(observed: &Observed<'_>) -> Step {
    let Observed { hosts, stored, renewal_info, backoff, directory, now } = *observed;
    let mut replaces = None;
    match stored {
        Stored::Foreign => return Step::ReportForeign,
        _ if hosts.len() > MAX_HOSTS => return Step::ReportTooManyHosts,
        // A host that another namespace has claimed since stays in the certificate until its renewal.
        Stored::Ours(current)
            if current.hosts.is_superset(hosts) && current.directory == directory =>
        {
            let is_fresh =
                |info: &&RenewalInfo| info.certificate_id == current.id && now < info.refresh_at;
            let Some(info) = renewal_info.filter(is_fresh) else {
                return Step::FetchRenewalInfo(current.clone());
            };
            let renew_at = renew_at(current, info.window.as_ref());
            if now < renew_at {
                return Step::WaitUntil(renew_at.min(info.refresh_at));
            }
            replaces = info.window.is_some().then(|| current.id.clone());
        }
        Stored::Ours(_) | Stored::Missing => {}
    }
    match backoff.blocking(hosts, now) {
        Some(record) => Step::BackOff(record.clone()),
        None => Step::Order { replaces },
    }
}

/// A point in the CA's window, or else the end of the second third of the lifetime.
pub fn renew_at(certificate: &Certificate, window: Option<&Range<SystemTime>>) -> SystemTime {
    let after = |fraction: f64| certificate.not_before + certificate.lifetime().mul_f64(fraction);
    let Some(window) = window else { return after(2.0 / 3.0) };
    // The serial number is random, so this spreads the CA's load.
    let mut hasher = DefaultHasher::new();
    certificate.id.hash(&mut hasher);
    let fraction = (hasher.finish() % 1000) as f64 / 1000.0;
    let length = window.end.duration_since(window.start).unwrap_or(Duration::ZERO);
    (window.start + length.mul_f64(fraction)).min(after(0.9))
}
