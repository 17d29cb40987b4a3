//! The record of changes and ended pods: what it has, who sees it, and how large it gets.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_apiserver::authn::User;
use skiff_client::{Api, DeleteOptions, Patch, Target, WriteOptions};
use skiff_proto::model::{Change, History};
use skiff_proto::resource::{CONFIG_MAPS, LEASES, NAMESPACES, PODS, ROLE_BINDINGS, ROLES, SECRETS};
use skiff_store::kv::{KeyRange, KeyValue, RangeRequest};
use skiff_test_support::wait::until_ok;

use crate::support::{Server, config_map, one, value};

fn config() -> Config {
    Config { history_retention: Duration::from_secs(3600), ..Config::default() }
}

fn namespace(name: &str) -> Target {
    Target::one(&NAMESPACES, "", name)
}

async fn read(api: &Arc<dyn Api>, target: Target) -> Vec<Change> {
    api.get(&target.subresource("history")).await.unwrap().parse::<History>().unwrap().changes
}

/// Without the service account that every test server has.
async fn lines(api: &Arc<dyn Api>, target: Target) -> Vec<String> {
    let changes =
        read(api, target).await.into_iter().filter(|change| change.kind != "ServiceAccount");
    changes.map(|of| format!("{} {} {}/{}", of.user, of.verb, of.resource, of.name)).collect()
}

async fn stored(server: &Server) -> Vec<KeyValue> {
    let range = RangeRequest::new(KeyRange::Prefix("/skiff-history/".into()));
    server.kv.range(range).await.unwrap().kvs
}

async fn until_stored(server: &Server, is_done: impl Fn(&str) -> bool) -> String {
    until_ok(async || {
        let values = Vec::from_iter(stored(server).await.into_iter().map(|kv| kv.value));
        let text = String::from_utf8(values.concat()).unwrap();
        if is_done(&text) { Ok(text) } else { Err("the history is stored".to_owned()) }
    })
    .await
}

async fn let_read(server: &Server, namespace: &str, user: &str, rule: Value) -> Arc<dyn Api> {
    let typed = |kind: &str| json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind, "metadata": {"name": user}});
    let (mut role, mut binding) = (typed("Role"), typed("RoleBinding"));
    role["rules"] = json!([rule]);
    binding["roleRef"] = json!({"kind": "Role", "name": user});
    binding["subjects"] = json!([{"kind": "User", "name": user}]);
    server.create(&ROLES, namespace, role).await.unwrap();
    server.create(&ROLE_BINDINGS, namespace, binding).await.unwrap();
    server.core.as_user(User::new(user, &[]))
}

