//! The Secrets with certificates and passwords, as far as this ingress may read them. Each is read and checked when it changes.

use std::sync::Arc;

use skiff_client::{Api, Cache};
use skiff_proto::model::Secret;
use skiff_proto::{FieldSelector, Object, ObjectKey, resource};
use tokio_util::sync::CancellationToken;

use crate::driver::named::Named;
use crate::driver::objects::News;
use crate::model::secret_data::SecretData;

/// Of Secrets that may hold a certificate. Others, which may be many and large, are never asked for.
const TYPES: [&str; 2] = ["kubernetes.io/tls", "Opaque"];

pub struct Secrets {
    /// A watch for each of `TYPES`. Empty for a node, which may only ask for Secrets by name.
    all: Vec<Arc<Cache<SecretData>>>,
    pub named: Named<SecretData>,
}

impl Secrets {
    pub fn start(
        api: Arc<dyn Api>,
        news: Arc<News>,
        shutdown: CancellationToken,
        all: bool,
    ) -> Self {
        let builder = move || {
            let read = |object: &Arc<Object>| Ok(SecretData::new(&object.parse::<Secret>()?));
            Cache::projected(api.clone(), &resource::SECRETS, read)
        };
        let changed =
            move |key: &ObjectKey| news.note(|changed| changed.secrets.extend([key.clone()]));
        let of_type = |kind: &&str| {
            let changed = changed.clone();
            let cache = builder().without_objects().fields(FieldSelector::equal("type", kind));
            cache.on_change(move |change| changed(change.key)).start(&shutdown)
        };
        let all = TYPES.iter().filter(|_| all).map(of_type).collect();
        Self { all, named: Named::new("Secrets", builder, changed, shutdown) }
    }

    pub fn reads_all(&self) -> bool {
        !self.all.is_empty()
    }

    pub async fn synced(&self) {
        for cache in &self.all {
            cache.synced().await;
        }
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Arc<SecretData>> {
        let found = self.all.iter().find_map(|cache| cache.get_key(key));
        found.map(|entry| entry.value).or_else(|| self.named.get(key))
    }
}
