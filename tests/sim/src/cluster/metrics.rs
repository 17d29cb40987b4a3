//! The responses of `metrics.k8s.io`. The ready pods of an app share its load evenly.

use std::sync::Arc;
use std::time::SystemTime;

use serde_json::{Value, json};
use skiff_client::List;
use skiff_proto::{Object, Timestamp};

use crate::check::fields::{app, is_healthy, load, name};
use crate::history::State;

/// With the HPA's target of 50m, one unit of load needs one pod, whatever the tolerance allows.
const MILLICORES_PER_LOAD: i64 = 45;

pub fn of_pods(state: &State, namespace: &str) -> List {
    let deployment = state.0.get(&format!("deployments.apps/{namespace}/elastic"));
    let millicores = deployment.map_or(0, |deployment| load(deployment) * MILLICORES_PER_LOAD);
    let pods = state.list(&format!("pods/{namespace}"));
    let pods: Vec<&Value> = pods.filter(|pod| app(pod) == "elastic" && is_healthy(pod)).collect();
    let metrics = |pod: &&Value| {
        let usage = json!({"cpu": format!("{}m", millicores / pods.len() as i64)});
        let metrics = json!({
            "apiVersion": "metrics.k8s.io/v1beta1", "kind": "PodMetrics",
            "metadata": {"name": name(pod), "namespace": namespace},
            "timestamp": Timestamp::seconds(SystemTime::now()), "window": "15s",
            "containers": [{"name": "app", "usage": usage}],
        });
        Arc::new(Object::from_json(metrics.to_string().into()).expect("an object"))
    };
    List { items: pods.iter().map(metrics).collect(), ..List::default() }
}
