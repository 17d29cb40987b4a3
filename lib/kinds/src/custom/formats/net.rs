//! Names and addresses of the network.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::OnceLock;

use regex::Regex;

/// An IPv4 address. Leading zeros do not count, as they once did not in Go.
fn sloppy_ipv4(text: &str) -> Option<Ipv4Addr> {
    let mut octets = [0u8; 4];
    let mut parts = text.split('.');
    for octet in &mut octets {
        let part = parts.next()?;
        if part.is_empty() || !part.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        let digits = part.trim_start_matches('0');
        *octet = if digits.is_empty() { 0 } else { digits.parse().ok()? };
    }
    parts.next().is_none().then(|| Ipv4Addr::from(octets))
}

pub(super) fn is_ipv4(text: &str) -> bool {
    sloppy_ipv4(text).is_some() || text.contains('.') && text.parse::<Ipv6Addr>().is_ok()
}

pub(super) fn is_ipv6(text: &str) -> bool {
    text.parse::<Ipv6Addr>().is_ok()
}

pub(super) fn is_cidr(text: &str) -> bool {
    let Some((address, prefix)) = text.split_once('/') else { return false };
    let bits = match (sloppy_ipv4(address), address.parse::<Ipv6Addr>()) {
        (Some(_), _) => 32,
        (None, Ok(_)) => 128,
        (None, Err(_)) => return false,
    };
    prefix.bytes().all(|b| b.is_ascii_digit()) && prefix.parse::<u32>().is_ok_and(|n| n <= bits)
}

/// 6, 8 or 20 octets, in pairs of digits or, after each point, in fours.
pub(super) fn is_mac(text: &str) -> bool {
    let grouped = |separator: char, size: usize, counts: [usize; 3]| {
        let groups: Vec<&str> = text.split(separator).collect();
        let hex =
            |group: &&str| group.len() == size && group.bytes().all(|b| b.is_ascii_hexdigit());
        counts.contains(&groups.len()) && groups.iter().all(hex)
    };
    grouped(':', 2, [6, 8, 20]) || grouped('-', 2, [6, 8, 20]) || grouped('.', 4, [3, 4, 10])
}

/// A host's name: one label with at most one dash, as its second character, or several labels
/// the last of which has no digits.
pub(super) fn is_hostname(text: &str) -> bool {
    // Letters and symbols of all scripts count.
    static LETTERS: OnceLock<Option<Regex>> = OnceLock::new();
    let letters = LETTERS.get_or_init(|| Regex::new(r"^[a-zA-Z0-9\p{S}\p{L}]+$").ok());
    let letters = |text: &str| letters.as_ref().is_some_and(|regex| regex.is_match(text));
    let short = |label: &&str| label.len() <= 63;
    if text.len() > 255 || !text.split('.').all(|label| short(&label)) {
        return false;
    }
    let Some((labels, last)) = text.rsplit_once('.') else {
        let mut plain = text.to_owned();
        if text.chars().nth(1) == Some('-') {
            plain = text.replacen('-', "", 1);
        }
        return letters(&plain);
    };
    let label = |label: &str| {
        let plain = label.replace('-', "");
        !label.starts_with('-') && !label.ends_with('-') && letters(&plain)
    };
    let top = last.chars().count() >= 2 && last.chars().all(char::is_alphabetic);
    top && labels.split('.').all(label)
}

/// Roughly an address of RFC 5322: a bare one, or one in angle brackets after a name.
pub(super) fn is_email(text: &str) -> bool {
    let text = text.trim();
    let address = match text.strip_suffix('>') {
        Some(rest) => match rest.rsplit_once('<') {
            Some((_, address)) => address,
            None => return false,
        },
        None => text,
    };
    let Some((local, domain)) = address.rsplit_once('@') else { return false };
    let quoted = local.len() > 2 && local.starts_with('"') && local.ends_with('"');
    let literal = domain.starts_with('[') && domain.ends_with(']');
    (quoted || is_dot_atom(local)) && (literal || is_dot_atom(domain))
}

fn is_dot_atom(text: &str) -> bool {
    let atom =
        |c: char| !c.is_ascii() || c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~".contains(c);
    text.split('.').all(|part| !part.is_empty() && part.chars().all(atom))
}
