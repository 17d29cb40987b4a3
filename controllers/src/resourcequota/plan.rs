//! The status of a quota from the objects of its namespace. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skiff_proto::Quantity;
use skiff_proto::model::{ResourceQuota, ResourceQuotaStatus};
use skiff_proto::quota::{Amounts, Charge, add, all_counted};

/// By the resource that is counted: `pods`, `deployments.apps`.
pub type Charges = BTreeMap<String, Vec<Charge>>;

/// The resources whose objects must be looked at.
pub fn wanted<'a>(quotas: impl Iterator<Item = &'a ResourceQuota>) -> BTreeSet<&'a str> {
    quotas.flat_map(|quota| quota.spec.hard.keys()).flat_map(|name| all_counted(name)).collect()
}

pub fn status(quota: &ResourceQuota, charges: &Charges) -> ResourceQuotaStatus {
    let mut sum = Amounts::new();
    let resources = wanted(std::iter::once(quota));
    let all = resources.into_iter().filter_map(|resource| charges.get(resource)).flatten();
    for charge in all.filter(|charge| charge.in_scope(&quota.spec)) {
        add(&mut sum, &charge.amounts);
    }
    let hard = quota.spec.hard.clone();
    let used = hard.keys().map(|name| {
        let used = sum.remove(name).unwrap_or_else(|| Quantity::from_value(0));
        (name.clone(), used)
    });
    let used = used.collect();
    ResourceQuotaStatus { hard, used }
}

/// Keeps the earlier usage of the resources that could not be counted.
pub fn keep_uncounted(
    status: &mut ResourceQuotaStatus,
    quota: &ResourceQuota,
    uncounted: &BTreeSet<&str>,
) {
    let is_uncounted = |name: &&String| all_counted(name).any(|kind| uncounted.contains(kind));
    for name in quota.spec.hard.keys().filter(is_uncounted) {
        match quota.status.used.get(name) {
            Some(earlier) => status.used.insert(name.clone(), earlier.clone()),
            None => status.used.remove(name),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use serde_json::{Value, json};
    use skiff_proto::resource::{DEPLOYMENTS, PODS};

    use super::*;

    fn quota(spec: Value) -> ResourceQuota {
        serde_json::from_value(json!({"metadata": {"name": "team"}, "spec": spec}))
            .expect("a quota")
    }

    fn pod(cpu: &str, phase: &str) -> Charge {
        let pod = json!({"status": {"phase": phase}, "spec": {
            "containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}});
        Charge::of(&PODS, &pod, SystemTime::UNIX_EPOCH)
    }

    #[test]
    fn what_is_there_is_counted_and_what_has_ended_is_not() {
        let pods = vec![pod("500m", "Running"), pod("1", "Pending"), pod("4", "Succeeded")];
        let deployment = Charge::of(&DEPLOYMENTS, &json!({}), SystemTime::UNIX_EPOCH);
        let charges = Charges::from([
            ("pods".to_owned(), pods),
            ("deployments.apps".to_owned(), vec![deployment]),
        ]);
        let hard = json!({"pods": "10", "count/pods": "20", "requests.cpu": "8", "limits.memory": "1Gi",
                          "count/deployments.apps": "2", "secrets": "5"});
        let quota_of_all = quota(json!({"hard": hard}));
        assert_eq!(
            wanted(std::iter::once(&quota_of_all)),
            BTreeSet::from(["deployments.apps", "pods", "secrets"])
        );
        let status = status(&quota_of_all, &charges);
        assert_eq!(
            serde_json::to_value(&status).expect("JSON"),
            json!({"hard": hard, "used": {"pods": "2", "count/pods": "3", "requests.cpu": "1500m",
                "limits.memory": "0", "count/deployments.apps": "1", "secrets": "0"}})
        );
        let others = quota(json!({"hard": {"pods": "1"}, "scopes": ["BestEffort"]}));
        assert_eq!(super::status(&others, &charges).used["pods"].value(), 0);
    }
}
