//! Decides an autoscaler's replica count, status and Events. Pure.

use std::time::{Duration, SystemTime};

use skiff_proto::model::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec, HorizontalPodAutoscalerStatus,
    MetricStatus, Pod,
};
use skiff_proto::{Selector, Timestamp};

use super::behavior::{Bounds, History};
use super::proposal::{Reading, Workload, propose};
use crate::conditions::set_for_autoscaler;

/// Kubernetes' `--horizontal-pod-autoscaler-sync-period`.
pub const PERIOD: Duration = Duration::from_secs(15);

const ABLE: &str = "AbleToScale";
const ACTIVE: &str = "ScalingActive";
const LIMITED: &str = "ScalingLimited";

/// The target's `scale` subresource.
#[derive(Debug, Clone, Default)]
pub struct Scale {
    pub replicas: i32,
    pub status_replicas: i32,
    pub selector: String,
}

/// What was read with the selector of [`selector_to_measure`].
#[derive(Default)]
pub struct Measurements {
    pub pods: Vec<Pod>,
    /// The autoscalers that select any of the pods, including this one.
    pub autoscalers: Vec<String>,
    /// One for each of `spec.metrics`.
    pub readings: Vec<Result<Reading, String>>,
}

pub struct Observed<'a> {
    pub autoscaler: &'a HorizontalPodAutoscaler,
    pub scale: Result<Scale, String>,
    pub measurements: Measurements,
    /// For comparison with the times in objects.
    pub now: SystemTime,
    /// For the history, which a step of the wall clock must not affect.
    pub steady: SystemTime,
}

#[derive(Debug, PartialEq)]
pub struct Event {
    pub is_warning: bool,
    pub reason: &'static str,
    pub message: String,
}

#[derive(Debug)]
pub struct Plan {
    /// The replica count to write. The result goes to [`Plan::scaled`].
    pub scale_to: Option<i32>,
    pub status: HorizontalPodAutoscalerStatus,
    pub events: Vec<Event>,
    scale_reason: String,
    now: Timestamp,
}

/// How long a new autoscaler must still wait before it scales. Kubernetes syncs it after one period,
/// and KEDA relies on that: it creates one for a moment when a user switches between its pause modes.
pub fn initial_delay(autoscaler: &HorizontalPodAutoscaler, now: SystemTime) -> Option<Duration> {
    let created = autoscaler.metadata.creation_timestamp?.system_time();
    PERIOD.checked_sub(now.duration_since(created).ok()?).filter(|delay| !delay.is_zero())
}

/// The selector of the pods, if the plan will need measurements.
pub fn selector_to_measure(spec: &HorizontalPodAutoscalerSpec, scale: &Scale) -> Option<Selector> {
    let Bounds { least, most } = bounds(spec);
    let is_needed = (least..=most).contains(&scale.replicas) && !scale.selector.is_empty();
    Selector::parse(&scale.selector).ok().filter(|_| is_needed)
}

fn bounds(spec: &HorizontalPodAutoscalerSpec) -> Bounds {
    Bounds { least: spec.min_replicas.unwrap_or(1), most: spec.max_replicas }
}

pub fn plan(observed: &Observed<'_>, history: &mut History) -> Plan {
    let spec = &observed.autoscaler.spec;
    let mut plan = Plan {
        scale_to: None,
        status: observed.autoscaler.status.clone(),
        events: Vec::new(),
        scale_reason: String::new(),
        now: Timestamp::seconds(observed.now),
    };
    let scale = match &observed.scale {
        Ok(scale) => scale,
        Err(error) => {
            let message =
                format!("the HPA controller was unable to get the target's current scale: {error}");
            plan.set(ABLE, false, ("FailedGetScale", &message));
            plan.warn("FailedGetScale", error);
            return plan;
        }
    };
    let message = "the HPA controller was able to get the target's current scale";
    plan.set(ABLE, true, ("SucceededGetScale", message));
    let (current, bounds) = (scale.replicas, bounds(spec));
    history.begin(current, observed.steady);
    plan.status.current_replicas = current;
    plan.status.current_metrics.clear();

    let desired = if current == 0 {
        let message = "scaling is disabled since the replica count of the target is zero";
        plan.set(ACTIVE, false, ("ScalingDisabled", message));
        0
    } else if current > bounds.most {
        plan.scale_reason = "Current number of replicas above Spec.MaxReplicas".into();
        bounds.most
    } else if current < bounds.least {
        plan.scale_reason = "Current number of replicas below Spec.MinReplicas".into();
        bounds.least
    } else {
        let recommended = plan.check_selector(scale, &observed.measurements);
        let recommended = match recommended.and_then(|()| plan.recommend(observed, scale)) {
            Ok(replicas) => replicas,
            Err(error) => {
                plan.warn("FailedComputeMetricsReplicas", &error);
                return plan;
            }
        };
        let settled =
            history.settle(spec.behavior.as_ref(), bounds, current, recommended, observed.steady);
        plan.set(ABLE, true, settled.able);
        plan.set(LIMITED, settled.limited.0, settled.limited.1);
        settled.replicas
    };
    if desired == current {
        plan.status.desired_replicas = desired;
    } else {
        plan.scale_to = Some(desired);
    }
    plan
}

