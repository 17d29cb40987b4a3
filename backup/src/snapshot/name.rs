//! The names that skiff gives to snapshots: `NODE_TIME_CLUSTER_REVISION[_upgrade|_manual].skiff`.
//!
//! Retention needs the cluster ID and the revision, and cannot read them from an encrypted file.

use std::path::Path;
use std::time::SystemTime;

use skiff_proto::Timestamp;
use skiff_store::SnapshotStatus;

const EXTENSION: &str = ".skiff";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    Scheduled,
    Upgrade,
    Manual,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Name {
    pub node: String,
    /// Unix time, by a clock that may have been wrong.
    pub time: i64,
    /// Earlier releases named a snapshot `NODE_TIME.skiff`. It has no cluster ID, and revision 0.
    pub cluster_id: Option<u64>,
    pub revision: i64,
    pub reason: Reason,
}

impl Name {
    /// `data_dir` is that of the server, whose [cluster ID](crate::identity) the name gets.
    pub fn new(node: &str, reason: Reason, status: &SnapshotStatus, data_dir: &Path) -> Self {
        Self {
            node: Self::node(node).to_owned(),
            time: Timestamp::seconds(SystemTime::now()).unix(),
            cluster_id: Some(crate::identity::of(data_dir, status.cluster_id)),
            revision: status.revision,
            reason,
        }
    }

    /// As much of a node's name as fits in a file name.
    pub fn node(node: &str) -> &str {
        node.get(..180).unwrap_or(node)
    }

    /// `None` for any name that skiff would not have given.
    pub fn parse(text: &str) -> Option<Self> {
        let parts: Vec<_> = text.strip_suffix(EXTENSION)?.split('_').collect();
        let (node, time, cluster_id, revision, rest) = match parts[..] {
            [node, time] => (node, time, None, 0, &[][..]),
            [node, time, id, revision, ref rest @ ..] => {
                (node, time, Some(u64::from_str_radix(id, 16).ok()?), revision.parse().ok()?, rest)
            }
            _ => return None,
        };
        let reason = match rest {
            ["upgrade"] => Reason::Upgrade,
            ["manual"] => Reason::Manual,
            _ => Reason::Scheduled,
        };
        let time = format!("{}:{}:{}", time.get(..13)?, time.get(13..15)?, time.get(15..)?);
        let time = Timestamp::parse(&time)?.unix();
        let name = Self { node: node.to_owned(), time, cluster_id, revision, reason };
        (name.to_string() == text).then_some(name)
    }

    /// RFC 3339.
    pub fn time_text(&self) -> String {
        Timestamp::from_unix(self.time).map(|time| time.to_string()).unwrap_or_default()
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}_{}", self.node, self.time_text().replace(':', ""))?;
        if let Some(id) = self.cluster_id {
            write!(f, "_{id:x}_{}", self.revision)?;
        }
        let suffix = match self.reason {
            Reason::Scheduled => "",
            Reason::Upgrade => "_upgrade",
            Reason::Manual => "_manual",
        };
        write!(f, "{suffix}{EXTENSION}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_names_are_recognized() {
        let parsed =
            |text| Name::parse(text).map(|name| (name.cluster_id, name.revision, name.reason));
        assert_eq!(parsed("n1_2026-01-31T120000Z.skiff"), Some((None, 0, Reason::Scheduled)));
        let upgrade = parsed("n1.lan_2026-01-31T120000Z_ab_17_upgrade.skiff");
        assert_eq!(upgrade, Some((Some(0xab), 17, Reason::Upgrade)));
        for other in [
            "notes",
            "n1_before-the-upgrade.skiff",
            "n1_2026-01-31T120000Z_keep.skiff",
            "n1_2026-01-31T120000Z_ab_17_keep.skiff",
            "n1_2026-01-31T120000Z_ab_17.skiff.part",
            "n1_2026-01-31T1é0000Z.skiff",
        ] {
            assert_eq!(parsed(other), None, "{other}");
        }
    }
}
