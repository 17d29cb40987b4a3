//! Escapes text from API objects for nftables and iptables scripts. Pure.
//!
//! The API server validates names and labels, but an older store or another API server may hold any text. One stray
//! quote would make the whole script fail, or add rules to it.

use skiff_proto::fnv;

/// Text that is safe between double quotes. nft has no escape sequences, so other characters become `?`.
pub fn comment(text: &str, max_bytes: usize) -> String {
    let is_safe = |c: char| matches!(c, ' '..='~') && !matches!(c, '"' | '\\');
    text.chars().map(|c| if is_safe(c) { c } else { '?' }).take(max_bytes).collect()
}

/// A segment of a chain or set name. A DNS name is unchanged; any other text is replaced by its hash.
pub fn name(text: &str, max_bytes: usize) -> String {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    match (1..=max_bytes).contains(&text.len()) && text.bytes().all(is_safe) {
        true => text.to_owned(),
        false => format!("_{:016x}", fnv::hash64(text)),
    }
}
