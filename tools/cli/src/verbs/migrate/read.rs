//! Reads both clusters, with GET requests only.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, ensure};
use serde_json::Value;
use skiff_client::rest::Rest;
use skiff_client::{ListOptions, RestApi, Target};
use skiff_inspect::fields::{items, text, uid};
use skiff_inspect::list;
use skiff_proto::{Resource, Status};

use super::plan::{CRDS, Cluster, Id, select};
use crate::connect::explain;
use crate::kubeconfig::credentials::Caller;
use crate::out::errln;

/// Keeps a page of the largest objects below the client's limit for a response.
const PAGE_OBJECTS: i64 = 100;

pub async fn clusters(from: &Caller, to: &Caller) -> anyhow::Result<(Cluster, Cluster)> {
    let mut source = Reader::open(from).await.context("cannot read the source")?;
    let mut target = Reader::open(to).await.context("cannot read the target")?;
    ensure!(
        source.cluster.uid != target.cluster.uid,
        "the source and the target are the same cluster: select the target with --kubeconfig"
    );
    source.list(&CRDS).await;
    target.list(&CRDS).await;
    target.list(&skiff_proto::resource::NODES).await;
    let resources = select::resources(&source.cluster, &target.cluster);
    errln!("Reading {} resource types", resources.len());
    for resource in resources {
        if source.list(&resource).await > 0 && target.cluster.serves(&resource) {
            target.list(&resource).await;
        }
    }
    Ok((source.cluster, target.cluster))
}

struct Reader {
    api: Arc<RestApi>,
    cluster: Cluster,
}

impl Reader {
    /// Requests each group's resources itself, because `Api::discover` omits unavailable groups.
    async fn open(caller: &Caller) -> anyhow::Result<Self> {
        let rest = caller.rest()?;
        let system = get(&rest, "/api/v1/namespaces/kube-system").await.map_err(explain)?;
        let mut cluster = Cluster { uid: uid(&system).to_owned(), ..Cluster::default() };
        let groups = get(&rest, "/apis").await.map_err(explain)?;
        let mut versions = vec![("", "v1", "/api/v1".to_owned())];
        for group in items(&groups["groups"]) {
            for version in items(&group["versions"]) {
                let path = format!("/apis/{}", text(version, &["groupVersion"]));
                versions.push((text(group, &["name"]), text(version, &["version"]), path));
            }
        }
        // The metrics APIs store nothing, and are often unavailable.
        versions.retain(|(group, ..)| !group.ends_with("metrics.k8s.io"));
        for (group, version, path) in versions {
            match get(&rest, &path).await {
                Ok(list) => cluster.kinds.extend(select::stored_kinds(group, version, &list)),
                Err(status) if group.is_empty() => return Err(explain(status)),
                Err(status) => drop(cluster.unreadable.insert(group.to_owned(), status)),
            }
        }
        Ok(Self { api: RestApi::on(rest), cluster })
    }

    /// Records the objects or the error, and returns the number of objects.
    async fn list(&mut self, resource: &Resource) -> usize {
        let objects = self.objects(resource).await.unwrap_or_else(|status| {
            self.cluster.unreadable.insert(resource.group_resource(), status);
            BTreeMap::new()
        });
        let count = objects.len();
        self.cluster.objects.extend(objects);
        count
    }

    async fn objects(&self, resource: &Resource) -> Result<BTreeMap<Id, Value>, Status> {
        let options = ListOptions { limit: PAGE_OBJECTS, ..ListOptions::default() };
        let (objects, _) = list::all(&*self.api, &Target::all(resource, ""), options).await?;
        let parsed = objects.iter().map(|object| {
            let id = Id::new(resource, object.namespace(), object.name());
            Ok((id, object.parse().map_err(Status::internal)?))
        });
        parsed.collect()
    }
}

async fn get(rest: &Rest, path: &str) -> Result<Value, Status> {
    serde_json::from_slice(&rest.get(path).await?).map_err(Status::internal)
}
