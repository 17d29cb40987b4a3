//! Admission webhooks, called over HTTPS.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_apiserver::authn::User;
use skiff_client::{Patch, Target, WriteOptions};
use skiff_kinds::builtin::admissionregistration::webhook::{
    MUTATING_WEBHOOK_CONFIGURATIONS as MUTATING, VALIDATING_WEBHOOK_CONFIGURATIONS as VALIDATING,
};
use skiff_proto::resource::{
    CONFIG_MAPS, HORIZONTAL_POD_AUTOSCALERS, LEASES, LIMIT_RANGES, NAMESPACES, NODES, PODS,
    SERVICES,
};
use skiff_proto::{Resource, Status};
use tokio::sync::Barrier;

use crate::custom::define;
use crate::support::{Server, config_map, one, pod, value};
use crate::webhook_server::{Reply, WebhookServer, allow, deny, patch};

/// A webhook `PATH.example.com` for one resource, with `fields` merged into it.
fn webhook(hooks: &WebhookServer, path: &str, resource: &str, fields: Value) -> Value {
    let mut webhook = json!({
        "name": format!("{path}.example.com"), "clientConfig": hooks.client_config(path),
        "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"],
            "resources": [resource]}],
        "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30});
    json_patch::merge(&mut webhook, &fields);
    webhook
}

/// Replaces the one configuration of this kind.
async fn configure(server: &Server, kind: &Resource, webhooks: &[Value]) {
    let _ = server.delete(&Target::one(kind, "", "test")).await;
    let configuration = json!({"metadata": {"name": "test"}, "webhooks": webhooks});
    server.create(kind, "", configuration).await.unwrap();
}

/// Creates a ConfigMap with the label `test`. Those of the server itself do not have it.
async fn create(server: &Server, name: &str) -> Result<Value, Status> {
    let mut object = config_map(name, "v");
    object["metadata"]["labels"] = json!({"test": "yes"});
    server.create(&CONFIG_MAPS, "default", object).await.map(|object| value(&object))
}

/// A webhook for the ConfigMaps of `create`.
fn for_maps(hooks: &WebhookServer, path: &str, mut fields: Value) -> Value {
    fields["objectSelector"] = json!({"matchLabels": {"test": "yes"}});
    webhook(hooks, path, "configmaps", fields)
}

fn add(path: &str, value: Value) -> Reply {
    patch(json!([{"op": "add", "path": path, "value": value}]))
}

#[tokio::test]
async fn a_review_describes_the_request_and_reuses_the_connection() {
    let server = Server::start().await;
    let reply = || Reply::Response(json!({"allowed": true, "warnings": ["careful"]}));
    let hooks = WebhookServer::start(move |_, _| reply()).await;
    configure(&server, &VALIDATING, &[for_maps(&hooks, "a", json!({}))]).await;

    let json = Bytes::from(r#"{"metadata": {"name": "c", "labels": {"test": "yes"}}}"#);
    let options = WriteOptions { dry_run: true, ..WriteOptions::default() };
    let written = server.api.create(&Target::all(&CONFIG_MAPS, "default"), json, &options).await;
    assert_eq!(written.unwrap().warnings, ["careful"]);
    let (_, mut review) = hooks.take_calls().remove(0);
    let request = review["request"].as_object_mut().unwrap();
    assert!(request.remove("uid").unwrap().is_string());
    assert_eq!(request.remove("object").unwrap()["kind"], "ConfigMap");
    let kind = json!({"group": "", "version": "v1", "kind": "ConfigMap"});
    let resource = json!({"group": "", "version": "v1", "resource": "configmaps"});
    let expected = json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "request": {
        "kind": kind, "requestKind": kind, "resource": resource, "requestResource": resource,
        "name": "c", "namespace": "default", "operation": "CREATE", "oldObject": null,
        "userInfo": {"username": "admin", "groups": ["system:masters", "system:authenticated"]},
        "dryRun": true,
        "options": {"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1", "dryRun": ["All"],
            "fieldValidation": "Strict"}}});
    assert_eq!(review, expected);

    create(&server, "c").await.unwrap();
    let target = one(&CONFIG_MAPS, "c");
    server.merge(&target, json!({"data": {"k": "w"}})).await.unwrap();
    // A read brings the cache up to date. A write that starts from a stale object is sent twice.
    server.api.get(&target).await.unwrap();
    server.delete(&target).await.unwrap();
    let summary = |(_, review): &(String, Value)| {
        let request = &review["request"];
        let data = |key: &str| &request[key]["data"]["k"];
        json!([request["operation"], data("oldObject"), data("object")])
    };
    let seen: Value = hooks.take_calls().iter().map(summary).collect();
    assert_eq!(seen, json!([["CREATE", null, "v"], ["UPDATE", "v", "w"], ["DELETE", "w", null]]));
    assert!(hooks.connections.load(Ordering::Relaxed) < 4, "one connection for each call");
}

