//! Upstream's plugin ResourceQuota: nothing is made, and nothing grows, beyond what its namespace
//! may use. The quota is charged in the same transaction that writes the object, so that what is
//! used is right after any race and any crash; a controller gives back what is gone.
//!
//! ```text
//! lock the namespace ─▶ newest quotas ─▶ enough left? ─▶ one transaction: object + quotas ─▶ unlock
//! ```

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_kinds::KindRef;
use skiff_proto::Status;
use skiff_proto::model::ResourceQuota;
use skiff_proto::model::device::DeviceClass;
use skiff_proto::quota::{Amounts, Charge, add, all_counted};
use skiff_proto::resource::{
    DEVICE_CLASSES, PERSISTENT_VOLUME_CLAIMS, PODS, RESOURCE_CLAIMS, RESOURCE_QUOTAS, SERVICES,
};
use tokio::sync::OwnedMutexGuard;

use crate::meta;
use crate::storage::cache::Entry;
use crate::storage::{Guard, KeyWrite, ObjectRef, Storage, key};

/// How many locks are kept before those that nobody holds or waits for are dropped.
const MAX_IDLE_LOCKS: usize = 256;

/// What a write does to quotas, in its own transaction.
#[derive(Default)]
pub struct Charged {
    /// The quotas must be as they were when they were found to suffice.
    pub guards: Vec<Guard>,
    pub writes: Vec<KeyWrite>,
    /// Until the write is over.
    _lock: Option<OwnedMutexGuard<()>>,
}

/// Writers to a namespace with quotas go one after another: each would change the same quota, and
/// all but one would have to try again.
#[derive(Default)]
struct QuotaLocks(Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl QuotaLocks {
    async fn lock(&self, namespace: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.0.lock();
            if locks.len() > MAX_IDLE_LOCKS {
                locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            }
            locks.entry(namespace.to_owned()).or_default().clone()
        };
        lock.lock_owned().await
    }
}

pub struct Quota {
    storage: Arc<Storage>,
    locks: QuotaLocks,
}

impl Quota {
    pub fn new(storage: Arc<Storage>) -> Self {
        Self { storage, locks: QuotaLocks::default() }
    }

    /// Charges the quotas of the namespace for an object that is about to be written; `old` is what
    /// it was.
    pub async fn charge(
        &self,
        target: ObjectRef<'_>,
        new: &Value,
        old: Option<&Value>,
    ) -> Result<Charged, Status> {
        let (kind, namespace) = (target.kind, target.namespace);
        // Only these updates can increase an object's usage or change its scopes.
        let edited = || kind.is(&PODS) && old.is_some_and(|old| old["spec"] != new["spec"]);
        let grows =
            old.is_none() || kind.is(&SERVICES) || kind.is(&PERSISTENT_VOLUME_CLAIMS) || edited();
        if namespace.is_empty() || kind.short_lived() || !grows {
            return Ok(Charged::default());
        }
        let quotas = self.storage.kind(&RESOURCE_QUOTAS)?;
        let mut entries = Vec::new();
        let cache = self.storage.hub().cache(&quotas).await?;
        cache.visit(namespace, |entry| entries.push(entry.clone()));
        if entries.is_empty() {
            return Ok(Charged::default());
        }
        let now = SystemTime::now();
        let mut charge = Charge::of(kind.resource(), new, now);
        if kind.is(&RESOURCE_CLAIMS) {
            Box::pin(self.add_extended_resources(&mut charge, namespace, new)).await?;
        }
        let before = old.map(|old| Charge::of(kind.resource(), old, now));
        // An object that enters a quota's scope is charged in full, like a new one.
        let increase_for = |quota: &ResourceQuota| match &before {
            _ if !charge.in_scope(&quota.spec) => Amounts::new(),
            Some(old) if old.in_scope(&quota.spec) => increase(&charge.amounts, &old.amounts),
            _ => increase(&charge.amounts, &Amounts::new()),
        };
        let mut cached = entries.iter().filter_map(|entry| entry.object.parse().ok());
        if old.is_some() && cached.all(|quota| increase_for(&quota).is_empty()) {
            return Ok(Charged::default());
        }
        let lock = self.locks.lock(namespace).await;
        self.storage.hub().fresh().await?;
        entries.clear();
        self.storage
            .hub()
            .cache(&quotas)
            .await?
            .visit(namespace, |entry| entries.push(entry.clone()));
        let mut charged = Charged { _lock: Some(lock), ..Charged::default() };
        for entry in entries {
            let quota: ResourceQuota = entry.object.parse().map_err(Status::internal)?;
            let resource = kind.resource().group_resource();
            let used = used_with(&quota, &resource, &charge, &increase_for(&quota), old.is_none());
            let used = used.map_err(|why| Status::forbidden(kind.resource(), target.name, &why))?;
            if let Some(used) = used {
                charged.put(&self.storage, &quotas, &entry, &used).await?;
            }
        }
        Ok(charged)
    }

