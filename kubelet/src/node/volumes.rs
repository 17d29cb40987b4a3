//! What a Node says of its disk for volumes that are folders: how much room there is, and whether folders
//! are kept to their size. By this the scheduler and the controllers know where a claim can be served.

use serde_json::{Value, json};
use skiff_proto::Quantity;
use skiff_proto::storage::{VOLUME_SIZES, VOLUMES_FREE};

use crate::config::Config;
use crate::host::capacity::Room;
use crate::volume::quota;

/// Smaller changes than this part of the disk are not told.
const STEPS: i64 = 64;
const MIB: i64 = 1 << 20;

/// What the Node says now.
#[derive(Debug, Default)]
pub struct Told {
    free_bytes: Option<i64>,
}

impl Told {
    /// The annotations to be written, when there is something new to tell. Looks at the disk.
    /// The trash counts as free space.
    pub fn news(&mut self, config: &Config, trash_bytes: u64) -> Option<Value> {
        let mut room = Room::read(&config.volumes_dir);
        room.disk_available_bytes = room
            .disk_available_bytes
            .saturating_add_unsigned(trash_bytes)
            .min(room.disk_total_bytes);
        let is_first = self.free_bytes.is_none();
        let free = self.change(&room)?;
        let mut news = json!({VOLUMES_FREE: Quantity::from_bytes(free - free % MIB)});
        if is_first {
            let existing = config.volumes_dir.ancestors().find(|folder| folder.exists());
            let kept = match existing.is_some_and(quota::is_kept) {
                true => "kept by project quota",
                false => "not kept: the file system has no project quota (mount option prjquota)",
            };
            news[VOLUME_SIZES] = kept.into();
            news["volumes.kubernetes.io/controller-managed-attach-detach"] = "true".into();
        }
        Some(news)
    }

    fn change(&mut self, room: &Room) -> Option<i64> {
        let free = room.disk_available_bytes;
        let step = room.disk_total_bytes / STEPS;
        if self.free_bytes.is_some_and(|told| (told - free).abs() <= step) {
            return None;
        }
        self.free_bytes = Some(free);
        Some(free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_changes_are_not_told() {
        let mut told = Told::default();
        let mut check = |free: i64, expected: Option<i64>| {
            let room =
                Room { disk_total_bytes: 6400, disk_available_bytes: free, ..Default::default() };
            assert_eq!(told.change(&room), expected, "{free}");
        };
        check(1000, Some(1000));
        check(900, None);
        check(1100, None);
        check(899, Some(899));
    }
}
