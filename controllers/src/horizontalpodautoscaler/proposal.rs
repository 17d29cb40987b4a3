//! The replica count and the status that one metric yields. Pure. The messages are Kubernetes'.

use std::time::{Duration, SystemTime};

use serde_json::json;
use skiff_proto::go_duration::GoDuration;
use skiff_proto::model::{
    HorizontalPodAutoscalerBehavior, MetricSpec, MetricStatus, MetricTarget, MetricValue,
    MetricValueStatus, NamedMetric, Pod, PodMetrics, ResourceMetric, ResourceMetricStatus,
    ScalingRules,
};
use skiff_proto::selector::LabelSelector;
use skiff_proto::{Quantity, Timestamp};

use super::replicas::{self, Question, Sample, Samples, Target, Tolerance};
use super::total::{self, Goal};

/// A CPU sample over a shorter time counts as missing. metrics-server reports none, but a kubelet
/// does for a new container, and just after it starts sampling.
const MIN_CPU_WINDOW: Duration = Duration::from_secs(10);

/// The response of a metrics API. The list of the other API is empty.
#[derive(Debug, Clone, Default)]
pub struct Reading {
    /// From `metrics.k8s.io`.
    pub usage: Vec<PodMetrics>,
    /// From the custom or the external metrics API.
    pub values: Vec<MetricValue>,
}

/// What all metrics of an autoscaler have in common.
pub struct Workload<'a> {
    pub namespace: &'a str,
    pub replicas: i32,
    pub status_replicas: i32,
    pub pods: &'a [Pod],
    pub behavior: Option<&'a HorizontalPodAutoscalerBehavior>,
    pub now: SystemTime,
}

pub struct Proposal {
    pub replicas: i32,
    /// The metric's name in conditions and Events.
    pub metric: String,
    pub status: MetricStatus,
}

#[derive(Debug, thiserror::Error)]
#[error("failed to get {subject} metric value: {message}")]
pub struct MetricError {
    pub reason: &'static str,
    pub message: String,
    subject: String,
}

