//! The cluster autoscaler's driver, on an API server in memory whose watches are late.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_controllers::{Autoscaling, Provider, autoscale};
use skiff_proto::model::Node;
use skiff_proto::resource::{CONFIG_MAPS, NODES, PODS};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::support::roles::RoleCheck;

const MINUTE: Duration = Duration::from_secs(60);

/// Records its calls. Those for the group `stuck` fail after five minutes.
#[derive(Default)]
struct Machines(Mutex<Vec<String>>);

impl Machines {
    fn call(&self, group: &str, call: String) -> BoxFuture<'static, Result<(), String>> {
        self.0.lock().expect("not poisoned").push(call);
        let is_stuck = group == "stuck";
        Box::pin(async move {
            if is_stuck {
                sleep(5 * MINUTE).await;
                return Err("timed out".to_owned());
            }
            Ok(())
        })
    }

    fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().expect("not poisoned"))
    }
}

impl Provider for Machines {
    fn grow<'a>(&'a self, group: &'a str, size: usize) -> BoxFuture<'a, Result<(), String>> {
        self.call(group, format!("grow {group} {size}"))
    }

    fn remove<'a>(&'a self, group: &'a str, node: &'a str) -> BoxFuture<'a, Result<(), String>> {
        self.call(group, format!("remove {group} {node}"))
    }

    fn template<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Node, String>> {
        Box::pin(async { Ok(serde_json::from_value(node()).expect("a node")) })
    }
}

fn node() -> Value {
    json!({"kind": "Node", "metadata": {"name": "a", "labels": {"skiff.dev/node-group": "g"}},
        "status": {"allocatable": {"cpu": "2", "pods": "110"}, "conditions": [{"type": "Ready", "status": "True"}]}})
}

struct Leader {
    problem: watch::Receiver<Option<String>>,
    _stop: DropGuard,
    _roles: RoleCheck,
}

fn lead(api: &Arc<FakeApi>, machines: &Arc<Machines>, groups: &[&str]) -> Leader {
    let groups = groups.iter().map(|group| group.parse().expect("a group")).collect();
    let settings = Autoscaling { groups, unneeded_time: MINUTE, delay_after_add: MINUTE };
    let ((sender, problem), stop) = (watch::channel(None), CancellationToken::new());
    let ((_roles, api), simulator) = (RoleCheck::start(api), skiff_scheduler::simulate);
    let ready = Box::new(|| {});
    tokio::spawn(autoscale(
        api,
        settings,
        machines.clone(),
        simulator,
        sender,
        stop.clone(),
        ready,
    ));
    Leader { problem, _stop: stop.drop_guard(), _roles }
}

#[tokio::test(start_paused = true)]
async fn a_node_comes_and_goes_across_a_leader_change_while_another_group_hangs() {
    let (api, machines) = (FakeApi::late(Duration::from_secs(3)), Arc::<Machines>::default());
    let leader = lead(&api, &machines, &["0:3:g"]);
    sleep(MINUTE).await;
    let unschedulable =
        json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable"});
    api.put(
        &PODS,
        json!({"kind": "Pod", "metadata": {"name": "p", "namespace": "default"},
        "spec": {"containers": [{"name": "c"}]}, "status": {"conditions": [unschedulable]}}),
    );
    sleep(MINUTE).await;
    assert_eq!(machines.take_calls(), ["grow g 1"]);
    let requests = || api.value(&CONFIG_MAPS, "kube-system", "skiff-cluster-autoscaler");
    assert_eq!(requests()["data"], json!({"g": "1"}));

    drop(leader);
    let leader = lead(&api, &machines, &["0:3:g", "1:1:stuck"]);
    sleep(MINUTE).await;
    assert_eq!(machines.take_calls(), ["grow stuck 1", "grow g 1"]);
    api.put(&NODES, node());
    api.remove(&PODS, "default", "p");
    sleep(2 * MINUTE).await;
    assert_eq!(machines.take_calls(), ["remove g a"]);
    assert_eq!((api.count(&NODES), &requests()["data"]), (0, &json!({"stuck": "1"})));

    sleep(3 * MINUTE).await;
    let problem = leader.problem.borrow().clone().expect("a problem");
    assert!(problem.starts_with("cannot scale up the node group stuck: timed out"), "{problem}");
    assert_eq!(machines.take_calls(), [""; 0]);
}
