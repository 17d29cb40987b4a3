//! What an agent keeps on its disk of what its parts read, so that after a reboot its pods start also while no server
//! answers: the collections that they follow, single objects that they ask for, and the tokens of its pods. As soon as a
//! server has answered, only servers count. Secrets and tokens are encrypted.

mod cipher;
mod names;
mod shelf;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::Value;
use skiff_client::{
    Api, AttachOptions, ByteStream, DeleteOptions, Deleted, ExecInputStream, ExecOptions,
    ExecOutputStream, List, ListOptions, LogOptions, Patch, PortInputStream, ResourceInfo, Result,
    SharedImage, Target, VersionInfo, WatchOptions, WatchStream, WriteOptions, Written,
};
use skiff_proto::{Object, Resource, resource};
use tokio_util::sync::CancellationToken;

use cipher::Cipher;
use shelf::{Shelf, list, object};

/// By which pods run here and are reached.
const FOLLOWED: [Resource; 20] = [
    resource::PODS,
    resource::SERVICES,
    resource::ENDPOINT_SLICES,
    resource::NODES,
    resource::CONFIG_MAPS,
    resource::SECRETS,
    resource::NAMESPACES,
    resource::NETWORK_POLICIES,
    resource::INGRESSES,
    resource::INGRESS_CLASSES,
    resource::GATEWAY_CLASSES,
    resource::GATEWAYS,
    resource::LISTENER_SETS,
    resource::HTTP_ROUTES,
    resource::GRPC_ROUTES,
    resource::TLS_ROUTES,
    resource::TCP_ROUTES,
    resource::UDP_ROUTES,
    resource::REFERENCE_GRANTS,
    resource::BACKEND_TLS_POLICIES,
];
const ASKED_FOR: [Resource; 4] = [
    resource::NODES,
    resource::PERSISTENT_VOLUME_CLAIMS,
    resource::PERSISTENT_VOLUMES,
    resource::RUNTIME_CLASSES,
];

const DIRECTORY: &str = "agent/kept";
/// The format of a cache without a `format` file. A release that changes the layout writes its number to that file.
const FORMAT: u32 = 1;

/// Fails if a newer release wrote the cache, which this one would overwrite.
pub fn check_format(data_dir: &Path) -> anyhow::Result<()> {
    let dir = data_dir.join(DIRECTORY);
    let text = std::fs::read_to_string(dir.join("format")).unwrap_or_default();
    let format: u32 = text.trim().parse().unwrap_or(FORMAT);
    anyhow::ensure!(
        format <= FORMAT,
        "the offline cache {} has format {format}, which is newer than this release supports ({FORMAT}). Nothing was \
         changed. Run a newer skiff, or delete that directory: the agent rebuilds it from a server",
        dir.display()
    );
    Ok(())
}

/// Removes the cached pods, which a restore has made invalid. The next list caches them again.
pub fn discard_pods(data_dir: &Path) {
    for file in std::fs::read_dir(data_dir.join(DIRECTORY)).into_iter().flatten().flatten() {
        if names::is_own_pods(&file.file_name().to_string_lossy())
            && let Err(error) = std::fs::remove_file(file.path())
        {
            tracing::warn!(path = %file.path().display(), %error, "cannot remove the cached pods");
        }
    }
}

pub struct OfflineCache {
    api: Arc<dyn Api>,
    shelf: Arc<Shelf>,
    connections: Arc<AtomicU64>,
}

impl OfflineCache {
    pub fn new(api: Arc<dyn Api>, data_dir: &Path) -> Arc<Self> {
        Self::with_connections(api, data_dir, Arc::default())
    }

    /// `connections` counts those of `api`. Each new one makes watchers list again: a server that was
    /// reverted to a copy of its disk has the same epoch, and uses resourceVersions a second time.
    pub fn with_connections(
        api: Arc<dyn Api>,
        data_dir: &Path,
        connections: Arc<AtomicU64>,
    ) -> Arc<Self> {
        let shelf = Shelf::new(data_dir.join(DIRECTORY), Cipher::new(data_dir));
        shelf.encrypt_old_files();
        Arc::new(Self { api, shelf: Arc::new(shelf), connections })
    }

    /// Writes what changes until `shutdown`, and then what is left.
    pub async fn keep(&self, shutdown: CancellationToken) {
        self.shelf.keep(shutdown).await;
    }

    /// What a server says, or else what one said before.
    async fn or_kept(&self, name: &str, said: Result<Arc<Object>>) -> Result<Arc<Object>> {
        match said {
            Ok(object) => {
                self.shelf.answered();
                self.shelf.put(name, &object.json.bytes()).await;
                Ok(object)
            }
            Err(status) => self.shelf.instead(&status, name, |text| object(&text)).ok_or(status),
        }
    }
}

