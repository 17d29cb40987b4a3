//! What pods and nodes use now: `metrics.k8s.io`. Nothing of it is stored. The kubelets measure when
//! somebody asks, and only those whose pods are meant are asked.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_client::{List, ListOptions, Target};
use skiff_kinds::Kind;
use skiff_proto::grpc::node::{ContainerUsage, NodeStats, NodeStatsRequest, Usage};
use skiff_proto::resource::{COMPONENT_STATUSES, NODES, PODS};
use skiff_proto::selector::FieldTerm;
use skiff_proto::{FieldSelector, Object, Quantity, Status, Timestamp};
use tokio::time::timeout;

use super::Registry;
use super::caller::{Caller, reject_subresource, with_name};
use super::tokens::answer;

/// Kubelets that are asked at once.
const PARALLEL: usize = 32;
/// Who waits for the others must not wait for a node that is gone.
const PATIENCE: Duration = Duration::from_secs(5);

/// Measurements by the names of their nodes.
type Measured = HashMap<String, NodeStats>;

impl Caller {
    pub(super) async fn measured(
        &self,
        kind: &'static Kind,
        target: &Target,
        options: &ListOptions,
    ) -> Result<List, Status> {
        self.authorize("list", target, &options.fields).await?;
        reject_subresource(target, false)?;
        let fields = with_name(&options.fields, &target.name);
        let options = ListOptions { fields, ..options.clone() };
        self.registry.measure(kind, &target.namespace, &options).await
    }

    pub(super) async fn measured_one(
        &self,
        kind: &'static Kind,
        target: &Target,
    ) -> Result<Arc<Object>, Status> {
        self.authorize("get", target, &FieldSelector::default()).await?;
        reject_subresource(target, false)?;
        let fields = FieldSelector::equal("metadata.name", &target.name);
        let options = ListOptions { fields, ..ListOptions::default() };
        let found = self.registry.measure(kind, &target.namespace, &options).await?;
        found.items.into_iter().next().ok_or_else(|| not_found(kind, target))
    }
}

/// Of metrics as metrics-server says it.
fn not_found(kind: &Kind, target: &Target) -> Status {
    if kind.resource.group != "metrics.k8s.io" {
        return Status::not_found(&kind.resource, &target.name);
    }
    let named =
        skiff_proto::Resource { plural: kind.kind.to_lowercase().into(), ..kind.resource.clone() };
    match kind.namespaced {
        true => Status::not_found(&named, &format!("{}/{}", target.namespace, target.name)),
        false => Status::not_found(&named, &target.name),
    }
}

impl Registry {
    async fn measure(
        &self,
        kind: &'static Kind,
        namespace: &str,
        options: &ListOptions,
    ) -> Result<List, Status> {
        if kind.resource == COMPONENT_STATUSES {
            return self.components(options).await;
        }
        let (labels, mut fields) = (options.labels.clone(), options.fields.clone());
        let of_pods = kind.namespaced;
        let (measured_kind, namespace) = if of_pods { (&PODS, namespace) } else { (&NODES, "") };
        if of_pods {
            fields.terms.push(FieldTerm {
                path: "status.phase".into(),
                value: "Running".into(),
                negated: false,
            });
        }
        let options = ListOptions { labels, fields, ..ListOptions::default() };
        let listed =
            self.storage.list(&self.storage.kind(measured_kind)?, namespace, &options).await?;
        let with_node = |object: Arc<Object>| {
            let node = if of_pods { node_of_pod(&object) } else { object.name().to_owned() };
            (object, node)
        };
        let objects: Vec<(Arc<Object>, String)> = listed.items.into_iter().map(with_node).collect();
        let nodes: BTreeSet<String> = objects.iter().map(|(_, node)| node.clone()).collect();
        let measured = self.ask_kubelets(nodes).await?;
        let mut containers: HashMap<&str, Vec<&ContainerUsage>> = HashMap::new();
        for one in measured.values().flat_map(|stats| &stats.containers) {
            containers.entry(&one.uid).or_default().push(one);
        }
        let mut items = Vec::new();
        for (object, node) in &objects {
            let Some(stats) = measured.get(node) else { continue };
            let told = match of_pods {
                true => {
                    let own = containers.get(object.uid());
                    own.or_else(|| of_static_pod(object, &containers))
                        .and_then(|of| pod(object, stats, of))
                }
                false => stats
                    .node
                    .filter(|usage| usage.window_nanos > 0)
                    .map(|usage| self::node(object, stats, &usage)),
            };
            if let Some(told) = told {
                items.push(answer(&told)?);
            }
        }
        // It says of which moment the pods or nodes are; clients know a whole list by it.
        Ok(List { items, resource_version: listed.resource_version, ..List::default() })
    }

