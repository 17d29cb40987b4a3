//! Errors that serde-saphyr reports only as text.

/// A limit of the YAML parser.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    Aliases,
    Depth,
    Nodes,
}

impl Limit {
    /// The limit that a document has exceeded, if that is the error.
    pub fn find(error: &str) -> Option<Self> {
        let phrases = [
            ("RecordedAnchorEvents", Self::Aliases),
            ("budget breached: Depth", Self::Depth),
            ("budget breached: Nodes", Self::Nodes),
        ];
        let (_, limit) = phrases.into_iter().find(|(phrase, _)| error.contains(phrase))?;
        Some(limit)
    }
}

pub fn is_unknown_escape(error: &str) -> bool {
    error.contains("found unknown escape character")
}
