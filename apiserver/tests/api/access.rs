//! Who speaks, and what they may: roles, bindings, impersonation, tokens, nodes.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_apiserver::authn::User;
use skiff_apiserver::authn::token::Issuer;
use skiff_client::{Api, ListOptions, Target, WriteOptions};
use skiff_proto::resource::{
    CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, CONFIG_MAPS, CSI_DRIVERS, LEASES, NAMESPACES, NODES,
    PODS, ROLE_BINDINGS, ROLES, SECRETS, SERVICE_ACCOUNTS,
};
use skiff_proto::{FieldSelector, Resource, Status};

use crate::support::{Server, one, pod, value};

const RBAC: &str = "rbac.authorization.k8s.io";

fn role(name: &str, verbs: &[&str], resources: &[&str]) -> Value {
    json!({"apiVersion": format!("{RBAC}/v1"), "kind": "Role", "metadata": {"name": name},
           "rules": [{"verbs": verbs, "apiGroups": [""], "resources": resources}]})
}

fn binding(kind: &str, name: &str, role: (&str, &str), user: &str) -> Value {
    json!({"apiVersion": format!("{RBAC}/v1"), "kind": kind, "metadata": {"name": name},
           "roleRef": {"kind": role.0, "name": role.1}, "subjects": [{"kind": "User", "name": user}]})
}

async fn make(api: &dyn Api, r: &Resource, ns: &str, object: Value) -> Result<Value, Status> {
    let json = Bytes::from(object.to_string());
    let made = api.create(&Target::all(r, ns), json, &WriteOptions::default()).await?;
    Ok(value(&made.object))
}

async fn list(api: &dyn Api, r: &Resource, ns: &str) -> Result<usize, String> {
    let listed = api.list(&Target::all(r, ns), &ListOptions::default()).await;
    listed.map(|list| list.items.len()).map_err(|status| status.message)
}

#[tokio::test]
async fn what_is_granted_counts_at_once_and_what_is_taken_back_does_not() {
    let server = Server::start().await;
    let jane = server.core.as_user(User::new("jane", &[]));
    let refused = r#"pods is forbidden: User "jane" cannot list resource "pods" in API group "" in the namespace "default""#;
    assert_eq!(list(&*jane, &PODS, "default").await, Err(refused.to_owned()));
    for n in 0..20 {
        let reader = binding("RoleBinding", "jane", ("ClusterRole", "view"), "jane");
        server.create(&ROLE_BINDINGS, "default", reader).await.unwrap();
        assert_eq!(list(&*jane, &PODS, "default").await, Ok(0), "round {n}");
        assert!(list(&*jane, &PODS, "kube-system").await.is_err());
        assert!(list(&*jane, &SECRETS, "default").await.is_err(), "view shows no secrets");
        server.delete(&one(&ROLE_BINDINGS, "jane")).await.unwrap();
        server.core.ready().await.unwrap();
        assert!(list(&*jane, &PODS, "default").await.is_err(), "round {n}");
    }
}

#[tokio::test]
async fn nobody_gives_more_than_they_have() {
    let server = Server::start().await;
    let admin = binding("RoleBinding", "joe", ("ClusterRole", "admin"), "joe");
    server.create(&ROLE_BINDINGS, "default", admin).await.unwrap();
    let joe = server.core.as_user(User::new("joe", &[]));
    make(&*joe, &ROLES, "default", role("reader", &["get"], &["pods"])).await.unwrap();
    let refused = make(&*joe, &ROLES, "default", role("more", &["get", "use"], &["nodes"])).await;
    assert_eq!(
        refused.unwrap_err().message,
        "roles.rbac.authorization.k8s.io \"more\" is forbidden: user \"joe\" (groups=[\"system:authenticated\"]) is attempting to grant RBAC permissions not currently held:\n{APIGroups:[\"\"], Resources:[\"nodes\"], Verbs:[\"get\" \"use\"]}"
    );
    let edit = binding("RoleBinding", "ann", ("ClusterRole", "edit"), "ann");
    make(&*joe, &ROLE_BINDINGS, "default", edit).await.unwrap();
    let root = binding("RoleBinding", "root", ("ClusterRole", "cluster-admin"), "joe");
    assert_eq!(make(&*joe, &ROLE_BINDINGS, "default", root).await.unwrap_err().code, 403);
    let lost = binding("RoleBinding", "lost", ("ClusterRole", "nowhere"), "joe");
    assert_eq!(make(&*joe, &ROLE_BINDINGS, "default", lost).await.unwrap_err().code, 404);
}

