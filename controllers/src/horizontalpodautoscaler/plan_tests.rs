//! Whole syncs: what is scaled, and what the status and the Events say.

use std::time::{Duration, SystemTime};

use serde_json::{Value, from_value, json};
use skiff_proto::Timestamp;
use skiff_proto::model::HorizontalPodAutoscaler;

use super::behavior::History;
use super::plan::{Measurements, Observed, Plan, Scale, initial_delay, plan, selector_to_measure};
use super::proposal::Reading;

const NOON: &str = "2024-05-01T12:00:00Z";

/// An autoscaler for 1 to 10 replicas. Each pod has the container `app` and the sidecar `proxy`,
/// which both request 100m.
struct Cluster {
    autoscaler: HorizontalPodAutoscaler,
    scale: Result<Scale, String>,
    /// The phase of each pod.
    pods: Vec<&'static str>,
    autoscalers: Vec<String>,
    history: History,
    now: SystemTime,
}

type Metric = (Value, Result<Reading, String>);

/// It scales down without delay.
fn cluster(replicas: i32) -> Cluster {
    let behavior = json!({"scaleDown": {"stabilizationWindowSeconds": 0}});
    let autoscaler = json!({"spec": {"maxReplicas": 10, "behavior": behavior}});
    Cluster {
        autoscaler: from_value(autoscaler).expect("an autoscaler"),
        scale: Ok(Scale { replicas, status_replicas: replicas, selector: "app=web".into() }),
        pods: (0..replicas).map(|_| "Running").collect(),
        autoscalers: vec!["shop/web".into()],
        history: History::default(),
        now: Timestamp::parse(NOON).expect("a time").system_time(),
    }
}

impl Cluster {
    fn scale(&mut self) -> &mut Scale {
        self.scale.as_mut().expect("a scale")
    }

    /// Plans, and reads the metrics only if the plan asks for them.
    fn plan(&mut self, metrics: &[Metric]) -> Plan {
        let specs: Value = metrics.iter().map(|(spec, _)| spec.clone()).collect();
        self.autoscaler.spec.metrics = from_value(specs).expect("metrics");
        let pods = self.pods.iter().enumerate().map(|(index, phase)| {
            let (resources, started) = (json!({"requests": {"cpu": "100m"}}), "2024-05-01T10:00:00Z");
            json!({"metadata": {"name": format!("p{index}")},
                "spec": {"containers": [{"name": "app", "resources": resources}],
                    "initContainers": [{"name": "proxy", "restartPolicy": "Always", "resources": resources}]},
                "status": {"phase": phase, "startTime": started,
                    "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": started}]}})
        });
        let scale = self.scale.clone();
        let selector =
            scale.as_ref().ok().and_then(|s| selector_to_measure(&self.autoscaler.spec, s));
        let measurements = selector.map(|_| Measurements {
            pods: from_value(pods.collect()).expect("pods"),
            autoscalers: self.autoscalers.clone(),
            readings: metrics.iter().map(|(_, reading)| reading.clone()).collect(),
        });
        let (measurements, now) = (measurements.unwrap_or_default(), self.now);
        let observed =
            Observed { autoscaler: &self.autoscaler, scale, measurements, now, steady: now };
        plan(&observed, &mut self.history)
    }

    /// Checks the new replica count, the reason of `ScalingActive` and those of the Events.
    #[track_caller]
    fn check(
        &mut self,
        metrics: &[Metric],
        scale_to: Option<i32>,
        active: &str,
        events: &[&str],
    ) -> Plan {
        let plan = self.plan(metrics);
        let reasons: Vec<&str> = plan.events.iter().map(|event| event.reason).collect();
        assert_eq!(
            (plan.scale_to, reason(&plan, "ScalingActive"), &reasons[..]),
            (scale_to, active, events)
        );
        plan
    }
}

fn reason<'a>(plan: &'a Plan, type_: &str) -> &'a str {
    let condition = plan.status.conditions.iter().find(|condition| condition.type_ == type_);
    condition.map_or("", |condition| &condition.reason)
}

/// A target of 50% CPU, for one container or for the whole pod. `pods` has the usage of each
/// running container.
fn cpu_over(window: &str, container: &str, pods: &[Value]) -> Metric {
    let source = json!({"name": "cpu", "container": container,
        "target": {"type": "Utilization", "averageUtilization": 50}});
    let spec = match container {
        "" => json!({"type": "Resource", "resource": source}),
        _ => json!({"type": "ContainerResource", "containerResource": source}),
    };
    let usage = pods.iter().enumerate().map(|(index, containers)| {
        let containers = containers.as_object().into_iter().flatten();
        let containers: Value = containers.map(|(name, cpu)| json!({"name": name, "usage": {"cpu": cpu}})).collect();
        json!({"metadata": {"name": format!("p{index}")}, "timestamp": NOON, "window": window, "containers": containers})
    });
    (spec, Ok(Reading { usage: from_value(usage.collect()).expect("usage"), values: Vec::new() }))
}