    async fn add_extended_resources(
        &self,
        charge: &mut Charge,
        namespace: &str,
        claim: &Value,
    ) -> Result<(), Status> {
        let cache = self.storage.hub().cache(&self.storage.kind(&DEVICE_CLASSES)?).await?;
        self.storage.hub().fresh().await?;
        let mut classes = Vec::new();
        cache.visit("", |class| classes.extend(class.object.parse::<DeviceClass>()));
        let owner = match claim["metadata"]["ownerReferences"][0]["name"].as_str() {
            Some(name) => self.storage.lookup(&PODS, namespace, name).await?,
            None => None,
        };
        let owner = owner.and_then(|pod| pod.object.parse().ok());
        charge.add_extended_resources(claim, &classes, owner.as_ref());
        Ok(())
    }
}

impl Charged {
    async fn put(
        &mut self,
        storage: &Storage,
        kind: &KindRef,
        quota: &Entry,
        used: &Amounts,
    ) -> Result<(), Status> {
        let mut value = quota.parse()?;
        meta::remove(&mut value, "resourceVersion");
        value["status"]["used"] = json!(used);
        let prepared = storage.codec().encode(kind, &value).await?;
        let key = Bytes::from(key::prefix(kind.resource()) + &quota.path());
        self.guards.push(Guard { key: key.clone(), revision: quota.revision });
        self.writes.push(KeyWrite::Put(key, prepared.value));
        Ok(())
    }
}

/// What an object takes more than before.
fn increase(now: &Amounts, before: &Amounts) -> Amounts {
    let more = now.iter().filter_map(|(name, amount)| {
        let more = before.get(name).map_or_else(|| amount.clone(), |before| amount.minus(before));
        (!more.is_zero()).then(|| (name.clone(), more))
    });
    more.collect()
}

/// What is used of a quota once the object is there; `None`: the quota is not about it. Upstream's
/// words where that would be too much.
fn used_with(
    quota: &ResourceQuota,
    resource: &str,
    charge: &Charge,
    more: &Amounts,
    new: bool,
) -> Result<Option<Amounts>, String> {
    let (name, hard, used) = (&quota.metadata.name, &quota.status.hard, &quota.status.used);
    let concerned =
        hard.keys().map(String::as_str).filter(|name| all_counted(name).any(|one| one == resource));
    let concerned: BTreeSet<&str> = concerned.collect();
    if concerned.is_empty() || !charge.in_scope(&quota.spec) {
        return Ok(None);
    }
    if let Some(unsaid) = charge.unsaid(&concerned).filter(|_| new) {
        return Err(format!("failed quota: {name}: must specify {unsaid}"));
    }
    if concerned.iter().any(|name| !used.contains_key(*name)) {
        let concerned: Vec<&str> = concerned.into_iter().collect();
        return Err(format!(
            "status unknown for quota: {name}, resources: {}",
            concerned.join(",")
        ));
    }
    let asked = more.iter().filter(|(name, _)| hard.contains_key(*name));
    let asked: Amounts = asked.map(|(name, amount)| (name.clone(), amount.clone())).collect();
    if asked.is_empty() {
        return Ok(None);
    }
    let mut sum = used.clone();
    add(&mut sum, &asked);
    let exceeded: Vec<&str> =
        asked.keys().filter(|name| sum.get(*name) > hard.get(*name)).map(String::as_str).collect();
    if exceeded.is_empty() {
        return Ok(Some(sum));
    }
    let told = |amounts: &Amounts| {
        let one = |name: &&str| {
            format!("{name}={}", amounts.get(*name).map_or("0".to_owned(), |q| q.to_string()))
        };
        exceeded.iter().map(one).collect::<Vec<_>>().join(",")
    };
    Err(format!(
        "exceeded quota: {name}, requested: {}, used: {}, limited: {}",
        told(&asked),
        told(used),
        told(hard)
    ))
}