/// A client may name a namespace beside a thing that has none.
#[tokio::test]
async fn who_may_everything_in_a_namespace_may_nothing_outside() {
    let server = Server::start().await;
    let root = binding("RoleBinding", "root", ("ClusterRole", "cluster-admin"), "joe");
    server.create(&ROLE_BINDINGS, "default", root).await.unwrap();
    let joe = server.core.as_user(User::new("joe", &[]));
    assert_eq!(list(&*joe, &SECRETS, "default").await, Ok(0));
    assert!(list(&*joe, &NODES, "default").await.is_err());
    assert!(list(&*joe, &CLUSTER_ROLES, "default").await.is_err());
    let namespace = |name: &str| Target::one(&NAMESPACES, "default", name);
    joe.get(&namespace("default")).await.unwrap();
    assert_eq!(joe.get(&namespace("kube-system")).await.unwrap_err().code, 403);
}

#[tokio::test]
async fn a_role_gathers_the_rules_of_others() {
    let server = Server::start().await;
    let labels = json!({"rbac.authorization.k8s.io/aggregate-to-view": "true"});
    let mut widgets = role("widgets", &["get"], &["widgets"]);
    (widgets["kind"], widgets["metadata"]["labels"]) = (json!("ClusterRole"), labels);
    server.create(&CLUSTER_ROLES, "", widgets).await.unwrap();
    // `admin` gathers `edit`, which gathers `view`.
    let has = |role: &Value| role["rules"].to_string().contains("widgets");
    let admin = Target::one(&CLUSTER_ROLES, "", "admin");
    let gathered = async {
        while !server.api.get(&admin).await.is_ok_and(|role| has(&value(&role))) {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(30), gathered).await.expect("gathered");
}

fn headers(list: &[(&'static str, &str)]) -> HeaderMap {
    let pair = |(name, value): &(&'static str, &str)| {
        (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
    };
    list.iter().map(pair).collect()
}

#[tokio::test]
async fn who_may_acts_as_somebody_else() {
    let server = Server::start().await;
    let (admin, jane) =
        (Arc::new(User::new("a", &["system:masters"])), Arc::new(User::new("jane", &[])));
    let wanted = headers(&[("impersonate-user", "joe"), ("impersonate-group", "dev")]);
    let joe = server.core.identify(Some(&admin), &wanted).await.unwrap();
    assert_eq!((joe.name.as_str(), joe.groups[0].as_str()), ("joe", "dev"));
    assert_eq!(
        server.core.identify(Some(&jane), &wanted).await.unwrap_err().message,
        r#"users "joe" is forbidden: User "jane" cannot impersonate resource "users" in API group "" at the cluster scope"#
    );
}

pub fn with_tokens() -> Config {
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
    let random = ring::rand::SystemRandom::new();
    let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
    let key = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, key);
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----\n");
    let issuer = Issuer::new("https://kubernetes.default.svc".into(), &pem).unwrap();
    Config { tokens: Some(Arc::new(issuer)), ..Config::default() }
}

#[tokio::test]
async fn a_token_speaks_for_its_account_while_its_pod_is_there() {
    let server = Server::with(with_tokens()).await;
    let web = server.pod("web").await;
    let made = value(&web);
    assert!(made["spec"]["volumes"][0]["name"].as_str().unwrap().starts_with("kube-api-access-"));
    let bound =
        json!({"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": made["metadata"]["uid"]});
    let request = json!({"spec": {"boundObjectRef": bound, "expirationSeconds": 600}});
    let target = one(&SERVICE_ACCOUNTS, "default").subresource("token");
    let json = Bytes::from(request.to_string());
    let answer = server.api.create(&target, json, &WriteOptions::default()).await.unwrap();
    let answer = value(&answer.object);
    let token = answer["status"]["token"].as_str().unwrap();
    let bearer = headers(&[("authorization", &format!("Bearer {token}"))]);
    let user = server.core.identify(None, &bearer).await.unwrap();
    assert_eq!(user.name, "system:serviceaccount:default:default");
    assert_eq!(user.extra["authentication.kubernetes.io/pod-name"], ["web"]);
    let review = json!({"spec": {"token": token}});
    let reviews = Resource::new("authentication.k8s.io", "v1", "tokenreviews");
    let reviewed = make(&*server.api, &reviews, "", review.clone()).await.unwrap();
    assert_eq!(reviewed["status"]["user"]["username"], "system:serviceaccount:default:default");

    server.delete(&one(&PODS, "web")).await.unwrap();
    server.core.ready().await.unwrap();
    assert_eq!(server.core.identify(None, &bearer).await.unwrap_err().code, 401);
    let reviewed = make(&*server.api, &reviews, "", review).await.unwrap();
    assert_eq!(reviewed["status"]["authenticated"], Value::Null);
    let odd = headers(&[("authorization", "Bearer eyJhbGciOiJub25lIn0.e30.")]);
    assert_eq!(server.core.identify(None, &odd).await.unwrap_err().code, 401);
}

#[tokio::test]
async fn a_review_says_what_a_request_would_get() {
    let server = Server::start().await;
    let view = binding("ClusterRoleBinding", "jane", ("ClusterRole", "view"), "jane");
    server.create(&CLUSTER_ROLE_BINDINGS, "", view).await.unwrap();
    let reviews = Resource::new("authorization.k8s.io", "v1", "subjectaccessreviews");
    let ask = async |verb: &str| {
        let attributes = json!({"verb": verb, "resource": "pods", "namespace": "default"});
        let review = json!({"spec": {"user": "jane", "resourceAttributes": attributes}});
        make(&*server.api, &reviews, "", review).await.unwrap()["status"].clone()
    };
    let why = r#"RBAC: allowed by ClusterRoleBinding "jane" of ClusterRole "view" to User "jane""#;
    assert_eq!(ask("list").await, json!({"allowed": true, "reason": why}));
    assert_eq!(ask("delete").await["allowed"], false);
    let own = Resource::new("authentication.k8s.io", "v1", "selfsubjectreviews");
    let jane = server.core.as_user(User::new("jane", &["dev"]));
    let me = make(&*jane, &own, "", json!({})).await.unwrap();
    assert_eq!(
        me["status"]["userInfo"],
        json!({"username": "jane", "groups": ["dev", "system:authenticated"]})
    );
}

#[tokio::test]
async fn a_node_gets_what_drivers_and_ephemeral_containers_ask_for() {
    let server = Server::with(with_tokens()).await;
    let node = server.core.as_user(User::new("system:node:n1", &["system:nodes"]));
    let driver = json!({"metadata": {"name": "vault.test"}, "spec": {"tokenRequests": [{"audience": "vault"}]}});
    server.create(&CSI_DRIVERS, "", driver).await.unwrap();
    for resource in [SERVICE_ACCOUNTS, SECRETS] {
        server.create(&resource, "default", json!({"metadata": {"name": "bot"}})).await.unwrap();
    }
    let mut web = pod("web");
    web["spec"]["serviceAccountName"] = json!("bot");
    web["spec"]["volumes"] = json!([{"name": "v", "csi": {"driver": "vault.test"}},
        {"name": "w", "persistentVolumeClaim": {"claimName": "data"}}]);
    let web = server.create(&PODS, "default", web).await.unwrap();
    server.bind("web", "n1").await.unwrap();
    for (audience, allowed) in [("vault", true), ("bank", false)] {
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": web.uid()});
        let request = json!({"spec": {"audiences": [audience], "boundObjectRef": bound}});
        let target = one(&SERVICE_ACCOUNTS, "bot").subresource("token");
        let token =
            node.create(&target, request.to_string().into(), &WriteOptions::default()).await;
        assert_eq!(token.is_ok(), allowed, "{audience}: {token:?}");
    }
    assert_eq!(node.get(&one(&SECRETS, "bot")).await.unwrap_err().code, 403);
    let debugger = json!({"name": "d", "image": "i", "envFrom": [{"secretRef": {"name": "bot"}}]});
    let target = one(&PODS, "web").subresource("ephemeralcontainers");
    server.merge(&target, json!({"spec": {"ephemeralContainers": [debugger]}})).await.unwrap();
    node.get(&one(&SECRETS, "bot")).await.unwrap();

    server.create(&SECRETS, "default", json!({"metadata": {"name": "chap"}})).await.unwrap();
    assert_eq!(node.get(&one(&SECRETS, "chap")).await.unwrap_err().code, 403);
    let volume = json!({"metadata": {"name": "lun"}, "spec": {"capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"], "claimRef": {"namespace": "default", "name": "data"},
        "iscsi": {"targetPortal": "p", "iqn": "iqn.2026-01.a:b", "lun": 0, "secretRef": {"name": "chap"}}}});
    server.create(&skiff_proto::resource::PERSISTENT_VOLUMES, "", volume).await.unwrap();
    node.get(&one(&SECRETS, "chap")).await.unwrap();
}

#[tokio::test]
async fn a_node_has_to_do_with_its_own_pods_only() {
    let server = Server::start().await;
    let node = |name: &str| {
        server.core.as_user(User::new(&format!("system:node:{name}"), &["system:nodes"]))
    };
    let (n1, n2) = (node("n1"), node("n2"));
    let object =
        |name: &str| json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}});
    make(&*n1, &NODES, "", object("n1")).await.unwrap();
    let refused = make(&*n1, &NODES, "", object("n2")).await.unwrap_err();
    assert_eq!(
        refused.message,
        r#"nodes "n2" is forbidden: node "n1" is not allowed to modify node "n2""#
    );
    let mut web = pod("web");
    web["spec"]["volumes"] = json!([{"name": "v", "secret": {"secretName": "s"}}]);
    server.create(&PODS, "default", web).await.unwrap();
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}});
    server.create(&SECRETS, "default", secret).await.unwrap();
    assert_eq!(n1.get(&one(&SECRETS, "s")).await.unwrap_err().code, 403);
    server.bind("web", "n1").await.unwrap();
    n1.get(&one(&SECRETS, "s")).await.unwrap();
    let refused = n2.get(&one(&SECRETS, "s")).await.unwrap_err().message;
    assert!(
        refused.ends_with("no relationship found between node 'n2' and this object"),
        "{refused}"
    );
    let own = ListOptions {
        fields: FieldSelector::equal("spec.nodeName", "n1"),
        ..ListOptions::default()
    };
    assert_eq!(n1.list(&Target::all(&PODS, ""), &own).await.unwrap().items.len(), 1);
    // Others' pods it may follow, since network policies select them, and not read one by one.
    assert_eq!(n2.get(&one(&PODS, "web")).await.unwrap_err().code, 403);
    let status = skiff_client::Patch::Merge(Bytes::from(r#"{"status":{"phase":"Running"}}"#));
    let target = one(&PODS, "web").subresource("status");
    let options = WriteOptions::default();
    assert_eq!(n2.patch(&target, status.clone(), &options).await.unwrap_err().code, 403);
    n1.patch(&target, status, &options).await.unwrap();
    assert_eq!(n2.delete(&one(&PODS, "web"), &Default::default()).await.unwrap_err().code, 403);
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
                       "metadata": {"name": "n2"}});
    assert_eq!(make(&*n1, &LEASES, "kube-node-lease", lease).await.unwrap_err().code, 403);
    assert!(list(&*n1, &CONFIG_MAPS, "default").await.is_err());
}

