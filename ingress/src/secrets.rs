//! The Secrets that hold certificates, as far as this ingress may read them. Each is read and checked when it changes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use skiff_client::{Api, Cache};
use skiff_proto::model::Secret;
use skiff_proto::{FieldSelector, Object, ObjectKey, resource};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::certificates::Key;
use crate::certificates::read::read;
use crate::certificates::table::Read;
use crate::objects::News;

/// Of Secrets that may hold a certificate. Others, which may be many and large, are never asked for.
const TYPES: [&str; 2] = ["kubernetes.io/tls", "Opaque"];
/// Each is a stream of the agent's connection, which has a thousand. The kubelet needs the rest.
const MAX_NAMED: usize = 400;

type Certificates = Arc<Cache<Read<Key>>>;

pub struct Secrets {
    api: Arc<dyn Api>,
    news: Arc<News>,
    shutdown: CancellationToken,
    /// A watch for each of `TYPES`. Empty for a node, which may only ask for Secrets by name.
    all: Vec<Certificates>,
    named: HashMap<ObjectKey, (Certificates, DropGuard)>,
}

impl Secrets {
    pub fn start(
        api: Arc<dyn Api>,
        news: Arc<News>,
        shutdown: CancellationToken,
        all: bool,
    ) -> Self {
        let mut secrets = Self { api, news, shutdown, all: Vec::new(), named: HashMap::new() };
        if all {
            let of_type =
                |kind| secrets.watch("", FieldSelector::equal("type", kind), &secrets.shutdown);
            secrets.all = TYPES.map(of_type).into();
        }
        secrets
    }

    pub fn reads_all(&self) -> bool {
        !self.all.is_empty()
    }

    pub async fn synced(&self) {
        for cache in &self.all {
            cache.synced().await;
        }
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Arc<Read<Key>>> {
        let mut caches = self.all.iter().chain(self.named.get(key).map(|(cache, _)| cache));
        caches.find_map(|cache| cache.get_key(key)).map(|entry| entry.value)
    }

    /// Watches these Secrets by name, and forgets all others.
    pub fn follow(&mut self, wanted: HashSet<&ObjectKey>) {
        for (key, _) in self.named.extract_if(|key, _| !wanted.contains(key)) {
            self.news.note(|changed| changed.secrets.extend([key]));
        }
        for key in wanted {
            if self.named.contains_key(key) {
                continue;
            }
            if self.named.len() == MAX_NAMED {
                tracing::warn!(secret = %key, "an agent serves at most {MAX_NAMED} certificates: run `skiff ingress` for more");
                return;
            }
            let stop = self.shutdown.child_token();
            let name = FieldSelector::equal("metadata.name", &key.name);
            let cache = self.watch(&key.namespace, name, &stop);
            self.named.insert(key.clone(), (cache, stop.drop_guard()));
        }
    }

    fn watch(
        &self,
        namespace: &str,
        fields: FieldSelector,
        stop: &CancellationToken,
    ) -> Certificates {
        let read = |object: &Arc<Object>| object.parse::<Secret>().map(|secret| read(&secret));
        let news = self.news.clone();
        Cache::projected(self.api.clone(), &resource::SECRETS, read)
            .without_objects()
            .namespace(namespace)
            .fields(fields)
            .on_change(move |change| {
                news.note(|changed| changed.secrets.extend([change.key.clone()]))
            })
            .start(stop)
    }
}
