//! The queries of `/volumes`. Each has the form `VERB=VALUE`, with `/` between the parts of its value.

use std::fmt;

const RESTART: &str = "restart";
const READABLE: &str = "readable";

/// `volume` is the name of a PersistentVolume, and `entry` is the ID of an entry in the trash. The client
/// chooses every other `id`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request<'a> {
    /// Responds with the node's [`Features`](super::Features).
    Features,
    /// Responds with the volume's archive, or with status 204 if it has no directory yet.
    Read { volume: &'a str },
    /// Replaces the volume's data with the archive in the request's body. Responds with lines for the user.
    Write { volume: &'a str },
    /// Like `Read`, for the volume or for a copy from `Reflink`. The archive has stamps, and lacks the
    /// contents of the files whose versions are in the request's body.
    Scan { volume: &'a str, copy_id: Option<&'a str> },
    /// Copies the volume with reflinks, and responds with a [`ReflinkReply`](super::ReflinkReply). The copy
    /// stays until the client disconnects.
    Reflink { volume: &'a str, copy_id: &'a str },
    /// Runs a pod's pre-hook and freezes it, until `Release` or until the client disconnects. Responds
    /// with [`HoldReply`](super::HoldReply) lines.
    Hold { namespace: &'a str, pod: &'a str, id: &'a str },
    /// Ends a hold. The response is empty.
    Release { id: &'a str },
    /// Responds with the entries of the trash as a JSON array. It fails unless every disk can be read.
    Trash,
    /// Responds with a [`TrashListing`](super::TrashListing).
    ReadableTrash,
    /// Erases an entry. The response is empty.
    Purge { entry: &'a str },
    /// Responds with the archive of an entry.
    Export { entry: &'a str },
    /// Adds an entry to the trash on the disk of `volume`, or on the default disk. The request's body has
    /// the entry as a line of JSON, and then its archive. Responds with the new ID.
    Import { volume: Option<&'a str> },
    /// Moves an entry's files into the volume. With `restart`, it stops the containers that use the
    /// volume. Responds with the ID of the entry that has the volume's former files, if it had any.
    Undelete { entry: &'a str, volume: &'a str, restart: bool },
    /// Responds with the bytes that the volume takes on this node, in decimal.
    MoveSize { volume: &'a str },
    /// Fails unless this node can take the volume. The response is empty.
    MoveCheck { volume: &'a str, bytes: u64 },
    /// Keeps containers from using the volume for as long as the response lasts. With `restart`, it stops
    /// those that run. Responds with a [`MoveOutReply`](super::MoveOutReply).
    MoveOut { volume: &'a str, id: &'a str, restart: bool },
    /// Keeps a `MoveOut` from expiring. The response is empty.
    MoveRenew { volume: &'a str, id: &'a str },
    /// Receives the archive in the request's body. Responds with [`MoveInReply`](super::MoveInReply) lines.
    MoveIn { volume: &'a str, id: &'a str },
    /// The response is empty, and comes once this node has finished or undone the move.
    MoveEnd { volume: &'a str, id: &'a str },
    /// Responds with an [`Inventory`](super::Inventory). It measures the directories that may belong to a
    /// claim in `namespace`, and none if that is empty.
    Inventory { namespace: &'a str },
    /// Moves a directory that no volume uses into the trash, where it stays until it is undeleted or
    /// purged. `directory` is its [ID](super::VolumeDirectory::id). Responds with the ID of the entry.
    Collect { directory: &'a str },
}

/// The name of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verb {
    Features,
    Read,
    Write,
    Scan,
    Reflink,
    Hold,
    Release,
    Trash,
    Purge,
    Export,
    Import,
    Undelete,
    MoveSize,
    MoveCheck,
    MoveOut,
    MoveRenew,
    MoveIn,
    MoveEnd,
    Inventory,
    Collect,
}

/// Why a query is not a request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("expected a parameter, such as read=PV")]
    Missing,
    /// Clients of release 212f12a8 recognize these words.
    #[error("this node does not support the parameter {0}")]
    Unsupported(String),
    #[error("expected {0}")]
    Malformed(&'static str),
}

impl Verb {
    pub const ALL: [Self; 20] = [
        Self::Features,
        Self::Read,
        Self::Write,
        Self::Scan,
        Self::Reflink,
        Self::Hold,
        Self::Release,
        Self::Trash,
        Self::Purge,
        Self::Export,
        Self::Import,
        Self::Undelete,
        Self::MoveSize,
        Self::MoveCheck,
        Self::MoveOut,
        Self::MoveRenew,
        Self::MoveIn,
        Self::MoveEnd,
        Self::Inventory,
        Self::Collect,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Features => "features",
            Self::Read => "read",
            Self::Write => "write",
            Self::Scan => "scan",
            Self::Reflink => "reflink",
            Self::Hold => "hold",
            Self::Release => "release",
            Self::Trash => "trash",
            Self::Purge => "purge",
            Self::Export => "export",
            Self::Import => "import",
            Self::Undelete => "undelete",
            Self::MoveSize => "move-size",
            Self::MoveCheck => "move-check",
            Self::MoveOut => "move-out",
            Self::MoveRenew => "move-renew",
            Self::MoveIn => "move-in",
            Self::MoveEnd => "move-end",
            Self::Inventory => "inventory",
            Self::Collect => "collect",
        }
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|verb| verb.name() == name)
    }

    pub fn is_for_move(self) -> bool {
        matches!(
            self,
            Self::MoveSize
                | Self::MoveCheck
                | Self::MoveOut
                | Self::MoveRenew
                | Self::MoveIn
                | Self::MoveEnd
        )
    }
}

impl<'a> Request<'a> {
    pub fn parse(query: &'a str) -> Result<Self, RequestError> {
        let (name, value) = query.split_once('=').ok_or(RequestError::Missing)?;
        let unsupported = || RequestError::Unsupported(query.to_owned());
        let verb = Verb::parse(name).ok_or_else(unsupported)?;
        // No request has more than three parts, so the rest need not be split.
        let parts: Vec<&str> = value.splitn(4, '/').collect();
        Ok(match (verb, &parts[..]) {
            (Verb::Features, _) => Self::Features,
            (Verb::Read, _) => Self::Read { volume: value },
            (Verb::Write, _) => Self::Write { volume: value },
            (Verb::Scan, _) => match value.split_once('/') {
                Some((volume, copy_id)) => Self::Scan { volume, copy_id: Some(copy_id) },
                None => Self::Scan { volume: value, copy_id: None },
            },
            (Verb::Reflink, _) => {
                let (volume, copy_id) =
                    value.split_once('/').ok_or(RequestError::Malformed("reflink=PV/ID"))?;
                Self::Reflink { volume, copy_id }
            }
            (Verb::Hold, &[namespace, pod, id]) => Self::Hold { namespace, pod, id },
            (Verb::Hold, _) => return Err(RequestError::Malformed("hold=NAMESPACE/POD/ID")),
            (Verb::Release, _) => Self::Release { id: value },
            (Verb::Trash, [READABLE]) => Self::ReadableTrash,
            (Verb::Trash, _) => Self::Trash,
            (Verb::Purge, _) => Self::Purge { entry: value },
            (Verb::Export, _) => Self::Export { entry: value },
            (Verb::Import, [""]) => Self::Import { volume: None },
            (Verb::Import, _) => Self::Import { volume: Some(value) },
            (Verb::Undelete, &[entry, volume]) => Self::Undelete { entry, volume, restart: false },
            (Verb::Undelete, &[entry, volume, RESTART]) => {
                Self::Undelete { entry, volume, restart: true }
            }
            (Verb::MoveSize, &[volume]) => Self::MoveSize { volume },
            (Verb::MoveCheck, &[volume, bytes]) => {
                let bytes =
                    bytes.parse().map_err(|_| RequestError::Malformed("move-check=PV/BYTES"))?;
                Self::MoveCheck { volume, bytes }
            }
            (Verb::MoveOut, &[volume, id]) => Self::MoveOut { volume, id, restart: false },
            (Verb::MoveOut, &[volume, id, RESTART]) => Self::MoveOut { volume, id, restart: true },
            (Verb::MoveRenew, &[volume, id]) => Self::MoveRenew { volume, id },
            (Verb::MoveIn, &[volume, id]) => Self::MoveIn { volume, id },
            (Verb::MoveEnd, &[volume, id]) => Self::MoveEnd { volume, id },
            (Verb::Inventory, &[namespace]) => Self::Inventory { namespace },
            (Verb::Collect, &[directory]) => Self::Collect { directory },
            _ => return Err(unsupported()),
        })
    }

    /// What the request is about: a volume, a pod as `NAMESPACE/NAME`, or else an entry or a hold.
    pub fn object(&self) -> String {
        match *self {
            Self::Features | Self::Trash | Self::ReadableTrash | Self::Import { volume: None } => {
                String::new()
            }
            Self::Hold { namespace, pod, .. } => format!("{namespace}/{pod}"),
            Self::Release { id } | Self::Collect { directory: id } => id.to_owned(),
            Self::Inventory { namespace } => namespace.to_owned(),
            Self::Purge { entry } | Self::Export { entry } => entry.to_owned(),
            Self::Read { volume }
            | Self::Write { volume }
            | Self::Scan { volume, .. }
            | Self::Reflink { volume, .. }
            | Self::Import { volume: Some(volume) }
            | Self::Undelete { volume, .. }
            | Self::MoveSize { volume }
            | Self::MoveCheck { volume, .. }
            | Self::MoveOut { volume, .. }
            | Self::MoveRenew { volume, .. }
            | Self::MoveIn { volume, .. }
            | Self::MoveEnd { volume, .. } => volume.to_owned(),
        }
    }

    pub fn verb(&self) -> Verb {
        match self {
            Self::Features => Verb::Features,
            Self::Trash | Self::ReadableTrash => Verb::Trash,
            Self::Read { .. } => Verb::Read,
            Self::Write { .. } => Verb::Write,
            Self::Scan { .. } => Verb::Scan,
            Self::Reflink { .. } => Verb::Reflink,
            Self::Hold { .. } => Verb::Hold,
            Self::Release { .. } => Verb::Release,
            Self::Purge { .. } => Verb::Purge,
            Self::Export { .. } => Verb::Export,
            Self::Import { .. } => Verb::Import,
            Self::Undelete { .. } => Verb::Undelete,
            Self::MoveSize { .. } => Verb::MoveSize,
            Self::MoveCheck { .. } => Verb::MoveCheck,
            Self::MoveOut { .. } => Verb::MoveOut,
            Self::MoveRenew { .. } => Verb::MoveRenew,
            Self::MoveIn { .. } => Verb::MoveIn,
            Self::MoveEnd { .. } => Verb::MoveEnd,
            Self::Inventory { .. } => Verb::Inventory,
            Self::Collect { .. } => Verb::Collect,
        }
    }
}

impl fmt::Display for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}=", self.verb().name())?;
        match *self {
            Self::Features | Self::Trash | Self::Import { volume: None } => Ok(()),
            Self::ReadableTrash => f.write_str(READABLE),
            Self::Read { volume }
            | Self::Write { volume }
            | Self::Scan { volume, copy_id: None }
            | Self::Import { volume: Some(volume) }
            | Self::MoveSize { volume } => f.write_str(volume),
            Self::Scan { volume, copy_id: Some(copy_id) } | Self::Reflink { volume, copy_id } => {
                write!(f, "{volume}/{copy_id}")
            }
            Self::Hold { namespace, pod, id } => write!(f, "{namespace}/{pod}/{id}"),
            Self::Release { id } | Self::Collect { directory: id } => f.write_str(id),
            Self::Inventory { namespace } => f.write_str(namespace),
            Self::Purge { entry } | Self::Export { entry } => f.write_str(entry),
            Self::Undelete { entry, volume, restart: false } => write!(f, "{entry}/{volume}"),
            Self::Undelete { entry, volume, restart: true } => {
                write!(f, "{entry}/{volume}/{RESTART}")
            }
            Self::MoveCheck { volume, bytes } => write!(f, "{volume}/{bytes}"),
            Self::MoveOut { volume, id, restart: true } => write!(f, "{volume}/{id}/{RESTART}"),
            Self::MoveOut { volume, id, restart: false }
            | Self::MoveRenew { volume, id }
            | Self::MoveIn { volume, id }
            | Self::MoveEnd { volume, id } => write!(f, "{volume}/{id}"),
        }
    }
}

/// Has the API server read a volume from `source_node`, and send its archive as the body of `query`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Relay<'a> {
    pub source_node: &'a str,
    pub volume: &'a str,
    /// A printed [`Request`]. The API server does not parse it, because the node may be newer.
    pub query: &'a str,
}

impl<'a> Relay<'a> {
    /// `None` if the query is for the node itself.
    pub fn parse(query: &'a str) -> Result<Option<Self>, RequestError> {
        let Some(rest) = query.strip_prefix("from=") else { return Ok(None) };
        let malformed = || RequestError::Malformed("from=NODE/PV&QUERY");
        let (source, query) = rest.split_once('&').ok_or_else(malformed)?;
        let (source_node, volume) = source.split_once('/').ok_or_else(malformed)?;
        Ok(Some(Self { source_node, volume, query }))
    }
}

impl fmt::Display for Relay<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "from={}/{}&{}", self.source_node, self.volume, self.query)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_request_has_its_released_text() {
        let volume = "v";
        let id = "i";
        let entry = "e";
        let cases = [
            ("features=", Request::Features),
            ("read=v", Request::Read { volume }),
            ("write=v", Request::Write { volume }),
            ("scan=v", Request::Scan { volume, copy_id: None }),
            ("scan=v/i", Request::Scan { volume, copy_id: Some(id) }),
            ("reflink=v/i", Request::Reflink { volume, copy_id: id }),
            ("hold=n/p/i", Request::Hold { namespace: "n", pod: "p", id }),
            ("release=i", Request::Release { id }),
            ("trash=", Request::Trash),
            ("trash=readable", Request::ReadableTrash),
            ("purge=e", Request::Purge { entry }),
            ("export=e", Request::Export { entry }),
            ("import=", Request::Import { volume: None }),
            ("import=v", Request::Import { volume: Some(volume) }),
            ("undelete=e/v", Request::Undelete { entry, volume, restart: false }),
            ("undelete=e/v/restart", Request::Undelete { entry, volume, restart: true }),
            ("move-size=v", Request::MoveSize { volume }),
            ("move-check=v/7", Request::MoveCheck { volume, bytes: 7 }),
            ("move-out=v/i", Request::MoveOut { volume, id, restart: false }),
            ("move-out=v/i/restart", Request::MoveOut { volume, id, restart: true }),
            ("move-renew=v/i", Request::MoveRenew { volume, id }),
            ("move-in=v/i", Request::MoveIn { volume, id }),
            ("move-end=v/i", Request::MoveEnd { volume, id }),
            ("inventory=", Request::Inventory { namespace: "" }),
            ("inventory=n", Request::Inventory { namespace: "n" }),
            ("collect=i", Request::Collect { directory: id }),
        ];
        for (text, request) in cases {
            assert_eq!(request.to_string(), text);
            assert_eq!(Request::parse(text), Ok(request));
        }
        assert_eq!(BTreeSet::from(cases.map(|(_, request)| request.verb())), Verb::ALL.into());
    }

    #[test]
    fn an_unknown_option_is_rejected_instead_of_ignored() {
        for query in ["later=v", "undelete=e/v/force", "move-out=v/i/restart/x", "move-in=v"] {
            assert_eq!(Request::parse(query), Err(RequestError::Unsupported(query.into())));
        }
        for query in ["hold=n/p", "hold=n/p/i/x", "reflink=v", "move-check=v/-1"] {
            assert!(matches!(Request::parse(query), Err(RequestError::Malformed(_))), "{query}");
        }
        assert_eq!(Request::parse("read"), Err(RequestError::Missing));
    }

    #[test]
    fn a_relay_passes_its_query_on() {
        let relay = Relay { source_node: "n", volume: "v", query: "move-in=v/i" };
        assert_eq!(relay.to_string(), "from=n/v&move-in=v/i");
        assert_eq!(Relay::parse("from=n/v&move-in=v/i"), Ok(Some(relay)));
        assert_eq!(Relay::parse("read=v"), Ok(None));
        assert!(Relay::parse("from=n&read=v").is_err() && Relay::parse("from=n/v").is_err());
    }
}
