//! The syntax of names, labels, ports and addresses, with upstream's explanations. Each check
//! returns the faults found; none means valid.

pub(crate) use skiff_proto::names::{
    config_key, dns_1035_label, dns_label, label_value, qualified_name, search_domain, subdomain,
    wildcard_subdomain,
};

const ENV_NAME: &str = "a valid environment variable name must consist only of printable ASCII characters other than '='";

pub(crate) type Faults = Vec<String>;

/// A segment of a URL path: what every name must be at least.
pub(crate) fn path_segment(text: &str) -> Faults {
    match text {
        "." | ".." => return vec![format!("may not be '{text}'")],
        _ => {}
    }
    let forbidden = ["/", "%"].iter().filter(|c| text.contains(**c));
    forbidden.map(|c| format!("may not contain '{c}'")).collect()
}

/// The name of a port in a container or a service: IANA's.
pub(crate) fn port_name(text: &str) -> Faults {
    let mut found = Faults::new();
    if text.len() > 15 {
        found.push("must be no more than 15 characters".to_owned());
    }
    if text.is_empty() || !text.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
        found.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".into());
    }
    if !text.bytes().any(|b| b.is_ascii_lowercase()) {
        found.push("must contain at least one letter (a-z)".to_owned());
    }
    if text.contains("--") {
        found.push("must not contain consecutive hyphens".to_owned());
    }
    if text.starts_with('-') || text.ends_with('-') {
        found.push("must not begin or end with a hyphen".to_owned());
    }
    found
}

pub(crate) fn port_number(port: i64) -> Faults {
    if (1..=65535).contains(&port) {
        Faults::new()
    } else {
        vec!["must be between 1 and 65535, inclusive".to_owned()]
    }
}

pub(crate) fn env_name(text: &str) -> Faults {
    let shape = text.bytes().all(|b| (0x20..0x7f).contains(&b) && b != b'=');
    if shape && !text.is_empty() { Faults::new() } else { vec![ENV_NAME.to_owned()] }
}

pub(crate) fn ip(text: &str) -> Faults {
    // Rust refuses leading zeros and prefixes, as upstream's strict parser does.
    if text.parse::<std::net::IpAddr>().is_ok() {
        Faults::new()
    } else {
        vec!["must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)".to_owned()]
    }
}

/// Does not use `IpNet::from_str`, which accepts octets with leading zeros.
pub(crate) fn parse_cidr(text: &str) -> Option<ipnet::IpNet> {
    let (address, prefix) = text.split_once('/')?;
    ipnet::IpNet::new(address.parse().ok()?, prefix.parse().ok()?).ok()
}

pub(crate) fn cidr(text: &str) -> Faults {
    if parse_cidr(text).is_some() {
        Faults::new()
    } else {
        vec!["must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)".to_owned()]
    }
}

/// `25%`: the texts an int-or-string that counts may have.
pub(crate) fn percent(text: &str) -> Faults {
    let digits = text.strip_suffix('%');
    if digits.is_some_and(|d| !d.is_empty() && d.bytes().all(|b| b.is_ascii_digit())) {
        Faults::new()
    } else {
        vec!["a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')".to_owned()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names() {
        for (check, good, bad) in [
            (dns_label as fn(&str) -> Faults, "web-1", vec!["Web", "-web", "web-", "a.b", ""]),
            (dns_1035_label, "web-1", vec!["1web", "web.x", ""]),
            (subdomain, "a.b-c.d", vec!["a..b", ".a", "A.b", "a_b"]),
            (wildcard_subdomain, "*.a.b", vec!["*.", "a.*.b", "*.*.a"]),
            (qualified_name, "app.kubernetes.io/name_1", vec!["/x", "a/b/c", "A!/b", "x/"]),
            (label_value, "A_b.c-1", vec!["-a", "a b", "a/b"]),
            (port_name, "http-2", vec!["80", "a--b", "-a", "sixteen-letters-x", "HTTP"]),
            (env_name, "MY.VAR-1", vec!["", "A=B", "ü"]),
            (config_key, "app.conf", vec!["a/b", "..", "..x", ""]),
            (ip, "10.0.0.1", vec!["010.0.0.1", "10.0.0", "x"]),
            (cidr, "10.0.0.0/8", vec!["10.0.0.0", "10.0.0.0/33", "x/8"]),
            (percent, "25%", vec!["25", "%", "-1%"]),
        ] {
            assert_eq!(check(good), Faults::new(), "{good}");
            for text in bad {
                assert!(!check(text).is_empty(), "{text}");
            }
        }
        assert_eq!(label_value(""), Faults::new());
    }

    #[test]
    fn length_is_told_apart_from_shape() {
        assert_eq!(dns_label(&"a".repeat(64)), vec!["must be no more than 63 bytes"]);
        assert_eq!(dns_label(&"A".repeat(64)).len(), 2);
        assert_eq!(dns_label("web.1"), vec!["must not contain dots"]);
    }
}
