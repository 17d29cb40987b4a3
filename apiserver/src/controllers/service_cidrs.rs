//! Keeps the default ServiceCIDR, sets the Ready condition, and holds a deleted ServiceCIDR with a
//! finalizer until no Service depends on it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use futures_util::{FutureExt, StreamExt};
use serde_json::{Value, json};
use skiff_client::{Api, DeleteOptions, ListOptions, Target, WatchOptions};
use skiff_kinds::validation::{list, text};
use skiff_kit::cidr::Ranges;
use skiff_proto::model::Service;
use skiff_proto::resource::{SERVICE_CIDRS, SERVICES};
use skiff_proto::{Resource, Status, Timestamp};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::reconciler::{self, Collection, Reconciler, Trigger, with_condition};
use crate::service_cidrs::{DEFAULT_NAME, RESOURCES, Stored};

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// Time for every server to see a deletion and stop allocating from the range.
const DELETION_GRACE: Duration = Duration::from_secs(10);
/// While a deletion is blocked, all Services are read again at most this often.
const MIN_RECHECK_INTERVAL: Duration = Duration::from_secs(1);

pub fn start(configured: Ranges, api: Arc<dyn Api>, shutdown: CancellationToken) {
    let configured = configured.iter().map(|cidr| cidr.to_string()).collect();
    reconciler::spawn(Box::new(Controller { configured, is_starting: true }), api, shutdown);
}

struct Controller {
    configured: Value,
    /// The default object follows the flag only at startup, so that servers whose flags differ do
    /// not keep replacing it.
    is_starting: bool,
}

#[derive(Debug, PartialEq)]
enum Action {
    Update(Value),
    UpdateStatus(Value),
    Wait(Duration),
    WaitForServices,
}

#[async_trait]
impl Reconciler for Controller {
    fn resources(&self) -> &'static [Resource] {
        RESOURCES
    }

    async fn reconcile(&mut self, api: &dyn Api) -> Result<Option<Trigger>, Status> {
        let stored = Collection::list(api, SERVICE_CIDRS).await?;
        match stored.get(DEFAULT_NAME) {
            Some(default) if self.is_starting && default["spec"]["cidrs"] != self.configured => {
                return self.replace_default(api, &stored, default).await.map(|()| None);
            }
            Some(_) => {}
            None => {
                let metadata = json!({"name": DEFAULT_NAME, "finalizers": [FINALIZER]});
                let spec = json!({"cidrs": self.configured});
                stored.create(json!({"metadata": metadata, "spec": spec})).await?;
            }
        }
        self.is_starting = false;

        let all_services = Target::all(&SERVICES, "");
        let (mut in_use, mut since) = (Vec::new(), WatchOptions::default());
        if stored.objects.iter().any(|object| Stored::of(object).is_terminating) {
            let services = api.list(&all_services, &ListOptions::default()).await?;
            for service in services.items.iter().filter_map(|item| item.parse::<Service>().ok()) {
                let ips = service.spec.cluster_ips.iter();
                in_use.extend(ips.filter_map(|ip| ip.parse::<IpAddr>().ok()));
            }
            since.resource_version = services.resource_version;
        }
        let mut triggers = Vec::new();
        for action in plan(&stored.objects, &in_use, SystemTime::now()) {
            match action {
                Action::Update(object) => stored.update(object, "").await?,
                Action::UpdateStatus(object) => stored.update(object, "status").await?,
                Action::Wait(duration) => triggers.push(sleep(duration).boxed()),
                Action::WaitForServices => {
                    let change = api.watch(&all_services, &since).await?.into_future();
                    triggers.push(change.map(drop).then(|()| sleep(MIN_RECHECK_INTERVAL)).boxed());
                }
            }
        }
        let first = (!triggers.is_empty()).then(|| futures_util::future::select_all(triggers));
        Ok(first.map(|first| first.map(drop).boxed()))
    }
}

