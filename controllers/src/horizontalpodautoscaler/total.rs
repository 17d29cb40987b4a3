//! How many pods a metric asks for that is one number for all of them, such as the length of a queue. Pure.

use skiff_proto::model::Pod;

use super::replicas::{Tolerance, ceil};

/// What there should be of it, in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// For all pods together.
    Value(i64),
    /// For each pod.
    Average(i64),
}

/// How many pods there should be, and what the status tells: the whole, or each pod's share of it.
pub fn propose(
    goal: Goal,
    total: i64,
    current: i32,
    tolerance: Tolerance,
    pods: &[Pod],
) -> Result<(i32, i64), String> {
    let total = total.max(0);
    match goal {
        Goal::Value(goal) => {
            let ratio = total as f64 / goal.max(1) as f64;
            if tolerance.holds(ratio) {
                return Ok((current, total));
            }
            if pods.is_empty() {
                let why = "no pods returned by selector while calculating replica count";
                return Err(format!("unable to calculate ready pods: {why}"));
            }
            let ready = pods.iter().filter(|pod| is_ready(pod)).count();
            Ok((ceil(ratio * ready as f64), total))
        }
        Goal::Average(goal) => {
            let (goal, pods) = (goal.max(1) as f64, f64::from(current.max(1)));
            let stays = current > 0 && tolerance.holds(total as f64 / (goal * pods));
            let wanted = if stays { current } else { ceil(total as f64 / goal) };
            Ok((wanted, (total as f64 / pods).ceil() as i64))
        }
    }
}

fn is_ready(pod: &Pod) -> bool {
    pod.status.phase == "Running" && pod.status.is_ready()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pods(ready: usize, unready: usize) -> Vec<Pod> {
        let pod = |status: &str| {
            let conditions = [json!({"type": "Ready", "status": status})];
            let pod = json!({"status": {"phase": "Running", "conditions": conditions}});
            serde_json::from_value(pod).expect("a pod")
        };
        let all = std::iter::repeat_n("True", ready).chain(std::iter::repeat_n("False", unready));
        all.map(pod).collect()
    }

    #[track_caller]
    fn check(goal: Goal, total: i64, pods: &[Pod], expected: (i32, i64)) {
        let current = i32::try_from(pods.len()).expect("few");
        let found = propose(goal, total, current, Tolerance::default(), pods);
        assert_eq!(found, Ok(expected));
    }

    #[test]
    fn a_value_is_for_all_and_an_average_for_each() {
        check(Goal::Value(50_000), 100_000, &pods(1, 0), (2, 100_000));
        check(Goal::Value(50_000), 54_000, &pods(3, 0), (3, 54_000));
        check(Goal::Value(50_000), 100_000, &pods(2, 1), (4, 100_000));
        check(Goal::Value(50_000), 0, &pods(3, 0), (0, 0));
        check(Goal::Average(50_000), 100_000, &pods(1, 0), (2, 100_000));
        check(Goal::Average(50_000), 201_000, &pods(4, 0), (4, 50_250));
        check(Goal::Average(200_000), 500_000, &pods(1, 0), (3, 500_000));
        let none = propose(Goal::Value(1), 5, 1, Tolerance::default(), &[]);
        assert!(none.is_err_and(|why| why.starts_with("unable to calculate ready pods")));
    }
}
