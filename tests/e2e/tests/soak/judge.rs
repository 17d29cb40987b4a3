//! Decides whether a count has grown. Pure.

use std::collections::{BTreeMap, BTreeSet};

/// The number of new items that a finding names.
const EXAMPLES: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// At most `slack` above its value after the first batch.
    Baseline { slack: u64 },
    /// At most `slack` above its resting value after the warm-up, during which caches fill.
    Plateau { slack: u64 },
    /// A bound that the manual states.
    Bound(u64),
}

pub const EXACT: Limit = Limit::Baseline { slack: 0 };

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Count {
    pub value: u64,
    pub limit: Limit,
    /// True if it includes what a finished pod may keep: its objects, logs and exit record.
    pub includes_records: bool,
    /// What was counted, if that has names.
    pub items: BTreeSet<String>,
}

/// Counts by name. A missing count is zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sample(pub BTreeMap<String, Count>);

impl Sample {
    pub fn add(&mut self, name: &str, limit: Limit, value: u64) -> &mut Count {
        let empty = Count { value: 0, limit, includes_records: false, items: BTreeSet::new() };
        let count = self.0.entry(name.to_owned()).or_insert(empty);
        count.value += value;
        count
    }

    pub fn add_item(&mut self, name: &str, limit: Limit, item: &str) -> &mut Count {
        let count = self.add(name, limit, 1);
        count.items.insert(item.to_owned());
        count
    }

    pub fn value(&self, name: &str) -> u64 {
        self.0.get(name).map_or(0, |count| count.value)
    }