impl Plan {
    /// Records the result of writing `scale_to`.
    pub fn scaled(
        &mut self,
        result: Result<(), String>,
        history: &mut History,
        steady: SystemTime,
    ) {
        let Some(replicas) = self.scale_to.take() else { return };
        let summary = format!("New size: {replicas}; reason: {}", self.scale_reason);
        if let Err(error) = result {
            let message =
                format!("the HPA controller was unable to update the target scale: {error}");
            self.set(ABLE, false, ("FailedUpdateScale", &message));
            return self.warn("FailedRescale", &format!("{summary}; error: {error}"));
        }
        history.scaled(self.status.current_replicas, replicas, steady);
        let message =
            format!("the HPA controller was able to update the target scale to {replicas}");
        self.set(ABLE, true, ("SucceededRescale", &message));
        self.status.desired_replicas = replicas;
        self.status.last_scale_time = Some(self.now);
        self.events.push(Event {
            is_warning: false,
            reason: "SuccessfulRescale",
            message: summary,
        });
    }

    fn check_selector(&mut self, scale: &Scale, measurements: &Measurements) -> Result<(), String> {
        let Scale { selector, .. } = scale;
        if selector.is_empty() {
            let message = "the HPA target's scale is missing a selector";
            self.set(ACTIVE, false, ("InvalidSelector", message));
            self.warn("SelectorRequired", "selector is required");
            return Err("selector is required".into());
        }
        let (reason, message) = if let Err(error) = Selector::parse(selector) {
            let context = "couldn't convert selector into a corresponding internal selector object";
            ("InvalidSelector", format!("{context}: {error}"))
        } else if measurements.autoscalers.len() > 1 {
            let names = measurements.autoscalers.join(" ");
            (
                "AmbiguousSelector",
                format!("pods by selector {selector} are controlled by multiple HPAs: [{names}]"),
            )
        } else {
            return Ok(());
        };
        self.set(ACTIVE, false, (reason, &message));
        self.warn(reason, &message);
        Err(message)
    }

    /// The highest count that a metric proposes. While any metric fails, there is no scale-down.
    fn recommend(&mut self, observed: &Observed<'_>, scale: &Scale) -> Result<i32, String> {
        let (spec, Measurements { pods, readings, .. }) =
            (&observed.autoscaler.spec, &observed.measurements);
        let workload = Workload {
            namespace: &observed.autoscaler.metadata.namespace,
            replicas: scale.replicas,
            status_replicas: scale.status_replicas,
            pods,
            behavior: spec.behavior.as_ref(),
            now: observed.now,
        };
        let (mut highest, mut errors) = (None::<(i32, String)>, Vec::new());
        for (metric, reading) in spec.metrics.iter().zip(readings) {
            match propose(&workload, metric, reading) {
                Ok(proposal) => {
                    if highest.as_ref().is_none_or(|(replicas, _)| proposal.replicas > *replicas) {
                        highest = Some((proposal.replicas, proposal.metric));
                    }
                    self.status.current_metrics.push(proposal.status);
                }
                Err(error) => {
                    self.warn(error.reason, &error.message);
                    self.status.current_metrics.push(MetricStatus::default());
                    errors.push(error);
                }
            }
        }
        let usable =
            highest.filter(|(replicas, _)| errors.is_empty() || *replicas >= scale.replicas);
        let Some((replicas, metric)) = usable else {
            let first = errors.first().ok_or("the autoscaler has no metrics")?;
            let message =
                format!("the HPA was unable to compute the replica count: {}", first.message);
            self.set(ACTIVE, false, (first.reason, &message));
            let (invalid, all) = (errors.len(), spec.metrics.len());
            return Err(format!(
                "invalid metrics ({invalid} invalid out of {all}), first error is: {first}"
            ));
        };
        let message =
            format!("the HPA was able to successfully calculate a replica count from {metric}");
        self.set(ACTIVE, true, ("ValidMetricFound", &message));
        if replicas > scale.replicas {
            self.scale_reason = format!("{metric} above target");
        } else if replicas < scale.replicas {
            self.scale_reason = "All metrics below target".into();
        }
        Ok(replicas)
    }

    fn set(&mut self, type_: &str, holds: bool, reason_and_message: (&str, &str)) {
        set_for_autoscaler(&mut self.status.conditions, type_, holds, reason_and_message, self.now);
    }

    fn warn(&mut self, reason: &'static str, message: &str) {
        self.events.push(Event { is_warning: true, reason, message: message.to_owned() });
    }
}