async fn user_with(server: &Server, rule: Value) -> Arc<dyn Api> {
    let role = json!({"metadata": {"name": "narrow"}, "rules": [rule]});
    server.create(&ROLES, "default", role).await.unwrap();
    let binding = binding("RoleBinding", "narrow", ("Role", "narrow"), "jane");
    server.create(&ROLE_BINDINGS, "default", binding).await.unwrap();
    server.core.as_user(User::new("jane", &[]))
}

#[tokio::test]
async fn the_right_to_a_subresource_is_none_to_its_object() {
    let server = Server::start().await;
    let rule = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*/status", "*/scale"]});
    let jane = user_with(&server, rule).await;
    server.pod("web").await;
    server.create(&SECRETS, "default", json!({"metadata": {"name": "web"}})).await.unwrap();
    let (every, delete) = (ListOptions::default(), Default::default());
    for (resource, code) in [(&PODS, 405), (&SECRETS, 404)] {
        let all = Target::all(resource, "default").subresource("status");
        let web = one(resource, "web").subresource("status");
        assert_eq!(jane.list(&all, &every).await.unwrap_err().code, code);
        assert_eq!(jane.watch(&all, &Default::default()).await.err().unwrap().code, code);
        assert_eq!(jane.delete(&web, &delete).await.unwrap_err().code, code);
        assert_eq!(jane.delete_collection(&all, &every, &delete).await.unwrap_err().code, code);
        server.api.get(&one(resource, "web")).await.unwrap();
    }
    let reviews = Resource::new("authorization.k8s.io", "v1", "localsubjectaccessreviews");
    let asked = one(&reviews, "x").subresource("status");
    let refused = jane.create(&asked, "{}".into(), &WriteOptions::default()).await.unwrap_err();
    assert_eq!(refused.code, 403);
}

