//! Whether the nodes have space for the data that a command writes, and which copies that puts at risk. Pure.

use std::collections::BTreeMap;

use skiff_proto::ObjectKey;
use skiff_proto::copies::{ClaimCopies, Copies, CopyKind, DataCopy};
use skiff_proto::node::volumes::DiskSpace;
use skiff_proto::storage::Location;

use super::format_bytes;

/// Data that a command writes to a node.
#[derive(Debug, Clone)]
pub struct Write {
    pub claim: ObjectKey,
    pub node: String,
    pub node_path: Option<String>,
    pub data: DataCopy,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "nothing was changed, because {} has {} free, and the data needs {}. Free some space. On a disk that \
     compresses, add --skip-space-check",
    .disk, format_bytes(*.free_bytes), format_bytes(*.needed_bytes)
)]
pub struct NoSpace {
    pub disk: String,
    pub free_bytes: u64,
    pub needed_bytes: u64,
}

/// A copy with the newest data of its claim, which its node may erase to regain its reserve of free space.
#[derive(Debug, PartialEq)]
pub struct AtRisk<'a> {
    pub claim: ObjectKey,
    pub copy: &'a DataCopy,
    /// The command gives this claim older data.
    pub is_replaced: bool,
}

/// A node's file system, with the bytes that are written to it.
struct Target<'a> {
    node: &'a str,
    space: &'a DiskSpace,
    bytes: u64,
}

/// The disk that has, or had, a copy's directory.
pub fn disk_of<'a>(copies: &'a Copies, copy: &DataCopy) -> Option<&'a DiskSpace> {
    copies.disk(&copy.node, Location::parse(&copy.handle)?.node_path)
}

/// Zero for a directory that is renamed on its disk.
pub fn bytes_to_write(
    copies: &Copies,
    data: &DataCopy,
    node: &str,
    node_path: Option<&str>,
) -> u64 {
    let device = |disk: Option<&DiskSpace>| disk.map(|disk| disk.device);
    let is_there =
        data.node == node && device(disk_of(copies, data)) == device(copies.disk(node, node_path));
    if is_there { 0 } else { data.bytes.unwrap_or(0) }
}

/// Leaves out the disks whose free space is not known.
fn targets<'a>(writes: &'a [Write], copies: &'a Copies) -> Vec<Target<'a>> {
    let mut targets = BTreeMap::new();
    for Write { node, node_path, data, .. } in writes {
        let Some(space) = copies.disk(node, node_path.as_deref()) else { continue };
        let target =
            targets.entry((node, space.device)).or_insert(Target { node, space, bytes: 0 });
        let bytes = bytes_to_write(copies, data, node, node_path.as_deref());
        target.bytes = target.bytes.saturating_add(bytes);
    }
    targets.into_values().collect()
}

pub fn check(writes: &[Write], copies: &Copies) -> Result<(), NoSpace> {
    for Target { node, space, bytes } in targets(writes, copies) {
        let free_bytes = space.available_bytes.saturating_add(space.trash_bytes);
        if bytes > free_bytes {
            let path = space.node_path.as_ref().map(|path| format!("{path} on "));
            let disk = format!("{}node {node}", path.unwrap_or_default());
            return Err(NoSpace { disk, free_bytes, needed_bytes: bytes });
        }
    }
    Ok(())
}

pub fn at_risk<'a>(writes: &[Write], copies: &'a Copies) -> Vec<AtRisk<'a>> {
    let mut tight = targets(writes, copies);
    tight.retain(|target| target.bytes >= target.space.spare_bytes);
    let is_on_tight_disk = |copy: &DataCopy| {
        let device = disk_of(copies, copy).map(|disk| disk.device);
        tight.iter().any(|target| target.node == copy.node && Some(target.space.device) == device)
    };
    let mut found = Vec::new();
    for claim in &copies.claims {
        let written = writes.iter().find(|write| write.claim == claim.key());
        // A claim's current files go to the trash when it gets others.
        let may_be_erased = |copy: &DataCopy| {
            is_on_tight_disk(copy)
                && (copy.expires.is_some() || written.is_some() && copy.kind == CopyKind::Live)
        };
        let Some(copy) = newest_if_all(claim, may_be_erased) else { continue };
        if written.is_none_or(|write| copy.is_newer_than(&write.data)) {
            found.push(AtRisk { claim: claim.key(), copy, is_replaced: written.is_some() });
        }
    }
    found
}

