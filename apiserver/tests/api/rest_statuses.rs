//! Status codes and warnings of unusual REST requests.

use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_client::grpc::Said;
use skiff_client::rest::Rest;

use crate::grpc::TlsServer;
use crate::raw_http::{content, send};

const DEFAULT: &str = "/api/v1/namespaces/default";
const JSON: &[(&str, &str)] = &[("content-type", "application/json")];

async fn code(tls: &TlsServer, method: &str, path: &str, body: Value) -> u16 {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    send(tls, method, &format!("{DEFAULT}/{path}"), JSON, body).await.status().as_u16()
}

#[tokio::test]
async fn what_can_only_be_created_allows_no_other_method() {
    let tls = TlsServer::with(Config::default()).await;
    for path in ["pods/web/eviction", "pods/web/binding", "serviceaccounts/a/token", "bindings"] {
        for method in ["GET", "PATCH", "DELETE"] {
            assert_eq!(code(&tls, method, path, Value::Null).await, 405, "{method} {path}");
        }
    }
}

#[tokio::test]
async fn export_is_rejected_instead_of_ignored() {
    let tls = TlsServer::with(Config::default()).await;
    tls.server.config_map("a", "1").await;
    assert_eq!(code(&tls, "GET", "configmaps/a?export=true", Value::Null).await, 400);
    assert_eq!(code(&tls, "GET", "configmaps/a?export=false", Value::Null).await, 200);
}

#[tokio::test]
async fn an_unfinished_deletion_gets_202_only_with_orphan_dependents_false() {
    let tls = TlsServer::with(Config::default()).await;
    let held = json!({"metadata": {"name": "a", "finalizers": ["example.com/hold"]}});
    assert_eq!(code(&tls, "POST", "configmaps", held).await, 201);
    assert_eq!(code(&tls, "DELETE", "configmaps/a", Value::Null).await, 200);
    assert_eq!(code(&tls, "DELETE", "configmaps/a", json!({"orphanDependents": false})).await, 202);
    assert_eq!(code(&tls, "DELETE", "configmaps/a?orphanDependents=false", Value::Null).await, 202);
}

#[tokio::test]
async fn a_repeated_owner_reference_is_removed_with_a_warning() {
    let tls = TlsServer::with(Config::default()).await;
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "u1"});
    let object = json!({"metadata": {"name": "a", "ownerReferences": [owner, owner]}});
    for (method, path) in [("POST", "configmaps"), ("PUT", "configmaps/a")] {
        let path = format!("{DEFAULT}/{path}");
        let response = send(&tls, method, &path, JSON, object.to_string()).await;
        assert!(response.headers()["warning"].to_str().unwrap().contains("u1"), "{method}");
        let stored: Value = serde_json::from_slice(&content(response).await).unwrap();
        assert_eq!(stored["metadata"]["ownerReferences"], json!([owner]), "{method}");
    }
}

#[tokio::test]
async fn a_token_request_names_no_other_account() {
    let tls = TlsServer::with(crate::access::with_tokens()).await;
    let annotations = json!({"kubernetes.io/enforce-mountable-secrets": "true"});
    let account = json!({"metadata": {"name": "bot", "annotations": annotations}});
    let path = format!("{DEFAULT}/serviceaccounts");
    let created = send(&tls, "POST", &path, JSON, account.to_string()).await;
    assert!(created.headers()["warning"].to_str().unwrap().contains("deprecated"));
    for metadata in [json!({"name": "other"}), json!({"namespace": "other"})] {
        let request = json!({"metadata": metadata, "spec": {}}).to_string();
        let response = send(&tls, "POST", &format!("{path}/bot/token"), JSON, request).await;
        let status: Value = serde_json::from_slice(&content(response).await).unwrap();
        assert!(status["message"].as_str().unwrap().contains("\"other\""), "{status}");
    }
}

#[tokio::test]
async fn a_forbidden_stream_gets_403_whatever_its_options() {
    let tls = TlsServer::with(Config::default()).await;
    let joe = Rest::new(&tls.endpoint("joe", None), &Said::default()).unwrap();
    for stream in ["exec", "attach", "portforward"] {
        let path = format!("{DEFAULT}/pods/web/{stream}");
        let code = match joe.send("GET", &path, "application/json", Default::default()).await {
            Ok(response) => i64::from(response.code),
            Err(status) => i64::from(status.code),
        };
        assert_eq!(code, 403, "{stream}");
    }
}
