//! Protobuf for CRDs and APIServices, and requests for formats that do not exist.

use bytes::Bytes;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_kinds::protobuf::wire::{self, Envelope, Wire};
use skiff_kinds::protobuf::{self, write::Document};
use skiff_kinds::tree;

use crate::custom::certs;
use crate::grpc::TlsServer;
use crate::raw_http::{content, send};

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const HEADERS: &[(&str, &str)] = &[("content-type", PROTOBUF), ("accept", PROTOBUF)];
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn encode(object: &Value) -> Vec<u8> {
    let (json, text) = (object.to_string(), |key: &str| object[key].as_str().unwrap());
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    protobuf::write::one(Document { api_version, kind, json: json.as_bytes() }).unwrap()
}

fn decode(body: &[u8]) -> Value {
    protobuf::read(body).unwrap().unwrap_or_else(|| panic!("{}", body.escape_ascii()))
}

/// The last field `number` of a message.
fn field(message: &[u8], number: u64) -> &[u8] {
    match wire::fields(message).unwrap().into_iter().rfind(|(found, _)| *found == number) {
        Some((_, Wire::Bytes(bytes))) => bytes,
        _ => panic!("no field {number}"),
    }
}

async fn check_verbs(path: &str, object: Value) {
    let server = TlsServer::with(Config::default()).await;
    let call = async |method: &str, path: String, body: Vec<u8>| {
        content(send(&server, method, &path, HEADERS, body).await).await
    };
    let name = object["metadata"]["name"].as_str().unwrap();
    let created = decode(&call("POST", path.into(), encode(&object)).await);
    let json = content(send(&server, "GET", &format!("{path}/{name}"), &[], "").await).await;
    let spec = serde_json::from_slice::<Value>(&json).unwrap()["spec"].take();
    assert_eq!(created["spec"], spec);
    assert_eq!(spec["group"], object["spec"]["group"]);
    assert_eq!(decode(&call("GET", format!("{path}/{name}"), vec![]).await)["spec"], spec);

    let selected = format!("{path}?fieldSelector=metadata.name%3D{name}");
    let list = call("GET", selected.clone(), vec![]).await;
    let list = Envelope::read(&list).unwrap();
    let (item, kind) = (field(list.raw, 2), list.kind.strip_suffix("List").unwrap());
    let item = [&wire::envelope(list.api_version, kind, item.len())[..], item].concat();
    assert_eq!(decode(&item)["spec"], spec);

    let mut watch = send(&server, "GET", &format!("{selected}&watch=1"), HEADERS, "").await;
    let mut events = Vec::new();
    let event = loop {
        let frame = watch.body_mut().frame().await.unwrap().unwrap();
        events.extend(frame.into_data().unwrap());
        if let Some((length, rest)) = events.split_first_chunk()
            && let Some(event) = rest.get(..u32::from_be_bytes(*length) as usize)
        {
            break event.to_vec();
        }
    };
    assert_eq!(field(&event, 1), b"ADDED");
    assert_eq!(decode(field(field(&event, 2), 1))["spec"], spec);
}

#[tokio::test]
async fn crds_in_protobuf() {
    let mut crd = certs();
    crd["apiVersion"] = "apiextensions.k8s.io/v1".into();
    crd["kind"] = "CustomResourceDefinition".into();
    check_verbs(CRDS, crd).await;
}

#[tokio::test]
async fn api_services_in_protobuf() {
    let service = json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": "v1.lab.example.com"},
        "spec": {"group": "lab.example.com", "version": "v1", "caBundle": "AP8=",
            "groupPriorityMinimum": 100, "versionPriority": 10,
            "service": {"name": "lab", "namespace": "default"}}});
    check_verbs("/apis/apiregistration.k8s.io/v1/apiservices", service).await;
}

#[tokio::test]
async fn unreadable_protobuf_gets_the_code_of_its_cause() {
    let server = TlsServer::with(Config::default()).await;
    let body = |api_version, kind| [wire::envelope(api_version, kind, 1), vec![0xff]].concat();
    for (path, body, code) in [
        ("/apis/none.example.com/v1/things", body("none.example.com/v1", "Thing"), 404),
        (CRDS, body("apiextensions.k8s.io/v1", "CustomResourceDefinition"), 400),
        (CRDS, body("none.example.com/v1", "Thing"), 415),
    ] {
        assert_eq!(send(&server, "POST", path, HEADERS, body).await.status(), code, "{path}");
    }
}