    /// Of the control plane's parts this one knows the store: the others say on ports of their own
    /// whether they are well.
    async fn components(&self, options: &ListOptions) -> Result<List, Status> {
        const STORE: &str = "etcd-0";
        let (condition, seen) = match self.storage.hub().fresh().await {
            Ok(now) => (json!({"type": "Healthy", "status": "True", "message": "ok"}), now),
            Err(why) => (
                json!({"type": "Healthy", "status": "False", "error": why.message}),
                self.storage.hub().progress(),
            ),
        };
        let store = json!({"apiVersion": "v1", "kind": "ComponentStatus",
            "metadata": {"name": STORE}, "conditions": [condition]});
        let is_asked = options.labels.is_empty()
            && options.fields.matches(|path| (path == "metadata.name").then_some(STORE));
        let items = if is_asked { vec![answer(&store)?] } else { Vec::new() };
        Ok(List { items, resource_version: seen.to_string(), ..List::default() })
    }

    /// A node that does not answer is left out. When none does, the caller hears why.
    async fn ask_kubelets(&self, nodes: BTreeSet<String>) -> Result<Measured, Status> {
        let asked = nodes.into_iter().map(|name| async move {
            let ask = async {
                let mut kubelet = self.egress.kubelet(&name).await?;
                Ok(kubelet.stats(NodeStatsRequest {}).await.map_err(Status::from)?.into_inner())
            };
            let late = || Err(Status::unavailable("the kubelet did not respond in time"));
            let answer = timeout(PATIENCE, ask).await.unwrap_or_else(|_| late());
            (name, answer)
        });
        let mut answers = futures_util::stream::iter(asked).buffer_unordered(PARALLEL);
        let (mut measured, mut failure) = (Measured::new(), None);
        while let Some((name, answer)) = answers.next().await {
            match answer {
                Ok(stats) => drop(measured.insert(name, stats)),
                Err(why) => failure = Some((name, why)),
            }
        }
        match failure {
            Some((name, why)) if measured.is_empty() => Err(Status::unavailable(format!(
                "cannot get metrics from any node; node {name}: {}",
                why.message
            ))),
            _ => Ok(measured),
        }
    }
}

/// The containers of the static pod that a mirror pod stands for.
fn of_static_pod<'a, 'b>(
    mirror: &Object,
    containers: &'a HashMap<&str, Vec<&'b ContainerUsage>>,
) -> Option<&'a Vec<&'b ContainerUsage>> {
    let pod = mirror.parse().ok()?;
    let found = containers.get(skiff_proto::static_pod::mirrored_uid(&pod)?)?;
    let is_same =
        |one: &&ContainerUsage| one.namespace == mirror.namespace() && one.pod == mirror.name();
    found.iter().all(is_same).then_some(found)
}

fn node_of_pod(pod: &Object) -> String {
    let pod: Value = pod.parse().unwrap_or_default();
    pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned()
}

/// The pod's window is the shortest of its containers'. As in metrics-server, a pod is omitted while
/// the CPU usage of a running container is not known.
fn pod(object: &Object, stats: &NodeStats, containers: &[&ContainerUsage]) -> Option<Value> {
    let mut containers = containers.to_vec();
    containers.sort_by(|a, b| a.container.cmp(&b.container));
    let windows = containers.iter().map(|one| one.usage.unwrap_or_default().window_nanos);
    let window = windows.min().filter(|window| *window > 0)?;
    let told = containers.iter().map(|one| {
        let usage = one.usage.unwrap_or_default();
        json!({"name": one.container, "usage": amounts(&usage)})
    });
    let mut metrics = head("PodMetrics", object, stats, window);
    metrics["metadata"]["namespace"] = object.namespace().into();
    metrics["containers"] = told.collect();
    Some(metrics)
}