fn followed(target: &Target, labels: &str, fields: &str) -> Option<String> {
    let is_kept = FOLLOWED.contains(&target.resource);
    is_kept.then(|| names::collection(&target.resource, &target.namespace, labels, fields))
}

/// Of a token: the pod's that asks for it, and whom it is for.
fn of_token(target: &Target, request: &[u8]) -> Option<String> {
    if target.subresource != "token" {
        return None;
    }
    let spec = &serde_json::from_slice::<Value>(request).ok()?["spec"];
    let (pod, audiences) = (spec["boundObjectRef"]["uid"].as_str()?, spec["audiences"].to_string());
    Some(names::token(pod, &audiences))
}

#[async_trait]
impl Api for OfflineCache {
    async fn version(&self) -> Result<VersionInfo> {
        self.api.version().await
    }

    fn history_id(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    async fn discover(&self) -> Result<Vec<ResourceInfo>> {
        self.api.discover().await
    }

    async fn get(&self, target: &Target) -> Result<Arc<Object>> {
        let said = self.api.get(target).await;
        match ASKED_FOR.contains(&target.resource) {
            true => {
                let name = names::object(&target.resource, &target.namespace, &target.name);
                self.or_kept(&name, said).await
            }
            false => said,
        }
    }

    async fn list(&self, target: &Target, options: &ListOptions) -> Result<List> {
        let (labels, fields) = (options.labels.to_string(), options.fields.to_string());
        let whole = options.limit == 0 && options.resource_version.is_empty();
        let Some(name) = followed(target, &labels, &fields).filter(|_| whole) else {
            return self.api.list(target, options).await;
        };
        let follower = self.shelf.follow(&name);
        let listed = match self.api.list(target, options).await {
            Ok(listed) => {
                self.shelf.answered();
                listed
            }
            Err(status) => {
                // A file that was cut before its first pod must not make the kubelet remove them all.
                let is_usable = |list: &List| !list.items.is_empty() || !names::is_own_pods(&name);
                let read = |text: Vec<u8>| list(&text).filter(is_usable);
                self.shelf.instead(&status, &name, read).ok_or(status)?
            }
        };
        follower.listed(&target.resource, &listed);
        Ok(listed)
    }

    async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<WatchStream> {
        let (labels, fields) = (options.labels.to_string(), options.fields.to_string());
        let Some(name) = followed(target, &labels, &fields) else {
            return self.api.watch(target, options).await;
        };
        let follower = self.shelf.follow(&name);
        let events = self.api.watch(target, options).await?;
        self.shelf.answered();
        let noted = events.inspect(move |event| {
            if let Ok(event) = event {
                follower.happened(event);
            }
        });
        Ok(Box::pin(noted))
    }

    async fn create(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        let token = of_token(target, &json);
        let written = self.api.create(target, json, options).await;
        let Some(name) = token else { return written };
        let object = self.or_kept(&name, written.map(|written| written.object)).await?;
        Ok(Written { object, warnings: Vec::new(), created: true })
    }

    async fn update(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        self.api.update(target, json, options).await
    }

    async fn patch(
        &self,
        target: &Target,
        patch: Patch,
        options: &WriteOptions,
    ) -> Result<Written> {
        self.api.patch(target, patch, options).await
    }

    async fn delete(&self, target: &Target, options: &DeleteOptions) -> Result<Deleted> {
        self.api.delete(target, options).await
    }

    async fn delete_collection(
        &self,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>> {
        self.api.delete_collection(target, list, options).await
    }

    async fn shared_image(&self, node: &str, image: &str) -> Result<SharedImage> {
        self.api.shared_image(node, image).await
    }

    async fn logs(&self, target: &Target, options: &LogOptions) -> Result<ByteStream> {
        self.api.logs(target, options).await
    }

    async fn exec(
        &self,
        target: &Target,
        options: &ExecOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        self.api.exec(target, options, input).await
    }

    async fn attach(
        &self,
        target: &Target,
        options: &AttachOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        self.api.attach(target, options, input).await
    }

    async fn port_forward(
        &self,
        target: &Target,
        port: u16,
        input: PortInputStream,
    ) -> Result<ByteStream> {
        self.api.port_forward(target, port, input).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_client::testing::FakeApi;
    use skiff_client::watcher::{Step, Watcher};
    use skiff_proto::{FieldSelector, Status};

    use super::*;

    fn pod(name: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default"}})
    }

    async fn names(api: &OfflineCache) -> Result<Vec<String>> {
        let pods = api.list(&Target::all(&resource::PODS, ""), &ListOptions::default()).await?;
        Ok(pods.items.iter().map(|pod| pod.name().to_owned()).collect())
    }

    #[tokio::test]
    async fn what_was_there_before_a_reboot_is_there_without_a_server() {
        let dir = tempfile::tempdir().expect("a folder");
        let api = FakeApi::new();
        api.put(&resource::PODS, pod("a"));
        let kept = OfflineCache::new(api.clone(), dir.path());
        assert_eq!(names(&kept).await.expect("listed"), ["a"]);
        let options = WatchOptions::default();
        let watched = kept.watch(&Target::all(&resource::PODS, ""), &options).await;
        let mut watched = watched.expect("watched").skip(1);
        api.put(&resource::PODS, pod("b"));
        watched.next().await.expect("an event").expect("of b");
        let stop = CancellationToken::new();
        stop.cancel();
        kept.keep(stop).await;

        api.fail("list", &resource::PODS, 3, Status::unavailable("away"));
        // A server answered before: what it said last may be old by now.
        names(&kept).await.expect_err("away");
        let rebooted = OfflineCache::new(api.clone(), dir.path());
        assert_eq!(names(&rebooted).await.expect("kept"), ["a", "b"]);
        let fresh = OfflineCache::new(api.clone(), &dir.path().join("other"));
        names(&fresh).await.expect_err("nothing was kept");
        assert_eq!(names(&rebooted).await.expect("a server"), ["a", "b"]);
    }

    #[tokio::test]
    async fn secrets_are_cached_encrypted() {
        let (dir, api) = (tempfile::tempdir().expect("succeeds"), FakeApi::new());
        let metadata = json!({"name": "s", "namespace": "default"});
        api.put(&resource::SECRETS, json!({"metadata": metadata, "data": {"a": "aHVudGVyMg=="}}));
        let list = async || {
            let kept = OfflineCache::new(api.clone(), dir.path());
            let all = Target::all(&resource::SECRETS, "");
            let listed = kept.list(&all, &ListOptions::default()).await;
            let stop = CancellationToken::new();
            stop.cancel();
            kept.keep(stop).await;
            listed.map(|list| list.items[0].json.bytes().to_vec())
        };
        let online = list().await.expect("succeeds");
        let file = std::fs::read_dir(dir.path().join(DIRECTORY))
            .expect("succeeds")
            .next()
            .expect("succeeds")
            .expect("succeeds");
        assert!(
            !String::from_utf8_lossy(&std::fs::read(file.path()).expect("succeeds"))
                .contains("aHVudGVy")
        );
        api.fail("list", &resource::SECRETS, 2, Status::unavailable("away"));
        assert_eq!(list().await.expect("succeeds"), online);
        std::fs::remove_dir_all(dir.path().join("encryption")).expect("succeeds");
        assert!(list().await.expect_err("fails").is_unavailable());
    }

    #[tokio::test]
    async fn a_watch_does_not_resume_on_a_new_connection() {
        let (dir, api) = (tempfile::tempdir().expect("a directory"), FakeApi::new());
        let connections = Arc::new(AtomicU64::new(1));
        let cache = OfflineCache::with_connections(api.clone(), dir.path(), connections.clone());
        let mut watcher =
            Watcher::new(cache, Target::all(&resource::PODS, ""), ListOptions::default());
        assert!(matches!(watcher.next().await, Step::Listed(_)));
        api.put(&resource::PODS, pod("a"));
        connections.store(2, Ordering::Relaxed);
        assert!(matches!(watcher.next().await, Step::Listed(pods) if pods.len() == 1));
        api.put(&resource::PODS, pod("b"));
        assert!(matches!(watcher.next().await, Step::Event(_)));
    }

    #[tokio::test]
    async fn a_truncated_list_of_pods_is_never_served() {
        let (dir, api) = (tempfile::tempdir().expect("a directory"), FakeApi::new());
        for name in ["a", "b"] {
            let mut pod = pod(name);
            pod["spec"] = json!({"nodeName": "n1"});
            api.put(&resource::PODS, pod);
        }
        let (pods, fields) =
            (Target::all(&resource::PODS, ""), FieldSelector::equal("spec.nodeName", "n1"));
        let options = ListOptions { fields, ..ListOptions::default() };
        let cache = OfflineCache::new(api.clone(), dir.path());
        cache.list(&pods, &options).await.expect("lists");
        let stop = CancellationToken::new();
        stop.cancel();
        cache.keep(stop).await;
        let mut files = std::fs::read_dir(dir.path().join(DIRECTORY)).expect("a cache").flatten();
        let file = files.next().expect("a file").path();
        let whole = std::fs::read(&file).expect("reads");
        for length in 0..=whole.len() {
            std::fs::write(&file, &whole[..length]).expect("writes");
            api.fail("list", &resource::PODS, 1, Status::unavailable("away"));
            let listed = OfflineCache::new(api.clone(), dir.path()).list(&pods, &options).await;
            assert_eq!(
                listed.ok().map(|list| list.items.len()),
                (length == whole.len()).then_some(2)
            );
        }
    }

    #[tokio::test]
    async fn the_cache_of_a_release_serves_pods_nodes_and_tokens() {
        let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/releases");
        let releases = std::fs::read_dir(releases).expect("releases").flatten();
        let archives = releases.map(|release| release.path().join("agent-cache.tar.gz"));
        let archives: Vec<_> = archives.filter(|archive| archive.is_file()).collect();
        assert!(!archives.is_empty());
        for archive in archives {
            let dir = tempfile::tempdir().expect("a directory");
            let mut tar = std::process::Command::new("tar");
            assert!(tar.arg("-xf").arg(archive).current_dir(&dir).status().expect("tar").success());
            check_format(dir.path()).expect("a known format");
            let api = FakeApi::new();
            let away = Status::unavailable("away");
            api.fail("list", &resource::PODS, 1, away.clone());
            api.fail("list", &resource::SERVICES, 1, away.clone());
            api.fail("get", &resource::NODES, 1, away.clone());
            api.fail("create token", &resource::SERVICE_ACCOUNTS, 1, away);
            let kept = OfflineCache::new(api, dir.path());
            for file in std::fs::read_dir(dir.path().join(DIRECTORY)).expect("succeeds").flatten() {
                let content = std::fs::read(file.path()).expect("succeeds");
                assert!(!String::from_utf8_lossy(&content).contains("TokenRequest"), "{file:?}");
            }

            let fields = FieldSelector::equal("spec.nodeName", "agent-1");
            let own = ListOptions { fields, ..ListOptions::default() };
            let pods = kept.list(&Target::all(&resource::PODS, ""), &own).await.expect("pods");
            assert_eq!(pods.items.len(), 2);
            let (services, all) = (Target::all(&resource::SERVICES, ""), ListOptions::default());
            let services = kept.list(&services, &all).await.expect("services");
            assert!(services.items.iter().any(|service| service.name() == "web"));
            let node = kept.get(&Target::one(&resource::NODES, "", "agent-1")).await;
            assert_eq!(node.expect("the node").name(), "agent-1");
            let account = Target::one(&resource::SERVICE_ACCOUNTS, "released", "default");
            let spec = json!({"audiences": [], "boundObjectRef": {"uid": pods.items[0].uid()}});
            let request = json!({"spec": spec}).to_string().into();
            let (token, options) = (account.subresource("token"), WriteOptions::default());
            let token = kept.create(&token, request, &options).await.expect("a token");
            assert_eq!(token.object.index.kind, "TokenRequest");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_only_a_pod_needed_goes_after_the_pod() {
        let dir = tempfile::tempdir().expect("a folder");
        let api = FakeApi::new();
        let kept = OfflineCache::new(api.clone(), dir.path());
        let follow = |resource: &Resource, field, value, stop: &CancellationToken| {
            let cache = skiff_client::Cache::projected(kept.clone(), resource, |_| Ok(()));
            cache.fields(FieldSelector::equal(field, value)).start(stop)
        };
        let (agent, of_gone) = (CancellationToken::new(), CancellationToken::new());
        for (name, stop) in [("stays", &agent), ("gone", &of_gone)] {
            let metadata = json!({"name": name, "namespace": "default"});
            let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": name}});
            let spec = json!({"nodeName": "n", "volumes": [volume]});
            api.put(&resource::PODS, json!({"metadata": metadata, "spec": spec}));
            let pod = api.get(&Target::one(&resource::PODS, "default", name)).await.expect("put");
            kept.shelf.put(&names::token(pod.uid(), name), b"{}").await;
            let (claims, volumes) =
                (resource::PERSISTENT_VOLUME_CLAIMS, resource::PERSISTENT_VOLUMES);
            api.put(&claims, json!({"metadata": metadata, "spec": {"volumeName": name}}));
            api.put(&volumes, json!({"metadata": {"name": name}}));
            kept.get(&Target::one(&claims, "default", name)).await.expect("a claim");
            kept.get(&Target::one(&volumes, "", name)).await.expect("a volume");
            follow(&resource::SECRETS, "metadata.name", name, stop);
        }
        follow(&resource::PODS, "spec.nodeName", "n", &agent);
        let files_a_month_later = async || {
            let month = std::time::Duration::from_secs(30 * 24 * 3600);
            tokio::time::timeout(month, kept.keep(agent.clone())).await.expect_err("goes on");
            ["stays", "gone"].map(|name| {
                let files = std::fs::read_dir(dir.path().join("agent/kept")).expect("a folder");
                files
                    .flatten()
                    .filter(|file| file.file_name().to_string_lossy().contains(name))
                    .count()
            })
        };
        assert_eq!(files_a_month_later().await, [4, 4], "token, claim, volume and Secret");
        api.remove(&resource::PODS, "default", "gone");
        of_gone.cancel();
        assert_eq!(files_a_month_later().await, [4, 0]);
    }
}