#[tokio::test]
async fn the_right_to_one_name_makes_no_other() {
    let server = Server::start().await;
    let rule = json!({"verbs": ["create", "update"], "apiGroups": ["*"], "resources": ["*"],
                      "resourceNames": ["only"]});
    let (jane, options) = (user_with(&server, rule).await, WriteOptions::default());
    let other = Bytes::from(r#"{"metadata":{"name":"any"}}"#);
    let refused = jane.create(&one(&CONFIG_MAPS, "only"), other, &options).await.unwrap_err();
    assert_eq!(refused.code, 403);
    let generated = Bytes::from(r#"{"metadata":{"generateName":"any-"}}"#);
    jane.update(&one(&LEASES, "only"), generated, &options).await.unwrap_err();
    assert!(server.names(&LEASES, "default", &ListOptions::default()).await.is_empty());
}

#[tokio::test]
async fn a_token_that_is_bound_to_a_node_ends_with_it() {
    let server = Server::with(with_tokens()).await;
    server.create(&NODES, "", json!({"metadata": {"name": "n1"}})).await.unwrap();
    let request =
        json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Node", "name": "n1"}}});
    let target = one(&SERVICE_ACCOUNTS, "default").subresource("token");
    let answer = server.api.create(&target, request.to_string().into(), &Default::default()).await;
    let token = value(&answer.unwrap().object)["status"]["token"].take();
    let bearer = headers(&[("authorization", &format!("Bearer {}", token.as_str().unwrap()))]);
    server.core.identify(None, &bearer).await.unwrap();
    server.delete(&Target::one(&NODES, "", "n1")).await.unwrap();
    server.core.ready().await.unwrap();
    assert_eq!(server.core.identify(None, &bearer).await.unwrap_err().code, 401);
}

#[tokio::test]
async fn a_pods_token_names_its_node_even_if_that_does_not_exist() {
    let server = Server::with(with_tokens()).await;
    let containers = json!([{"name": "c", "image": "i"}]);
    let pod =
        json!({"metadata": {"name": "p"}, "spec": {"nodeName": "gone", "containers": containers}});
    server.create(&PODS, "default", pod).await.unwrap();
    let request =
        json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "p"}}});
    let account = one(&SERVICE_ACCOUNTS, "default");
    let target = account.clone().subresource("token");
    let answer = server.api.create(&target, request.to_string().into(), &Default::default()).await;
    let answer = value(&answer.unwrap().object);
    assert_eq!(answer["metadata"]["uid"], server.api.get(&account).await.unwrap().uid());
    let token = answer["status"]["token"].as_str().unwrap();
    let bearer = headers(&[("authorization", &format!("Bearer {token}"))]);
    let user = server.core.identify(None, &bearer).await.unwrap();
    assert_eq!(user.extra["authentication.kubernetes.io/node-name"], ["gone"]);
    assert!(!user.extra.contains_key("authentication.kubernetes.io/node-uid"));
}

