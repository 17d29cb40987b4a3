//! Which scheduled backups are kept. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skiff_proto::Timestamp;

use super::Listed;
use super::plan::Volume;

const DAY_SECONDS: i64 = 86_400;
/// 1 January 1970 was a Thursday.
const DAYS_SINCE_MONDAY: i64 = 3;
/// How many expired backups stay for the last copies of the skipped volumes of one namespace.
const MAX_EXTRA_BACKUPS: usize = 3;

/// Gives the backups of one period the same text.
type Period<'a> = &'a dyn Fn(&Listed) -> String;

/// Each rule counts only the periods that have a backup, so a pause or a wrong clock does not empty the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub last: usize,
    pub daily: usize,
    pub weekly: usize,
    pub monthly: usize,
}

impl Retention {
    /// The names of the scheduled backups of `newest`'s cluster that no rule keeps. `all` has the oldest first.
    pub fn expired<'a>(self, all: &'a [Listed], newest: &str) -> Vec<&'a str> {
        let cluster =
            all.iter().find(|backup| backup.name == newest).map(|backup| &backup.summary.cluster);
        let own = || {
            all.iter().rev().filter(|b| b.summary.scheduled && Some(&b.summary.cluster) == cluster)
        };
        // A backup that lacks data never takes the place of one that has it.
        let whole =
            own().filter(|backup| backup.summary.skipped_volumes == 0 && backup.damage.is_none());
        let kept = &self.kept(own().collect()) | &self.kept(whole.collect());
        own()
            .map(|backup| backup.name.as_str())
            .filter(|name| *name != newest && !kept.contains(name))
            .collect()
    }

    fn kept(self, newest_first: Vec<&Listed>) -> BTreeSet<&str> {
        let day = |b: &Listed| {
            Timestamp::parse(&b.summary.created).map_or(0, |time| time.unix() / DAY_SECONDS)
        };
        let rules: [(usize, Period<'_>); 4] = [
            (self.last, &|backup| backup.name.clone()),
            (self.daily, &|backup| day(backup).to_string()),
            (self.weekly, &|backup| ((day(backup) + DAYS_SINCE_MONDAY) / 7).to_string()),
            (self.monthly, &|backup| {
                backup.summary.created.chars().take("2026-01".len()).collect()
            }),
        ];
        let mut kept = BTreeSet::new();
        for (count, period) in rules {
            let mut periods = BTreeSet::new();
            let newest_of_each =
                newest_first.iter().filter(|backup| periods.insert(period(backup)));
            kept.extend(newest_of_each.take(count).map(|backup| backup.name.as_str()));
        }
        kept
    }
}

/// An undamaged backup, with the paths of the volumes that it has. `None` if it cannot be opened.
pub type Contents<'a> = (&'a str, Option<BTreeSet<String>>);

/// What becomes of the backups that no rule keeps.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Expiry {
    pub deleted: Vec<String>,
    /// They have the last copy of a volume that the newest backup has skipped.
    pub kept: BTreeSet<String>,
    /// The labels of the volumes whose last copy is deleted all the same.
    pub lost: BTreeSet<String>,
}

