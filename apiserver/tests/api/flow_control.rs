//! FlowSchemas and PriorityLevelConfigurations, and their effect on REST and gRPC requests.

use bytes::Bytes;
use http::HeaderMap;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_client::grpc::Said;
use skiff_client::rest::Rest;
use skiff_client::{Api, ListOptions, Target, WriteOptions};
use skiff_kinds::builtin::flowcontrol::{FLOW_SCHEMAS, PRIORITY_LEVELS};
use skiff_kit::pki::Identity;
use skiff_proto::resource::{CONFIG_MAPS, PODS};
use tonic::body::Body;

use crate::grpc::TlsServer;
use crate::support::{Server, config_map, until, value};

const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";

/// Sends ann's requests for `/version` and for ConfigMaps in `default` to the level `tight`.
async fn create_schema(server: &Server) -> String {
    let rule = json!({"subjects": [{"kind": "User", "user": {"name": "ann"}}],
        "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/version"]}],
        "resourceRules": [{"verbs": ["list", "create"], "apiGroups": [""],
            "resources": ["configmaps"], "namespaces": ["default"]}]});
    let schema = json!({"apiVersion": API_VERSION, "kind": "FlowSchema", "metadata": {"name": "ann"},
        "spec": {"priorityLevelConfiguration": {"name": "tight"}, "rules": [rule]}});
    server.create(&FLOW_SCHEMAS, "", schema).await.unwrap().uid().to_owned()
}

/// Creates the level `tight` without any seats, and waits until it applies.
async fn create_level(server: &Server, response: Value) -> String {
    let limited = json!({"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": response});
    let level = json!({"apiVersion": API_VERSION, "kind": "PriorityLevelConfiguration",
        "metadata": {"name": "tight"}, "spec": {"type": "Limited", "limited": limited}});
    let uid = server.create(&PRIORITY_LEVELS, "", level).await.unwrap().uid().to_owned();
    dangling(server, "ann", "False").await;
    uid
}

async fn dangling(server: &Server, name: &str, status: &str) -> Value {
    let has_status = |schema: &Value| {
        let condition = &schema["status"]["conditions"][0];
        condition["type"] == "Dangling" && condition["status"] == status
    };
    until(server, &FLOW_SCHEMAS, name, has_status).await
}

/// The status code and headers of ann's `GET /version`.
async fn get_version(tls: &TlsServer) -> (u16, HeaderMap) {
    let endpoint = tls.endpoint("ann", None);
    let identity = Identity { cert_pem: endpoint.cert_pem, key_pem: endpoint.key_pem };
    let mut config = skiff_kit::tls::client_config(&endpoint.ca_pem, Some(&identity)).unwrap();
    config.alpn_protocols.clear();
    let tcp = tokio::net::TcpStream::connect(tls.url.trim_start_matches("https://")).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
    let stream = connector.connect("127.0.0.1".try_into().unwrap(), tcp).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::get("/version").header("host", "api").body(Body::empty());
    let response = sender.send_request(request.unwrap()).await.unwrap();
    (response.status().as_u16(), response.headers().clone())
}

#[tokio::test]
async fn a_schema_applies_to_both_apis_while_its_level_exists() {
    let tls = TlsServer::with(Config::default()).await;
    let server = &tls.server;
    let default = dangling(server, "global-default", "False").await;
    let schema_uid = create_schema(server).await;
    dangling(server, "ann", "True").await;
    let (code, headers) = get_version(&tls).await;
    assert_eq!(code, 200);
    assert_eq!(
        headers["x-kubernetes-pf-flowschema-uid"],
        default["metadata"]["uid"].as_str().unwrap()
    );

    let level_uid = create_level(server, json!({"type": "Reject"})).await;
    let (code, headers) = get_version(&tls).await;
    assert_eq!(code, 429);
    assert_eq!(headers["retry-after"], "1");
    assert_eq!(headers["x-kubernetes-pf-flowschema-uid"], schema_uid);
    assert_eq!(headers["x-kubernetes-pf-prioritylevel-uid"], level_uid);

    // ann has no permissions, so a request that passes flow control gets a 403.
    let rest = Rest::new(&tls.endpoint("ann", None), &Said::default()).unwrap();
    let grpc = tls.api("ann", None).await;
    for (resource, namespace, code) in
        [(CONFIG_MAPS, "default", 429), (CONFIG_MAPS, "kube-system", 403), (PODS, "default", 403)]
    {
        let path = format!("/api/v1/namespaces/{namespace}/{}", resource.plural);
        assert_eq!(rest.get(&path).await.unwrap_err().code, code, "{path}");
        let target = Target::all(&resource, namespace);
        assert_eq!(grpc.list(&target, &ListOptions::default()).await.unwrap_err().code, code);
        let many_frames = Bytes::from(config_map("a", &"x".repeat(200_000)).to_string());
        let created = grpc.create(&target, many_frames, &WriteOptions::default()).await;
        assert_eq!(created.unwrap_err().code, code, "{path}");
    }
    assert_eq!(grpc.version().await.unwrap_err().code, 429);
    tls.api("bob", None).await.version().await.unwrap();

    server.delete(&Target::one(&PRIORITY_LEVELS, "", "tight")).await.unwrap();
    dangling(server, "ann", "True").await;
    assert_eq!(get_version(&tls).await.0, 200);
}

