//! An entry of `rewrites`: a name, or a wildcard, that is an alias of another name.

use std::collections::HashMap;

use crate::wire::Name;

/// The targets by name. Both are in wire format, and may start with the label `*`.
pub type Rewrites = HashMap<Box<[u8]>, Box<[u8]>>;

/// The label `*` in wire format.
pub const WILDCARD: &[u8] = b"\x01*";

/// The name that replaces `name`, of which an entry's wildcard matched `matched` labels. A wildcard
/// in the target stands for those labels. The result may be too long for a name.
///
/// An entry does not apply to its own target, so that `*.example lb.example` is not a loop.
pub fn apply(target: &[u8], name: &Name, matched: usize) -> Option<Vec<u8>> {
    let Some(domain) = target.strip_prefix(WILDCARD) else {
        return (name.as_bytes() != target).then(|| target.to_vec());
    };
    let is_target = (1..=matched).any(|label| name.tail(label) == domain);
    (!is_target).then(|| [name.part(0, matched), domain].concat())
}
