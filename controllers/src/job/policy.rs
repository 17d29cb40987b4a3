//! The rules a Job brings along: what the failure of a pod means, and which indexes are enough.
//! Pure.

use skiff_proto::model::{OnExitCodes, OnPodCondition, PodFailurePolicy, SuccessPolicy};

use super::indexes::Indexes;
use crate::caches::job::facts::{Exit, Facts};
use crate::caches::pod::Pod;

/// What becomes of a pod's failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It counts towards the limits.
    Count,
    Ignore,
    FailIndex,
    /// The Job ends, with this message.
    FailJob(String),
}

/// The first rule that the pod meets decides; without any its failure counts.
pub fn outcome(policy: Option<&PodFailurePolicy>, pod: &Pod, facts: &Facts) -> Outcome {
    let rules = policy.map(|policy| &*policy.rules).unwrap_or_default();
    for (at, rule) in rules.iter().enumerate() {
        let met = match &rule.on_exit_codes {
            Some(codes) => facts.exits.iter().find(|exit| codes.meets(exit)).map(|exit| {
                let Exit { container, code } = exit;
                format!(
                    "Container {container} for pod {} failed with exit code {code}",
                    pod.object.key()
                )
            }),
            None => condition(&rule.on_pod_conditions, facts)
                .map(|type_| format!("Pod {} has condition {type_}", pod.object.key())),
        };
        let Some(what) = met else { continue };
        return match &*rule.action {
            "Ignore" => Outcome::Ignore,
            "FailIndex" => Outcome::FailIndex,
            "FailJob" => Outcome::FailJob(format!("{what} matching FailJob rule at index {at}")),
            _ => Outcome::Count,
        };
    }
    Outcome::Count
}

trait Meets {
    fn meets(&self, exit: &Exit) -> bool;
}

impl Meets for OnExitCodes {
    fn meets(&self, exit: &Exit) -> bool {
        let named = self.container_name.as_ref().is_none_or(|name| *name == exit.container);
        named && self.values.contains(&exit.code) == (self.operator == "In")
    }
}

fn condition<'a>(patterns: &[OnPodCondition], facts: &'a Facts) -> Option<&'a str> {
    let met = |(type_, status): &&(String, String)| {
        patterns.iter().any(|pattern| pattern.type_ == *type_ && pattern.status == *status)
    };
    facts.conditions.iter().find(met).map(|(type_, _)| &**type_)
}

/// The first rule that the succeeded indexes meet.
pub fn is_enough(
    policy: Option<&SuccessPolicy>,
    succeeded: &Indexes,
    completions: u32,
) -> Option<usize> {
    let rules = policy.map(|policy| &*policy.rules).unwrap_or_default();
    rules.iter().position(|rule| {
        let count = rule.succeeded_count.and_then(|count| usize::try_from(count).ok());
        let reached = |found: usize| count.is_some_and(|count| found >= count);
        match &rule.succeeded_indexes {
            None => succeeded.len() > 0 && reached(succeeded.len()),
            Some(text) => {
                let wanted = Indexes::parse(text, completions);
                let found = wanted.overlap(succeeded);
                found > 0 && (found == wanted.len() || reached(found))
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::pod;

    fn check(rules: Value, expected: Outcome) {
        let policy: PodFailurePolicy =
            serde_json::from_value(json!({"rules": rules})).expect("a policy");
        let pod = pod(json!({
            "metadata": {"name": "p", "namespace": "shop", "finalizers": [crate::caches::job::facts::TRACKING]},
            "status": {"phase": "Failed", "conditions": [{"type": "DisruptionTarget", "status": "True"}],
                "containerStatuses": [{"name": "main", "state": {"terminated": {"exitCode": 42}}}]}
        }));
        let facts = pod.value.job.as_deref().expect("a Job's pod");
        assert_eq!(outcome(Some(&policy), &pod, facts), expected, "{rules}");
    }

    #[test]
    fn the_first_rule_that_is_met_decides() {
        let codes = |action: &str, operator: &str, values: &[i32]| json!({"action": action, "onExitCodes": {"operator": operator, "values": values}});
        let disrupted = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]});
        check(json!([]), Outcome::Count);
        check(json!([codes("FailJob", "In", &[1]), disrupted]), Outcome::Ignore);
        check(json!([codes("FailIndex", "NotIn", &[1]), disrupted]), Outcome::FailIndex);
        check(json!([codes("Count", "In", &[42]), disrupted]), Outcome::Count);
        let why = "Container main for pod shop/p failed with exit code 42 matching FailJob rule at index 1";
        let mut other = codes("Ignore", "In", &[42]);
        other["onExitCodes"]["containerName"] = json!("another");
        check(json!([other, codes("FailJob", "In", &[42])]), Outcome::FailJob(why.into()));
        let mut fatal = disrupted.clone();
        fatal["action"] = json!("FailJob");
        let why = "Pod shop/p has condition DisruptionTarget matching FailJob rule at index 0";
        check(json!([fatal]), Outcome::FailJob(why.into()));
    }

    #[test]
    fn some_indexes_may_be_enough() {
        let check = |rule: Value, succeeded: &str, expected: bool| {
            let policy = json!({"rules": [{"succeededIndexes": "9"}, rule]});
            let policy: SuccessPolicy = serde_json::from_value(policy).expect("a policy");
            let found = is_enough(Some(&policy), &Indexes::parse(succeeded, 10), 10);
            assert_eq!(found, expected.then_some(1), "{policy:?} {succeeded}");
        };
        check(json!({"succeededCount": 2}), "3", false);
        check(json!({"succeededCount": 2}), "3,5", true);
        check(json!({"succeededIndexes": "0,2-3"}), "0,2,5", false);
        check(json!({"succeededIndexes": "0,2-3"}), "0,2-3", true);
        check(json!({"succeededIndexes": "0,2-3", "succeededCount": 1}), "2,5", true);
        check(json!({"succeededCount": 0}), "", false);
    }
}
