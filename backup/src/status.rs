//! The record of the last backups: the ConfigMap `kube-system/skiff-backups`, with one JSON entry for each node, kind
//! and place. `tools/inspect/src/backups.rs` reads it for `skiff status` and the console.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skiff_client::grpc::{GrpcApi, Server};
use skiff_client::{Api, WriteOptions};
use skiff_proto::{Status, Timestamp, resource};

use crate::target::Target;

pub(crate) const NAMESPACE: &str = "kube-system";
pub(crate) const NAME: &str = "skiff-backups";
pub(crate) const STORE_KEY: &str = "/registry/configmaps/kube-system/skiff-backups";
const MAX_CONFLICTS: usize = 10;
const MAX_ERROR_CHARS: usize = 2000;
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// A snapshot that a server took by itself.
    Scheduled,
    /// A snapshot that a command took.
    Manual,
    /// A backup that contains volumes.
    Volumes,
    /// Not a backup: the error of a server's schedule of snapshots, or of its [`Job`].
    Failure,
}

/// What has failed, if not a scheduled snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Job {
    Backup,
    ScheduledBackup,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    pub kind: Kind,
    pub node: String,
    /// The [cluster ID](crate::identity) in hexadecimal. Servers remove the entries of other IDs, which a restore brings along.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// RFC 3339.
    pub time: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub location: String,
    #[serde(default)]
    pub off_host: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<Job>,
    /// What a backup with volumes lacks, or may have copied inconsistently.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Entry {
    /// The file `name`, which has just been committed to `target`. `cluster_id` is `None` on an agent.
    pub fn new(
        kind: Kind,
        node: &str,
        cluster_id: Option<u64>,
        target: &Target,
        name: &str,
    ) -> Self {
        Self {
            kind,
            node: node.to_owned(),
            cluster: cluster_id.map(|id| format!("{id:x}")),
            time: Timestamp::seconds(SystemTime::now()).to_string(),
            location: target.absolute().location(name),
            off_host: target.is_off_host(),
            error: String::new(),
            job: None,
            warnings: Vec::new(),
        }
    }

    /// True for the failure of `job` on `node`, or without a job for that of its snapshots.
    pub fn is_failure(&self, node: &str, job: Option<Job>) -> bool {
        (self.kind, &*self.node, self.job) == (Kind::Failure, node, job)
    }

    /// A key has at most 253 characters.
    fn key(&self) -> String {
        let place = if self.off_host { "remote" } else { "local" };
        let place = self.job.map_or(place.to_owned(), |job| format!("{job:?}"));
        format!("{:.200}.{:?}.{place}", self.node, self.kind).to_lowercase()
    }
}

/// Records a complete backup. It replaces the node's previous one of that kind and place.
pub async fn record(api: &dyn Api, entry: Entry) -> Result<(), Status> {
    update(api, &|entries| entries.push(entry.clone())).await
}

/// Records the error of a job, or with `None` that it no longer fails. The time stays that of the first failure.
pub async fn record_outcome(
    api: &dyn Api,
    (node, job): (&str, Job),
    error: Option<&str>,
) -> Result<(), Status> {
    update(api, &|entries| set_failure(entries, (node, None), Some(job), error)).await
}

pub(crate) fn set_failure(
    entries: &mut Vec<Entry>,
    (node, cluster_id): (&str, Option<u64>),
    job: Option<Job>,
    error: Option<&str>,
) {
    let earlier = entries.extract_if(.., |entry| entry.is_failure(node, job)).last();
    let new = Entry::new(Kind::Failure, node, cluster_id, &Target::Directory("/".into()), "");
    let time = earlier.map_or(new.time.clone(), |entry| entry.time);
    entries.extend(error.map(|error| {
        let error = error.chars().take(MAX_ERROR_CHARS).collect();
        Entry { time, error, job, location: String::new(), off_host: false, ..new }
    }));
}

/// Removes the record of files that `node` has deleted.
pub async fn forget(api: &dyn Api, node: &str, locations: &[String]) -> Result<(), Status> {
    let is_deleted = |entry: &Entry| {
        (entry.off_host || entry.node == node) && locations.contains(&entry.location)
    };
    update(api, &|entries| entries.retain(|entry| !is_deleted(entry))).await
}

/// Writes only if `change` changes something. Of two entries with one key, the later stays.
pub(crate) async fn update(
    api: &dyn Api,
    change: &(dyn Fn(&mut Vec<Entry>) + Sync),
) -> Result<(), Status> {
    let change_data = |data: &mut BTreeMap<String, String>| {
        // What cannot be parsed is a deadline or may be a newer release's, and stays.
        let mut entries = Vec::new();
        data.retain(|_, text| serde_json::from_str(text).map(|entry| entries.push(entry)).is_err());
        change(&mut entries);
        data.extend(entries.iter().map(|entry| (entry.key(), json!(entry).to_string())));
    };
    update_data(api, &change_data).await
}