#[tokio::test]
async fn a_denial_keeps_the_webhooks_code_and_ignores_the_failure_policy() {
    let server = Server::start().await;
    let hooks = WebhookServer::start(|_, request| {
        Reply::Response(match request["name"].as_str().unwrap() {
            "reason" => json!({"status": {"code": 403, "reason": "Forbidden"}}),
            "success" => json!({"status": {"code": 200, "message": "no"}}),
            _ => json!({}),
        })
    })
    .await;
    let ignoring = for_maps(&hooks, "a", json!({"failurePolicy": "Ignore"}));
    configure(&server, &VALIDATING, &[ignoring]).await;
    for (name, code, end) in [
        ("reason", 403, ": Forbidden"),
        ("success", 400, ": no"),
        ("empty", 400, " without explanation"),
    ] {
        let status = create(&server, name).await.unwrap_err();
        let message = format!(r#"admission webhook "a.example.com" denied the request{end}"#);
        assert_eq!((status.code, status.message), (code, message));
    }
}

#[tokio::test]
async fn validating_webhooks_run_in_parallel() {
    let server = Server::start().await;
    let barrier = Arc::new(Barrier::new(3));
    let hooks = WebhookServer::start(move |_, _| Reply::AllowAfter(barrier.clone())).await;
    let all = ["a", "b", "c"].map(|path| for_maps(&hooks, path, json!({})));
    configure(&server, &VALIDATING, &all).await;
    create(&server, "c").await.unwrap();
    assert_eq!(hooks.take_calls().len(), 3);
}

#[tokio::test]
async fn mutations_are_chained_defaulted_and_reinvoked_once() {
    let server = Server::start().await;
    let hooks = WebhookServer::start(|path, request| {
        let containers = request["object"]["spec"]["containers"].as_array().unwrap();
        match path {
            "count" => add("/metadata/labels/containers", containers.len().to_string().into()),
            "inject" => add("/spec/containers/-", json!({"name": "sidecar", "image": "proxy"})),
            _ => allow(),
        }
    })
    .await;
    let limits = json!([{"type": "Container", "default": {"cpu": "1"}}]);
    let range = json!({"metadata": {"name": "cpu"}, "spec": {"limits": limits}});
    server.create(&LIMIT_RANGES, "default", range).await.unwrap();
    server.api.get(&one(&LIMIT_RANGES, "cpu")).await.unwrap();
    let again = || json!({"reinvocationPolicy": "IfNeeded"});
    let older = json!({"admissionReviewVersions": ["v2", "v1beta1", "v1"]});
    let all = [("count", again()), ("inject", older), ("last", json!({}))];
    let all = all.map(|(path, fields)| webhook(&hooks, path, "pods", fields));
    configure(&server, &MUTATING, &all).await;

    let pod = value(&*server.pod("web").await);
    assert_eq!(pod["metadata"]["labels"]["containers"], "2");
    let sidecar = &pod["spec"]["containers"][1];
    assert_eq!(sidecar["terminationMessagePolicy"], "File");
    assert_eq!(sidecar["resources"]["limits"]["cpu"], "1", "built-in plugins run again");
    let calls = hooks.take_calls();
    let paths: Vec<&str> = calls.iter().map(|(path, _)| path.as_str()).collect();
    assert_eq!(paths, ["count", "inject", "last", "count"]);
    assert_eq!(calls[1].1["apiVersion"], "admission.k8s.io/v1beta1");

    // Nothing changes the object after `count`.
    configure(&server, &MUTATING, &[all[0].clone(), all[2].clone()]).await;
    server.pod("db").await;
    assert_eq!(hooks.take_paths(), ["count", "last"]);
}

/// Tekton's webhook restores the nulls that its CRD requires and that decoding has pruned.
#[tokio::test]
async fn nulls_from_a_webhook_or_an_apply_are_validated_before_they_are_pruned() {
    const FETCHES: Resource = Resource::new("example.com", "v1", "fetches");
    let server = Server::start().await;
    let section = json!({"type": "object", "required": ["origin"], "properties": {
        "origin": {"x-kubernetes-preserve-unknown-fields": true}, "note": {"type": "string"}}});
    let schema = json!({"type": "object", "properties": {"spec": section, "status": section}});
    let definition = json!({"metadata": {"name": "fetches.example.com"}, "spec": {
        "group": "example.com", "scope": "Namespaced",
        "names": {"plural": "fetches", "kind": "Fetch"},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema}}]}});
    define(&server, definition).await;
    let fetch = |name: &str| {
        json!({"apiVersion": "example.com/v1", "kind": "Fetch", "metadata": {"name": name},
            "spec": {"origin": null}})
    };
    let create = async |name| server.create(&FETCHES, "default", fetch(name)).await;
    let message = create("plain").await.unwrap_err().message;
    assert!(message.ends_with("spec.origin: Required value"), "{message}");

    let apply = Patch::Apply { json: fetch("applied").to_string().into(), force: false };
    let options = WriteOptions { field_manager: "test".into(), ..WriteOptions::default() };
    let applied = server.api.patch(&one(&FETCHES, "applied"), apply, &options).await.unwrap();
    assert_eq!(value(&applied.object)["spec"], json!({}));

    let hooks = WebhookServer::start(|path, request| {
        let field = if request["name"] == "typed" { "note" } else { "origin" };
        add(&format!("/{path}/{field}"), Value::Null)
    })
    .await;
    let both = [("spec", "fetches"), ("status", "fetches/status")];
    let both = both.map(|(path, resource)| webhook(&hooks, path, resource, json!({})));
    configure(&server, &MUTATING, &both).await;
    let message = create("typed").await.unwrap_err().message;
    assert!(message.contains("spec.note in body must be of type string"), "{message}");
    let created = value(&create("mutated").await.unwrap());
    assert_eq!(created["spec"], json!({}));
    // A null that is not stored changes neither the generation nor the resourceVersion.
    let target = one(&FETCHES, "mutated");
    assert_eq!(value(&server.merge(&target, json!({})).await.unwrap()), created);
    let status = json!({"note": "failed"});
    let written = server.merge(&target.subresource("status"), json!({"status": status})).await;
    assert_eq!(value(&written.unwrap())["status"], status);
}

