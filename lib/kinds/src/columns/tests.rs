//! Cells as `kubectl get -o wide` shows them.

use serde_json::json;

use super::*;
use crate::builtin::core::pod;
use crate::three_way::tests::random::{self, Random};
use crate::{kinds, lookup};

fn now() -> SystemTime {
    Timestamp::parse("2024-01-01T01:00:00Z").expect("a time").system_time()
}

/// The cells of a kind that stand between name and age, and behind the age.
fn row(kind: &str, object: &Value) -> String {
    let kind = kinds().iter().find(|k| k.kind == kind).expect("a kind");
    let cells = (kind.columns.cells)(object, now());
    let plain = |cell: &Value| cell.as_str().map_or_else(|| cell.to_string(), str::to_owned);
    cells.iter().map(plain).collect::<Vec<_>>().join("|")
}

#[test]
fn every_kind_has_a_cell_for_each_column() {
    for kind in kinds() {
        let columns = kind.columns.columns;
        for object in [json!({}), json!({"metadata": {"name": "a"}, "spec": [1], "status": "x"})] {
            assert_eq!((kind.columns.cells)(&object, now()).len(), columns.len(), "{}", kind.kind);
        }
        assert!(columns.iter().any(|column| column.format == "name"), "{}", kind.kind);
        assert!(columns.iter().all(|column| !column.description.is_empty()), "{}", kind.kind);
    }
}

#[test]
fn cells_show_nothing_that_is_passed_over() {
    for kind in kinds() {
        for seed in 0..100 {
            let object = random::object(&mut Random::new(seed), kind.fields, 0);
            let object = Value::Object(object);
            let read = read(object.to_string().as_bytes()).expect("JSON");
            let cells = |object| (kind.columns.cells)(object, now());
            assert_eq!(cells(&read), cells(&object), "{} {object}", kind.kind);
        }
    }
    let labelled = json!({"metadata": {"labels": {"env": "a"}, "managedFields": [1]}});
    let read = read(labelled.to_string().as_bytes()).expect("JSON");
    assert_eq!(read, json!({"metadata": {"labels": {"env": "a"}}}));
}

#[test]
fn numbers_are_numbers() {
    let replica_set = json!({"spec": {"replicas": 2}, "status": {"replicas": 1}});
    let kind = kinds().iter().find(|k| k.kind == "ReplicaSet").expect("a kind");
    let cells = (kind.columns.cells)(&replica_set, now());
    assert_eq!(cells[1..4], [json!(2), json!(1), json!(0)]);
}

