//! IP addresses: what they must be, and which of them would do harm.

use std::collections::HashSet;
use std::net::IpAddr;

use serde_json::Value;

use super::names::{self, ip};
use crate::path::Path;
use crate::validation::{Errors, list, text};

/// An address that others are to reach, from anywhere: none of the host's own, and none that
/// belongs to a link.
pub(crate) fn non_special(errors: &mut Errors, path: &Path<'_>, text: &str) {
    let Ok(address) = text.parse::<IpAddr>() else { return };
    let address = address.to_canonical();
    let (link_local, link_local_multicast) = match address {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.is_unicast_link_local(), v6.segments()[0] & 0xff0f == 0xff02),
    };
    if address.is_unspecified() {
        errors.invalid(path, text, &format!("may not be unspecified ({text})"));
    }
    for (hit, why) in [
        (address.is_loopback(), "may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        (link_local, "may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
        (
            link_local_multicast,
            "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)",
        ),
    ] {
        if hit {
            errors.invalid(path, text, why);
        }
    }
}

/// The addresses of a pod or of its host: valid, each once, and one of each family at most.
pub(crate) fn one_of_each_family(errors: &mut Errors, path: &Path<'_>, entries: &[Value]) {
    let mut seen = HashSet::new();
    for (at, entry) in entries.iter().enumerate() {
        let address = text(entry, "ip");
        errors.faults(&path.index(at), address, ip(address));
        if !seen.insert(address) {
            errors.duplicate(&path.index(at), entry.clone());
        }
    }
    let addresses: Vec<&str> = entries.iter().map(|entry| text(entry, "ip")).collect();
    if entries.len() > 1 && !is_dual_stack(&addresses) {
        let why = "may specify no more than one IP for each IP family";
        errors.invalid(path, entries.to_vec(), why);
    }
}

/// Two addresses, one of each family.
pub(crate) fn is_dual_stack(addresses: &[&str]) -> bool {
    let six = addresses.iter().filter(|address| address.contains(':')).count();
    addresses.len() == 2 && six == 1
}

/// Where a load balancer says that it is. Of a Service and of an Ingress.
pub(crate) fn load_balancer(errors: &mut Errors, path: &Path<'_>, status: &Value) {
    let path = path.field("ingress");
    for (at, entry) in list(status, "ingress").iter().enumerate() {
        let here = path.index(at);
        let (address, name) = (text(entry, "ip"), text(entry, "hostname"));
        if !address.is_empty() {
            errors.faults(&here.field("ip"), address, ip(address));
        }
        if !name.is_empty() {
            errors.faults(&here.field("hostname"), name, names::subdomain(name));
            if name.parse::<IpAddr>().is_ok() {
                let why = "must be a DNS name, not an IP address";
                errors.invalid(&here.field("hostname"), name, why);
            }
        }
        let mode = text(entry, "ipMode");
        if !mode.is_empty() && address.is_empty() {
            errors.forbidden(&here.field("ipMode"), "may not be specified when `ip` is not set");
        } else if !mode.is_empty() {
            errors.one_of(&here.field("ipMode"), mode, &["Proxy", "VIP"]);
        }
    }
}
