//! Fills and removes the Secrets of service accounts' tokens.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use skiff_client::{DeleteOptions, Queue, Target};
use skiff_proto::ObjectKey;
use skiff_proto::resource::{SECRETS, SERVICE_ACCOUNTS};
use tokio::sync::watch;

use super::plan::{self, ACCOUNT_UID, Action, TOKEN};
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::worker::{Activation, Reconcile};
use crate::write::{Result, Writer, set_meta};

pub struct TokenController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    ca_pem: Option<watch::Receiver<String>>,
}

impl TokenController {
    pub fn new(context: &Context) -> Arc<Self> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::new(),
            ca_pem: context.config.root_ca_pem.clone(),
        });
        let caches = &controller.caches;
        let this = controller.clone();
        caches.token_secrets.subscribe(move |change| this.queue.add(change.key.clone()));
        let this = controller.clone();
        caches.service_accounts.subscribe(move |change| this.wake(&change.key.namespace));
        // The authority is another one now.
        let this = controller.clone();
        caches.root_cas.subscribe(move |change| this.wake(&change.key.namespace));
        controller
    }

    fn wake(&self, namespace: &str) {
        for secret in self.caches.token_secrets.by(&term::namespace(namespace)) {
            self.queue.add(secret.object.key());
        }
    }
}

impl Reconcile for TokenController {
    type Key = ObjectKey;

    fn name(&self) -> &'static str {
        "serviceaccount-token"
    }

    fn queue(&self) -> &Arc<Queue<ObjectKey>> {
        &self.queue
    }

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
                let target = Target::of(&SECRETS, &secret.object);
                self.writer.delete(&target, secret.object.uid(), DeleteOptions::default()).await?;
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
