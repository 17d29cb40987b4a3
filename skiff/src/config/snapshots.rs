//! The flags of the snapshots that a server takes by itself.

use std::path::{Path, PathBuf};

use clap::Args;
use skiff_proto::schedule::Schedule;

use super::S3Args;
use super::{Faults, over};

pub const RETENTION: usize = 5;
const SCHEDULE: &str = "0 */12 * * *";

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Snapshots")]
pub struct SnapshotArgs {
    /// When to save a snapshot if the cluster has changed, in UTC, such as `30 3 * * *`, `@daily`
    /// or `@every 6h` [default: at 00:00 and 12:00]
    #[arg(long, alias = "etcd-snapshot-schedule-cron", value_name = "CRON")]
    pub snapshot_schedule: Option<String>,
    /// Number of scheduled snapshots to keep [default: 5]
    #[arg(long, alias = "etcd-snapshot-retention", value_name = "NUMBER")]
    pub snapshot_retention: Option<usize>,
    /// Number of scheduled snapshots to keep in the bucket [default: as in the directory]
    #[arg(long, alias = "etcd-s3-retention", value_name = "NUMBER")]
    pub s3_retention: Option<usize>,
    /// Directory for scheduled snapshots [default: <data-dir>/snapshots]
    #[arg(long, alias = "etcd-snapshot-dir", value_name = "DIR")]
    pub snapshot_dir: Option<PathBuf>,
    /// Encrypt scheduled snapshots with the passphrase in this file
    #[arg(long, value_name = "FILE")]
    pub snapshot_passphrase_file: Option<PathBuf>,
    /// Take no snapshots on a schedule or before an upgrade
    #[arg(long, alias = "etcd-disable-snapshots")]
    pub disable_snapshots: bool,
}
over!(SnapshotArgs: snapshot_schedule snapshot_retention s3_retention snapshot_dir snapshot_passphrase_file
    disable_snapshots);

#[derive(Debug, Clone)]
pub struct Snapshots {
    pub schedule: Schedule,
    pub keep: usize,
    pub dir: PathBuf,
    pub passphrase_file: Option<PathBuf>,
    /// The bucket, and how many snapshots to keep there.
    pub upload: Option<(S3Args, usize)>,
}

/// `None` if the server takes no snapshots.
pub(super) fn checked(
    args: SnapshotArgs,
    s3: S3Args,
    data_dir: &Path,
    has_datastore: bool,
    faults: &mut Faults,
) -> Option<Snapshots> {
    let uploads = s3.is_set() || args.s3_retention.is_some();
    if let Some(error) = uploads.then(|| s3.check().err()).flatten() {
        faults.0.push(error.to_string());
    }
    let external = "is for the embedded store: back up an external datastore with its own tools";
    if let Some(bucket) = &s3.s3_bucket {
        if has_datastore {
            faults.add("s3-bucket", bucket, external);
        } else if args.snapshot_passphrase_file.is_none() {
            let why = "needs --snapshot-passphrase-file, because a snapshot contains the CA keys";
            faults.add("s3-bucket", bucket, why);
        }
    }
    if has_datastore || args.disable_snapshots {
        let why = if has_datastore { external } else { "conflicts with --disable-snapshots" };
        args.snapshot_schedule.iter().for_each(|text| faults.add("snapshot-schedule", text, why));
        return None;
    }
    let keep = args.snapshot_retention.unwrap_or(RETENTION);
    for (flag, number) in [("snapshot-retention", Some(keep)), ("s3-retention", args.s3_retention)]
    {
        if number == Some(0) {
            faults.add(flag, 0, "must be at least 1: set --disable-snapshots to take none");
        }
    }
    let text = args.snapshot_schedule.as_deref().unwrap_or(SCHEDULE);
    let schedule = Schedule::parse(text);
    Some(Snapshots {
        schedule: schedule
            .map_err(|why| faults.add("snapshot-schedule", text, &why.to_string()))
            .ok()?,
        keep,
        dir: skiff_admin::snapshot::directory(args.snapshot_dir, data_dir),
        passphrase_file: args.snapshot_passphrase_file,
        upload: uploads.then_some((s3, args.s3_retention.unwrap_or(keep))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(args: SnapshotArgs, s3: S3Args, has_datastore: bool) -> (Option<Snapshots>, String) {
        let mut faults = Faults::default();
        (checked(args, s3, Path::new("/data"), has_datastore, &mut faults), faults.0.join("\n"))
    }

    #[test]
    fn snapshots_are_on_unless_they_are_disabled_or_etcd_is_external() {
        let on = check(SnapshotArgs::default(), S3Args::default(), false).0.expect("on by default");
        assert_eq!((on.keep, on.dir.to_str()), (5, Some("/data/snapshots")));
        for (disable_snapshots, has_datastore) in [(true, false), (false, true)] {
            let args = SnapshotArgs { disable_snapshots, ..SnapshotArgs::default() };
            let (snapshots, faults) = check(args, S3Args::default(), has_datastore);
            assert!(snapshots.is_none() && faults.is_empty(), "{faults}");
        }
    }

    #[test]
    fn an_upload_needs_a_bucket_and_a_passphrase() {
        for (s3, expected) in [
            (
                S3Args { s3_bucket: Some("b".into()), ..S3Args::default() },
                "--snapshot-passphrase-file",
            ),
            (
                S3Args { s3_folder: Some("f".into()), ..S3Args::default() },
                "--s3-bucket is required",
            ),
        ] {
            let faults = check(SnapshotArgs::default(), s3, false).1;
            assert!(faults.contains(expected), "{faults}");
        }
    }
}