#[tokio::test]
async fn the_failure_policy_decides_about_a_broken_webhook() {
    let server = Server::start().await;
    let hooks = WebhookServer::start(|path, _| match path {
        "hang" => Reply::Hang,
        "huge" => Reply::Huge,
        "garbage" => Reply::Raw(200, "<html>"),
        "error" => Reply::Raw(500, "boom"),
        "empty" => Reply::Raw(200, "{}"),
        "uid" => Reply::Response(json!({"uid": "1", "allowed": true})),
        "untyped" => Reply::Response(json!({"allowed": true, "patch": "W10="})),
        _ => patch(json!({})),
    })
    .await;
    let other_ca = WebhookServer::start(|_, _| allow()).await.ca_bundle.clone();
    for (path, fields, expected) in [
        ("hang", json!({"timeoutSeconds": 1}), r#"/hang?timeout=1s": context deadline exceeded"#),
        ("huge", json!({}), "the response is larger than"),
        ("garbage", json!({}), "the response cannot be decoded"),
        ("error", json!({}), r#"500 Internal Server Error: "boom""#),
        ("empty", json!({}), "received invalid webhook response: webhook response was absent"),
        ("uid", json!({}), "expected response.uid="),
        ("untyped", json!({}), "returned response.patch but not response.patchType"),
        ("patch", json!({}), "received undecodable patch in webhook response"),
        ("tls", json!({"clientConfig": {"caBundle": other_ca}}), "invalid peer certificate"),
        ("roots", json!({"clientConfig": {"caBundle": null}}), "certificate"),
        ("bundle", json!({"clientConfig": {"caBundle": "eA=="}}), "unable to load root"),
    ] {
        let mut broken = for_maps(&hooks, path, fields);
        configure(&server, &MUTATING, &[broken.clone()]).await;
        let status = create(&server, path).await.unwrap_err();
        let start = format!(r#"Internal error occurred: failed calling webhook "{path}.example"#);
        assert!(
            status.message.starts_with(&start) && status.message.contains(expected),
            "{status}"
        );
        assert_eq!((status.code, &*status.reason), (500, "InternalError"));
        broken["failurePolicy"] = "Ignore".into();
        configure(&server, &MUTATING, &[broken]).await;
        create(&server, path).await.unwrap();
    }
    configure(&server, &VALIDATING, &[for_maps(&hooks, "patch", json!({}))]).await;
    let status = create(&server, "validated").await.unwrap_err();
    assert!(status.message.ends_with("validating webhook may not return response.patch"));
}

#[tokio::test]
async fn a_bad_patch_fails_the_request_whatever_the_failure_policy() {
    let server = Server::start().await;
    create(&server, "c").await.unwrap();
    // The request brings the webhook's patch.
    let hooks = WebhookServer::start(|_, request| match request["object"]["data"]["k"].as_str() {
        Some(operations) => patch(serde_json::from_str(operations).unwrap()),
        None => add("/data", json!({})),
    })
    .await;
    configure(&server, &MUTATING, &[for_maps(&hooks, "a", json!({"failurePolicy": "Ignore"}))])
        .await;
    let set = |path: &str, value: Value| json!([{"op": "add", "path": path, "value": value}]);
    let nest = [
        json!({"op": "add", "path": "/b", "value": {}}),
        json!({"op": "move", "from": "/data", "path": "/b/data"}),
        json!({"op": "move", "from": "/b", "path": "/data"}),
    ];
    let target = one(&CONFIG_MAPS, "c");
    for (operations, code) in [
        (set("/kind", json!("Secret")), 500),
        (set("/data", json!(1)), 500),
        (set("", json!([])), 500),
        (json!([{"op": "remove", "path": "/a/b"}]), 500),
        (json!([{"op": "x", "path": "/a"}]), 500),
        (nest.iter().cycle().take(9000).cloned().collect(), 500),
        (set("/metadata/uid", json!("7")), 422),
        (set("/metadata/name", json!("other")), 422),
        (set("/metadata/namespace", json!("kube-system")), 400),
    ] {
        let change = json!({"data": {"k": operations.to_string()}});
        let status = server.merge(&target, change).await.unwrap_err();
        assert_eq!(status.code, code, "{status}");
    }
    let status = server.delete(&target).await.unwrap_err();
    assert!(status.message.contains("attempted to modify the object"), "{status}");
    assert_eq!(value(&server.api.get(&target).await.unwrap())["data"]["k"], "v");

    let mut moved = config_map("d", &set("/metadata/namespace", json!("kube-system")).to_string());
    moved["metadata"]["labels"] = json!({"test": "yes"});
    assert_eq!(server.create(&CONFIG_MAPS, "default", moved).await.unwrap_err().code, 400);
}

#[tokio::test]
async fn a_namespace_selector_follows_the_namespaces_labels() {
    let server = Server::start().await;
    let hooks = WebhookServer::start(|_, _| deny("no")).await;
    let selector = json!({"namespaceSelector": {"matchLabels": {"env": "prod"}}});
    configure(&server, &VALIDATING, &[for_maps(&hooks, "a", selector)]).await;
    create(&server, "before").await.unwrap();
    let labels = json!({"metadata": {"labels": {"env": "prod"}}});
    server.merge(&Target::one(&NAMESPACES, "", "default"), labels).await.unwrap();
    assert_eq!(create(&server, "after").await.unwrap_err().code, 400);
}

#[tokio::test]
async fn match_conditions_see_the_objects_the_request_and_the_authorizer() {
    let server = Server::start().await;
    let hooks = WebhookServer::start(|_, _| deny("no")).await;
    let failing = "object.data.missing == 'x'";
    let account = "authorizer.serviceAccount('default', 'default')";
    for (index, (expressions, policy, code)) in [
        (vec!["object.data.k == 'v'", "oldObject == null"], "Fail", Some(400)),
        (vec!["request.userInfo.username != 'admin'"], "Fail", None),
        (vec!["authorizer.requestResource.check('delete').allowed()"], "Fail", Some(400)),
        (
            vec![&*format!("{account}.group('').resource('pods').check('get').allowed()")],
            "Fail",
            None,
        ),
        (vec![failing], "Fail", Some(403)),
        (vec![failing], "Ignore", None),
        (vec![failing, "false"], "Fail", None),
    ]
    .into_iter()
    .enumerate()
    {
        let condition = |(at, text)| json!({"name": format!("c{at}"), "expression": text});
        let conditions: Value = expressions.iter().enumerate().map(condition).collect();
        let fields = json!({"matchConditions": conditions, "failurePolicy": policy});
        configure(&server, &VALIDATING, &[for_maps(&hooks, "a", fields)]).await;
        let result = create(&server, &format!("c{index}")).await;
        assert_eq!(result.as_ref().err().map(|status| status.code), code, "{result:?}");
    }
}

#[tokio::test]
async fn an_equivalent_match_converts_the_object_both_ways() {
    let server = Server::start().await;
    let hooks =
        WebhookServer::start(|_, _| add("/spec/targetCPUUtilizationPercentage", json!(42))).await;
    let mut older = webhook(&hooks, "a", "horizontalpodautoscalers", json!({}));
    older["rules"][0]["apiVersions"] = json!(["v1"]);
    configure(&server, &MUTATING, &[older]).await;
    let autoscaler = json!({"metadata": {"name": "web"}, "spec": {"maxReplicas": 3,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}});
    let created = server.create(&HORIZONTAL_POD_AUTOSCALERS, "default", autoscaler).await;
    let target = &value(&created.unwrap())["spec"]["metrics"][0]["resource"]["target"];
    assert_eq!(target["averageUtilization"], 42);
    let request = &hooks.take_calls()[0].1["request"];
    assert_eq!(request["object"]["apiVersion"], "autoscaling/v1");
    assert_eq!([&request["kind"]["version"], &request["requestKind"]["version"]], ["v1", "v2"]);
}

#[tokio::test]
async fn subresources_are_sent_with_their_own_kind() {
    let server = Server::start().await;
    server.create(&PODS, "default", pod("web")).await.unwrap();
    let hooks = WebhookServer::start(|_, request| {
        deny(&format!("{} {}", request["operation"], request["kind"]["kind"]))
    })
    .await;
    configure(&server, &VALIDATING, &[webhook(&hooks, "a", "pods/*", json!({}))]).await;
    let status = server.bind("web", "node").await.unwrap_err();
    assert!(status.message.ends_with(r#""CREATE" "Binding""#), "{status}");
    let change = json!({"status": {"message": "hello"}});
    let status = server.merge(&one(&PODS, "web").subresource("status"), change).await.unwrap_err();
    assert!(status.message.ends_with(r#""UPDATE" "Pod""#), "{status}");
}

#[tokio::test]
async fn a_service_is_resolved_and_verified_by_its_name() {
    let server = Server::start().await;
    let hooks = WebhookServer::start(|path, _| deny(path)).await;
    let call = async |name: &str| {
        let service =
            json!({"namespace": "default", "name": name, "port": hooks.port, "path": "/p"});
        let fields = json!({"clientConfig": {"url": null, "service": service}});
        configure(&server, &VALIDATING, &[for_maps(&hooks, "a", fields)]).await;
        create(&server, "c").await.unwrap_err().message
    };
    let external = json!({"type": "ExternalName", "externalName": "127.0.0.1"});
    let empty = json!({"ports": [{"port": hooks.port}]});
    for (name, spec) in [("hook", &external), ("other", &external), ("empty", &empty)] {
        let service = json!({"metadata": {"name": name}, "spec": spec});
        server.create(&SERVICES, "default", service).await.unwrap();
    }
    for (name, expected) in [
        ("hook", "denied the request: p"),
        ("other", "invalid peer certificate"),
        ("empty", r#"no endpoints available for service "empty""#),
        ("missing", r#""missing" not found"#),
    ] {
        let message = call(name).await;
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test]
async fn a_broken_webhook_stops_neither_heartbeats_nor_its_own_deletion() {
    let server = Server::start().await;
    server.create(&NODES, "", json!({"metadata": {"name": "n1"}})).await.unwrap();
    let hooks = WebhookServer::start(|path, _| match path {
        "deny" => deny("no"),
        _ => Reply::Raw(500, "boom"),
    })
    .await;
    let status = Target::one(&NODES, "", "n1").subresource("status");
    let lease = |name: &str| json!({"metadata": {"name": name}, "spec": {"holderIdentity": name}});

    for kind in [&MUTATING, &VALIDATING] {
        configure(&server, kind, &[webhook(&hooks, "error", "*/*", json!({}))]).await;
    }
    assert_eq!(create(&server, "c").await.unwrap_err().code, 500);
    server.create(&LEASES, "default", lease("operator")).await.unwrap();
    server.merge(&status, json!({"status": {"phase": "Running"}})).await.unwrap();

    // Not even a denial stops a node.
    configure(&server, &MUTATING, &[webhook(&hooks, "deny", "*/*", json!({}))]).await;
    let node = server.core.as_user(User::new("system:node:n1", &["system:nodes"]));
    let options = WriteOptions::default();
    let leases = Target::all(&LEASES, "kube-node-lease");
    node.create(&leases, lease("n1").to_string().into(), &options).await.unwrap();
    let change = skiff_client::Patch::Merge(r#"{"status": {"phase": "Pending"}}"#.into());
    node.patch(&status, change, &options).await.unwrap();
    // Other Leases can be denied, unless a stalled host makes the call time out and fail open.
    let start = std::time::Instant::now();
    match server.create(&LEASES, "default", lease("denied")).await {
        Err(status) => assert_eq!(status.code, 400),
        Ok(_) => assert!(start.elapsed().as_secs() >= 2, "the denial was ignored"),
    }

    for kind in [&MUTATING, &VALIDATING] {
        server.delete(&Target::one(kind, "", "test")).await.unwrap();
    }
    create(&server, "c").await.unwrap();
}

#[tokio::test]
async fn calls_are_counted_by_their_outcome() {
    let server = Server::start().await;
    let hooks = WebhookServer::start(|path, request| {
        match (path.contains("counted-mutating"), request["name"].as_str().unwrap()) {
            (true, "bad-patch") => add("/no/such", json!(1)),
            (true, "ignored") | (false, "failed") => patch(json!("not a patch")),
            (false, "denied") => Reply::Response(json!({"status": {"code": 403}})),
            _ => allow(),
        }
    })
    .await;
    let conditions = json!([{"name": "c", "expression": "request.name != 'excluded'"}]);
    let mutating = for_maps(&hooks, "counted-mutating", json!({"failurePolicy": "Ignore"}));
    configure(&server, &MUTATING, &[mutating]).await;
    let validating = for_maps(&hooks, "counted", json!({"matchConditions": conditions}));
    configure(&server, &VALIDATING, &[validating]).await;
    for name in ["allowed", "bad-patch", "ignored", "failed", "denied", "excluded"] {
        let _ = create(&server, name).await;
    }
    crate::admission_config::assert_metrics(&[
        r#"admission_webhook_request_total{code="200",name="counted.example.com",operation="CREATE",rejected="false",type="validating"} 2"#,
        r#"admission_webhook_admission_duration_seconds_bucket{name="counted.example.com",operation="CREATE",rejected="true",type="validating",le="+Inf"} 2"#,
        r#"admission_webhook_rejection_count{error_type="no_error",name="counted.example.com",operation="CREATE",rejection_code="403",type="validating"} 1"#,
        r#"admission_webhook_rejection_count{error_type="calling_webhook_error",name="counted.example.com",operation="CREATE",rejection_code="503",type="validating"} 1"#,
        r#"admission_webhook_rejection_count{error_type="apiserver_internal_error",name="counted-mutating.example.com",operation="CREATE",rejection_code="0",type="admit"} 1"#,
        r#"admission_webhook_fail_open_count{name="counted-mutating.example.com",type="admit"} 1"#,
        r#"admission_match_condition_exclusions_total{kind="webhook",name="counted.example.com",operation="CREATE",type="validate"} 1"#,
    ]);
}
