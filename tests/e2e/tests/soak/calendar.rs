//! Moves the clock forward, and stops where time would have had an effect.

use std::path::Path;
use std::time::SystemTime;

use skiff_client::Kubeconfig;
use skiff_e2e::eventually;
use skiff_kit::pki;

use super::DEADLINE;
use super::clock::Clock;
use super::lab::Lab;
use super::node::Node;

/// A step ends this long before a certificate expires, which is after it is due for renewal.
const DAYS_BEFORE_EXPIRY: u64 = 30;

struct Certificate {
    name: String,
    renewal: SystemTime,
    expiry: SystemTime,
}

impl Certificate {
    /// `None` for a CA, which is not renewed.
    fn parse(name: String, pem: &str) -> Option<Self> {
        let fresh = pki::fresh_during(pem).ok()?;
        let expiry = pki::expires_at(pem).ok()?;
        let is_ca = expiry.duration_since(fresh.start).ok()? > 2 * pki::LEAF_LIFETIME;
        if is_ca { None } else { Some(Self { name, renewal: fresh.end, expiry }) }
    }

    fn read(path: &Path) -> Option<Self> {
        if path.extension()? != "crt" {
            return None;
        }
        Self::parse(path.display().to_string(), &std::fs::read_to_string(path).ok()?)
    }
}

fn certificates(node: &Node) -> Vec<Certificate> {
    let directories = ["data/tls", "data/agent"].map(|name| std::fs::read_dir(node.path(name)));
    let entries = directories.into_iter().flatten().flatten().flatten();
    let mut found: Vec<_> = entries.filter_map(|entry| Certificate::read(&entry.path())).collect();
    assert!(!found.is_empty(), "found no certificate of {}", node.name);
    if let Ok(server) = Kubeconfig::load(&node.path("kubeconfig")).and_then(|k| k.to_endpoint("")) {
        found.extend(Certificate::parse(format!("{}'s kubeconfig", node.name), &server.cert_pem));
    }
    found
}

fn certificates_in_use(lab: &Lab) -> Vec<Certificate> {
    lab.nodes().filter(|node| node.pid().is_some()).flat_map(certificates).collect()
}

/// Every running node must renew its certificates on the way.
pub fn advance(lab: &Lab, day: u64) {
    while lab.clock.day() < day {
        let expiries = certificates_in_use(lab).into_iter().map(|certificate| certificate.expiry);
        let first_expiry = Clock::day_before(expiries.min().expect("a certificate"));
        lab.clock.set_day(day.min(first_expiry - DAYS_BEFORE_EXPIRY));
        eventually(&format!("renewals on day {}", lab.clock.day()), DEADLINE, || {
            let mut due = certificates_in_use(lab);
            due.retain(|certificate| certificate.renewal <= lab.clock.now());
            let names: Vec<_> = due.into_iter().map(|certificate| certificate.name).collect();
            if names.is_empty() { Ok(()) } else { Err(names.join(", ")) }
        });
    }
}

/// Switches an agent off until its certificates have expired. It must return without help.
pub fn outlast_certificates(lab: &Lab, agent: &Node) {
    agent.kill();
    let expiries = certificates(agent).into_iter().map(|certificate| certificate.expiry);
    advance(lab, Clock::day_before(expiries.max().expect("a certificate")) + 10);
    agent.start();
    // Its Node may still be Ready from before, so only a new pod shows that it works.
    lab.replace_web_pod(agent);
}
