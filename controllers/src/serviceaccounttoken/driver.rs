//! Fills and removes the Secrets of service accounts' tokens.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use skiff_client::{Queue, Target};
use skiff_proto::ObjectKey;
use skiff_proto::resource::{SECRETS, SERVICE_ACCOUNTS};
use tokio::sync::watch;

use super::plan::{self, ACCOUNT_UID, Action, TOKEN};
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer, set_meta};

pub struct TokenController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    ca_pem: Option<watch::Receiver<String>>,
}

impl TokenController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::by_namespace(),
            ca_pem: context.config.root_ca_pem.clone(),
        });
        let caches = &controller.caches;
        caches.token_secrets.enqueue(&controller.queue);
        caches
            .service_accounts
            .notify(&controller, |this, change| this.wake(&change.key.namespace));
        // The authority is another one now.
        caches.root_cas.notify(&controller, |this, change| this.wake(&change.key.namespace));
        Workers::new("serviceaccount-token", &controller, &controller.queue)
    }

    fn wake(&self, namespace: &str) {
        for secret in self.caches.token_secrets.by(&term::namespace(namespace)) {
            self.queue.add(secret.object.key());
        }
    }
}

impl Reconcile for TokenController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let secret = self.caches.token_secrets.get(key);
        let Some(secret) = secret.filter(|secret| !secret.object.is_terminating()) else {
            return Ok(Activation::default());
        };
        // Not from the cache: a Secret must not go because its account is not there yet.
        let account =
            Target::one(&SERVICE_ACCOUNTS, &key.namespace, plan::account_of(&secret.value));
        let found = self.writer.find(&account).await?;
        let uid = found.as_ref().map(|account| account.uid());
        let ca_pem = self.ca_pem.as_ref().map(|pem| pem.borrow().clone());
        match plan::plan(&secret.value, uid, ca_pem.as_deref()) {
            None => return Ok(Activation::default()),
            Some(Action::Delete) => {
                self.writer.delete_object(&SECRETS, &secret.object).await?;
            }
            Some(Action::Fill { mut data, token }) => {
                if token {
                    let token = self.writer.lasting_token(&account, &secret.object).await?;
                    data.push((TOKEN, STANDARD.encode(token)));
                }
                let edit = |value: &mut Value| {
                    set_meta(value, "annotations", ACCOUNT_UID, uid.unwrap_or_default());
                    data.into_iter().for_each(|(key, text)| value["data"][key] = text.into());
                };
                self.writer.update(&SECRETS, &secret.object, edit).await?;
            }
        }
        Ok(Activation::of(1))
    }
}
