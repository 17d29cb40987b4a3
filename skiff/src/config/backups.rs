//! The flags of the backups with volumes that a server makes by itself.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use skiff_admin::backup::parse_timeout;
use skiff_backup::volumes::{Exclusion, Retention, Timeouts};
use skiff_proto::schedule::Schedule;

use super::{Faults, S3Args, ServerArgs, over};

const RETENTION: Retention = Retention { last: 3, daily: 7, weekly: 4, monthly: 6 };

#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Backups")]
pub struct BackupArgs {
    /// When to back up the cluster with its volumes, in UTC, such as `30 3 * * *`, `@daily` or
    /// `@every 6h` [default: never]
    #[arg(long, value_name = "CRON")]
    backup_schedule: Option<String>,
    /// Directory for scheduled backups [default: the S3 bucket]
    #[arg(long, value_name = "DIR")]
    backup_dir: Option<PathBuf>,
    /// Leave the data of this namespace or claim out of scheduled backups. Repeatable
    #[arg(long, value_name = "NAMESPACE[/CLAIM]", value_delimiter = ',')]
    backup_exclude: Vec<Exclusion>,
    /// Number of the most recent scheduled backups to keep [default: 3]
    #[arg(long, value_name = "NUMBER")]
    backup_keep_last: Option<usize>,
    /// Number of days whose last scheduled backup is kept [default: 7]
    #[arg(long, value_name = "NUMBER")]
    backup_keep_daily: Option<usize>,
    /// Number of weeks whose last scheduled backup is kept [default: 4]
    #[arg(long, value_name = "NUMBER")]
    backup_keep_weekly: Option<usize>,
    /// Number of months whose last scheduled backup is kept [default: 6]
    #[arg(long, value_name = "NUMBER")]
    backup_keep_monthly: Option<usize>,
    /// Time after which a scheduled backup skips a volume, including its hooks [default: 1h, or
    /// the schedule's interval if that is shorter]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    backup_volume_timeout: Option<Duration>,
    /// Time after which a scheduled backup skips the remaining volumes of a namespace [default:
    /// twice the volume timeout]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    backup_namespace_timeout: Option<Duration>,
}
over!(BackupArgs: backup_schedule backup_dir backup_exclude backup_keep_last backup_keep_daily
    backup_keep_weekly backup_keep_monthly backup_volume_timeout backup_namespace_timeout);

#[derive(Debug, Clone)]
pub struct Backups {
    pub schedule: Schedule,
    /// Without one, they go to the bucket.
    pub dir: Option<PathBuf>,
    pub s3: S3Args,
    pub passphrase_file: Option<PathBuf>,
    pub exclude: Vec<Exclusion>,
    pub retention: Retention,
    pub timeouts: Timeouts,
}

/// `None` if the server makes no backups.
pub(super) fn checked(
    server: &ServerArgs,
    has_datastore: bool,
    faults: &mut Faults,
) -> Option<Backups> {
    let args = server.backups.clone();
    let Some(text) = &args.backup_schedule else {
        if args != BackupArgs::default() {
            faults.0.push("the other --backup flags need --backup-schedule".to_owned());
        }
        return None;
    };
    if has_datastore {
        faults.add("backup-schedule", text, "needs the embedded store");
    } else if args.backup_dir.is_none() && server.s3.s3_bucket.is_none() {
        faults.add("backup-schedule", text, "needs --backup-dir or --s3-bucket");
    }
    if args.backup_keep_last == Some(0) {
        faults.add("backup-keep-last", 0, "must be at least 1");
    }
    let schedule =
        Schedule::parse(text).map_err(|why| faults.add("backup-schedule", text, &why.to_string()));
    Some(Backups {
        schedule: schedule.ok()?,
        dir: args.backup_dir,
        s3: server.s3.clone(),
        passphrase_file: server.snapshots.snapshot_passphrase_file.clone(),
        exclude: args.backup_exclude,
        retention: Retention {
            last: args.backup_keep_last.unwrap_or(RETENTION.last),
            daily: args.backup_keep_daily.unwrap_or(RETENTION.daily),
            weekly: args.backup_keep_weekly.unwrap_or(RETENTION.weekly),
            monthly: args.backup_keep_monthly.unwrap_or(RETENTION.monthly),
        },
        timeouts: Timeouts {
            volume: args.backup_volume_timeout,
            namespace: args.backup_namespace_timeout,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::file::parse;

    #[test]
    fn the_time_limits_are_positive_durations() {
        let file = |time| {
            format!(
                "{{backup-schedule: '@daily', backup-dir: /mnt, backup-volume-timeout: {time}}}"
            )
        };
        let server = parse(&file("1h30m")).expect("valid keys");
        let backups = checked(&server, false, &mut Faults::default()).expect("a schedule");
        assert_eq!(backups.timeouts.volume, Some(Duration::from_secs(5400)));
        for invalid in ["0", "-1m", "10", "soon"] {
            assert!(parse::<ServerArgs>(&file(invalid)).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_schedule_needs_a_place_and_other_keys_need_a_schedule() {
        for (file, expected) in [
            ("{backup-schedule: '@daily', backup-dir: /mnt, backup-exclude: [ci, shop/cache]}", ""),
            ("{backup-schedule: '@daily', etcd-s3: true, etcd-s3-bucket: b}", ""),
            (
                "{backup-schedule: '@daily', etcd-s3: false, etcd-s3-bucket: b}",
                "needs --backup-dir",
            ),
            ("{backup-keep-daily: 3}", "need --backup-schedule"),
        ] {
            let mut faults = Faults::default();
            checked(&parse(file).expect("valid keys"), false, &mut faults);
            let faults = faults.0.concat();
            assert!(
                faults.contains(expected) && faults.is_empty() == expected.is_empty(),
                "{file}: {faults}"
            );
        }
    }
}
