//! Which requests a node supports.

use std::collections::BTreeSet;

use super::Verb;

/// The response to [`Request::Features`](super::Request::Features): a JSON array with the names of verbs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Features(BTreeSet<Verb>);

/// The releases that reject `Request::Features`: their words for an unknown request, and their verbs.
const RELEASES: [(&str, &[Verb]); 2] = [
    // 7d97b04
    ("expected one of the parameters read,", &[Verb::Read, Verb::Write, Verb::Hold, Verb::Release]),
    // 212f12a8
    (
        "does not support the parameter",
        &[
            Verb::Read,
            Verb::Write,
            Verb::Scan,
            Verb::Reflink,
            Verb::Hold,
            Verb::Release,
            Verb::Trash,
            Verb::Purge,
            Verb::Export,
            Verb::Import,
            Verb::Undelete,
            Verb::MoveSize,
            Verb::MoveCheck,
            Verb::MoveOut,
            Verb::MoveRenew,
            Verb::MoveIn,
            Verb::MoveEnd,
        ],
    ),
];

impl Features {
    /// Those of this version.
    pub fn current() -> Self {
        Self(Verb::ALL.into())
    }

    /// Ignores the verbs of later versions.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        let names: Vec<String> = serde_json::from_slice(json)?;
        Ok(Self(names.iter().filter_map(|name| Verb::parse(name)).collect()))
    }

    /// The features of the release that rejects `Request::Features` with this message, if there is one.
    pub fn of_release(message: &str) -> Option<Self> {
        let (_, verbs) = RELEASES.iter().find(|(words, _)| message.contains(words))?;
        Some(Self(verbs.iter().copied().collect()))
    }

    pub fn to_json(&self) -> String {
        self.0.iter().map(|verb| verb.name()).collect::<serde_json::Value>().to_string()
    }

    pub fn has(&self, verb: Verb) -> bool {
        self.0.contains(&verb)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_lists_its_verbs() {
        let current = Features::current();
        assert_eq!(Features::from_json(current.to_json().as_bytes()).ok(), Some(current));
        let later = Features::from_json(br#"["read", "teleport"]"#).expect("a list");
        assert!(later.has(Verb::Read) && !later.has(Verb::Write));
    }

    #[test]
    fn a_release_without_the_list_is_known_by_its_error() {
        let has = |message, verb| Features::of_release(message).map(|features| features.has(verb));
        let first = "expected one of the parameters read, write, hold and release";
        assert_eq!([has(first, Verb::Read), has(first, Verb::Scan)], [Some(true), Some(false)]);
        let second = "this node does not support the parameter features=";
        assert_eq!(
            [has(second, Verb::MoveIn), has(second, Verb::Features)],
            [Some(true), Some(false)]
        );
        assert_eq!(has("connection refused", Verb::Read), None);
    }
}