    /// Lowers each count to its value in `later`, and returns true if one is still settling.
    /// Periodic work raises a count for a moment, but a leak keeps it up in every sample.
    pub fn keep_lowest(&mut self, mut later: Sample) -> bool {
        let mut has_fallen = false;
        self.0.retain(|name, count| {
            let Some(new) = later.0.remove(name) else {
                has_fallen = true;
                return false;
            };
            if new.value < count.value {
                has_fallen |= new.limit == EXACT || new.value * 100 < count.value * 99;
                *count = new;
            }
            true
        });
        has_fallen
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stage {
    pub is_warm_up: bool,
    pub has_finished_pods: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Growth {
    pub name: String,
    pub value: u64,
    pub allowed: u64,
    pub new_items: Vec<String>,
}

impl std::fmt::Display for Growth {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        write!(f, "{}: {}, but at most {} allowed", self.name, self.value, self.allowed)?;
        if !self.new_items.is_empty() {
            write!(f, ". New: {}", self.new_items.join(", "))?;
        }
        Ok(())
    }
}

/// Returns every count that is above its limit.
pub fn judge(baseline: &Sample, sample: &Sample, stage: Stage) -> Vec<Growth> {
    let mut grown = Vec::new();
    for (name, count) in &sample.0 {
        if count.includes_records && stage.has_finished_pods {
            continue;
        }
        let allowed = match count.limit {
            Limit::Plateau { .. } if stage.is_warm_up => continue,
            Limit::Baseline { slack } | Limit::Plateau { slack } => baseline.value(name) + slack,
            Limit::Bound(bound) => bound,
        };
        if count.value > allowed {
            let before = baseline.0.get(name);
            let is_new = |item: &&String| before.is_none_or(|count| !count.items.contains(*item));
            let new_items = count.items.iter().filter(is_new).take(EXAMPLES).cloned().collect();
            grown.push(Growth { name: name.clone(), value: count.value, allowed, new_items });
        }
    }
    grown
}

/// Sets the plateaus to the resting values after a batch of the warm-up.
pub fn set_plateaus(baseline: &mut Sample, sample: &Sample) {
    for (name, count) in &sample.0 {
        if matches!(count.limit, Limit::Plateau { .. }) {
            baseline.0.insert(name.clone(), count.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WARM_UP: Stage = Stage { is_warm_up: true, has_finished_pods: false };
    const MEASURED: Stage = Stage { is_warm_up: false, has_finished_pods: false };
    const MEMORY: Limit = Limit::Plateau { slack: 10 };

    fn sample(counts: &[(&str, Limit, u64)]) -> Sample {
        let mut sample = Sample::default();
        for (name, limit, value) in counts {
            sample.add(name, *limit, *value);
        }
        sample
    }

    fn grown(baseline: &Sample, sample: &Sample, stage: Stage) -> Vec<String> {
        judge(baseline, sample, stage).into_iter().map(|growth| growth.name).collect()
    }

    #[test]
    fn every_count_above_its_limit_is_reported() {
        let threads = Limit::Baseline { slack: 2 };
        let baseline = sample(&[("mounts", EXACT, 5), ("threads", threads, 8)]);
        let at_limits = sample(&[("mounts", EXACT, 5), ("threads", threads, 10)]);
        assert_eq!(judge(&baseline, &at_limits, MEASURED), []);
        let above = sample(&[("mounts", EXACT, 6), ("new", EXACT, 1), ("threads", threads, 11)]);
        assert_eq!(grown(&baseline, &above, MEASURED), ["mounts", "new", "threads"]);
    }

    #[test]
    fn a_bound_does_not_depend_on_the_baseline() {
        let log = |bytes| sample(&[("log", Limit::Bound(100), bytes)]);
        assert_eq!(judge(&log(0), &log(100), WARM_UP), []);
        assert_eq!(grown(&log(500), &log(101), WARM_UP), ["log"]);
    }

    #[test]
    fn only_a_plateau_may_rise_during_the_warm_up() {
        let mut baseline = sample(&[("memory", MEMORY, 20), ("mounts", EXACT, 1)]);
        for memory in [70, 50] {
            let now = sample(&[("memory", MEMORY, memory), ("mounts", EXACT, 2)]);
            assert_eq!(grown(&baseline, &now, WARM_UP), ["mounts"]);
            set_plateaus(&mut baseline, &now);
        }
        assert_eq!(baseline, sample(&[("memory", MEMORY, 50), ("mounts", EXACT, 1)]));
        assert_eq!(judge(&baseline, &sample(&[("memory", MEMORY, 60)]), MEASURED), []);
        assert_eq!(grown(&baseline, &sample(&[("memory", MEMORY, 61)]), MEASURED), ["memory"]);
    }

    #[test]
    fn finished_pods_may_keep_only_their_records() {
        let mut now = sample(&[("watches", EXACT, 1)]);
        now.add("logs", EXACT, 1).includes_records = true;
        let with_pods = Stage { has_finished_pods: true, ..MEASURED };
        assert_eq!(grown(&Sample::default(), &now, with_pods), ["watches"]);
        assert_eq!(grown(&Sample::default(), &now, MEASURED), ["logs", "watches"]);
    }

    #[test]
    fn counts_need_not_return_at_the_same_time() {
        let mut lowest = sample(&[("a", EXACT, 2), ("b", EXACT, 1), ("c", EXACT, 1)]);
        assert!(lowest.keep_lowest(sample(&[("a", EXACT, 1), ("b", EXACT, 2), ("d", EXACT, 1)])));
        assert_eq!(lowest, sample(&[("a", EXACT, 1), ("b", EXACT, 1)]));
        assert!(!lowest.keep_lowest(sample(&[("a", EXACT, 3), ("b", EXACT, 1)])));
    }

    #[test]
    fn a_finding_names_the_new_items() {
        let mut baseline = Sample::default();
        baseline.add_item("processes", EXACT, "httpd");
        let mut now = baseline.clone();
        now.add_item("processes", EXACT, "sleep");
        let findings = judge(&baseline, &now, MEASURED);
        assert_eq!(findings[0].to_string(), "processes: 2, but at most 1 allowed. New: sleep");
    }
}