#[test]
fn status_of_a_pod() {
    let running = json!({"state": {"running": {}}, "ready": true});
    let ended = |code: i64, reason: &str| json!({"state": {"terminated": {"exitCode": code, "reason": reason}}});
    let cases = [
        (json!({"phase": "Pending"}), "Pending"),
        (
            json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "reason": "SchedulingGated"}]}),
            "SchedulingGated",
        ),
        (
            json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]}),
            "Pending",
        ),
        (json!({"phase": "Running", "containerStatuses": [running]}), "Running"),
        (
            json!({"phase": "Running", "containerStatuses": [{"state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}),
            "CrashLoopBackOff",
        ),
        (json!({"phase": "Failed", "containerStatuses": [ended(3, "")]}), "ExitCode:3"),
        (json!({"phase": "Failed", "reason": "Evicted"}), "Evicted"),
        (
            json!({"phase": "Running", "containerStatuses": [ended(0, "Completed"), running]}),
            "NotReady",
        ),
        (
            json!({"phase": "Running", "containerStatuses": [ended(0, "Completed"), running],
                "conditions": [{"type": "Ready", "status": "True"}]}),
            "Running",
        ),
        (
            json!({"phase": "Failed", "containerStatuses": [ended(0, "Completed"), ended(1, "Error")]}),
            "Error",
        ),
        (
            json!({"phase": "Pending", "initContainerStatuses": [{"state": {"running": {}}}]}),
            "Init:0/2",
        ),
        (
            json!({"phase": "Pending", "initContainerStatuses": [ended(0, "Completed"), ended(1, "Error")]}),
            "Init:Error",
        ),
    ];
    for (status, expected) in cases {
        let mut pod = json!({"spec": {"initContainers": [{}, {}]}, "status": status});
        assert_eq!(pod::columns::status(&pod), expected, "{pod}");
        pod["metadata"]["deletionTimestamp"] = "2024-01-01T00:00:00Z".into();
        let over = lookup(&pod, "status.phase").is_some_and(|phase| phase == "Failed");
        assert_eq!(
            pod::columns::status(&pod),
            if over { expected } else { "Terminating" },
            "{pod}"
        );
    }
}

#[test]
fn restarts_sidecars_and_gates_of_a_pod() {
    let pod = json!({
        "metadata": {"name": "web", "creationTimestamp": "2024-01-01T00:00:00Z"},
        "spec": {"containers": [{}], "nodeName": "n1", "readinessGates": [{"conditionType": "a"}, {"conditionType": "b"}],
            "initContainers": [{"name": "log", "restartPolicy": "Always"}, {"name": "once"}]},
        "status": {"phase": "Running", "podIP": "10.42.0.2",
            "conditions": [{"type": "a", "status": "True"}, {"type": "b", "status": "False"}],
            "initContainerStatuses": [
                {"name": "log", "ready": true, "started": true, "restartCount": 1, "state": {"running": {}}},
                {"name": "once", "restartCount": 7, "state": {"terminated": {"exitCode": 0}}}],
            "containerStatuses": [{"ready": true, "restartCount": 2, "state": {"running": {}},
                "lastState": {"terminated": {"finishedAt": "2024-01-01T00:59:00Z"}}}]}});
    assert_eq!(row("Pod", &pod), "web|2/2|Running|3 (60s ago)|60m|10.42.0.2|n1|<none>|1/2");
}

#[test]
fn addresses_and_ports_of_a_service() {
    for (spec, expected) in [
        (
            json!({"type": "NodePort", "clusterIP": "10.43.0.7", "selector": {"app": "web"},
                "ports": [{"port": 80, "nodePort": 30080, "protocol": "TCP"}]}),
            "web|NodePort|10.43.0.7|<none>|80:30080/TCP|60m|app=web",
        ),
        (
            json!({"type": "LoadBalancer", "clusterIP": "10.43.0.8", "ports": [{"port": 53, "protocol": "UDP"}]}),
            "web|LoadBalancer|10.43.0.8|<pending>|53/UDP|60m|<none>",
        ),
        (
            json!({"type": "ExternalName", "externalName": "example.test"}),
            "web|ExternalName|<none>|example.test|<none>|60m|<none>",
        ),
    ] {
        let metadata = json!({"name": "web", "creationTimestamp": "2024-01-01T00:00:00Z"});
        assert_eq!(row("Service", &json!({"metadata": metadata, "spec": spec})), expected);
    }
}

#[test]
fn an_event_that_is_a_series() {
    let event = json!({
        "metadata": {"name": "e"}, "type": "Warning", "reason": "BackOff", "message": "again\n",
        "involvedObject": {"kind": "Pod", "name": "web", "fieldPath": "spec.containers{a}"},
        "eventTime": "2024-01-01T00:00:00Z", "reportingComponent": "kubelet",
        "series": {"count": 4, "lastObservedTime": "2024-01-01T00:59:50Z"}});
    assert_eq!(
        row("Event", &event),
        "10s|Warning|BackOff|pod/web|spec.containers{a}|kubelet|again|60m|4|e"
    );
}

#[test]
fn many_endpoints_are_shortened() {
    let addresses: Vec<Value> = (1..=5).map(|n| json!({"ip": format!("10.42.0.{n}")})).collect();
    let endpoints = json!({"subsets": [{"addresses": addresses, "ports": [{"port": 80}]}]});
    let shown = row("Endpoints", &endpoints);
    assert_eq!(shown, "|10.42.0.1:80,10.42.0.2:80,10.42.0.3:80 + 2 more...|<unknown>");
}

#[test]
fn how_far_work_has_come() {
    let job = |parallelism: u32, completions: Value, condition: &str| {
        json!({"metadata": {"name": "sum", "creationTimestamp": "2024-01-01T00:00:00Z"},
            "spec": {"parallelism": parallelism, "completions": completions, "template": {"spec": {"containers": [{"name": "c", "image": "i"}]}}},
            "status": {"succeeded": 1, "startTime": "2024-01-01T00:00:00Z", "completionTime": "2024-01-01T00:00:09Z",
                "conditions": [{"type": condition, "status": "True"}]}})
    };
    assert_eq!(row("Job", &job(1, json!(3), "Complete")), "sum|Complete|1/3|9s|60m|c|i|<none>");
    assert_eq!(
        row("Job", &job(2, json!(null), "FailureTarget")),
        "sum|FailureTarget|1/1 of 2|9s|60m|c|i|<none>"
    );
    let cron_job = json!({"metadata": {"name": "often"}, "spec": {"schedule": "@daily"},
                          "status": {"lastScheduleTime": "2024-01-01T00:59:00Z", "active": [{}]}});
    assert_eq!(row("CronJob", &cron_job), "often|@daily|<none>|False|1|60s|<unknown>|||<none>");
    let budget = json!({"metadata": {"name": "web"}, "spec": {"maxUnavailable": "30%"}, "status": {"disruptionsAllowed": 2}});
    assert_eq!(row("PodDisruptionBudget", &budget), "web|N/A|30%|2|<unknown>");
}
