//! Hides a referenced object from a node unless it holds data that the ingress can use. Otherwise,
//! an Ingress that names a token or any other credential would expose it to every node.
//!
//! Each version is checked as it is returned, because the object can be replaced during a request
//! and a watch can start in the past.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt, TryStreamExt};
use serde_json::json;
use skiff_client::{List, WatchEvent, WatchStream};
use skiff_proto::model::{ConfigMap, Secret};
use skiff_proto::status::reason;
use skiff_proto::{Object, Status};

use super::{Access, CONFIG_MAP, IngressRead};

const SECRET_TYPES: [&str; 2] = ["kubernetes.io/tls", "Opaque"];
/// bcrypt, apr1 and SHA-1, as `htpasswd` writes them.
const HASH_PREFIXES: [&str; 6] = ["$2a$", "$2b$", "$2x$", "$2y$", "$apr1$", "{SHA}"];

impl IngressRead {
    /// Rejects a hidden object.
    pub async fn filter_object(&self, object: &Object) -> Result<(), Status> {
        if self.is_visible(object).await? { Ok(()) } else { Err(self.forbidden()) }
    }

    /// Omits a hidden object.
    pub async fn filter_list(&self, mut list: List) -> Result<List, Status> {
        for object in std::mem::take(&mut list.items) {
            if self.is_visible(&object).await? {
                list.items.push(object);
            }
        }
        Ok(list)
    }

    /// Reports a hidden object as deleted. Fails at the first change after the node loses access.
    pub fn filter_watch(self, events: WatchStream) -> WatchStream {
        let this = Arc::new(self);
        let filter = move |event: WatchEvent| {
            let this = this.clone();
            async move { this.filter_event(event).await }
        };
        events.and_then(filter).boxed()
    }

    async fn filter_event(&self, event: WatchEvent) -> Result<WatchEvent, Status> {
        let (WatchEvent::Added(object)
        | WatchEvent::Modified(object)
        | WatchEvent::Deleted(object)) = &event
        else {
            return Ok(event);
        };
        if self.is_visible(object).await? {
            return Ok(event);
        }
        let empty = json!({"apiVersion": "v1", "kind": self.kind, "metadata": {
            "name": object.name(),
            "namespace": object.namespace(),
            "resourceVersion": object.resource_version(),
        }});
        let empty = Object::from_json(empty.to_string().into()).map_err(Status::internal)?;
        Ok(WatchEvent::Deleted(Arc::new(empty)))
    }

    async fn is_visible(&self, object: &Object) -> Result<bool, Status> {
        match self.access().await? {
            Access::Denied => Err(self.forbidden()),
            Access::Unrestricted => Ok(true),
            Access::IngressData if self.kind == CONFIG_MAP => Ok(object.parse().is_ok_and(has_ca)),
            Access::IngressData => Ok(object.parse().is_ok_and(has_ingress_data)),
        }
    }

    fn forbidden(&self) -> Status {
        let Self { node, kind, key, .. } = self;
        let message = format!("node {node:?} cannot read {kind} {key}: its ingress cannot use it");
        Status::new(reason::FORBIDDEN, message)
    }
}

fn has_ca(map: ConfigMap) -> bool {
    map.data.contains_key("ca.crt") || map.binary_data.contains_key("ca.crt")
}

/// This does not depend on how the Secret is used: the author of a reference could choose any use,
/// and a watch would miss a Secret that became visible without changing.
fn has_ingress_data(secret: Secret) -> bool {
    let has = |key: &str| secret.data.contains_key(key);
    let is_hash = |value: &String| {
        let value = STANDARD.decode(value).unwrap_or_default();
        HASH_PREFIXES.iter().any(|prefix| value.starts_with(prefix.as_bytes()))
    };
    // With `auth-secret-type: auth-map`, each key is a user's name.
    let has_passwords = has("auth") || secret.data.values().any(is_hash);
    SECRET_TYPES.contains(&secret.type_.as_str())
        && ((has("tls.crt") && has("tls.key")) || has("ca.crt") || has_passwords)
}