impl Controller {
    /// One step towards a default object that shows the flag. Its ranges are immutable, except that
    /// a second family can be added.
    async fn replace_default(
        &self,
        api: &dyn Api,
        stored: &Collection<'_>,
        default: &Value,
    ) -> Result<(), Status> {
        let mut default = default.clone();
        if Stored::of(&default).is_terminating {
            default["metadata"]["finalizers"] = json!([]);
        } else if default["spec"]["cidrs"] == json!([self.configured[0]]) {
            default["spec"]["cidrs"] = self.configured.clone();
        } else {
            let target = Target::one(&SERVICE_CIDRS, "", DEFAULT_NAME);
            return api.delete(&target, &DeleteOptions::default()).await.map(drop);
        }
        stored.update(default, "").await
    }
}

/// The next step for each ServiceCIDR. `in_use` are the cluster IPs of all Services.
fn plan(objects: &[Value], in_use: &[IpAddr], now: SystemTime) -> Vec<Action> {
    let remaining: Vec<_> = objects.iter().map(Stored::of).filter(|o| !o.is_terminating).collect();
    let next_step = |object: &Value| {
        let (metadata, ranges) = (&object["metadata"], Stored::of(object));
        let mut finalizers = list(metadata, "finalizers").to_vec();
        let is_protected = finalizers.contains(&json!(FINALIZER));
        let would_be_orphaned = |ip: &IpAddr| {
            ranges.contains(*ip) && !remaining.iter().any(|other| other.contains(*ip))
        };
        match Timestamp::parse(text(metadata, "deletionTimestamp")) {
            None if is_protected => {
                let ready = ready("True", "", "Kubernetes Service CIDR is ready");
                return with_condition(object, ready).map(Action::UpdateStatus);
            }
            None => finalizers.push(json!(FINALIZER)),
            Some(_) if !is_protected => return None,
            Some(_) if in_use.iter().any(would_be_orphaned) => {
                let why = "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
                let blocked = with_condition(object, ready("False", "Terminating", why));
                return Some(blocked.map_or(Action::WaitForServices, Action::UpdateStatus));
            }
            // The clock was set back.
            Some(deleted) if deleted.system_time() > now + 6 * DELETION_GRACE => {
                finalizers.retain(|finalizer| finalizer != FINALIZER);
            }
            Some(deleted) => match DELETION_GRACE.saturating_sub(deleted.elapsed_at(now)) {
                Duration::ZERO => finalizers.retain(|finalizer| finalizer != FINALIZER),
                left => return Some(Action::Wait(left)),
            },
        }
        let mut object = object.clone();
        object["metadata"]["finalizers"] = finalizers.into();
        Some(Action::Update(object))
    };
    objects.iter().filter_map(next_step).collect()
}

fn ready(status: &str, reason: &str, message: &str) -> Value {
    json!({"type": "Ready", "status": status, "reason": reason, "message": message})
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELETED: &str = "2026-01-01T00:00:00Z";

    fn deleted(cidr: &str) -> Value {
        json!({"metadata": {"deletionTimestamp": DELETED, "finalizers": ["a/b", FINALIZER]},
            "spec": {"cidrs": [cidr]}})
    }

    /// The step for the first object, some seconds after its deletion, while 10.9.0.5 is in use.
    fn step(objects: &[Value], seconds: u64) -> Action {
        let deleted = Timestamp::parse(DELETED).expect("a time").system_time();
        plan(objects, &[[10, 9, 0, 5].into()], deleted + Duration::from_secs(seconds)).remove(0)
    }

    #[test]
    fn an_unused_range_loses_its_finalizer_after_the_grace_period() {
        let objects = [deleted("10.8.0.0/24")];
        assert_eq!(step(&objects, 3), Action::Wait(Duration::from_secs(7)));
        let Action::Update(object) = step(&objects, 10) else { panic!("expected an update") };
        assert_eq!(object["metadata"]["finalizers"], json!(["a/b"]));
    }

    #[test]
    fn a_used_range_stays_unless_another_one_that_remains_covers_the_address() {
        let Action::UpdateStatus(blocked) = step(&[deleted("10.9.0.0/24")], 60) else {
            panic!("expected a condition")
        };
        assert_eq!(blocked["status"]["conditions"][0]["reason"], "Terminating");
        assert_eq!(step(&[blocked.clone(), deleted("10.9.0.0/16")], 60), Action::WaitForServices);
        let covering = json!({"spec": {"cidrs": ["10.9.0.0/28"]}});
        assert!(matches!(step(&[blocked, covering], 60), Action::Update(_)));
    }
}