/// Like [`update`], for the ConfigMap's keys and values.
pub(crate) async fn update_data(
    api: &dyn Api,
    change: &(dyn Fn(&mut BTreeMap<String, String>) + Sync),
) -> Result<(), Status> {
    update_config_map(api, NAME, change).await
}

/// For a ConfigMap in [`NAMESPACE`], which it creates if `change` adds a key.
pub(crate) async fn update_config_map(
    api: &dyn Api,
    name: &str,
    change: &(dyn Fn(&mut BTreeMap<String, String>) + Sync),
) -> Result<(), Status> {
    let attempts = async {
        for _ in 0..MAX_CONFLICTS {
            match try_update(api, name, change).await {
                Err(status) if status.is_conflict() || status.is_already_exists() => {}
                result => return result,
            }
        }
        Err(Status::modified(&resource::CONFIG_MAPS, name))
    };
    let result = tokio::time::timeout(TIMEOUT, attempts).await;
    result.unwrap_or_else(|_| Err(Status::unavailable("the API server did not respond")))
}

async fn try_update(
    api: &dyn Api,
    name: &str,
    change: &(dyn Fn(&mut BTreeMap<String, String>) + Sync),
) -> Result<(), Status> {
    let target = skiff_client::Target::one(&resource::CONFIG_MAPS, NAMESPACE, name);
    let mut object: Value = match api.get(&target).await {
        Ok(object) => serde_json::from_slice(&object.json.bytes()).map_err(Status::internal)?,
        Err(status) if status.is_not_found() => json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"namespace": NAMESPACE, "name": name},
        }),
        Err(status) => return Err(status),
    };
    let before = BTreeMap::<String, String>::deserialize(&object["data"]).unwrap_or_default();
    let mut data = before.clone();
    change(&mut data);
    if data == before {
        return Ok(());
    }
    object["data"] = json!(data);
    let (body, options) = (object.to_string().into(), WriteOptions::default());
    if object["metadata"]["resourceVersion"].is_string() {
        return api.update(&target, body, &options).await.map(drop);
    }
    let all = skiff_client::Target::all(&resource::CONFIG_MAPS, NAMESPACE);
    api.create(&all, body, &options).await.map(drop)
}

/// The API of the server with this data directory, as its administrator. A kubeconfig may be another cluster's.
pub async fn local_api(data_dir: &Path) -> Result<Arc<dyn Api>, Status> {
    let read = |file: &str| {
        let path = data_dir.join(file);
        let text = std::fs::read_to_string(&path);
        text.map_err(|error| Status::unavailable(format!("read {}: {error}", path.display())))
    };
    let record: Value = serde_json::from_str(&read("cluster.json")?).unwrap_or_default();
    let address = SocketAddr::deserialize(&record["address"]);
    let address = address.map_err(|_| Status::unavailable("the server has not started"))?;
    let mut server = Server {
        url: format!("https://{}", SocketAddr::new(Ipv4Addr::LOCALHOST.into(), address.port())),
        ca_pem: read("tls/cluster-ca.crt")?,
        cert_pem: read("tls/admin.crt")?,
        key_pem: read("tls/admin.key")?,
        tls_name: String::new(),
    };
    if let Ok(api) = GrpcApi::connect(&server).await {
        return Ok(api);
    }
    // With `--bind-address`, the server does not listen on loopback.
    server.url = format!("https://{address}");
    Ok(GrpcApi::connect(&server).await.map_err(|error| Status::unavailable(error.to_string()))?)
}

#[cfg(test)]
pub(crate) mod tests {
    use skiff_client::testing::FakeApi;

    use super::*;

    pub async fn entries(api: &dyn Api) -> Vec<Entry> {
        let found = std::sync::Mutex::new(Vec::new());
        let copy = |entries: &mut Vec<Entry>| found.lock().expect("locks").clone_from(entries);
        update(api, &copy).await.expect("reads");
        found.into_inner().expect("locks")
    }

    #[tokio::test]
    async fn a_backup_replaces_the_previous_one_until_it_is_deleted() {
        let (api, target) = (FakeApi::new(), Target::Directory("/backups".into()));
        assert_eq!(entries(&*api).await, []);
        assert_eq!(api.count(&resource::CONFIG_MAPS), 0, "nothing is written without a change");
        let entry = |node, name| Entry::new(Kind::Manual, node, Some(1), &target, name);
        let all = [entry("a", "old"), entry("a", "new"), entry("b", "new")];
        for entry in &all {
            record(&*api, entry.clone()).await.expect("records");
        }
        assert_eq!(entries(&*api).await, all[1..]);
        forget(&*api, "a", &["/backups/new".to_owned()]).await.expect("forgets");
        assert_eq!(entries(&*api).await, all[2..]);
    }
}
