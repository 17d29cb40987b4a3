//! Jobs, CronJobs and budgets: defaults, broken ones, and what may change.

use serde_json::{Value, json};

use super::{kind, prepared};

fn template() -> Value {
    json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i:1"}]}})
}

/// A Job as it is stored, with `spec` beside its template.
fn job(spec: Value) -> Value {
    let mut object = json!({"metadata": {"name": "once", "namespace": "shop", "uid": "u1"},
                            "spec": {"template": template()}});
    merge(&mut object["spec"], spec);
    let mut object = prepared(kind("Job"), &object);
    kind("Job").prepare_for_create(&mut object);
    object
}

fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (key, value) in from {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, from) => *into = from,
    }
}

fn told(errors: Vec<crate::FieldError>) -> Vec<String> {
    errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect()
}

#[test]
fn what_a_job_defaults_to() {
    let defaults = |spec: Value| {
        let mut spec = job(spec)["spec"].take();
        for key in ["template", "selector", "manualSelector", "suspend", "completionMode"] {
            spec.as_object_mut().expect("an object").remove(key);
        }
        spec
    };
    assert_eq!(
        defaults(json!({})),
        json!({"parallelism": 1, "completions": 1, "backoffLimit": 6,
               "podReplacementPolicy": "TerminatingOrFailed"})
    );
    // A queue of work: done once a pod says so.
    assert_eq!(defaults(json!({"parallelism": 3})).get("completions"), None);
    assert_eq!(defaults(json!({"completions": 3}))["parallelism"], 1);
    assert_eq!(defaults(json!({"backoffLimitPerIndex": 1}))["backoffLimit"], i32::MAX);
    let rules = json!({"podFailurePolicy": {"rules": [{"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]}]}});
    let with_policy = defaults(rules);
    assert_eq!(with_policy["podReplacementPolicy"], "Failed");
    let pattern = &with_policy["podFailurePolicy"]["rules"][0]["onPodConditions"][0];
    assert_eq!(*pattern, json!({"type": "DisruptionTarget", "status": "True"}));
}

#[test]
fn a_cron_job_keeps_its_template_as_it_is() {
    let cron_job =
        json!({"spec": {"schedule": "@daily", "jobTemplate": {"spec": {"template": template()}}}});
    let spec = prepared(kind("CronJob"), &cron_job)["spec"].take();
    assert_eq!(spec["concurrencyPolicy"], "Allow");
    assert_eq!(
        (&spec["successfulJobsHistoryLimit"], &spec["failedJobsHistoryLimit"]),
        (&json!(3), &json!(1))
    );
    let job = spec["jobTemplate"]["spec"].as_object().expect("an object");
    assert_eq!(job.keys().collect::<Vec<_>>(), ["template"]);
    assert_eq!(job["template"]["spec"]["containers"][0]["imagePullPolicy"], "IfNotPresent");
}

#[test]
fn broken_jobs_in_upstreams_words() {
    let rule = |rule: Value| json!({"podFailurePolicy": {"rules": [rule]}});
    let indexed = |more: Value| {
        let mut spec = json!({"completionMode": "Indexed", "completions": 5});
        merge(&mut spec, more);
        spec
    };
    for (spec, expected) in [
        (json!({}), None),
        (
            json!({"parallelism": -1}),
            Some("spec.parallelism: Invalid value: -1: must be greater than or equal to 0"),
        ),
        (
            json!({"template": {"spec": {"restartPolicy": "Always"}}}),
            Some(
                "spec.template.spec.restartPolicy: Required value: valid values: \"OnFailure\", \"Never\"",
            ),
        ),
        (
            json!({"template": {"metadata": {"labels": {"job-name": "x"}}}}),
            Some(
                "spec.template.metadata.labels[job-name]: Invalid value: {\"batch.kubernetes.io/controller-uid\":\"u1\",\"batch.kubernetes.io/job-name\":\"once\",\"controller-uid\":\"u1\",\"job-name\":\"x\"}: must be 'once'",
            ),
        ),
        (
            json!({"completionMode": "Sorted"}),
            Some(
                "spec.completionMode: Unsupported value: \"Sorted\": supported values: \"NonIndexed\", \"Indexed\"",
            ),
        ),
        (
            json!({"backoffLimitPerIndex": 1}),
            Some("spec.backoffLimitPerIndex: Invalid value: 1: requires indexed completion mode"),
        ),
        (
            json!({"managedBy": "me"}),
            Some(
                "spec.managedBy: Invalid value: \"me\": must be a domain-prefixed path (such as \"acme.io/foo\")",
            ),
        ),
        (
            json!({"completionMode": "Indexed", "parallelism": 1}),
            Some("spec.completions: Required value: when completion mode is Indexed"),
        ),
        (
            indexed(json!({"parallelism": 10_000_000})),
            Some(
                "spec.parallelism: Invalid value: 10000000: must be less than or equal to 100000 when completion mode is Indexed",
            ),
        ),
        (
            indexed(json!({"successPolicy": {"rules": [{"succeededIndexes": "1,3-9"}]}})),
            Some(
                "spec.successPolicy.rules[0].succeededIndexes: Invalid value: \"1,3-9\": error parsing succeededIndexes: too large index: \"9\"",
            ),
        ),
        (
            indexed(
                json!({"successPolicy": {"rules": [{"succeededIndexes": "0-1", "succeededCount": 3}]}}),
            ),
            Some(
                "spec.successPolicy.rules[0].succeededCount: Invalid value: 3: must be less than or equal to 2 (the number of indexes in the specified succeededIndexes field)",
            ),
        ),
        (
            rule(json!({"action": "FailJob"})),
            Some(
                "spec.podFailurePolicy.rules[0]: Invalid value: specifying one of OnExitCodes and OnPodConditions is required",
            ),
        ),
        (
            rule(json!({"action": "FailJob", "onExitCodes": {"operator": "In", "values": [0]}})),
            Some(
                "spec.podFailurePolicy.rules[0].onExitCodes.values[0]: Invalid value: 0: must not be 0 for the In operator",
            ),
        ),
        (
            rule(json!({"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [1]}})),
            Some(
                "spec.podFailurePolicy.rules[0].action: Invalid value: \"FailIndex\": requires the backoffLimitPerIndex to be set",
            ),
        ),
    ] {
        let errors = told(kind("Job").validate_create(&job(spec.clone())));
        assert_eq!(errors, expected.map(str::to_owned).into_iter().collect::<Vec<_>>(), "{spec}");
    }
}

#[test]
fn what_may_change_of_a_job() {
    let fields = |old: &Value, mut new: Value| {
        kind("Job").prepare_for_update(&mut new, old);
        let errors = kind("Job").validate_update(&new, old);
        errors.into_iter().map(|e| e.field).collect::<Vec<_>>()
    };
    let changed = |old: &Value, change: Value| {
        let mut new = old.clone();
        merge(&mut new["spec"], change);
        fields(old, new)
    };
    let with_cpu = |old: &Value| {
        let mut new = old.clone();
        new["spec"]["template"]["spec"]["containers"][0]["resources"] =
            json!({"limits": {"cpu": "2"}});
        fields(old, new)
    };
    let place = json!({"template": {"spec": {"nodeSelector": {"disk": "fast"}}}});
    let running = job(json!({}));
    assert_eq!(changed(&running, json!({"parallelism": 4, "suspend": true})), [""; 0]);
    assert_eq!(changed(&running, json!({"completions": 4})), ["spec.completions"]);
    assert_eq!(changed(&running, place.clone()), ["spec.template"]);
    assert_eq!(with_cpu(&running), ["spec.template"]);
    let mut suspended = job(json!({"suspend": true}));
    assert_eq!(changed(&suspended, place.clone()), [""; 0]);
    suspended["status"]["startTime"] = json!("2024-01-01T00:00:00Z");
    assert_eq!(changed(&suspended, place.clone()), ["spec.template"]);
    suspended["status"]["conditions"] = json!([{"type": "Suspended", "status": "True"}]);
    assert_eq!(changed(&suspended, place), [""; 0]);
    assert_eq!(with_cpu(&suspended), [""; 0]);
    suspended["status"]["active"] = json!(1);
    assert_eq!(with_cpu(&suspended), ["spec.template"]);
    let indexed = job(json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3}));
    assert_eq!(changed(&indexed, json!({"completions": 5, "parallelism": 5})), [""; 0]);
    assert_eq!(changed(&indexed, json!({"completions": 5})), ["spec.completions"]);
}

#[test]
fn a_status_never_goes_back() {
    let check = |old: Value, new: Value, expected: &[&str]| {
        let with = |status: Value| {
            let mut job = job(json!({}));
            job["status"] = status;
            job
        };
        let errors = kind("Job").validate_status_update(&with(new), &with(old));
        assert_eq!(told(errors), expected);
    };
    let met = json!({"type": "SuccessCriteriaMet", "status": "True"});
    let complete = json!({"type": "Complete", "status": "True"});
    let done = json!({"startTime": "2024-01-01T00:00:00Z", "completionTime": "2024-01-01T00:01:00Z",
                      "succeeded": 1, "conditions": [met, complete]});
    check(json!({"startTime": "2024-01-01T00:00:00Z"}), done.clone(), &[]);
    check(
        done.clone(),
        json!({"startTime": "2024-01-01T00:00:00Z"}),
        &[
            "status.succeeded: Invalid value: 0: cannot decrease the succeeded counter",
            "status.conditions: Invalid value: cannot disable the terminal Complete=True condition",
            "status.conditions: Invalid value: cannot disable the SuccessCriteriaMet=True condition",
        ],
    );
    let mut early = done;
    early["uncountedTerminatedPods"] = json!({"failed": ["a"]});
    early["active"] = json!(1);
    check(
        json!({}),
        early,
        &[
            "status.active: Invalid value: 1: active>0 is invalid for finished job",
            "status.uncountedTerminatedPods: Invalid value: {\"failed\":[\"a\"]}: must be empty for finished job",
        ],
    );
}

#[test]
fn broken_cron_jobs_in_upstreams_words() {
    for (key, value, expected) in [
        (
            "schedule",
            json!("0 25 * * *"),
            "spec.schedule: Invalid value: \"0 25 * * *\": end of range (25) above maximum (23): 25",
        ),
        (
            "schedule",
            json!("TZ=UTC @daily"),
            "spec.schedule: Invalid value: \"TZ=UTC @daily\": cannot use TZ or CRON_TZ in schedule, use timeZone field instead",
        ),
        (
            "timeZone",
            json!("Mars/Olympus"),
            "spec.timeZone: Invalid value: \"Mars/Olympus\": unknown time zone Mars/Olympus",
        ),
        (
            "timeZone",
            json!("Local"),
            "spec.timeZone: Invalid value: \"Local\": timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones",
        ),
        (
            "concurrencyPolicy",
            json!("Queue"),
            "spec.concurrencyPolicy: Unsupported value: \"Queue\": supported values: \"Allow\", \"Forbid\", \"Replace\"",
        ),
    ] {
        let mut object = json!({"metadata": {"name": "often", "namespace": "shop"},
            "spec": {"schedule": "@daily", "timeZone": "Europe/Berlin", "jobTemplate": {"spec": {"template": template()}}}});
        object["spec"][key] = value;
        let object = prepared(kind("CronJob"), &object);
        assert_eq!(told(kind("CronJob").validate_create(&object)), [expected]);
    }
}

#[test]
fn broken_budgets_in_upstreams_words() {
    for (spec, expected) in [
        (json!({"minAvailable": "50%", "selector": {}}), vec![]),
        (
            json!({"minAvailable": 1, "maxUnavailable": 1}),
            vec![
                "spec: Invalid value: {\"maxUnavailable\":1,\"minAvailable\":1}: minAvailable and maxUnavailable cannot be both set",
            ],
        ),
        (
            json!({"maxUnavailable": -1}),
            vec!["spec.maxUnavailable: Invalid value: -1: must be greater than or equal to 0"],
        ),
        (
            json!({"minAvailable": "101%"}),
            vec!["spec.minAvailable: Invalid value: \"101%\": must not be greater than 100%"],
        ),
        (
            json!({"unhealthyPodEvictionPolicy": "Never"}),
            vec![
                "spec.unhealthyPodEvictionPolicy: Unsupported value: \"Never\": supported values: \"AlwaysAllow\", \"IfHealthyBudget\"",
            ],
        ),
    ] {
        let object = json!({"metadata": {"name": "web", "namespace": "shop"}, "spec": spec});
        let object = prepared(kind("PodDisruptionBudget"), &object);
        assert_eq!(told(kind("PodDisruptionBudget").validate_create(&object)), expected);
    }
}

#[test]
fn what_an_earlier_version_stored_can_still_be_updated() {
    let selector = json!({"manualSelector": true, "selector": {"matchLabels": {}}});
    let mut stored = job(selector);
    // Refused today, and without a default of today in what may not change.
    stored["spec"]["completionMode"] = json!("Ordered");
    stored["spec"]["template"]["spec"].as_object_mut().expect("a spec").remove("dnsPolicy");
    let mut new = stored.clone();
    kind("Job").apply_defaults(&mut new);
    assert!(!kind("Job").validate_create(&new).is_empty());
    assert_eq!(kind("Job").validate_update(&new, &stored), []);

    new["spec"]["parallelism"] = json!(-1);
    new["spec"]["template"]["spec"]["dnsPolicy"] = json!("Default");
    let errors = kind("Job").validate_update(&new, &stored);
    let fields: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
    assert_eq!(fields, ["spec.parallelism", "spec.template"]);
}
