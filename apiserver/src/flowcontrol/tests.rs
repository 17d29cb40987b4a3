//! The protection that the default objects and limits give.

use std::pin::pin;

use futures_util::FutureExt;

use super::*;
use crate::authn::{MASTERS, NODES};
use crate::authz::Attributes;

/// A user who sends the same request again and again.
struct Sender<'a> {
    flow_control: &'a FlowControl,
    user: User,
    request: Request<'static>,
    class: Arc<Class>,
}

impl<'a> Sender<'a> {
    fn new(flow_control: &'a FlowControl, user: User, request: Request<'static>) -> Self {
        let class = flow_control.classify(&user, &request).expect("a class");
        Self { flow_control, user, request, class }
    }

    async fn send(&self) -> Result<Admitted<'_>, Status> {
        let client = Client { user: &self.user, address: [127, 0, 0, 1].into() };
        self.flow_control.admit(&self.class, client, &self.request).await
    }

    /// Starts requests until one would wait, up to 2,000.
    fn flood(&self) -> Vec<Admitted<'_>> {
        let send = || tokio::task::unconstrained(self.send()).now_or_never()?.ok();
        std::iter::from_fn(send).take(2000).collect()
    }
}

fn update(group: &'static str, resource: &'static str) -> Request<'static> {
    let rest = Attributes::default();
    Request::Resource(Attributes { verb: "update", group, resource, namespace: "a", ..rest })
}

#[tokio::test(start_paused = true)]
async fn a_flooding_user_waits_and_is_rejected_while_others_run() {
    let flow_control =
        FlowControl::new(FlowLimits { waiting_per_user: 1, ..FlowLimits::default() });
    let [flooder, other] = ["flooder", "other"]
        .map(|name| Sender::new(&flow_control, User::new(name, &[]), update("", "pods")));
    let mut running = flooder.flood();
    assert_eq!(running.len(), 128);
    let mut waiting = pin!(flooder.send());
    assert!(waiting.as_mut().now_or_never().is_none());
    let rejected = flooder.send().now_or_never().expect("does not wait").expect_err("is rejected");
    assert_eq!((rejected.code, rejected.details.map(|d| d.retry_after_seconds)), (429, Some(1)));
    assert_eq!(other.flood().len(), 128);
    running.pop();
    waiting.await.expect("takes the free slot");
}

#[tokio::test(start_paused = true)]
async fn nodes_and_leases_get_through_when_workloads_have_every_seat() {
    let flow_control = FlowControl::new(FlowLimits::default());
    let sender = |name: &str, groups: &[&str], request| {
        Sender::new(&flow_control, User::new(name, groups), request)
    };
    let (pods, leases) = (update("", "pods"), update("coordination.k8s.io", "leases"));
    let accounts: Vec<_> =
        (0..5).map(|n| sender(&n.to_string(), &["system:serviceaccounts"], pods)).collect();
    let (user, late) = (sender("ann", &[], pods), sender("z", &["system:serviceaccounts"], pods));
    let node = sender("system:node:n1", &[NODES], pods);
    let mut running: Vec<_> = accounts.iter().chain([&user]).flat_map(Sender::flood).collect();
    assert!(running.len() >= 512, "{} run", running.len());
    assert_eq!(late.send().await.expect_err("times out").code, 429);

    running.extend(node.flood());
    for (sender, expected) in [
        (sender("system:node:n1", &[NODES], leases), 128),
        (sender("system:kube-scheduler", &[], leases), 33),
        (sender("root", &[MASTERS], pods), 2000),
    ] {
        assert_eq!(sender.flood().len(), expected, "{}", sender.user.name);
    }

    // A response that is not read holds up its own user only.
    let mut queued = pin!(late.send());
    assert!(queued.as_mut().now_or_never().is_none());
    let _unread: Vec<_> = running.into_iter().map(|admitted| admitted.running).collect();
    queued.await.expect("gets a seat");
    assert!(accounts[0].flood().is_empty());
}

#[tokio::test(start_paused = true)]
async fn anonymous_health_checks_are_exempt_but_bounded() {
    let flow_control = FlowControl::new(FlowLimits { seats: 0, ..FlowLimits::default() });
    let request = Request::Path { verb: "get", path: "/readyz" };
    assert_eq!(Sender::new(&flow_control, User::anonymous(), request).flood().len(), 128);
}

#[tokio::test(start_paused = true)]
async fn many_service_accounts_of_one_namespace_leave_seats_for_another() {
    let flow_control = FlowControl::new(FlowLimits::default());
    let account = |namespace: &str, n: usize| {
        let name = format!("system:serviceaccount:{namespace}:account-{n}");
        Sender::new(
            &flow_control,
            User::new(&name, &["system:serviceaccounts"]),
            update("", "pods"),
        )
    };
    let accounts: Vec<_> = (0..10).map(|n| account("shop", n)).collect();
    let running: Vec<_> = accounts.iter().flat_map(Sender::flood).collect();
    assert_eq!(running.len(), 256);
    assert_eq!(account("bank", 0).flood().len(), 128);
}