#[tokio::test]
async fn a_node_writes_nothing_that_is_of_the_whole_cluster() {
    use skiff_proto::resource::{CSI_NODES, INGRESS_CLASSES, PERSISTENT_VOLUME_CLAIMS as CLAIMS};
    let server = Server::start().await;
    let n1 = server.core.as_user(User::new("system:node:n1", &["system:nodes"]));
    let csi_node = |name: &str| json!({"metadata": {"name": name}, "spec": {}});
    make(&*n1, &CSI_NODES, "", csi_node("n1")).await.unwrap();
    assert_eq!(make(&*n1, &CSI_NODES, "", csi_node("n2")).await.unwrap_err().code, 403);
    let class =
        |name: &str, by: &str| json!({"metadata": {"name": name}, "spec": {"controller": by}});
    for refused in [class("evil", "skiff.dev/ingress"), class("skiff", "evil.test/ingress")] {
        assert_eq!(make(&*n1, &INGRESS_CLASSES, "", refused).await.unwrap_err().code, 403);
    }
    make(&*n1, &INGRESS_CLASSES, "", class("skiff", "skiff.dev/ingress")).await.unwrap();

    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    server
        .create(&CLAIMS, "default", json!({"metadata": {"name": "c"}, "spec": spec}))
        .await
        .unwrap();
    let mut web = pod("web");
    web["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
    server.create(&PODS, "default", web).await.unwrap();
    server.bind("web", "n1").await.unwrap();
    let status = async |status: Value| {
        let patch = skiff_client::Patch::Merge(json!({"status": status}).to_string().into());
        n1.patch(&one(&CLAIMS, "c").subresource("status"), patch, &Default::default()).await
    };
    status(json!({"capacity": {"storage": "2Gi"}})).await.unwrap();
    assert_eq!(status(json!({"phase": "Lost"})).await.unwrap_err().code, 403);
}

#[tokio::test]
async fn a_review_honors_the_field_selector() {
    let server = Server::start().await;
    let reviews = Resource::new("authorization.k8s.io", "v1", "subjectaccessreviews");
    let on = |operator: &str, node: &str| json!({"requirements": [{"key": "spec.nodeName", "operator": operator, "values": [node]}]});
    for (selector, is_own) in [
        (json!({"rawSelector": "spec.nodeName=n1"}), true),
        (on("In", "n1"), true),
        (on("In", "n2"), false),
        (on("NotIn", "n1"), false),
    ] {
        let attributes = json!({"verb": "list", "resource": "pods", "fieldSelector": selector});
        let spec = json!({"user": "system:node:n1", "groups": ["system:nodes"], "resourceAttributes": attributes});
        let review = make(&*server.api, &reviews, "", json!({"spec": spec})).await.unwrap();
        // The node authorizer allows a node its own pods, and a role for NetworkPolicies the others.
        let reason = review["status"]["reason"].as_str().unwrap_or_default();
        assert_eq!(review["status"]["allowed"], true, "{selector}");
        assert_eq!(!reason.starts_with("RBAC"), is_own, "{selector}: {reason}");
    }
}