impl Expiry {
    /// `skipped` are the volumes that the newest backup lacks. `earlier` has the newest first.
    pub(super) fn plan(expired: &[&str], skipped: &[&Volume], earlier: &[Contents<'_>]) -> Self {
        let mut expiry = Self::default();
        let mut wanted = skipped.to_vec();
        let mut extra = BTreeMap::<&str, BTreeSet<&str>>::new();
        for (name, paths) in earlier {
            let may_have =
                |volume: &Volume| paths.as_ref().is_none_or(|p| p.contains(&volume.path()));
            for &volume in wanted.iter().filter(|volume| expired.contains(name) && may_have(volume))
            {
                let names = extra.entry(volume.namespace()).or_default();
                if names.len() < MAX_EXTRA_BACKUPS {
                    names.insert(*name);
                }
                if names.contains(name) {
                    expiry.kept.insert((*name).to_owned());
                }
            }
            let is_deleted = expired.contains(name) && !expiry.kept.contains(*name);
            if is_deleted {
                let lost = wanted.iter().filter(|volume| may_have(volume));
                expiry.lost.extend(lost.map(|volume| volume.label()));
            }
            wanted.retain(|volume| paths.is_none() || !may_have(volume));
        }
        let deleted = expired.iter().filter(|name| !expiry.kept.contains(**name));
        expiry.deleted = deleted.map(|name| (*name).to_owned()).collect();
        expiry
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::Summary;
    use crate::volumes::plan::tests::volume;

    #[test]
    fn a_namespace_keeps_only_a_few_backups_for_its_last_copies() {
        // Each backup is the last one with the claim of its name.
        let names = ["e", "d", "c", "b", "a"];
        let volumes = names.map(|name| volume(name, "n"));
        let earlier = names.map(|name| (name, Some([format!("volumes/shop/{name}")].into())));
        let expiry = Expiry::plan(&names[1..], &Vec::from_iter(&volumes), &earlier);
        assert_eq!(Vec::from_iter(expiry.kept), ["b", "c", "d"]);
        assert_eq!(expiry.deleted, ["a"]);
        assert_eq!(Vec::from_iter(expiry.lost), ["claim shop/a"]);
    }

    #[test]
    fn a_backup_that_cannot_be_opened_is_not_taken_for_a_copy() {
        let has_data = || Some(["volumes/shop/data".to_owned()].into());
        let earlier = [("c", None), ("b", has_data()), ("a", has_data())];
        let expiry = Expiry::plan(&["c", "b", "a"], &[&volume("data", "n")], &earlier);
        assert_eq!(expiry.deleted, ["a"]);
        assert!(expiry.lost.is_empty());
    }

    fn backup(time: &str) -> Listed {
        let summary = Summary {
            created: format!("2026-{time}:00:00Z"),
            scheduled: true,
            ..Summary::default()
        };
        Listed { name: time.to_owned(), summary, bytes: 0, damage: None }
    }

    #[test]
    fn the_newest_backup_of_each_period_stays() {
        // 1 March 2026 is a Sunday.
        let all = [
            "01-31T03", "02-27T03", "02-28T03", "03-01T03", "03-02T03", "03-03T03", "03-03T09",
            "03-03T15",
        ]
        .map(backup);
        let retention = Retention { last: 2, daily: 2, weekly: 2, monthly: 2 };
        assert_eq!(retention.expired(&all, "03-03T15"), ["03-03T03", "02-27T03", "01-31T03"]);
    }

    #[test]
    fn only_a_whole_backup_of_the_same_schedule_replaces_another() {
        let mut all =
            ["01-01T00", "01-02T00", "01-03T00", "01-04T00", "01-05T00", "01-06T00", "01-07T00"]
                .map(backup);
        all[0].summary.scheduled = false;
        all[1].summary.cluster = "other".into();
        all[4].damage = Some("lost".into());
        all[5].summary.skipped_volumes = 1;
        all[6].summary.skipped_volumes = 1;
        let retention = Retention { last: 1, daily: 0, weekly: 0, monthly: 0 };
        assert_eq!(retention.expired(&all, "01-07T00"), ["01-06T00", "01-05T00", "01-03T00"]);
        // The clock was set back.
        assert!(!retention.expired(&all, "01-03T00").contains(&"01-03T00"));
    }

    #[test]
    fn a_backup_expires_only_those_of_its_own_cluster() {
        let mut all = ["01-01T00", "01-02T00", "01-03T00", "01-04T00"].map(backup);
        all[0].summary.cluster = "other".into();
        all[1].summary.cluster = "other".into();
        let retention = Retention { last: 1, daily: 0, weekly: 0, monthly: 0 };
        assert_eq!(retention.expired(&all, "01-04T00"), ["01-03T00"]);
    }
}
