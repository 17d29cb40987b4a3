//! What to tell a user about the [copies](skiff_proto::copies) of a claim's data, and the commands that
//! bring one back. Pure.

use skiff_command::{Command, Flags};
use skiff_proto::ObjectKey;
use skiff_proto::copies::{BackupPlace, ClaimCopies, CopyKind, DataCopy};

/// Builds `skiff backup restore` for a server of the cluster.
#[derive(Debug, Clone, Copy)]
pub struct Restore {
    /// The command reaches a server of a local cluster through its context.
    pub is_local: bool,
}

fn flags(place: &BackupPlace) -> Flags {
    Flags::default()
        .value("--dir", place.dir.as_ref())
        .switch("--s3", place.bucket.is_some())
        .value("--s3-endpoint", place.endpoint.as_ref())
        .value("--s3-bucket", place.bucket.as_ref())
        .value("--s3-folder", place.folder.as_ref())
        .value("--passphrase-file", (place.encrypted && place.dir.is_some()).then_some("FILE"))
        .value("--data-dir", place.data_dir.as_ref())
}

impl Restore {
    pub fn command(self) -> Command {
        if self.is_local {
            skiff_command::admin("backup restore")
        } else {
            skiff_command::host("backup restore")
        }
    }

    pub fn from(self, name: &str, place: &BackupPlace) -> Command {
        self.command().arg(name).with(&flags(place))
    }

    /// Such as "`COMMAND` as root on a server".
    pub fn describe(self, command: &Command, place: Option<&BackupPlace>) -> String {
        let text = match place.and_then(|place| place.server.as_ref()) {
            _ if self.is_local => format!("`{command}`"),
            Some(server) => format!("`{command}` as root on server {server}"),
            None => format!("`{command}` as root on a server"),
        };
        text.replace(char::is_control, " ")
    }

    /// The command for the claims that have no data, with the place of their newest backup.
    pub fn lost_claims<'a>(self, claims: impl IntoIterator<Item = &'a ClaimCopies>) -> String {
        let copies: Vec<&DataCopy> = claims.into_iter().flat_map(|claim| &claim.copies).collect();
        let backups = copies.iter().filter(|copy| copy.kind == CopyKind::Backup);
        let place = backups.max_by_key(|copy| copy.taken).and_then(|copy| copy.place.as_ref());
        let command = self.command().words("--lost-claims");
        match place {
            Some(place) => self.describe(&command.with(&flags(place)), Some(place)),
            None if copies.is_empty() => {
                format!("{}, with --s3 or --dir for your backups", self.describe(&command, None))
            }
            None => self.describe(&command, None),
        }
    }

    /// The command that gives a claim this copy. `None` if there is no single command for that.
    pub fn copy(self, claim: &ObjectKey, copy: &DataCopy) -> Option<String> {
        if copy.can_undelete() {
            return Some(format!("`{}`", skiff_command::admin("volume undelete").arg(&copy.id)));
        }
        let place = copy.place.as_ref()?;
        Some(self.describe(&self.from(&copy.id, place).flag("--claim", claim), Some(place)))
    }
}

/// False for the files that a restore or an undelete has replaced, of which that command has warned.
fn is_forgotten(copy: &DataCopy) -> bool {
    copy.can_undelete() && (copy.kind != CopyKind::Replaced || copy.expires.is_none())
}

/// True if the times of the claim's directories are needed to know whether it has its newest data.
pub fn may_be_outdated(claim: &ClaimCopies) -> bool {
    claim.live().is_some() && claim.copies.iter().any(is_forgotten)
}

/// A copy on a node with writes that the claim's pods may not see.
pub fn newer_copy(claim: &ClaimCopies) -> Option<&DataCopy> {
    let live = claim.live()?;
    let newer = claim.newer_than(live).find(|copy| is_forgotten(copy));
    // A database writes when it starts, so a restored claim soon looks newer than the directory that
    // its former node has brought back.
    let is_unsaved = |copy: &DataCopy| {
        let mut saved = claim.copies.iter().filter(|other| !other.can_undelete());
        !saved.any(|other| other.modified == copy.modified)
    };
    let is_stranded = |copy: &&DataCopy| copy.can_undelete() && copy.expires.is_none();
    newer.or_else(|| claim.copies.iter().filter(is_stranded).find(|copy| is_unsaved(copy)))
}

#[cfg(test)]
mod tests {
    use skiff_proto::Timestamp;

    use super::*;

    #[test]
    fn a_stranded_directory_counts_unless_a_backup_has_its_last_write() {
        let copy = |kind, modified| DataCopy {
            kind,
            modified: Timestamp::from_unix(modified),
            ..DataCopy::default()
        };
        for (written, is_named) in [(20, true), (10, false)] {
            let stranded = copy(CopyKind::Unattached, written);
            let copies = vec![copy(CopyKind::Live, 30), stranded, copy(CopyKind::Backup, 10)];
            let claim = ClaimCopies { copies, ..ClaimCopies::default() };
            assert_eq!(newer_copy(&claim).is_some(), is_named);
        }
    }
}