#[tokio::test]
async fn a_queued_request_runs_once_its_level_gets_a_seat() {
    let mut config = Config::default();
    config.flow_control.queue_timeout = std::time::Duration::from_secs(600);
    let tls = TlsServer::with(config).await;
    create_schema(&tls.server).await;
    let queuing = json!({"queues": 1, "handSize": 1, "queueLengthLimit": 1});
    create_level(&tls.server, json!({"type": "Queue", "queuing": queuing})).await;

    // One of the two takes the only place in the queue.
    let requests = [Box::pin(get_version(&tls)), Box::pin(get_version(&tls))];
    let ((code, _), _, mut queued) = futures_util::future::select_all(requests).await;
    assert_eq!(code, 429);
    let admin =
        Rest::new(&tls.endpoint("admin", Some("system:masters")), &Said::default()).unwrap();
    let metrics = String::from_utf8(admin.get("/metrics").await.unwrap().to_vec()).unwrap();
    for line in [
        r#"nominal_limit_seats{priority_level="tight"} 0"#,
        r#"current_inqueue_requests{priority_level="tight"} 1"#,
        r#"rejected_requests_total{priority_level="tight",reason="queue-full"} 1"#,
    ] {
        assert!(metrics.contains(&format!("\napiserver_flowcontrol_{line}\n")), "{line}");
    }
    let shares = json!({"spec": {"limited": {"nominalConcurrencyShares": 1}}});
    tls.server.merge(&Target::one(&PRIORITY_LEVELS, "", "tight"), shares).await.unwrap();
    assert_eq!(queued.remove(0).await.0, 200);
}

/// All objects of both kinds, once the defaults have their conditions.
async fn settled(server: &Server) -> Vec<Value> {
    for (name, _) in skiff_kinds::builtin::flowcontrol::default_objects::flow_schemas() {
        dangling(server, name, "False").await;
    }
    let mut objects = Vec::new();
    for resource in [FLOW_SCHEMAS, PRIORITY_LEVELS] {
        let list = server.api.list(&Target::all(&resource, ""), &ListOptions::default()).await;
        objects.extend(list.unwrap().items.iter().map(|object| value(object)));
    }
    objects
}

#[tokio::test]
async fn default_objects_are_restored_unless_taken_over_and_a_restart_keeps_them() {
    let server = Server::start().await;
    assert_eq!(settled(&server).await.len(), 19);
    let schema = |name| Target::one(&FLOW_SCHEMAS, "", name);
    let change = json!({"spec": {"matchingPrecedence": 77}});
    let rejected = server.merge(&schema("catch-all"), change.clone()).await.unwrap_err();
    assert!(rejected.message.ends_with("spec of 'catch-all' must equal the fixed value"));

    let mut taken_over = change.clone();
    taken_over["metadata"] = json!({"annotations": {"apf.kubernetes.io/autoupdate-spec": "false"}});
    server.merge(&schema("service-accounts"), taken_over).await.unwrap();
    server.merge(&schema("probes"), change).await.unwrap();
    until(&server, &FLOW_SCHEMAS, "probes", |o| o["spec"]["matchingPrecedence"] == 2).await;
    server.delete(&schema("exempt")).await.unwrap();
    let before = settled(&server).await;
    let kept = before.iter().find(|object| object["metadata"]["name"] == "service-accounts");
    assert_eq!(kept.unwrap()["spec"]["matchingPrecedence"], 77);

    let server = server.restart(Config::default()).await;
    // Its condition shows that the controller has run.
    create_schema(&server).await;
    dangling(&server, "ann", "True").await;
    server.delete(&schema("ann")).await.unwrap();
    assert_eq!(settled(&server).await, before);
}