#[tokio::test]
async fn it_has_the_writes_of_users_and_survives_a_restart() {
    let server = Server::with(config()).await;
    let settings = one(&CONFIG_MAPS, "settings");
    server.config_map("settings", "fast").await;
    server.merge(&settings, json!({"data": {"k": "safe"}})).await.unwrap();

    let patch = |text: &str| Patch::Merge(json!({"data": {"k": text}}).to_string().into());
    let dry_run = WriteOptions { dry_run: true, ..WriteOptions::default() };
    server.api.patch(&settings, patch("dry"), &dry_run).await.unwrap();
    server.merge(&settings, json!({"metadata": {"finalizers": null}})).await.unwrap();
    assert!(server.create(&CONFIG_MAPS, "default", config_map("settings", "twice")).await.is_err());
    let lease =
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "l"}});
    server.create(&LEASES, "default", lease).await.unwrap();
    let controller =
        server.core.as_user(User::new("system:kube-controller-manager", &["system:masters"]));
    controller.patch(&settings, patch("routine"), &WriteOptions::default()).await.unwrap();
    drop(controller);

    server.delete(&settings).await.unwrap();
    until_stored(&server, |text| text.contains(r#""verb":"delete""#)).await;
    let server = server.restart(config()).await;
    let expected =
        ["create", "update", "delete"].map(|verb| format!("admin {verb} configmaps/settings"));
    assert_eq!(lines(&server.api, namespace("default")).await, expected);
    let changes = read(&server.api, settings).await;
    let field = &changes[1].fields[0];
    assert_eq!((&*field.path, json!([field.old, field.new])), ("data.k", json!(["fast", "safe"])));
    assert_eq!(changes[2].manifest.as_ref().unwrap()["data"]["k"], "routine");

    let server =
        server.restart(Config { history_retention: Duration::from_nanos(1), ..config() }).await;
    assert_eq!(lines(&server.api, namespace("default")).await, [""; 0]);
}

#[tokio::test]
async fn no_value_of_a_secret_is_stored() {
    let server = Server::with(config()).await;
    let secret = |text: &str| {
        let annotations =
            json!({"note": text, "kubectl.kubernetes.io/last-applied-configuration": text});
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db", "annotations": annotations},
            "stringData": {"password": text, text.len().to_string(): text}})
    };
    server.create(&SECRETS, "default", secret("hunter2")).await.unwrap();
    server.merge(&one(&SECRETS, "db"), secret("hunter2-next")).await.unwrap();
    server
        .merge(&one(&SECRETS, "db"), json!({"data": null, "metadata": {"annotations": null}}))
        .await
        .unwrap();
    server.merge(&one(&SECRETS, "db"), secret("hunter2")).await.unwrap();
    server.delete(&one(&SECRETS, "db")).await.unwrap();
    let text = until_stored(&server, |text| text.contains(r#""verb":"delete""#)).await;
    assert!(
        text.contains("data.password") && !text.contains("hunter2") && !text.contains("aHVudGVy"),
        "{text}"
    );
}

#[tokio::test]
async fn a_user_sees_only_what_they_may_get_and_nothing_of_an_earlier_namespace() {
    let server = Server::with(config()).await;
    let shop = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    server.create(&NAMESPACES, "", shop.clone()).await.unwrap();
    let old = server.create(&CONFIG_MAPS, "shop", config_map("public", "old")).await.unwrap();
    server.delete(&Target::of(&CONFIG_MAPS, &old)).await.unwrap();
    server.delete(&namespace("shop")).await.unwrap();
    let mut terminating = value(&server.api.get(&namespace("shop")).await.unwrap());
    terminating["spec"] = json!({});
    server.update(&namespace("shop").subresource("finalize"), terminating).await.unwrap();
    server.create(&NAMESPACES, "", shop).await.unwrap();

    for (place, name) in [("shop", "public"), ("shop", "private"), ("default", "public")] {
        server.create(&CONFIG_MAPS, place, config_map(name, "new")).await.unwrap();
    }
    let rule = json!({"apiGroups": [""], "resources": ["configmaps", "namespaces"], "resourceNames": ["public", "shop"], "verbs": ["get"]});
    let bob = let_read(&server, "shop", "bob", rule).await;
    let private = Target::one(&CONFIG_MAPS, "shop", "private").subresource("history");
    assert_eq!(bob.get(&private).await.unwrap_err().code, 403);
    for scope in ["shop", "*"] {
        let expected = ["admin create namespaces/shop", "admin create configmaps/public"];
        assert_eq!(lines(&bob, namespace(scope)).await, expected);
    }
    for subresource in ["connections", "usage", "volumes"] {
        assert_eq!(
            bob.get(&namespace("shop").subresource(subresource)).await.unwrap_err().code,
            403
        );
    }
    assert_eq!(bob.get(&one(&PODS, "web").subresource("lastlog")).await.unwrap_err().code, 403);
    let anonymous = server.core.as_user(User::anonymous());
    assert_eq!(anonymous.get(&namespace("*").subresource("history")).await.unwrap_err().code, 401);
    assert!(
        lines(&server.api, namespace("shop"))
            .await
            .contains(&"admin delete namespaces/shop".into())
    );
}

#[tokio::test]
async fn a_permission_for_one_name_does_not_cover_an_earlier_object_of_that_name() {
    let server = Server::with(config()).await;
    let rule = json!({"apiGroups": [""], "resources": ["configmaps", "pods/log"], "resourceNames": ["home"], "verbs": ["get"]});
    let bob = let_read(&server, "default", "bob", rule).await;
    let home = one(&CONFIG_MAPS, "home");
    server.config_map("home", "of ann").await;
    server.delete(&home).await.unwrap();
    assert_eq!(read(&bob, home.clone()).await.len(), 2);

    // What a controller creates has no record.
    let controller =
        server.core.as_user(User::new("system:kube-controller-manager", &["system:masters"]));
    let new = config_map("home", "of bob").to_string().into();
    let all = Target::all(&CONFIG_MAPS, "default");
    controller.create(&all, new, &WriteOptions::default()).await.unwrap();
    assert_eq!(read(&bob, home.clone()).await, []);
    server.delete(&home).await.unwrap();
    assert_eq!(lines(&bob, namespace("default")).await, ["admin delete configmaps/home"]);
    assert_eq!(read(&server.api, home).await.len(), 3);

    let pod = one(&PODS, "home");
    server.pod("home").await;
    server.bind("home", "n1").await.unwrap();
    let now = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    server.api.delete(&pod, &now).await.unwrap();
    let log = pod.subresource("lastlog");
    bob.get(&log).await.unwrap();
    server.pod("home").await;
    assert_eq!(bob.get(&log).await.unwrap_err().code, 404);
    server.api.get(&log).await.unwrap();
}

#[tokio::test]
async fn it_has_who_ended_a_pod_and_how_its_containers_exited() {
    let server = Server::with(config()).await;
    let web = one(&PODS, "web");
    server.pod("web").await;
    server.bind("web", "n1").await.unwrap();
    server.delete(&web).await.unwrap();
    let end = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
    let status =
        json!({"status": {"phase": "Failed", "containerStatuses": [{"name": "c", "state": end}]}});
    server.merge(&web.clone().subresource("status"), status).await.unwrap();
    let kubelet = server.core.as_user(User::new("system:node:n1", &["system:nodes"]));
    let now = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    kubelet.delete(&web, &now).await.unwrap();
    let expected =
        ["admin create pods/web", "admin delete pods/web", "system:node:n1 end pods/web"];
    assert_eq!(lines(&server.api, web.clone()).await, expected);
    let ended = read(&server.api, web).await.pop().unwrap().ended.unwrap();
    assert_eq!(
        (&*ended.node, ended.containers[0].exit_code, &*ended.containers[0].reason),
        ("n1", Some(137), "OOMKilled")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_is_bounded_and_displaces_only_its_own_changes() {
    let server = Server::with(config()).await;
    server.config_map("quiet", "1").await;
    let mut floods = Vec::new();
    for user in 0..8 {
        server.config_map(&format!("noisy-{user}"), "").await;
        let api = server.core.as_user(User::new(&format!("robot-{user}"), &["system:masters"]));
        floods.push(async move {
            let target = one(&CONFIG_MAPS, &format!("noisy-{user}"));
            for round in 0..60 {
                let data = json!({"data": {"k": format!("round-{round}-{}", "x".repeat(7000))}});
                api.patch(&target, Patch::Merge(data.to_string().into()), &WriteOptions::default())
                    .await
                    .unwrap();
                // Slow enough for each change to be recorded whole.
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
    }
    futures_util::future::join_all(floods).await;
    server.config_map("last", "1").await;
    let text =
        until_stored(&server, |text| text.contains(r#""name":"last""#) && text.len() <= 4 << 20)
            .await;
    assert!(text.contains(r#""name":"quiet""#) && text.len() > 1 << 20);
}
