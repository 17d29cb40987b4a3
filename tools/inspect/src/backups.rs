//! Describes the last backups, from the ConfigMap that `backup/src/status.rs` writes.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skiff_client::{Api, Target};
use skiff_proto::{Status, Timestamp, duration, resource};

/// Clocks of different hosts may differ by this much before a time counts as being in the future.
const CLOCK_SKEW_SECONDS: i64 = 120;

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Summary {
    pub backups: Vec<String>,
    /// One for each schedule that fails or is overdue, and each server whose last backup has failed.
    pub failures: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Entry {
    kind: String,
    node: String,
    /// `None` for a backup of an agent's volumes, which has no snapshot.
    cluster: Option<String>,
    time: String,
    location: String,
    off_host: bool,
    error: String,
    job: String,
    warnings: Vec<String>,
}

pub async fn read(api: &dyn Api) -> Result<Summary, Status> {
    let target = Target::one(&resource::CONFIG_MAPS, "kube-system", "skiff-backups");
    let config_map = match api.get(&target).await {
        Ok(object) => serde_json::from_slice(&object.json.bytes()).map_err(Status::internal)?,
        Err(status) if status.is_not_found() => Value::Null,
        Err(status) => return Err(status),
    };
    Ok(summarize(&config_map, SystemTime::now()))
}

fn summarize(config_map: &Value, now: SystemTime) -> Summary {
    let texts = config_map["data"].as_object().into_iter().flat_map(|data| data.values());
    let entries = texts.filter_map(|text| serde_json::from_str::<Entry>(text.as_str()?).ok());
    let (failures, mut backups): (Vec<_>, Vec<_>) =
        entries.partition(|entry| entry.kind == "failure");
    let limit = Timestamp::seconds(now).unix() + CLOCK_SKEW_SECONDS;
    let time = |entry: &Entry| Timestamp::parse(&entry.time).filter(|time| time.unix() <= limit);
    backups.sort_by_key(|entry| (time(entry).map(|time| time.unix()), entry.off_host));

    let ago = |entry: &Entry| match time(entry) {
        Some(time) => format!("{} ago", duration::human(time.elapsed_at(now))),
        None => format!("{} (in the future by this clock)", entry.time),
    };
    let line = |title: &str, entry: Option<&Entry>, says_off_host: bool| {
        let Some(entry) = entry else { return format!("{title}: none recorded.") };
        let what = if entry.kind == "volumes" { "with volumes" } else { "a snapshot" };
        let place = match entry.off_host {
            true if says_off_host => String::new(),
            true => "off the host ".to_owned(),
            false => format!("on {} ", entry.node),
        };
        format!("{title}: {}, {what}, {place}at {}", ago(entry), entry.location)
    };
    let last = |matches: fn(&Entry) -> bool| backups.iter().rfind(|entry| matches(entry));
    let (newest, volumes) = (backups.last(), last(|entry| entry.kind == "volumes"));
    let mut lines = vec![line("Last backup", newest, false)];
    if newest.is_some_and(|entry| !entry.off_host) {
        lines.push(line("Last backup off the host", last(|entry| entry.off_host), true));
    }
    if volumes.is_some() && newest.is_some_and(|entry| entry.kind != "volumes") {
        lines.push(line("Last backup of volumes", volumes, false));
    }
    let warnings = volumes.into_iter().flat_map(|entry| &entry.warnings);
    lines.extend(
        warnings.map(|warning| format!("Warning about the last backup of volumes: {warning}")),
    );
    let snapshots: Vec<&Entry> =
        backups.iter().filter(|entry| entry.kind != "volumes" || entry.cluster.is_some()).collect();
    lines.extend(rotation_warning(config_map, &snapshots));
    let failure = |entry: &Entry| {
        let what = match &*entry.job {
            "backup" => "Backups",
            "scheduledBackup" => "Scheduled backups",
            _ => "Scheduled snapshots",
        };
        format!("{what} on {} are failing, first {}: {}", entry.node, ago(entry), entry.error)
    };
    let printable = |text: String| text.replace(char::is_control, " ");
    Summary {
        backups: lines.into_iter().map(printable).collect(),
        failures: failures
            .iter()
            .map(failure)
            .chain(overdue(config_map, now))
            .map(printable)
            .collect(),
    }
}

/// Warns if the last snapshot, or the last one off the host, has only CAs that the nodes no longer
/// trust. `snapshots` are sorted by time. `cluster/src/ca_rotation` records the rotation.
fn rotation_warning(config_map: &Value, snapshots: &[&Entry]) -> Option<String> {
    let rotation = Timestamp::parse(config_map["data"]["ca-rotation"].as_str()?)?;
    let is_older =
        |entry: &&Entry| Timestamp::parse(&entry.time).is_some_and(|time| time <= rotation);
    let which = if snapshots.last().is_some_and(is_older) {
        "last backup"
    } else if snapshots.iter().rfind(|entry| entry.off_host).is_some_and(is_older) {
        "last backup off the host"
    } else {
        return None;
    };
    Some(format!(
        "Warning: the {which} predates the CA rotation, so the nodes would reject a server that is restored from it. Take a new one."
    ))
}

/// A line for each deadline that has passed. `backup/src/schedule/deadline.rs` writes them.
fn overdue(config_map: &Value, now: SystemTime) -> Vec<String> {
    let limit = Timestamp::seconds(now).unix() - CLOCK_SKEW_SECONDS;
    let line = |(key, text): (&String, &Value)| {
        let (node, what) = key.rsplit_once(".overdue.")?;
        let deadline = Timestamp::parse(text.as_str()?).filter(|time| time.unix() < limit)?;
        Some(format!(
            "The scheduled {what} on {node} is overdue: it should have finished {} ago. Check that the server runs, and read its log",
            duration::human(deadline.elapsed_at(now))
        ))
    };
    config_map["data"].as_object().into_iter().flatten().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(entries: &[(&str, u32, bool)], expected: &[&str]) {
        let entry = |(index, (kind, hour, off_host)): (usize, &(&str, u32, bool))| {
            let time = format!("2026-01-31T{hour:02}:00:00Z");
            let entry = json!({
                "kind": kind, "node": "n1", "time": time, "location": "L", "offHost": off_host, "error": "full\n",
            });
            (index.to_string(), entry.to_string().into())
        };
        let data: serde_json::Map<_, _> = entries.iter().enumerate().map(entry).collect();
        let noon = Timestamp::parse("2026-01-31T12:00:00Z").expect("a time").system_time();
        let Summary { backups, failures } = summarize(&json!({"data": data}), noon);
        assert_eq!([backups, failures].concat(), expected);
    }

    #[test]
    fn a_backup_from_before_a_ca_rotation_gets_a_warning() {
        let warning = |entries: &[(&str, u32, bool)]| {
            let mut data = json!({"ca-rotation": "2026-01-31T06:00:00Z"});
            for (kind, hour, off_host) in entries {
                let time = format!("2026-01-31T{hour:02}:00:00Z");
                let entry = json!({"kind": kind, "time": time, "offHost": off_host});
                data[time] = entry.to_string().into();
            }
            let noon = Timestamp::parse("2026-01-31T12:00:00Z").expect("a time").system_time();
            let lines = summarize(&json!({"data": data}), noon).backups;
            let warning = lines.iter().find_map(|line| line.split_once(" predates the CA"));
            warning.map(|(start, _)| start.to_owned()).unwrap_or_default()
        };
        assert_eq!(warning(&[]), "");
        assert_eq!(warning(&[("manual", 5, false)]), "Warning: the last backup");
        assert_eq!(warning(&[("manual", 5, false), ("scheduled", 7, false)]), "");
        let agent_only = [("manual", 5, false), ("volumes", 7, false)];
        assert_eq!(warning(&agent_only), "Warning: the last backup");
        let old_upload = [("manual", 5, true), ("scheduled", 7, false)];
        assert_eq!(warning(&old_upload), "Warning: the last backup off the host");
    }

    #[test]
    fn a_deadline_that_has_passed_is_a_failure() {
        let data = json!({
            "a.example.overdue.backup": "2026-01-31T08:00:00Z",
            "a.example.overdue.snapshot": "2026-01-31T13:00:00Z",
            "b.overdue.snapshot": "2026-01-31T11:59:30Z",
        });
        let noon = Timestamp::parse("2026-01-31T12:00:00Z").expect("a time").system_time();
        let Summary { backups, failures } = summarize(&json!({"data": data}), noon);
        assert_eq!(backups, ["Last backup: none recorded."]);
        let expected =
            "The scheduled backup on a.example is overdue: it should have finished 4h ago";
        assert!(matches!(&failures[..], [one] if one.starts_with(expected)), "{failures:?}");
    }

    #[test]
    fn a_failure_is_no_backup() {
        let failing = "Scheduled snapshots on n1 are failing, first 4h ago: full ";
        check(&[("failure", 8, false)], &["Last backup: none recorded.", failing]);
    }

    #[test]
    fn the_newest_backup_does_not_hide_what_it_lacks() {
        let uploaded = "Last backup: 4h ago, a snapshot, off the host at L";
        check(&[("scheduled", 8, true), ("scheduled", 8, false)], &[uploaded]);
        check(
            &[("manual", 23, false), ("scheduled", 8, false), ("volumes", 2, false)],
            &[
                "Last backup: 4h ago, a snapshot, on n1 at L",
                "Last backup off the host: none recorded.",
                "Last backup of volumes: 10h ago, with volumes, on n1 at L",
            ],
        );
    }
}
