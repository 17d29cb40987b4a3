//! The responses of `/volumes` that have a structure. A `Reply` is one line, without its line break.

use std::fmt;

use crate::storage::TrashEntry;

const WARNING: &str = "warning: ";
/// Released clients compare the whole line, so it is a keyword although it reads like a message.
const BUSY: &str = "another backup is using the pod: try again when it has finished";

/// A line of the response to [`Request::Hold`](super::Request::Hold).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldReply {
    /// An optional hook has failed. It may come before `Held` and before `Released`.
    Warning(String),
    /// The pod's files may be copied now.
    Held,
    /// The pod was held until its release, and its post-hook has run. It is the last line.
    Released,
    /// Another backup holds the pod. It is the only line.
    Busy,
    /// A message for the user. It is the last line.
    Error(String),
}

impl HoldReply {
    pub fn parse(line: &str) -> Self {
        match line {
            "held" => Self::Held,
            "released" => Self::Released,
            BUSY => Self::Busy,
            _ => match line.strip_prefix(WARNING) {
                Some(warning) => Self::Warning(warning.to_owned()),
                None => Self::Error(line.to_owned()),
            },
        }
    }
}

impl fmt::Display for HoldReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Warning(warning) => write!(f, "{WARNING}{warning}"),
            Self::Held => f.write_str("held"),
            Self::Released => f.write_str("released"),
            Self::Busy => f.write_str(BUSY),
            Self::Error(message) => f.write_str(message),
        }
    }
}

/// The response to [`Request::Reflink`](super::Request::Reflink).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReflinkReply {
    /// The copy can be scanned.
    Copied,
    /// A message for the user. It is the last line.
    Error(String),
}

impl ReflinkReply {
    pub fn parse(line: &str) -> Self {
        match line {
            "copied" => Self::Copied,
            _ => Self::Error(line.to_owned()),
        }
    }
}

impl fmt::Display for ReflinkReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copied => f.write_str("copied"),
            Self::Error(message) => f.write_str(message),
        }
    }
}

/// The response to [`Request::MoveOut`](super::Request::MoveOut).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveOutReply {
    /// The volume's data can be copied.
    Held,
    /// The volume is held, and has no data to copy.
    Unused,
    /// A message for the user. It is the last line.
    Error(String),
}

impl MoveOutReply {
    pub fn parse(line: &str) -> Self {
        match line {
            "held" => Self::Held,
            "unused" => Self::Unused,
            _ => Self::Error(line.to_owned()),
        }
    }
}

impl fmt::Display for MoveOutReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held => f.write_str("held"),
            Self::Unused => f.write_str("unused"),
            Self::Error(message) => f.write_str(message),
        }
    }
}

/// A line of the response to [`Request::MoveIn`](super::Request::MoveIn).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveInReply {
    /// The bytes of the archive that have arrived so far.
    Received(u64),
    /// The archive is unpacked, and the node reads it back from its disk.
    Verifying,
    /// The copy is in place. It is the last line.
    Verified,
    /// A message for the user. It is the last line.
    Error(String),
}

impl MoveInReply {
    pub fn parse(line: &str) -> Self {
        match line {
            "verifying" => Self::Verifying,
            "verified" => Self::Verified,
            _ => line.parse().map_or_else(|_| Self::Error(line.to_owned()), Self::Received),
        }
    }
}

impl fmt::Display for MoveInReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Received(bytes) => write!(f, "{bytes}"),
            Self::Verifying => f.write_str("verifying"),
            Self::Verified => f.write_str("verified"),
            Self::Error(message) => f.write_str(message),
        }
    }
}

/// The response to [`Request::ReadableTrash`](super::Request::ReadableTrash): a JSON array of its two fields.
#[derive(Debug, Default)]
pub struct TrashListing {
    pub entries: Vec<TrashEntry>,
    /// A message for each disk that is left out.
    pub errors: Vec<String>,
}

impl TrashListing {
    /// Also accepts the array of entries that a node of an earlier version sends.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        match serde_json::from_slice(json) {
            Ok((entries, errors)) => Ok(Self { entries, errors }),
            Err(_) => Ok(Self { entries: serde_json::from_slice(json)?, errors: Vec::new() }),
        }
    }

    pub fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string(&(&self.entries, &self.errors))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check<T: fmt::Debug + fmt::Display + PartialEq>(parse: fn(&str) -> T, line: &str, reply: T) {
        assert_eq!(reply.to_string(), line);
        assert_eq!(parse(line), reply);
    }

    #[test]
    fn every_reply_has_its_released_text() {
        let busy = "another backup is using the pod: try again when it has finished";
        check(HoldReply::parse, "held", HoldReply::Held);
        check(HoldReply::parse, "released", HoldReply::Released);
        check(HoldReply::parse, busy, HoldReply::Busy);
        check(HoldReply::parse, "warning: slow", HoldReply::Warning("slow".into()));
        check(HoldReply::parse, "held up", HoldReply::Error("held up".into()));
        check(ReflinkReply::parse, "copied", ReflinkReply::Copied);
        check(ReflinkReply::parse, "", ReflinkReply::Error(String::new()));
        check(MoveOutReply::parse, "held", MoveOutReply::Held);
        check(MoveOutReply::parse, "unused", MoveOutReply::Unused);
        check(MoveOutReply::parse, "in use", MoveOutReply::Error("in use".into()));
        check(MoveInReply::parse, "1024", MoveInReply::Received(1024));
        check(MoveInReply::parse, "verifying", MoveInReply::Verifying);
        check(MoveInReply::parse, "verified", MoveInReply::Verified);
        check(MoveInReply::parse, "not verified", MoveInReply::Error("not verified".into()));
    }

    #[test]
    fn a_listing_is_read_with_and_without_its_errors() {
        let listing = TrashListing { entries: Vec::new(), errors: vec!["not mounted".into()] };
        let json = listing.to_json().expect("JSON");
        assert_eq!(json, r#"[[],["not mounted"]]"#);
        assert_eq!(
            TrashListing::from_json(json.as_bytes()).expect("a listing").errors,
            listing.errors
        );
        let entries =
            serde_json::to_vec(&[TrashEntry::default(), TrashEntry::default()]).expect("JSON");
        assert_eq!(TrashListing::from_json(&entries).expect("a listing").entries.len(), 2);
    }
}
