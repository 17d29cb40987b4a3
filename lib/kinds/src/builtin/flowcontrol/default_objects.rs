//! The mandatory and suggested objects of every cluster. Their names and values are those of
//! Kubernetes, because manifests and dashboards refer to them.
//!
//! Each spec is written as it is stored, with its defaults, so that it can be compared.

use serde_json::{Value, json};

use super::{CATCH_ALL, EXEMPT};

/// The specs of the default PriorityLevelConfigurations, by name.
pub fn priority_levels() -> Vec<(&'static str, Value)> {
    let limited = |shares: u32, lendable_percent: u32, response: Value| {
        json!({"type": "Limited", "limited": {"nominalConcurrencyShares": shares,
            "lendablePercent": lendable_percent, "limitResponse": response}})
    };
    let queue = |queues: u32, hand_size: u32| {
        json!({"type": "Queue",
            "queuing": {"queues": queues, "handSize": hand_size, "queueLengthLimit": 50}})
    };
    let no_seats = json!({"nominalConcurrencyShares": 0, "lendablePercent": 0});
    vec![
        (EXEMPT, json!({"type": "Exempt", "exempt": no_seats})),
        (CATCH_ALL, limited(5, 0, json!({"type": "Reject"}))),
        ("leader-election", limited(10, 0, queue(16, 4))),
        ("node-high", limited(40, 25, queue(64, 6))),
        ("system", limited(30, 33, queue(64, 6))),
        ("workload-high", limited(40, 50, queue(128, 6))),
        ("workload-low", limited(100, 90, queue(128, 6))),
        ("global-default", limited(20, 50, queue(128, 6))),
    ]
}

/// The specs of the default FlowSchemas, by name.
pub fn flow_schemas() -> Vec<(&'static str, Value)> {
    let user = |name: &str| json!({"kind": "User", "user": {"name": name}});
    let group = |name: &str| json!({"kind": "Group", "group": {"name": name}});
    let everyone = [group("system:unauthenticated"), group("system:authenticated")];
    let nodes = [group("system:nodes")];
    let (controllers, scheduler) =
        ([user("system:kube-controller-manager")], [user("system:kube-scheduler")]);
    let kube_system = [json!({"kind": "ServiceAccount",
        "serviceAccount": {"namespace": "kube-system", "name": "*"}})];

    let leases = |verbs: &[&str]| {
        json!({"verbs": verbs, "apiGroups": ["coordination.k8s.io"], "resources": ["leases"],
            "namespaces": ["*"]})
    };
    let anywhere = |group: &str, resources: &[&str]| {
        json!({"verbs": ["*"], "apiGroups": [group], "resources": resources,
            "namespaces": ["*"], "clusterScope": true})
    };
    let all_requests = |subjects: &[Value]| {
        json!({"subjects": subjects, "resourceRules": [anywhere("*", &["*"])],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]})
    };
    let probes = json!({"subjects": everyone, "nonResourceRules": [
        {"verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"]}]});
    let elections = json!({"subjects": [controllers[0], scheduler[0], kube_system[0]],
        "resourceRules": [leases(&["get", "create", "update"])]});
    let heartbeats = json!({"subjects": nodes,
        "resourceRules": [anywhere("", &["nodes", "nodes/status"]), leases(&["*"])]});
    let accounts = [group("system:serviceaccounts")];

    let (single, by_user, by_namespace) = (None, Some("ByUser"), Some("ByNamespace"));
    let high = "workload-high";
    let schemas = [
        (EXEMPT, 1, EXEMPT, single, all_requests(&[group("system:masters")])),
        ("probes", 2, EXEMPT, single, probes),
        ("system-leader-election", 100, "leader-election", by_user, elections),
        ("system-node-high", 400, "node-high", by_user, heartbeats),
        ("system-nodes", 500, "system", by_user, all_requests(&nodes)),
        ("kube-controller-manager", 800, high, by_namespace, all_requests(&controllers)),
        ("kube-scheduler", 800, high, by_namespace, all_requests(&scheduler)),
        ("kube-system-service-accounts", 900, high, by_namespace, all_requests(&kube_system)),
        ("service-accounts", 9000, "workload-low", by_user, all_requests(&accounts)),
        ("global-default", 9900, "global-default", by_user, all_requests(&everyone)),
        (CATCH_ALL, 10000, CATCH_ALL, by_user, all_requests(&everyone)),
    ];
    let specs = schemas.into_iter().map(|(name, precedence, level, distinguisher, rule)| {
        let mut spec = json!({"matchingPrecedence": precedence,
            "priorityLevelConfiguration": {"name": level}, "rules": [rule]});
        if let Some(method) = distinguisher {
            spec["distinguisherMethod"] = json!({"type": method});
        }
        (name, spec)
    });
    specs.collect()
}

/// The fixed spec of a mandatory object. `None` for any other name.
pub(super) fn mandatory(name: &str, all: fn() -> Vec<(&'static str, Value)>) -> Option<Value> {
    let all = [EXEMPT, CATCH_ALL].contains(&name).then(all)?;
    all.into_iter().find(|(known, _)| *known == name).map(|(_, spec)| spec)
}

#[cfg(test)]
mod tests {
    use skiff_proto::FieldValidation;

    use super::super::{flow_schema, priority_level_configuration};
    use super::*;

    #[test]
    fn default_objects_are_valid_and_stored_unchanged() {
        for (kind, specs) in [
            (&flow_schema::KIND, flow_schemas()),
            (&priority_level_configuration::KIND, priority_levels()),
        ] {
            for (name, spec) in specs {
                let json = json!({"metadata": {"name": name}, "spec": spec}).to_string();
                let (mut object, _) =
                    kind.decode(json.as_bytes(), FieldValidation::Strict).expect(name);
                kind.apply_defaults(&mut object);
                assert_eq!(object["spec"], spec, "{name}");
                assert_eq!(kind.validate_create(&object), [], "{name}");
            }
        }
    }
}
