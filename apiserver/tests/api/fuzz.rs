//! Valid requests, damaged at random where a decoder reads them: selectors, continue tokens, patches, protobuf and
//! bearer tokens. Each is served or refused in words; a panic would be an InternalError. A failure names its seed.
//!
//! `SKIFF_FUZZ_SEEDS=100000 cargo test -p skiff-apiserver --test integration fuzz::` runs longer.

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde_json::{Value, json};
use skiff_client::grpc::Said;
use skiff_client::rest::Rest;
use skiff_client::testing::random::Random;

use crate::access::with_tokens;
use crate::grpc::TlsServer;

const SEEDS: u64 = 400;
const NAMESPACE: &str = "/api/v1/namespaces/default";
const JSON: &str = "application/json";
/// Bytes that mean something to one of the decoders.
const TELLING: &[u8] = b"{}[]\",:=!()\\/~$&*-.09 \n\0\xff";

struct Fuzzer {
    rest: Rest,
    _face: TlsServer,
}

impl Fuzzer {
    /// With the Services `a` and `b`.
    async fn start() -> Self {
        let face = TlsServer::with(with_tokens()).await;
        let rest = Rest::new(&face.endpoint("admin", Some("system:masters")), &Said::default());
        let fuzzer = Self { rest: rest.unwrap(), _face: face };
        for name in ["a", "b"] {
            let metadata = json!({"name": name, "labels": {"app": "web"}, "finalizers": ["a.b/c"]});
            let spec = json!({"ports": [{"name": "a", "port": 80}, {"name": "b", "port": 81}]});
            fuzzer
                .post(&format!("{NAMESPACE}/services"), json!({"metadata": metadata, "spec": spec}))
                .await;
        }
        fuzzer
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        let answer = self.rest.ask("POST", path, JSON, body.to_string().into()).await;
        serde_json::from_slice(&answer.unwrap()).unwrap()
    }

    /// Without a content type `valid` is the end of the path, else the body.
    async fn check(&self, method: &str, path: &str, content_type: &str, valid: &[u8]) {
        for (seed, input) in damaged(valid) {
            let (end, body) = match content_type {
                "" => (percent_encode(&input, NON_ALPHANUMERIC).to_string(), Vec::new()),
                _ => (String::new(), input.clone()),
            };
            let path = format!("{NAMESPACE}/{path}{end}");
            let answer = self.rest.send(method, &path, content_type, body.into()).await.unwrap();
            let (code, said) = (answer.code, answer.whole().await.unwrap());
            // Not by the code: as upstream, an apply with an unknown field is a 500 without a reason.
            let is_internal = String::from_utf8_lossy(&said).contains("InternalError");
            let is_right = if input == valid { code < 300 } else { !is_internal };
            assert!(is_right, "seed {seed}: {path} {}: {code} {said:?}", input.escape_ascii());
        }
    }
}

fn damaged(valid: &[u8]) -> impl Iterator<Item = (u64, Vec<u8>)> {
    let seeds = std::env::var("SKIFF_FUZZ_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());
    (0..seeds).map(move |seed| (seed, Random::new(seed).damage(valid, TELLING)))
}

#[tokio::test]
async fn continue_tokens() {
    let fuzzer = Fuzzer::start().await;
    let page = fuzzer.rest.get(&format!("{NAMESPACE}/services?limit=1")).await.unwrap();
    let page: Value = serde_json::from_slice(&page).unwrap();
    let valid = page["metadata"]["continue"].as_str().unwrap();
    fuzzer.check("GET", "services?limit=1&continue=", "", valid.as_bytes()).await;
}

#[tokio::test]
async fn label_selectors() {
    let valid = b"app in (web, db),a.b/c!=d,!old,tier notin (x),n>1";
    Fuzzer::start().await.check("GET", "services?labelSelector=", "", valid).await;
}

#[tokio::test]
async fn field_selectors() {
    let valid = br"metadata.name!=a\,b,metadata.namespace==default";
    Fuzzer::start().await.check("GET", "services?fieldSelector=", "", valid).await;
}

async fn check_patch(kind: &str, valid: &str) {
    let (path, content_type) =
        ("services/a?dryRun=All&fieldManager=fuzz", format!("application/{kind}"));
    Fuzzer::start().await.check("PATCH", path, &content_type, valid.as_bytes()).await;
}

#[tokio::test]
async fn json_patches() {
    let operations = json!([
        {"op": "move", "from": "/spec/ports/0", "path": "/spec/ports/-"},
        {"op": "copy", "from": "/metadata/labels", "path": "/spec/selector"},
        {"op": "add", "path": "/metadata/labels/a~1b", "value": "c"}]);
    check_patch("json-patch+json", &operations.to_string()).await;
}

#[tokio::test]
async fn merge_patches() {
    let merge = json!({"metadata": {"labels": {"app": null}}, "spec": {"ports": [{"port": 8}]}});
    check_patch("merge-patch+json", &merge.to_string()).await;
}

#[tokio::test]
async fn strategic_merge_patches() {
    let strategic = json!({
        "metadata": {"$deleteFromPrimitiveList/finalizers": ["a.b/c"]},
        "spec": {"$setElementOrder/ports": [{"port": 82}, {"port": 80}],
            "ports": [{"port": 82, "name": "c"}, {"port": 81, "$patch": "delete"}]}});
    check_patch("strategic-merge-patch+json", &strategic.to_string()).await;
}

#[tokio::test]
async fn apply_patches() {
    let apply = "apiVersion: v1\nkind: Service\nmetadata: {name: a, labels: &l {x: z}}\n\
        spec:\n  selector: *l\n  ports:\n  - {name: c, port: 82}\n";
    check_patch("apply-patch+yaml", apply).await;
}

#[tokio::test]
async fn bodies_in_protobuf() {
    // The ConfigMap `c` with the data `k: v`.
    let valid = b"k8s\0\x0a\x0f\x0a\x02v1\x12\x09ConfigMap\x12\x0d\x0a\x03\x0a\x01c\x12\x06\x0a\x01k\x12\x01v";
    let protobuf = "application/vnd.kubernetes.protobuf";
    Fuzzer::start().await.check("POST", "configmaps?dryRun=All", protobuf, valid).await;
}

#[tokio::test]
async fn no_damaged_token_is_believed() {
    let fuzzer = Fuzzer::start().await;
    let accounts = format!("{NAMESPACE}/serviceaccounts");
    fuzzer.post(&accounts, json!({"metadata": {"name": "bot"}})).await;
    let issued = fuzzer.post(&format!("{accounts}/bot/token"), json!({"spec": {}})).await;
    let valid = issued["status"]["token"].as_str().unwrap();
    for (seed, token) in damaged(valid.as_bytes()) {
        let token = String::from_utf8_lossy(&token);
        let review = json!({"spec": {"token": token}});
        let review = fuzzer.post("/apis/authentication.k8s.io/v1/tokenreviews", review).await;
        assert_eq!(
            review["status"]["authenticated"] == true,
            token == valid,
            "seed {seed}: {token}"
        );
    }
}
