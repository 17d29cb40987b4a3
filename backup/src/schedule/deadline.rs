//! Records when a server's next snapshot and backup are overdue, so that `skiff status` notices a run
//! that hangs, or that restarts keep from finishing.
//!
//! The keys `NODE.overdue.snapshot` and `NODE.overdue.backup` of the [status](crate::status) have a time
//! in RFC 3339. It is not JSON, so earlier releases do not take it for a backup.

use std::collections::BTreeMap;

use skiff_client::Api;
use skiff_proto::{Status, Timestamp};
use skiff_store::Store;

use crate::status;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    Snapshot,
    /// A snapshot that was already due before this start. An earlier deadline stays.
    MissedSnapshot,
    Backup,
}

const SEPARATOR: &str = ".overdue.";

/// Sets a deadline, or removes it with `None`. It also removes those of servers that have left.
pub async fn record(
    api: &dyn Api,
    store: &Store,
    node: &str,
    task: Task,
    deadline: Option<i64>,
) -> Result<(), Status> {
    let members = store.members();
    let names = members.iter().map(|member| member.node.name.as_str()).chain([node]);
    let servers: Vec<String> = names.map(shortened).collect();
    let change = |data: &mut BTreeMap<String, String>| {
        data.retain(|key, text| match key.rsplit_once(SEPARATOR) {
            Some((server, _)) if Timestamp::parse(text).is_some() => {
                servers.iter().any(|name| name == server)
            }
            _ => true,
        });
        let name = if task == Task::Backup { "backup" } else { "snapshot" };
        let key = format!("{}{SEPARATOR}{name}", shortened(node));
        let recorded = data.remove(&key).and_then(|text| Timestamp::parse(&text));
        let earlier = recorded.filter(|_| task == Task::MissedSnapshot).map(|time| time.unix());
        let deadline = deadline.map(|deadline| deadline.min(earlier.unwrap_or(deadline)));
        data.extend(deadline.and_then(Timestamp::from_unix).map(|time| (key, time.to_string())));
    };
    status::update_data(api, &change).await
}

/// A key has at most 253 characters.
fn shortened(node: &str) -> String {
    format!("{node:.200}").trim_end_matches('.').to_lowercase()
}