/// The newest copy, if `is_selected` holds for every copy with that data.
fn newest_if_all(
    claim: &ClaimCopies,
    is_selected: impl Fn(&DataCopy) -> bool,
) -> Option<&DataCopy> {
    let newest = claim.copies.first()?;
    let mut same = claim.copies.iter().take_while(|copy| !newest.is_newer_than(copy));
    same.all(is_selected).then_some(newest)
}

#[cfg(test)]
pub mod tests {
    use skiff_proto::Timestamp;
    use skiff_proto::copies::NodeDisk;

    use super::*;

    /// Of 10 bytes, whose last write was at this second.
    pub fn copy(kind: CopyKind, node: &str, second: i64) -> DataCopy {
        let modified = Timestamp::from_unix(second);
        let copy = DataCopy {
            kind,
            id: format!("{kind:?}-{second}"),
            node: node.to_owned(),
            handle: "pv".to_owned(),
            bytes: Some(10),
            modified,
            ..DataCopy::default()
        };
        DataCopy { expires: modified.filter(|_| copy.is_in_trash()), ..copy }
    }

    pub fn disk(node: &str, available_bytes: u64, spare_bytes: u64) -> NodeDisk {
        let space = DiskSpace { available_bytes, spare_bytes, ..DiskSpace::default() };
        NodeDisk { node: node.to_owned(), space }
    }

    pub fn claim(name: &str, copies: &[DataCopy]) -> ClaimCopies {
        let mut claim =
            ClaimCopies { namespace: "shop".into(), name: name.into(), ..ClaimCopies::default() };
        copies.iter().for_each(|copy| claim.insert(copy.clone()));
        claim
    }

    fn write(name: &str, data: DataCopy) -> Write {
        Write { claim: ObjectKey::new("shop", name), node: "a".into(), node_path: None, data }
    }

    #[test]
    fn the_writes_to_one_disk_count_together() {
        let copies = Copies { disks: vec![disk("a", 15, 0)], ..Copies::default() };
        let from_backup = || write("db", copy(CopyKind::Backup, "", 1));
        assert_eq!(
            check(&[from_backup(), write("log", copy(CopyKind::Deleted, "a", 1))], &copies),
            Ok(())
        );
        let error = check(&[from_backup(), from_backup()], &copies).expect_err("too much");
        assert_eq!((error.free_bytes, error.needed_bytes), (15, 20));
    }

    #[test]
    fn only_the_last_copy_of_newer_data_on_a_tight_disk_is_at_risk() {
        let backup = copy(CopyKind::Backup, "", 5);
        let risks = |spare_bytes, own: DataCopy| {
            let claims = vec![
                claim("db", &[own, backup.clone()]),
                claim("deleted", &[copy(CopyKind::Deleted, "a", 1)]),
                claim("elsewhere", &[copy(CopyKind::Deleted, "b", 1)]),
                claim("in-use", &[copy(CopyKind::Live, "a", 1)]),
                claim("saved", &[copy(CopyKind::Deleted, "a", 5), backup.clone()]),
            ];
            let disks = vec![disk("a", 100, spare_bytes), disk("b", 1, 0)];
            let copies = Copies { claims, disks, ..Copies::default() };
            let found = at_risk(&[write("db", backup.clone())], &copies);
            Vec::from_iter(found.into_iter().map(|risk| (risk.claim.name, risk.is_replaced)))
        };
        let both = [("db".to_owned(), true), ("deleted".to_owned(), false)];
        assert_eq!(risks(11, copy(CopyKind::Deleted, "a", 6)), []);
        assert_eq!(risks(9, copy(CopyKind::Deleted, "a", 6)), both);
        assert_eq!(risks(9, copy(CopyKind::Live, "a", 6)), both);
        assert_eq!(risks(9, copy(CopyKind::Deleted, "a", 4)), both[1..]);
    }
}
