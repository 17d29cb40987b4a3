//! Gives namespaces their ServiceAccount and CA.

use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::Queue;
use skiff_client::cache::Entry;
use skiff_proto::model::Namespace;
use skiff_proto::{ObjectKey, resource};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::plan::{self, Action, DEFAULT_ACCOUNT, Observed};
use crate::caches::{Caches, ROOT_CA};
use crate::context::Context;
use crate::worker::{Activation, Controller, Reconcile, Workers};
use crate::write::{Result, Writer};

pub struct ServiceAccountController {
    writer: Writer,
    ca_writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    ca_pem: Option<watch::Receiver<String>>,
}

/// Tells every namespace of another CA.
struct RootCa(Arc<ServiceAccountController>);

impl Controller for RootCa {
    fn start(self: Arc<Self>, tasks: &mut JoinSet<()>, _: usize, shutdown: &CancellationToken) {
        let Some(mut ca) = self.0.ca_pem.clone() else { return };
        let shutdown = shutdown.clone();
        tasks.spawn(async move {
            while let Some(Ok(())) = shutdown.run_until_cancelled(ca.changed()).await {
                let namespaces = self.0.caches.namespaces.list();
                let keys = namespaces.iter().map(|all| ObjectKey::new("", all.object.name()));
                keys.for_each(|key| self.0.queue.add(key));
            }
            shutdown.cancelled().await;
        });
    }
}

impl ServiceAccountController {
    pub fn with_root_ca(context: &Context) -> [Arc<dyn Controller>; 2] {
        let workers = Self::new(context);
        [workers.clone(), Arc::new(RootCa(workers.controller.clone()))]
    }

    fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            ca_writer: context.of("root-ca-cert-publisher").writer,
            caches: context.caches.clone(),
            queue: Queue::new(),
            ca_pem: context.config.root_ca_pem.clone(),
        });
        context.caches.namespaces.notify(&controller, |this, change| {
            // Later changes of a namespace matter only when it has lost its accounts,
            // which the accounts' own events tell. One of the same name made anew between two
            // lists is another one.
            let uid = |entry: Option<&Entry<Namespace>>| entry.map(|e| e.object.uid().to_owned());
            if change.new.is_some() && uid(change.old) != uid(change.new) {
                this.queue.add(change.key.clone());
            }
        });
        context.caches.service_accounts.notify(&controller, |this, change| {
            if change.new.is_none() && change.key.name == DEFAULT_ACCOUNT {
                this.queue.add(ObjectKey::new("", &*change.key.namespace));
            }
        });
        context.caches.root_cas.notify(&controller, |this, change| {
            this.queue.add(ObjectKey::new("", &*change.key.namespace));
        });
        Workers::new("serviceaccount", &controller, &controller.queue)
    }
}

impl Reconcile for ServiceAccountController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(namespace) = self.caches.namespaces.get(key) else {
            return Ok(Activation::default());
        };
        if namespace.object.is_terminating() {
            return Ok(Activation::default());
        }
        let name = &key.name;
        let ca_pem = self.ca_pem.as_ref().map(|pem| pem.borrow().clone());
        let root_ca = self.caches.root_cas.get(&ObjectKey::new(name, ROOT_CA));
        let account = ObjectKey::new(name, DEFAULT_ACCOUNT);
        let observed = Observed {
            has_account: self.caches.service_accounts.get(&account).is_some(),
            root_ca: root_ca.as_ref().map(|entry| &*entry.value),
            ca_pem: ca_pem.as_deref(),
        };
        let pem = ca_pem.as_deref().unwrap_or_default();
        let actions = plan::plan(&observed);
        let activation = Activation::of(actions.len());
        // A webhook or a quota that rejects ConfigMaps must not hold back the ServiceAccount.
        let mut failed = None;
        for action in actions {
            let written = match action {
                Action::CreateAccount => {
                    let account = plan::account(name);
                    self.writer.create(&resource::SERVICE_ACCOUNTS, name, &account).await
                }
                Action::CreateRootCa => {
                    let map = plan::root_ca(name, pem);
                    self.ca_writer.create(&resource::CONFIG_MAPS, name, &map).await
                }
                Action::UpdateRootCa => {
                    let Some(entry) = &root_ca else { continue };
                    let data = plan::root_ca(name, pem)["data"].take();
                    let edit = |value: &mut Value| value["data"] = json!(data);
                    self.ca_writer.update(&resource::CONFIG_MAPS, &entry.object, edit).await
                }
            };
            match written {
                // Somebody else gave it one: its event brings the rest.
                Err(failure) if failure.is_already_exists() => {}
                other => failed = failed.or(other.err()),
            }
        }
        failed.map_or(Ok(activation), Err)
    }
}
