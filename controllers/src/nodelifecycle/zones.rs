//! How fast nodes of a zone are given up, as upstream: where many fall silent at once, the fault is
//! rather in the network between them. Pure.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

/// From one node of a zone to the next.
const PACE: Duration = Duration::from_secs(10);
/// The same in a large zone of which most nodes are not ready; in a small one none is given up then.
const SLOW_PACE: Duration = Duration::from_secs(100);
const LARGE: usize = 50;
const MOST_PERCENT: usize = 55;

/// A node with this label counts neither as ready nor as not ready in its zone.
const EXCLUDED_LABEL: &str = "node.kubernetes.io/exclude-disruption";

/// The zone in which the node counts.
pub fn counted_in(labels: &BTreeMap<String, String>) -> Option<String> {
    (!labels.contains_key(EXCLUDED_LABEL)).then(|| of(labels))
}

/// Nodes without labels are a zone, too.
pub fn of(labels: &BTreeMap<String, String>) -> String {
    let label = |name: &str| {
        labels
            .get(&format!("topology.kubernetes.io/{name}"))
            .map(String::as_str)
            .unwrap_or_default()
    };
    format!("{}/{}", label("region"), label("zone"))
}

/// How many nodes of one are well.
#[derive(Debug, Clone, Copy, Default)]
pub struct Zone {
    pub ready: usize,
    pub not_ready: usize,
}

impl Zone {
    fn is_lost(self) -> bool {
        self.ready == 0
    }

    /// `None`: no node is given up now.
    fn pace(self) -> Option<Duration> {
        let all = self.ready + self.not_ready;
        let is_most = self.not_ready > 2 && self.not_ready * 100 >= all * MOST_PERCENT;
        match is_most && !self.is_lost() {
            false => Some(PACE),
            true => (all > LARGE).then_some(SLOW_PACE),
        }
    }
}

/// Between two nodes of this zone; `None`: no node is given up now. When no zone is left, the fault is here.
pub fn pace(zones: &HashMap<String, Zone>, zone: &str) -> Option<Duration> {
    if are_all_lost(zones) {
        return None;
    }
    // A zone is missing if all of its nodes are excluded.
    zones.get(zone).map_or(Some(PACE), |zone| zone.pace())
}

fn are_all_lost(zones: &HashMap<String, Zone>) -> bool {
    !zones.is_empty() && zones.values().all(|zone| zone.is_lost())
}

/// Counts a node as `new` instead of `old`, each a zone and whether the node is ready. Returns
/// whether that changes the pace of any zone.
pub fn recount(
    zones: &mut HashMap<String, Zone>,
    old: Option<(&str, bool)>,
    new: Option<(&str, bool)>,
) -> bool {
    let paces = |zones: &HashMap<String, Zone>| {
        let own = [old, new].map(|node| zones.get(node?.0)?.pace());
        (own, are_all_lost(zones))
    };
    let before = paces(zones);
    for (node, step) in [(new, 1), (old, -1)] {
        let Some((name, is_ready)) = node else { continue };
        let zone = zones.entry(name.to_owned()).or_default();
        let count = if is_ready { &mut zone.ready } else { &mut zone.not_ready };
        *count = count.saturating_add_signed(step);
        if zone.ready + zone.not_ready == 0 {
            zones.remove(name);
        }
    }
    paces(zones) != before
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_zone_changes_its_pace_only_at_the_thresholds() {
        let mut zones = HashMap::new();
        for _ in 0..1000 {
            recount(&mut zones, None, Some(("a", true)));
        }
        let mut fail = || recount(&mut zones, Some(("a", true)), Some(("a", false)));
        assert_eq!((1..=1000).filter(|_| fail()).collect::<Vec<_>>(), [550, 1000]);
        assert!(recount(&mut zones, None, Some(("b", true))), "not all zones are lost any more");
        assert!(recount(&mut zones, Some(("b", true)), None));
        assert_eq!(zones.len(), 1);
    }

    #[test]
    fn the_more_are_lost_the_slower_they_are_given_up() {
        let pace = |zones: &[(usize, usize)]| {
            let zone = |(at, (ready, not_ready)): (usize, &(usize, usize))| {
                (at.to_string(), Zone { ready: *ready, not_ready: *not_ready })
            };
            super::pace(&zones.iter().enumerate().map(zone).collect(), "0")
        };
        assert_eq!(pace(&[(4, 1)]), Some(PACE));
        assert_eq!(pace(&[(1, 2)]), Some(PACE), "two are never most");
        assert_eq!(pace(&[(2, 3)]), None);
        assert_eq!(pace(&[(4, 4)]), Some(PACE), "half is not most");
        assert_eq!(pace(&[(20, 31)]), Some(SLOW_PACE));
        assert_eq!(pace(&[(0, 3)]), None, "nobody is left");
        assert_eq!(
            pace(&[(0, 3), (1, 0)]),
            Some(PACE),
            "a whole zone is lost, and another is well"
        );
    }

    #[test]
    fn a_zone_has_its_region() {
        let labels =
            [("topology.kubernetes.io/region", "eu"), ("topology.kubernetes.io/zone", "a")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(of(&labels.into()), "eu/a");
        assert_eq!(of(&BTreeMap::new()), "/");
    }
}