#[cfg(test)]
mod tests {
    use skiff_proto::resource::CONFIG_MAPS;

    use super::*;

    fn quota(hard: Value, used: Value, scopes: Value) -> ResourceQuota {
        let quota = json!({"metadata": {"name": "team"}, "spec": {"hard": hard, "scopes": scopes},
                           "status": {"hard": hard, "used": used}});
        serde_json::from_value(quota).expect("a quota")
    }

    fn pod(cpu: Value) -> Charge {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        let pod = json!({"spec": {"containers": [container]}});
        Charge::of(&PODS, &pod, SystemTime::UNIX_EPOCH)
    }

    fn told(quota: &ResourceQuota, charge: &Charge) -> String {
        match used_with(quota, "pods", charge, &increase(&charge.amounts, &Amounts::new()), true) {
            Ok(None) => "not concerned".to_owned(),
            Ok(Some(used)) => used.iter().map(|(name, q)| format!("{name}={q} ")).collect(),
            Err(why) => why,
        }
    }

    #[test]
    fn what_fits_is_charged_and_what_does_not_is_told() {
        let hard = json!({"pods": "3", "requests.cpu": "1", "secrets": "5"});
        let used =
            |pods: &str, cpu: &str| json!({"pods": pods, "requests.cpu": cpu, "secrets": "1"});
        let all = json!([]);
        for (quota, charge, expected) in [
            (
                quota(hard.clone(), used("2", "500m"), all.clone()),
                pod(json!("500m")),
                "pods=3 requests.cpu=1 secrets=1 ",
            ),
            (
                quota(hard.clone(), used("3", "600m"), all.clone()),
                pod(json!("500m")),
                "exceeded quota: team, requested: pods=1,requests.cpu=500m, used: pods=3,requests.cpu=600m, limited: pods=3,requests.cpu=1",
            ),
            (
                quota(hard.clone(), json!({"pods": "0"}), all.clone()),
                pod(json!("500m")),
                "status unknown for quota: team, resources: pods,requests.cpu",
            ),
            (
                quota(hard.clone(), used("0", "0"), all.clone()),
                Charge::of(
                    &PODS,
                    &json!({"spec": {"containers": [{"name": "c"}]}}),
                    SystemTime::UNIX_EPOCH,
                ),
                "failed quota: team: must specify requests.cpu for: c",
            ),
            (
                quota(hard, used("3", "1"), json!(["BestEffort"])),
                pod(json!("500m")),
                "not concerned",
            ),
            (
                quota(json!({"secrets": "1"}), json!({"secrets": "1"}), all),
                pod(json!("1")),
                "not concerned",
            ),
        ] {
            assert_eq!(told(&quota, &charge), expected);
        }
    }

    #[test]
    fn only_what_grows_is_charged() {
        let claim = |size: &str| {
            let claim = json!({"spec": {"resources": {"requests": {"storage": size}}}});
            Charge::of(&PERSISTENT_VOLUME_CLAIMS, &claim, SystemTime::UNIX_EPOCH).amounts
        };
        let more = increase(&claim("3Gi"), &claim("1Gi"));
        assert_eq!(
            more.into_iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>(),
            ["requests.storage=2Gi"]
        );
        assert!(increase(&claim("1Gi"), &claim("3Gi")).is_empty());
        let map = Charge::of(&CONFIG_MAPS, &json!({}), SystemTime::UNIX_EPOCH);
        assert_eq!(map.amounts.len(), 2);
    }
}