/// The field of a metric that its type names.
pub enum Source<'a> {
    Resource(&'a ResourceMetric),
    Pods(&'a NamedMetric),
    Object(&'a NamedMetric),
    External(&'a NamedMetric),
}

impl<'a> Source<'a> {
    pub fn of(metric: &'a MetricSpec) -> Option<Self> {
        match metric.type_.as_str() {
            "Resource" => metric.resource.as_ref().map(Self::Resource),
            "ContainerResource" => metric.container_resource.as_ref().map(Self::Resource),
            "Pods" => metric.pods.as_ref().map(Self::Pods),
            "Object" => metric.object.as_ref().map(Self::Object),
            "External" => metric.external.as_ref().map(Self::External),
            _ => None,
        }
    }
}

type Outcome<T> = Result<T, String>;

pub fn propose(
    workload: &Workload<'_>,
    metric: &MetricSpec,
    reading: &Outcome<Reading>,
) -> Result<Proposal, MetricError> {
    let (reason, subject, proposal) = match Source::of(metric) {
        Some(Source::Resource(source)) => {
            let (reason, subject) = match source.container.as_str() {
                "" => ("FailedGetResourceMetric", format!("{} resource", source.name)),
                name => ("FailedGetContainerResourceMetric", format!("{name} container")),
            };
            (reason, subject, workload.resource(source, reading))
        }
        Some(Source::Pods(source)) => {
            ("FailedGetPodsMetric", "pods".into(), workload.pods(source, reading))
        }
        Some(Source::Object(source)) => {
            ("FailedGetObjectMetric", "object".into(), workload.object(source, reading))
        }
        Some(Source::External(source)) => {
            let subject = format!("{} external", source.metric.name);
            ("FailedGetExternalMetric", subject, workload.external(source, reading))
        }
        None => {
            let message = format!("unknown metric source type {:?}", metric.type_);
            ("InvalidMetricSourceType", "unknown".into(), Err(message))
        }
    };
    let mut proposal = proposal.map_err(|message| MetricError { reason, message, subject })?;
    proposal.status.type_.clone_from(&metric.type_);
    Ok(proposal)
}

impl Workload<'_> {
    fn resource(&self, source: &ResourceMetric, reading: &Outcome<Reading>) -> Outcome<Proposal> {
        let ResourceMetric { name, container, target } = source;
        let (target, measure) = match (&target.average_value, target.average_utilization) {
            (Some(value), _) => (Target::Average(value.milli()), "usage"),
            (None, percent) => (Target::Utilization(percent.unwrap_or(80)), "utilization"),
        };
        let proposal = match reading {
            Ok(reading) => {
                let samples = reading
                    .usage
                    .iter()
                    .filter_map(|pod| Some((pod.metadata.name.clone(), sample(pod, source)?)));
                self.per_pod(name, container, target, samples.collect())
            }
            Err(error) => Err(format!("unable to get metrics for resource {name}: {error}")),
        };
        let replicas::Proposal { replicas, utilization, average } =
            proposal.map_err(|error| format!("failed to get {name} {measure}: {error}"))?;
        let average = match name.as_str() {
            "memory" => Quantity::from_bytes(average / 1000),
            _ => Quantity::from_milli(average),
        };
        let current = MetricValueStatus {
            average_value: Some(average),
            average_utilization: utilization,
            value: None,
        };
        let mut status = MetricStatus::default();
        let (field, scope) = match container.as_str() {
            "" => (&mut status.resource, "resource"),
            _ => (&mut status.container_resource, "container resource"),
        };
        *field = Some(ResourceMetricStatus {
            name: name.clone(),
            current,
            container: container.clone(),
        });
        let metric = match utilization {
            Some(_) => format!("{name} {scope} utilization (percentage of request)"),
            None => format!("{name} resource"),
        };
        Ok(Proposal { replicas, metric, status })
    }

    fn pods(&self, source: &NamedMetric, reading: &Outcome<Reading>) -> Outcome<Proposal> {
        let name = &source.metric.name;
        let reading =
            reading.as_ref().map_err(|error| format!("unable to get metric {name}: {error}"))?;
        let samples = reading.values.iter().filter_map(|one| {
            let sample = Sample {
                value: one.value.milli(),
                at: time(one.timestamp),
                window: Duration::ZERO,
            };
            Some((one.described_object.as_ref()?.name.clone(), sample))
        });
        let target =
            Target::Average(source.target.average_value.as_ref().map_or(0, Quantity::milli));
        let replicas::Proposal { replicas, average, .. } =
            self.per_pod("", "", target, samples.collect())?;
        let current = json!({"averageValue": Quantity::from_milli(average)});
        let pods = Some(json!({"metric": source.metric, "current": current}));
        let status = MetricStatus { pods, ..MetricStatus::default() };
        Ok(Proposal { replicas, metric: format!("pods metric {name}"), status })
    }

    fn object(&self, source: &NamedMetric, reading: &Outcome<Reading>) -> Outcome<Proposal> {
        let (metric, object) =
            (&source.metric, source.described_object.clone().unwrap_or_default());
        let reading = reading.as_ref().map_err(|error| {
            let object = format!("{} {}/{}", object.kind, self.namespace, object.name);
            format!("unable to get metric {}: {error} on {object}", metric.name)
        })?;
        let is_average = source.target.type_ == "AverageValue";
        let (replicas, current) = self.total(&source.target, is_average, reading)?;
        let fields = json!({"metric": metric, "describedObject": object, "current": current});
        let status = MetricStatus { object: Some(fields), ..MetricStatus::default() };
        Ok(Proposal { replicas, metric: format!("{} metric {}", object.kind, metric.name), status })
    }

    fn external(&self, source: &NamedMetric, reading: &Outcome<Reading>) -> Outcome<Proposal> {
        let (name, labels) = (&source.metric.name, go_format(source.metric.selector.as_ref()));
        let reading = reading.as_ref().map_err(|error| {
            format!("unable to get external metric {}/{name}/{labels}: {error}", self.namespace)
        })?;
        let is_average = source.target.average_value.is_some();
        let (replicas, current) = self.total(&source.target, is_average, reading)?;
        let external = Some(json!({"metric": source.metric, "current": current}));
        let status = MetricStatus { external, ..MetricStatus::default() };
        Ok(Proposal { replicas, metric: format!("external metric {name}({labels})"), status })
    }

    /// For a metric with one value for each pod.
    fn per_pod(
        &self,
        resource: &str,
        container: &str,
        target: Target,
        samples: Samples,
    ) -> Outcome<replicas::Proposal> {
        let (current, tolerance, now) = (self.replicas, self.tolerance(), self.now);
        let question = Question { resource, container, target, current, tolerance, now };
        replicas::propose(&question, self.pods, samples)
    }

    /// For a metric whose values add up to one for all pods.
    fn total(
        &self,
        target: &MetricTarget,
        is_average: bool,
        reading: &Reading,
    ) -> Outcome<(i32, MetricValueStatus)> {
        let sum = reading.values.iter().map(|one| one.value.milli()).fold(0, i64::saturating_add);
        // An average is over the pods that exist, which differ from the desired ones in a rollout.
        let (goal, count) = match (&target.average_value, &target.value) {
            (Some(average), _) if is_average => {
                (Goal::Average(average.milli()), self.status_replicas)
            }
            (_, Some(value)) if !is_average => (Goal::Value(value.milli()), self.replicas),
            _ => return Err(
                "invalid metric source: neither a value target nor an average value target was set"
                    .into(),
            ),
        };
        let (replicas, value) = total::propose(goal, sum, count, self.tolerance(), self.pods)?;
        let mut status = MetricValueStatus::default();
        let field = if is_average { &mut status.average_value } else { &mut status.value };
        *field = Some(Quantity::from_milli(value));
        Ok((replicas, status))
    }

    fn tolerance(&self) -> Tolerance {
        let own =
            |rules: Option<&ScalingRules>| Some(rules?.tolerance.as_ref()?.nanos() as f64 / 1e9);
        let default = Tolerance::default();
        Tolerance {
            down: own(self.behavior.and_then(|b| b.scale_down.as_ref())).unwrap_or(default.down),
            up: own(self.behavior.and_then(|b| b.scale_up.as_ref())).unwrap_or(default.up),
        }
    }
}

/// What the pod, or the metric's container, uses. `None` if that is not known, for example because
/// the container is down.
fn sample(pod: &PodMetrics, source: &ResourceMetric) -> Option<Sample> {
    let containers =
        pod.containers.iter().filter(|c| source.container.is_empty() || c.name == source.container);
    let values: Option<Vec<i64>> =
        containers.map(|c| c.usage.get(&source.name).map(Quantity::milli)).collect();
    let value = values?.into_iter().reduce(i64::saturating_add)?;
    let window: Option<Duration> = pod.window.parse().ok().and_then(GoDuration::positive);
    let is_too_short = source.name == "cpu" && window.is_some_and(|window| window < MIN_CPU_WINDOW);
    (!is_too_short).then(|| Sample {
        value,
        at: time(pod.timestamp),
        window: window.unwrap_or_default(),
    })
}

fn time(timestamp: Option<Timestamp>) -> SystemTime {
    timestamp.map_or(SystemTime::UNIX_EPOCH, |at| at.system_time())
}

/// A selector as Kubernetes prints it in messages.
fn go_format(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return "nil".to_owned() };
    let labels: String =
        selector.match_labels.iter().map(|(key, value)| format!("{key}: {value},")).collect();
    let expressions = selector.match_expressions.iter().map(|one| {
        let values = one.values.join(" ");
        let (key, operator) = (&one.key, &one.operator);
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
    });
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{}}},}}",
        expressions.collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_is_formatted_as_in_kubernetes() {
        let labels = json!({"matchLabels": {"queue": "a"}, "matchExpressions": [
            {"key": "zone", "operator": "In", "values": ["x", "y"]}]});
        let labels = serde_json::from_value(labels).expect("a selector");
        assert_eq!(
            go_format(Some(&labels)),
            "&LabelSelector{MatchLabels:map[string]string{queue: a,},MatchExpressions:[]LabelSelectorRequirement{LabelSelectorRequirement{Key:zone,Operator:In,Values:[x y],},},}"
        );
        assert_eq!(go_format(None), "nil");
    }
}