#[tokio::test]
async fn a_review_has_no_table() {
    let server = TlsServer::with(Config::default()).await;
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let review =
        Bytes::from(r#"{"spec": {"nonResourceAttributes": {"path": "/", "verb": "get"}}}"#);
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    for (accept, code) in [(table, 406), (&format!("{table},application/json"), 201)] {
        let response = send(&server, "POST", path, &[("accept", accept)], review.clone()).await;
        assert_eq!(response.status(), code, "{accept}");
    }
}

#[tokio::test]
async fn strict_validation_rejects_duplicate_keys_in_yaml() {
    let server = TlsServer::with(Config::default()).await;
    let yaml = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {\n a: b,\n a: c}}";
    for (method, name, content_type) in
        [("POST", "", "application/yaml"), ("PATCH", "/a", "application/apply-patch+yaml")]
    {
        let write = async |validation: &str| {
            let query = format!("dryRun=All&fieldManager=m&fieldValidation={validation}");
            let path = format!("/api/v1/namespaces/default/configmaps{name}?{query}");
            send(&server, method, &path, &[("content-type", content_type)], yaml).await
        };
        assert_eq!(write("Ignore").await.status(), 201);
        let status: Value = serde_json::from_slice(&content(write("Strict").await).await).unwrap();
        let message = status["message"].as_str().unwrap_or_default();
        assert!(message.ends_with(r#"line 3: key "a" already set in map"#), "{status}");
    }
}

/// The status code, the warnings and the body of a response.
async fn outcome(response: http::Response<hyper::body::Incoming>) -> (u16, String, Value) {
    let code = response.status().as_u16();
    let warnings = response.headers().get_all("warning").iter();
    let warnings: Vec<_> =
        warnings.map(|value| value.to_str().unwrap().replace('\\', "")).collect();
    (code, warnings.join("\n"), serde_json::from_slice(&content(response).await).unwrap())
}

#[tokio::test]
async fn every_duplicate_field_of_a_yaml_body_or_a_patch_is_reported() {
    let server = TlsServer::with(Config::default()).await;
    let path = "/api/v1/namespaces/default/configmaps";
    let map = r#"{"apiVersion": "/v1", "kind": "ConfigMap", "metadata": {"name": "a"}}"#;
    let (code, _, created) = outcome(send(&server, "POST", path, &[], map).await).await;
    assert_eq!((code, &created["apiVersion"]), (201, &json!("v1")));

    let yaml =
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a, name: a}\ndata:\n  k: x\n  k: z\n";
    let in_yaml = [r#"line 3: key "name" already"#, r#"line 6: key "k" already"#];
    let merge = r#"{"data": {"k": "x", "k": "z"}, "colour": "red"}"#;
    let in_merge = [r#"duplicate field "data.k""#, r#"unknown field "colour""#];
    let operations =
        r#"[{"op": "add", "path": "/x", "path": "/data", "value": {"k": "z"}, "why": 1}]"#;
    let in_operations = [r#"duplicate field "[0].path""#, r#"unknown field "[0].why""#];
    for (method, content_type, body, expected) in [
        ("PUT", "application/yaml", yaml, in_yaml),
        ("PATCH", "application/apply-patch+yaml", yaml, in_yaml),
        ("PATCH", "application/merge-patch+json", merge, in_merge),
        ("PATCH", "application/strategic-merge-patch+json", merge, in_merge),
        ("PATCH", "application/json-patch+json", operations, in_operations),
    ] {
        let write = async |validation: &str| {
            let path = format!("{path}/a?dryRun=All&fieldManager=m&fieldValidation={validation}");
            outcome(send(&server, method, &path, &[("content-type", content_type)], body).await)
                .await
        };
        let (_, warnings, object) = write("Ignore").await;
        assert_eq!((warnings.as_str(), &object["data"]["k"]), ("", &json!("z")), "{content_type}");
        let (_, warnings, object) = write("Warn").await;
        assert_eq!(object["data"]["k"], "z", "{content_type}");
        let (code, _, status) = write("Strict").await;
        assert!(code >= 400, "{content_type}");
        for problem in expected {
            assert!(warnings.contains(problem), "{content_type}: {warnings}");
            assert!(status["message"].as_str().unwrap().contains(problem), "{status}");
        }
    }
}

#[tokio::test]
async fn the_root_lists_the_paths_and_unserved_requests_get_their_status_codes() {
    let server = TlsServer::with(Config::default()).await;
    let (_, _, root) = outcome(send(&server, "GET", "/", &[], "").await).await;
    for path in ["/api/v1", "/apis/apps", "/apis/apps/v1", "/readyz"] {
        assert!(root["paths"].as_array().unwrap().contains(&json!(path)), "{root}");
    }
    for (method, path, accept, code) in [
        ("PUT", "pods/a/exec", "", 405),
        ("GET", "bindings/a", "", 404),
        ("GET", "pods", "application/json;g=meta.k8s.io;v=v1", 406),
    ] {
        let path = format!("/api/v1/namespaces/default/{path}");
        let response = send(&server, method, &path, &[("accept", accept)], "").await;
        assert_eq!(response.status(), code, "{method} {path}");
    }
}

#[tokio::test]
async fn a_yaml_list_is_streamed_and_equals_the_json_list() {
    let server = TlsServer::with(Config::default()).await;
    let list = async |accept: String| {
        let path = "/api/v1/namespaces/default/configmaps?labelSelector=!other";
        send(&server, "GET", path, &[("accept", &accept)], "").await
    };
    for (number, text) in ["two\nlines\n\n\n", "- a\n---\n...", " x\n", ""].iter().enumerate() {
        server.server.config_map(&format!("c{number}"), text).await;
    }
    for shape in
        ["", ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1", ";as=Table;g=meta.k8s.io;v=v1"]
    {
        let response = list(format!("application/yaml{shape}")).await;
        assert_eq!(response.headers()["transfer-encoding"], "chunked");
        let text = String::from_utf8(content(response).await.into()).unwrap();
        let yaml = tree::from_yaml(&text, tree::Duplicates::Refused).unwrap();
        let json = content(list(format!("application/json{shape}")).await).await;
        let json: Value = serde_json::from_slice(&json).unwrap();
        // The cells have ages, and the list's resourceVersion follows every write.
        let items = |list: &Value| match list["rows"].as_array() {
            Some(rows) => rows.iter().map(|row| row["object"].clone()).collect(),
            None => list["items"].as_array().unwrap().clone(),
        };
        assert!(items(&json).len() >= 4);
        assert_eq!((&yaml["kind"], items(&yaml)), (&json["kind"], items(&json)), "{text}");
    }
}
