//! What a container should ask for, by what it used. Pure.
//!
//! ```text
//! target       what 90 % of all uses stayed below, and 15 % more
//! lower bound  the same for 50 %, the lower the less is known
//! upper bound  the same for 95 %, the higher the less is known
//! ```

use std::collections::BTreeMap;
use std::time::SystemTime;

use skiff_proto::model::{
    RecommendedContainerResources, RecommendedPodResources, VerticalPodAutoscaler,
    VerticalPodAutoscalerStatus,
};
use skiff_proto::quota::Amounts;
use skiff_proto::vertical::{RESOURCES, controls, policy, within};
use skiff_proto::{Quantity, Timestamp};

use super::usage::Usage;
use crate::conditions::set_for_autoscaler;

const TARGET: f64 = 0.9;
const LOWER: f64 = 0.5;
const UPPER: f64 = 0.95;
/// Above what was used.
const MARGIN: f64 = 0.15;
/// A pod is never recommended less; its containers share it.
const MIN_MILLI_CPU: f64 = 25.0;
const MIN_MEMORY_BYTES: f64 = 250.0 * 1024.0 * 1024.0;
/// As much as there can be, while nothing is known.
const MOST: f64 = 1e14;

/// How a bound moves with confidence, in days: `(1 + multiplier / days) ^ exponent`.
#[derive(Clone, Copy)]
struct Doubt {
    multiplier: f64,
    exponent: f64,
}

const NO_DOUBT: Doubt = Doubt { multiplier: 0.0, exponent: 0.0 };
const LOWER_DOUBT: Doubt = Doubt { multiplier: 0.001, exponent: -2.0 };
const UPPER_DOUBT: Doubt = Doubt { multiplier: 1.0, exponent: 1.0 };

/// The autoscaler's next status. `pods` is the number of the target's pods, or the reason why the
/// target is not supported.
pub fn status(
    autoscaler: &VerticalPodAutoscaler,
    usage: &BTreeMap<String, Usage>,
    pods: Result<usize, &str>,
    now: SystemTime,
) -> VerticalPodAutoscalerStatus {
    const NO_PODS: (&str, &str) = ("NoPodsMatched", "No pods match this VPA object");
    let mut status = autoscaler.status.clone();
    status.observed_generation = Some(autoscaler.metadata.generation);
    let recommended = pods.ok().and_then(|_| recommend(autoscaler, usage));
    let (is_provided, has_pods) = (recommended.is_some(), pods.is_ok_and(|count| count > 0));
    if recommended.as_ref().is_none_or(|new| is_news(status.recommendation.as_ref(), new)) {
        status.recommendation = recommended;
    }
    let conditions = [
        ("ConfigUnsupported", pods.err().map(|message| (true, ("", message)))),
        (NO_PODS.0, (!has_pods).then_some((true, NO_PODS))),
        (
            "RecommendationProvided",
            Some((is_provided, if is_provided || has_pods { ("", "") } else { NO_PODS })),
        ),
    ];
    for (type_, condition) in conditions {
        match condition {
            Some((holds, why)) => set_for_autoscaler(
                &mut status.conditions,
                type_,
                holds,
                why,
                Timestamp::seconds(now),
            ),
            None => status.conditions.retain(|condition| condition.type_ != type_),
        }
    }
    status
}

/// For every container that the policy leaves to the autoscaler. `None`: nothing is known yet.
fn recommend(
    autoscaler: &VerticalPodAutoscaler,
    usage: &BTreeMap<String, Usage>,
) -> Option<RecommendedPodResources> {
    let known = usage.iter().filter(|(name, usage)| {
        let left = policy(autoscaler, name).is_none_or(|policy| policy.mode != "Off");
        left && !(usage.cpu.is_empty() && usage.memory.is_empty())
    });
    let known: Vec<(&String, &Usage)> = known.collect();
    let share = 1.0 / known.len().max(1) as f64;
    let containers = known.into_iter().map(|(name, usage)| {
        let policy = policy(autoscaler, name);
        let all = |percentile, doubt| -> Amounts {
            let wanted = RESOURCES.into_iter().filter(|resource| controls(policy, resource));
            wanted.map(|r| (r.to_owned(), amount(usage, r, percentile, doubt, share))).collect()
        };
        let bounded = |amounts: Amounts| -> Amounts {
            let moved = amounts.into_iter().map(|(name, amount)| {
                let amount = within(policy, &name, &amount);
                (name, amount)
            });
            moved.collect()
        };
        let target = all(TARGET, NO_DOUBT);
        RecommendedContainerResources {
            container_name: name.clone(),
            lower_bound: bounded(all(LOWER, LOWER_DOUBT)),
            upper_bound: bounded(all(UPPER, UPPER_DOUBT)),
            target: bounded(target.clone()),
            uncapped_target: target,
        }
    });
    let container_recommendations: Vec<_> = containers.collect();
    let any = !container_recommendations.is_empty();
    any.then_some(RecommendedPodResources { container_recommendations })
}

/// In thousandths of a core, or in bytes: whole ones, as the project counts them.
fn amount(usage: &Usage, resource: &str, percentile: f64, doubt: Doubt, share: f64) -> Quantity {
    let (used, least) = match resource {
        "cpu" => (usage.cpu.percentile(percentile) * 1000.0, MIN_MILLI_CPU),
        _ => (usage.memory.percentile(percentile), MIN_MEMORY_BYTES),
    };
    let used = used.trunc();
    let with_margin = used + (used * MARGIN).trunc();
    let doubted = if doubt.multiplier == 0.0 {
        with_margin
    } else {
        with_margin * (1.0 + doubt.multiplier / usage.confidence()).powf(doubt.exponent)
    };
    // Without any CPU sample, the upper bound is zero times infinity. `min` turns that NaN into MOST.
    let amount = doubted.min(MOST).max((least * share).trunc()) as i64;
    if resource == "cpu" { Quantity::from_milli(amount) } else { Quantity::from_value(amount) }
}