fn node(object: &Object, stats: &NodeStats, usage: &Usage) -> Value {
    let mut metrics = head("NodeMetrics", object, stats, usage.window_nanos);
    metrics["usage"] = amounts(usage);
    metrics
}

fn head(kind: &str, object: &Object, stats: &NodeStats, window: u64) -> Value {
    let at = SystemTime::UNIX_EPOCH + Duration::from_nanos(stats.unix_nanos);
    let at = Timestamp::seconds(at).to_string();
    json!({
        "apiVersion": "metrics.k8s.io/v1beta1",
        "kind": kind,
        "metadata": {"name": object.name(), "labels": object.labels(), "creationTimestamp": at},
        "timestamp": at,
        "window": go_duration(Duration::from_nanos(window)),
    })
}

fn amounts(usage: &Usage) -> Value {
    let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    let cpu = Quantity::from_nanos(usage.cpu_nano_cores.into());
    json!({"cpu": cpu, "memory": Quantity::from_bytes(signed(usage.working_set_bytes))})
}

/// As Go writes durations, to thousandths of a second: `15.23s`, `1m0s`.
fn go_duration(time: Duration) -> String {
    skiff_proto::go_duration::format(Duration::new(
        time.as_secs(),
        time.subsec_millis() * 1_000_000,
    ))
}

#[cfg(test)]
mod tests {
    use skiff_kinds::measured;

    use super::*;

    #[test]
    fn metrics_of_a_pod_as_metrics_server_tells_them() {
        let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web",
            "namespace": "shop", "uid": "u", "resourceVersion": "3", "labels": {"app": "web"}}});
        let object = answer(&object).expect("an object");
        let usage = |cpu_nano_cores| {
            Some(Usage { cpu_nano_cores, working_set_bytes: 3 << 20, window_nanos: 15_230_000_000 })
        };
        let container = |name: &str, cpu| ContainerUsage {
            container: name.into(),
            usage: usage(cpu),
            ..ContainerUsage::default()
        };
        let stats = NodeStats { unix_nanos: 1_714_564_800_000_000_000, ..NodeStats::default() };
        let (a, b) = (container("a", 1_234_567), container("b", 250_000_000));
        assert_eq!(
            pod(&object, &stats, &[&b, &a]).expect("metrics"),
            json!({"apiVersion": "metrics.k8s.io/v1beta1", "kind": "PodMetrics",
                "metadata": {"name": "web", "namespace": "shop", "labels": {"app": "web"},
                    "creationTimestamp": "2024-05-01T12:00:00Z"},
                "timestamp": "2024-05-01T12:00:00Z", "window": "15.23s",
                "containers": [
                    {"name": "a", "usage": {"cpu": "1234567n", "memory": "3Mi"}},
                    {"name": "b", "usage": {"cpu": "250m", "memory": "3Mi"}}]})
        );
        let window = |window_nanos| {
            let restarted = ContainerUsage {
                usage: Some(Usage { window_nanos, ..Usage::default() }),
                ..b.clone()
            };
            pod(&object, &stats, &[&a, &restarted]).map(|metrics| metrics["window"].clone())
        };
        assert_eq!((window(2_000_000_000), window(0)), (Some("2s".into()), None));
        assert_eq!(go_duration(Duration::from_secs(60)), "1m0s");
    }

    #[test]
    fn what_is_not_measured_is_named_as_its_kind() {
        let target = Target::one(&measured::POD_METRICS.resource, "shop", "web");
        let status = not_found(&measured::POD_METRICS, &target);
        assert_eq!(status.message, r#"podmetrics.metrics.k8s.io "shop/web" not found"#);
    }
}