fn cpu(container: &str, pods: &[Value]) -> Metric {
    cpu_over("15s", container, pods)
}

/// The usage of `count` pods in which both containers use the same.
fn using(amount: &str, count: usize) -> Vec<Value> {
    vec![json!({"app": amount, "proxy": amount}); count]
}

fn named(type_: &str, target: Value, values: &[&str]) -> Metric {
    let source = json!({"metric": {"name": "queue"}, "target": target});
    let mut spec = json!({"type": type_});
    spec[type_.to_lowercase()] = source;
    let values = values.iter().enumerate().map(
        |(index, value)| json!({"value": value, "describedObject": {"name": format!("p{index}")}}),
    );
    (spec, Ok(Reading { usage: Vec::new(), values: from_value(values.collect()).expect("values") }))
}

fn failing((spec, _): Metric) -> Metric {
    (spec, Err("the adapter is down".into()))
}

const VALID: &str = "ValidMetricFound";
const FAILED: &str = "FailedComputeMetricsReplicas";

#[test]
fn a_pod_whose_container_is_down_counts_as_missing() {
    let with_crashed =
        |app: &str| [cpu("app", &[json!({"proxy": "1m"}), json!({"app": app, "proxy": "1m"})])];
    let plan = cluster(2).check(&with_crashed("200m"), Some(4), VALID, &[]);
    let current = json!({"averageValue": "200m", "averageUtilization": 200});
    assert_eq!(
        json!(plan.status.current_metrics),
        json!([{"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "app", "current": current}}])
    );
    cluster(2).check(&with_crashed("5m"), None, VALID, &[]);
    let reason = "FailedGetContainerResourceMetric";
    cluster(1).check(&[cpu("app", &[json!({"proxy": "1m"})])], None, reason, &[reason, FAILED]);
}

#[test]
fn a_pod_uses_what_its_containers_and_sidecars_use() {
    let pods = [json!({"app": "50m", "proxy": "150m"})];
    cluster(1).check(&[cpu("", &pods)], Some(2), VALID, &[]);
    cluster(1).check(&[cpu("proxy", &pods)], Some(3), VALID, &[]);
    cluster(1).check(&[cpu("app", &pods)], None, VALID, &[]);
}

#[test]
fn a_short_cpu_window_is_not_used() {
    let reason = "FailedGetResourceMetric";
    cluster(1).check(&[cpu_over("1.002s", "", &using("100m", 1))], None, reason, &[reason, FAILED]);
    cluster(1).check(&[cpu_over("10s", "", &using("100m", 1))], Some(2), VALID, &[]);
}

#[test]
fn a_failing_metric_prevents_only_a_scale_down() {
    let reason = "FailedGetExternalMetric";
    let metrics = |amount| {
        [failing(named("External", json!({"value": "1"}), &[])), cpu("", &using(amount, 2))]
    };
    cluster(2).check(&metrics("100m"), Some(4), VALID, &[reason]);
    cluster(2).check(&metrics("50m"), None, VALID, &[reason]);
    let plan = cluster(2).check(&metrics("10m"), None, reason, &[reason, FAILED]);
    assert_eq!(
        plan.events[1].message,
        "invalid metrics (1 invalid out of 2), first error is: failed to get queue external metric \
         value: unable to get external metric /queue/nil: the adapter is down"
    );
    let types: Vec<&str> =
        plan.status.current_metrics.iter().map(|status| &*status.type_).collect();
    assert_eq!(types, ["", "Resource"]);
}

#[test]
fn the_highest_proposal_wins() {
    let pods = named("Pods", json!({"averageValue": "10"}), &["20", "30"]);
    let external = named("External", json!({"value": "10"}), &["10", "5"]);
    cluster(2).check(&[external.clone(), pods], Some(5), VALID, &[]);
    cluster(2).check(&[external, cpu("", &using("10m", 2))], Some(3), VALID, &[]);
}

#[test]
fn an_average_is_over_the_pods_that_exist() {
    let mut rolling = cluster(4);
    rolling.scale().status_replicas = 5;
    let metric = named("External", json!({"averageValue": "10"}), &["40"]);
    let plan = rolling.check(&[metric], None, VALID, &[]);
    assert_eq!(
        json!(plan.status.current_metrics[0].external)["current"],
        json!({"averageValue": "8"})
    );
    // No pod exists yet, so no tolerance applies.
    rolling.scale().status_replicas = 0;
    rolling.check(
        &[named("External", json!({"averageValue": "10"}), &["10"])],
        Some(1),
        VALID,
        &[],
    );
}

#[test]
fn the_type_of_an_object_target_selects_its_field() {
    let metric = |type_| {
        [named("Object", json!({"type": type_, "value": "10", "averageValue": "10"}), &["30"])]
    };
    cluster(2).check(&metric("Value"), Some(6), VALID, &[]);
    cluster(2).check(&metric("AverageValue"), Some(3), VALID, &[]);
}

#[test]
fn each_direction_has_its_own_tolerance() {
    let check = |amount, scale_to| {
        let mut cluster = cluster(5);
        let behavior = json!({"scaleUp": {"tolerance": "20m"},
            "scaleDown": {"tolerance": "500m", "stabilizationWindowSeconds": 0}});
        cluster.autoscaler.spec.behavior = from_value(behavior).expect("a behavior");
        cluster.check(&[cpu("", &using(amount, 5))], scale_to, VALID, &[]);
    };
    check("52m", Some(6));
    check("30m", None);
    check("20m", Some(2));
}

#[test]
fn a_count_outside_the_bounds_needs_no_metrics() {
    let metrics = [failing(cpu("", &[]))];
    cluster(0).check(&metrics, None, "ScalingDisabled", &[]);
    cluster(11).check(&metrics, Some(10), "", &[]);
    let mut small = cluster(1);
    small.autoscaler.spec.min_replicas = Some(3);
    small.check(&metrics, Some(3), "", &[]);
}

#[test]
fn an_unusable_scale_or_selector_is_reported() {
    let metrics = [cpu("", &using("100m", 1))];
    let mut cluster = cluster(1);
    cluster.autoscalers.push("shop/other".into());
    cluster.check(&metrics, None, "AmbiguousSelector", &["AmbiguousSelector", FAILED]);
    cluster.scale().selector = "a in".into();
    cluster.check(&metrics, None, "InvalidSelector", &["InvalidSelector", FAILED]);
    cluster.scale().selector.clear();
    cluster.check(&metrics, None, "InvalidSelector", &["SelectorRequired", FAILED]);
    cluster.scale = Err("not found".into());
    let plan = cluster.check(&metrics, None, "", &["FailedGetScale"]);
    assert_eq!(reason(&plan, "AbleToScale"), "FailedGetScale");
}

#[test]
fn the_stabilization_window_starts_while_metrics_fail() {
    let mut cluster = cluster(4);
    cluster.autoscaler.spec.behavior = None;
    cluster.plan(&[failing(cpu("", &[]))]);
    cluster.now += Duration::from_secs(301);
    cluster.check(&[cpu("", &using("10m", 4))], Some(1), VALID, &[]);
}

#[test]
fn the_status_shows_a_new_count_only_after_it_is_written() {
    let mut cluster = cluster(1);
    let mut write = |result: Result<(), String>| {
        let mut plan = cluster.plan(&[cpu("", &using("100m", 1))]);
        plan.scaled(result, &mut cluster.history, cluster.now);
        let (status, event) = (&plan.status, &plan.events[0]);
        let summary = (status.desired_replicas, status.last_scale_time.is_some(), event.reason);
        (summary, reason(&plan, "AbleToScale").to_owned(), event.message.clone())
    };
    let message =
        "New size: 2; reason: cpu resource utilization (percentage of request) above target";
    assert_eq!(
        write(Err("denied".into())),
        (
            (0, false, "FailedRescale"),
            "FailedUpdateScale".into(),
            format!("{message}; error: denied")
        )
    );
    assert_eq!(
        write(Ok(())),
        ((2, true, "SuccessfulRescale"), "SucceededRescale".into(), message.into())
    );
}

#[test]
fn a_new_autoscaler_waits_for_one_period() {
    let Cluster { mut autoscaler, now, .. } = cluster(1);
    autoscaler.metadata.creation_timestamp = Timestamp::parse(NOON);
    let seconds = Duration::from_secs;
    assert_eq!(initial_delay(&autoscaler, now + seconds(4)), Some(seconds(11)));
    assert_eq!(initial_delay(&autoscaler, now + seconds(15)), None);
    assert_eq!(initial_delay(&autoscaler, now - seconds(3600)), None, "the clock was set back");
}