/// Whether the new recommendation is worth a write: bounds move a little with every sample.
fn is_news(old: Option<&RecommendedPodResources>, new: &RecommendedPodResources) -> bool {
    let Some(old) = old else { return true };
    let (old, new) = (&old.container_recommendations, &new.container_recommendations);
    old.len() != new.len()
        || old.iter().zip(new).any(|(old, new)| {
            old.container_name != new.container_name
                || old.target != new.target
                || old.uncapped_target != new.uncapped_target
                || moved(&old.lower_bound, &new.lower_bound)
                || moved(&old.upper_bound, &new.upper_bound)
        })
}

/// By more than a tenth.
fn moved(old: &Amounts, new: &Amounts) -> bool {
    let far = |name: &String, new: &Quantity| {
        let (Some(old), new) = (old.get(name).map(Quantity::nanos), new.nanos()) else {
            return true;
        };
        (new - old).abs() > old.abs() / 10
    };
    old.len() != new.len() || new.iter().any(|(name, new)| far(name, new))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;

    /// A minute's sample of one core and 1 GB, for so many minutes.
    fn used(minutes: u64) -> BTreeMap<String, Usage> {
        let mut usage = Usage::default();
        for minute in 0..minutes {
            let at = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000 + minute * 60);
            usage.add_cpu(1.0, at);
            usage.add_memory("pod", 1e9, at);
        }
        BTreeMap::from([("app".to_owned(), usage)])
    }

    #[track_caller]
    fn check(policy: Value, minutes: u64, expect: Value) {
        let spec =
            json!({"spec": {"targetRef": {}, "resourcePolicy": {"containerPolicies": [policy]}}});
        let autoscaler = serde_json::from_value(spec).expect("an autoscaler");
        let found = recommend(&autoscaler, &used(minutes));
        let first = found.map(|all| json!(all.container_recommendations[0]));
        assert_eq!(first.unwrap_or_default(), expect);
    }

    /// One core is told as 1016m, the end of its bucket, and 15 % more are 1168m.
    #[test]
    fn the_target_is_what_was_used_and_a_margin() {
        let target = json!({"cpu": "1168m", "memory": "1168723596"});
        let bounded = json!({"containerName": "app", "maxAllowed": {"cpu": "1"}, "controlledResources": ["cpu"]});
        check(
            bounded,
            1,
            json!({"containerName": "app", "target": {"cpu": "1"}, "uncappedTarget": {"cpu": "1168m"},
                "lowerBound": {"cpu": "25m"}, "upperBound": {"cpu": "1"}}),
        );
        let found = recommend(&VerticalPodAutoscaler::default(), &used(10));
        let first = &found.expect("something").container_recommendations[0];
        assert_eq!(json!(first.target), target);
        check(json!({"containerName": "*", "mode": "Off"}), 10, Value::Null);
        check(json!({}), 0, Value::Null);
    }

    #[test]
    fn bounds_come_nearer_the_more_is_known() {
        let bounds = |days: u64| {
            let found = recommend(&VerticalPodAutoscaler::default(), &used(days * 1440 + 1));
            let first = found.expect("something").container_recommendations.remove(0);
            (first.lower_bound["cpu"].milli(), first.upper_bound["cpu"].milli())
        };
        // (1 + 1 / days) times the same amount, and (1 + 0.001 / days)^-2.
        assert_eq!(bounds(1), (1165, 2336));
        assert_eq!(bounds(4), (1167, 1460));
    }

    #[test]
    fn only_what_moved_is_told_again() {
        let autoscaler = VerticalPodAutoscaler::default();
        let at = |minutes| recommend(&autoscaler, &used(minutes)).expect("something");
        assert!(is_news(None, &at(10)));
        assert!(is_news(Some(&at(10)), &at(100)), "the upper bound has come down");
        assert!(!is_news(Some(&at(2000)), &at(2001)));
    }

    #[test]
    fn the_upper_bound_is_open_without_samples() {
        let mut usage = Usage::default();
        usage.add_memory("pod", 1e9, SystemTime::UNIX_EPOCH);
        assert_eq!(amount(&usage, "cpu", UPPER, UPPER_DOUBT, 1.0).milli(), MOST as i64);
    }

    #[test]
    fn the_status_has_a_recommendation_only_while_one_is_provided() {
        let mut autoscaler = VerticalPodAutoscaler::default();
        autoscaler.metadata.generation = 3;
        let check = |autoscaler: &mut VerticalPodAutoscaler, pods, expected: &[&str]| {
            autoscaler.status = status(autoscaler, &used(10), pods, SystemTime::UNIX_EPOCH);
            let status = &autoscaler.status;
            let holding = status.conditions.iter().filter(|c| c.status == "True");
            assert_eq!(holding.map(|c| &*c.type_).collect::<Vec<_>>(), expected);
            assert_eq!(
                status.recommendation.is_some(),
                expected.contains(&"RecommendationProvided")
            );
            assert_eq!(status.observed_generation, Some(3));
        };
        check(&mut autoscaler, Ok(1), &["RecommendationProvided"]);
        check(&mut autoscaler, Err("no target"), &["ConfigUnsupported", "NoPodsMatched"]);
        check(&mut autoscaler, Ok(0), &["RecommendationProvided", "NoPodsMatched"]);
        let off = json!({"containerPolicies": [{"containerName": "*", "mode": "Off"}]});
        autoscaler.spec.resource_policy = serde_json::from_value(off).expect("a policy");
        check(&mut autoscaler, Ok(1), &[]);
    }
}
