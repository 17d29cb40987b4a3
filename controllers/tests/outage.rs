//! Evictions after the controllers were down for longer than the pods' tolerations.

use std::time::Duration;

use serde_json::json;
use skiff_client::Target;
use skiff_client::testing::FakeApi;
use skiff_controllers::Config;
use skiff_proto::resource;
use tokio::time::sleep;

use crate::support::{Cluster, node, object};

const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// The agent was shut down before the server, and was tainted. The server is back.
async fn restart() -> Cluster {
    let api = FakeApi::new();
    node(&api, "server");
    let lease = json!({"leaseDurationSeconds": 3600});
    api.put(&resource::LEASES, object("Lease", "kube-node-lease", "server", lease));
    let taints = json!([
        {"key": UNREACHABLE, "effect": "NoSchedule"},
        {"key": UNREACHABLE, "effect": "NoExecute", "timeAdded": "2024-01-01T00:00:00Z"}]);
    let mut agent = object("Node", "", "agent", json!({"taints": taints}));
    agent["status"] = json!({"conditions": [{"type": "Ready", "status": "Unknown"}]});
    api.put(&resource::NODES, agent);
    let toleration = json!({"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 30});
    for (name, tolerations) in [("intolerant", json!([])), ("tolerant", json!([toleration]))] {
        let spec = json!({"nodeName": "agent", "containers": [], "tolerations": tolerations});
        let mut pod = object("Pod", "shop", name, spec);
        pod["status"] = json!({"phase": "Running"});
        api.put(&resource::PODS, pod);
    }
    let config = Config { in_process_node: Some("server".into()), ..Config::default() };
    Cluster::start_on(api, config).await
}

async fn pods_after(cluster: &Cluster, seconds: u64) -> usize {
    sleep(Duration::from_secs(seconds)).await;
    cluster.api.count(&resource::PODS)
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stays_down_gets_a_new_grace_period_and_then_its_tolerations() {
    let cluster = restart().await;
    assert_eq!(pods_after(&cluster, 39).await, 2);
    assert_eq!(pods_after(&cluster, 2).await, 1);
    assert_eq!(pods_after(&cluster, 28).await, 1);
    assert_eq!(pods_after(&cluster, 2).await, 0);
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_boots_after_the_servers_keeps_its_pods() {
    let cluster = restart().await;
    let status = Target::one(&resource::NODES, "", "agent").subresource("status");
    // A kubelet reports that it is not ready until its runtime and network are.
    for (second, ready) in ["False", "True", "True", "True", "True"].into_iter().enumerate() {
        assert_eq!(pods_after(&cluster, 15).await, 2);
        let heartbeat = format!("2024-01-02T00:00:0{second}Z");
        let condition = json!({"type": "Ready", "status": ready, "lastHeartbeatTime": heartbeat});
        cluster.api.edit(&status, |node| node["status"] = json!({"conditions": [condition]}));
    }
    assert_eq!(pods_after(&cluster, 15).await, 2);
    cluster.end().await;
}
