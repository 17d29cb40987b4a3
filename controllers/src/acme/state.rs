//! The controller's own objects in `kube-system`.

use std::collections::{BTreeMap, HashMap};
use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_client::Target;
use skiff_proto::model::ConfigMap;
use skiff_proto::model::acme::{AcmeChallenge, CHALLENGES_NAME, CHALLENGES_NAMESPACE};
use skiff_proto::resource::{CONFIG_MAPS, SECRETS};
use skiff_proto::{ObjectKey, Resource};
use tokio::sync::Mutex;

use super::backoff::Records;
use crate::caches::acme::BACKOFF_NAME;
use crate::write::{Result, Writer, parse};

const ACCOUNTS_NAME: &str = "skiff-acme-account";

type Data = BTreeMap<String, String>;
/// Pending challenges by their tokens.
pub type Challenges = BTreeMap<String, AcmeChallenge>;

pub struct State {
    writer: Writer,
    /// The challenges of the running orders, by their Secrets.
    challenges: Mutex<HashMap<ObjectKey, Challenges>>,
    /// Keeps the workers' updates from conflicting.
    editing: Mutex<()>,
}

impl State {
    pub fn new(writer: Writer) -> Self {
        Self { writer, challenges: Mutex::default(), editing: Mutex::default() }
    }

    pub async fn backoff(&self) -> Result<Records> {
        Ok(Records::read(&self.read(&CONFIG_MAPS, BACKOFF_NAME).await?, SystemTime::now()))
    }

    pub async fn edit_backoff(&self, edit: impl FnOnce(&mut Records, SystemTime)) -> Result<()> {
        let edit = |data: &mut Data| {
            let now = SystemTime::now();
            let mut records = Records::read(data, now);
            edit(&mut records, now);
            *data = records.data();
        };
        self.edit(&CONFIG_MAPS, BACKOFF_NAME, edit).await
    }

    /// The value is in base64.
    pub async fn account(&self, key: &str) -> Result<Option<String>> {
        Ok(self.read(&SECRETS, ACCOUNTS_NAME).await?.remove(key))
    }

    pub async fn set_account(&self, key: &str, value: Option<String>) -> Result<()> {
        let edit = |data: &mut Data| {
            data.remove(key);
            data.extend(value.map(|value| (key.to_owned(), value)));
        };
        self.edit(&SECRETS, ACCOUNTS_NAME, edit).await
    }

    pub async fn publish_challenges(&self, secret: &ObjectKey, new: Challenges) -> Result<()> {
        self.challenges.lock().await.insert(secret.clone(), new);
        self.write_challenges().await
    }

    /// Takes effect with the next `write_challenges`.
    pub async fn withdraw_challenges(&self, secret: &ObjectKey) {
        self.challenges.lock().await.remove(secret);
    }

    /// Also removes the challenges that an earlier leader left behind.
    pub async fn write_challenges(&self) -> Result<()> {
        let all = self.challenges.lock().await;
        let entries = all.values().flatten();
        let wanted = entries.map(|(token, value)| (token.clone(), json!(value).to_string()));
        let wanted: Data = wanted.collect();
        self.edit(&CONFIG_MAPS, CHALLENGES_NAME, |data| *data = wanted).await
    }

    async fn read(&self, resource: &Resource, name: &str) -> Result<Data> {
        let found = self.writer.find(&Target::one(resource, CHALLENGES_NAMESPACE, name)).await?;
        let Some(object) = found else { return Ok(Data::new()) };
        // A Secret's `data` has the same type.
        Ok(parse::<ConfigMap>(resource, &object)?.data)
    }

    async fn edit(
        &self,
        resource: &Resource,
        name: &str,
        edit: impl FnOnce(&mut Data),
    ) -> Result<()> {
        let _editing = self.editing.lock().await;
        let found = self.writer.find(&Target::one(resource, CHALLENGES_NAMESPACE, name)).await?;
        let old = found.as_ref().map(|object| parse::<ConfigMap>(resource, object));
        let old = old.transpose()?.unwrap_or_default().data;
        let mut data = old.clone();
        edit(&mut data);
        if data == old {
            return Ok(());
        }
        if let Some(object) = found {
            let edit = |value: &mut Value| value["data"] = json!(data);
            return self.writer.update(resource, &object, edit).await.map(drop);
        }
        let kind = if *resource == SECRETS { "Secret" } else { "ConfigMap" };
        let object = json!({"apiVersion": "v1", "kind": kind, "data": data,
            "metadata": {"namespace": CHALLENGES_NAMESPACE, "name": name}});
        self.writer.create(resource, CHALLENGES_NAMESPACE, &object).await.map(drop)
    }
}
