//! Notices that a standalone scheduler or controller manager has stopped, from its Lease.

use std::sync::Arc;
use std::time::Duration;

use skiff_client::{Api, Cache};
use skiff_proto::model::Lease;
use skiff_proto::{FieldSelector, resource};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// How long another instance has to take over a Lease that has expired.
const TAKEOVER_TIME: Duration = Duration::from_secs(15);

/// For a server that lacks the component. While it leads, no other server runs the component
/// either. A cluster without the Lease has never had a standalone one.
pub async fn run(
    api: Arc<dyn Api>,
    lease: &'static str,
    mut leading: watch::Receiver<bool>,
    problem: watch::Sender<Option<String>>,
    shutdown: CancellationToken,
) {
    let (renewed, mut duration) = watch::channel(None);
    let _cache = Cache::<Lease>::typed(api, &resource::LEASES)
        .namespace("kube-system")
        .fields(FieldSelector::equal("metadata.name", lease))
        .on_change(move |change| {
            let seconds = change.new.map(|new| new.value.spec.lease_duration_seconds.unwrap_or(0));
            renewed.send_replace(
                seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs().into())),
            );
        })
        .start(&shutdown);
    loop {
        problem.send_replace(None);
        let leads = *leading.borrow_and_update();
        let limit = duration.borrow_and_update().filter(|_| leads);
        let expire = async {
            if let Some(limit) = limit {
                sleep(limit + TAKEOVER_TIME).await;
                problem.send_replace(Some(format!(
                    "no process renews the Lease kube-system/{lease}: start the standalone component, or delete the \
                     Lease if you no longer run it"
                )));
            }
            shutdown.cancelled().await;
        };
        tokio::select! {
            () = expire => return,
            Ok(()) = duration.changed() => {}
            Ok(()) = leading.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_client::testing::FakeApi;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_leader_reports_a_lease_that_is_not_renewed() {
        let (api, leading) = (FakeApi::new(), watch::Sender::new(true));
        let (sender, problem) = watch::channel(None);
        let shutdown = CancellationToken::new();
        tokio::spawn(run(api.clone(), "kube-scheduler", leading.subscribe(), sender, shutdown));
        let fails_after = async |seconds| {
            sleep(Duration::from_secs(seconds)).await;
            problem.borrow().is_some()
        };
        let renew = |holder: &str| {
            let metadata = json!({"name": "kube-scheduler", "namespace": "kube-system"});
            let spec = json!({"holderIdentity": holder, "leaseDurationSeconds": 15});
            api.put(&resource::LEASES, json!({"metadata": metadata, "spec": spec}));
        };
        assert!(!fails_after(60).await, "there is no Lease");
        renew("a");
        assert_eq!([fails_after(20).await, fails_after(20).await], [false, true]);
        renew("b");
        assert!(!fails_after(1).await);
        leading.send_replace(false);
        assert!(!fails_after(60).await, "another server may have a scheduler");
    }
}
