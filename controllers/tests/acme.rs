//! The ACME controller against a CA on loopback that rejects or delays orders. e2e has the real orders.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use skiff_client::Target;
use skiff_client::testing::FakeApi;
use skiff_controllers::{Acme, Config};
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};
use skiff_proto::Timestamp;
use skiff_proto::model::INGRESS_CONTROLLER;
use skiff_proto::model::gateway::CONTROLLER;
use skiff_proto::resource::{
    CONFIG_MAPS, EVENTS, GATEWAY_CLASSES, GATEWAYS, INGRESS_CLASSES, INGRESSES, LISTENER_SETS,
    NAMESPACES, SECRETS,
};
use skiff_test_support::wait::until_ok;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use x509_parser::oid_registry::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER;

use crate::support::{Cluster, object};

/// It suggests renewing every certificate at once, and limits the rate of orders to none.
#[derive(Clone)]
struct LimitedCa {
    url: String,
    /// The path and the payload of each POST request.
    posts: Arc<Mutex<Vec<(String, Value)>>>,
    /// If set, it accepts orders, which stay in processing while this certificate is empty.
    certificate: Arc<Mutex<Option<String>>>,
}

impl LimitedCa {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let ca = Self { url, posts: Arc::default(), certificate: Arc::default() };
        let server = ca.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                server.respond(BufReader::new(stream)).await.expect("an exchange");
            }
        });
        ca
    }

    async fn respond(&self, mut stream: BufReader<TcpStream>) -> std::io::Result<()> {
        let mut head = String::new();
        while stream.read_line(&mut head).await? > 2 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |length| length.parse().expect("a number"))];
        stream.read_exact(&mut body).await?;
        let (url, path) = (&self.url, head.split(' ').nth(1).unwrap_or_default());
        if let Ok(jws) = serde_json::from_slice::<Value>(&body) {
            let payload = URL_SAFE_NO_PAD.decode(jws["payload"].as_str().expect("a payload"));
            let payload = serde_json::from_slice(&payload.expect("base64")).unwrap_or_default();
            self.posts.lock().expect("not poisoned").push((path.to_owned(), payload));
        }
        let certificate = self.certificate.lock().expect("not poisoned").clone();
        let order = |status: &str| {
            json!({"status": status, "authorizations": [], "finalize": format!("{url}/finalize"),
                "certificate": format!("{url}/certificate")})
        };
        let location = if path == "/newOrder" { "order" } else { "account" };
        let (status, body) = match path {
            "/newOrder" if certificate.is_some() => (201, order("ready")),
            "/finalize" | "/order" if certificate.as_deref() == Some("") => {
                (200, order("processing"))
            }
            "/order" => (200, order("valid")),
            "/" => {
                let urls = ["newNonce", "newAccount", "newOrder", "renewalInfo"];
                (200, urls.map(|name| (name, format!("{url}/{name}"))).into_iter().collect())
            }
            "/newOrder" => (429, json!({"type": "urn:ietf:params:acme:error:rateLimited"})),
            _ if path.starts_with("/renewalInfo/") => {
                let window =
                    json!({"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"});
                (200, json!({"suggestedWindow": window}))
            }
            _ => (200, json!({})),
        };
        let body = certificate.filter(|_| path == "/certificate").unwrap_or(body.to_string());
        let response = format!(
            "HTTP/1.1 {status} -\r\nConnection: close\r\nReplay-Nonce: a\r\nLocation: {url}/{location}\r\n\
             Retry-After: 86400\r\nContent-Type: application/problem+json\r\n\r\n{body}"
        );
        stream.write_all(response.as_bytes()).await
    }

    fn payloads(&self, path: &str) -> Vec<Value> {
        let posts = self.posts.lock().expect("not poisoned");
        posts.iter().filter(|post| post.0 == path).map(|post| post.1.clone()).collect()
    }

    fn config(&self) -> Config {
        let directory = format!("{}/", self.url);
        let acme = Acme { directory, cluster_domain: "cluster.local".into(), ..Acme::default() };
        Config { acme: Some(acme), ..Config::default() }
    }
}

fn api() -> Arc<FakeApi> {
    let api = FakeApi::new();
    let class = json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": {"name": "skiff"}, "spec": {"controller": INGRESS_CONTROLLER}});
    api.put(&INGRESS_CLASSES, class);
    api
}

/// Its Secret is named like it.
fn put_ingress(api: &FakeApi, namespace: &str, name: &str, host: &str) {
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": namespace, "name": name, "annotations": {"skiff.dev/acme": "true"}},
        "spec": {"ingressClassName": "skiff", "tls": [{"hosts": [host], "secretName": name}]}});
    api.put(&INGRESSES, ingress);
}

/// Waits for an Event about an Ingress, and returns its message.
async fn event(api: &FakeApi, name: &str, reason: &str) -> String {
    until_ok(async || {
        let events = api.all(&EVENTS);
        match events.iter().find(|e| e["involvedObject"]["name"] == name && e["reason"] == reason) {
            Some(event) => Ok(event["message"].to_string()),
            None => Err(format!("{name} has no Event {reason}: {events:#?}")),
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn an_opt_in_without_a_directory_is_reported() {
    let cluster = Cluster::start_on(api(), Config::default()).await;
    put_ingress(&cluster.api, "shop", "web", "a.test");
    assert!(event(&cluster.api, "web", "AcmeNotConfigured").await.contains("--acme-directory"));
    cluster.end().await;
}

#[tokio::test]
async fn a_rate_limit_holds_across_restarts_and_for_a_new_ingress() {
    let (ca, api) = (LimitedCa::start().await, api());
    let stale = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"token": "{}"},
        "metadata": {"namespace": "kube-system", "name": "skiff-acme-challenges"}});
    api.put(&CONFIG_MAPS, stale);
    put_ingress(&api, "shop", "first", "a.test");
    let cluster = Cluster::start_on(api.clone(), ca.config()).await;
    assert!(event(&api, "first", "CertificateFailed").await.contains("rateLimited"));
    cluster.end().await;
    let data = |name| api.value(&CONFIG_MAPS, "kube-system", name)["data"].clone();
    assert_eq!(data("skiff-acme-challenges")["token"], Value::Null);
    let record = data("skiff-acme-backoff")["a.test"].as_str().map(serde_json::from_str::<Value>);
    let record = record.expect("a record").expect("JSON");
    let retry_at = record["retryAt"].as_str().and_then(Timestamp::parse).expect("a time");
    assert!(retry_at.system_time() > SystemTime::now() + Duration::from_secs(23 * 3600));

    api.remove(&INGRESSES, "shop", "first");
    put_ingress(&api, "shop", "second", "a.test");
    let cluster = Cluster::start_on(api.clone(), ca.config()).await;
    event(&api, "second", "CertificateFailed").await;
    assert_eq!(ca.payloads("/newOrder").len(), 1);

    api.remove(&CONFIG_MAPS, "kube-system", "skiff-acme-backoff");
    let retried = async {
        while ca.payloads("/newOrder").len() < 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), retried).await.expect("another order");
    assert_eq!(ca.payloads("/newAccount").len(), 1);
    cluster.end().await;
}

#[tokio::test]
async fn the_ca_can_request_a_renewal_and_no_secret_is_lost() {
    let (ca, api, dir) =
        (LimitedCa::start().await, api(), tempfile::tempdir().expect("a directory"));
    let issuer = Ca::load_or_create(dir.path(), "ca").expect("a CA");
    let request = Request { dns_names: vec!["a.test".into()], ..Request::default() };
    let pem = issuer.issue(&request, LEAF_LIFETIME).expect("a certificate").cert_pem;
    let (_, der) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).expect("PEM");
    let leaf = der.parse_x509().expect("a certificate");
    let authority = leaf.get_extension_unique(&OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER);
    // The identifier follows the headers of a sequence and of its first field.
    let authority = authority.expect("unique").map_or(&[][..], |extension| &extension.value[4..]);
    let id = [authority, leaf.raw_serial()].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let secret = |name: &str, id: &str| {
        let annotations = json!({"skiff.dev/acme-directory": format!("{}/", ca.url),
            "skiff.dev/acme-certificate-id": id});
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"tls.crt": STANDARD.encode(&pem)},
            "metadata": {"namespace": "shop", "name": name, "annotations": annotations}});
        api.put(&SECRETS, secret);
    };
    secret("ours", &id);
    put_ingress(&api, "shop", "ours", "a.test");
    secret("replaced", "another.certificate");
    put_ingress(&api, "shop", "replaced", "b.test");
    api.put(&NAMESPACES, object("Namespace", "", "tenant", json!({})));
    put_ingress(&api, "tenant", "newer", "a.test");
    put_ingress(&api, "shop", "unserved", "c.test");
    let unserved = Target::one(&INGRESSES, "shop", "unserved");
    api.edit(&unserved, |ingress| ingress["spec"]["ingressClassName"] = "other".into());

    let cluster = Cluster::start_on(api.clone(), ca.config()).await;
    event(&api, "ours", "CertificateFailed").await;
    event(&api, "replaced", "SecretNotManaged").await;
    assert!(event(&api, "newer", "CertificateNotRequested").await.contains("another namespace"));
    assert!(event(&api, "unserved", "CertificateNotRequested").await.contains("class"));
    let order = json!({"identifiers": [{"type": "dns", "value": "a.test"}], "replaces": id});
    assert_eq!(ca.payloads("/newOrder"), [order]);
    assert_eq!(["ours", "replaced"].map(|name| api.writes(&SECRETS, name)), [1, 1]);

    api.remove(&INGRESSES, "shop", "ours");
    event(&api, "newer", "CertificateFailed").await;
    cluster.end().await;
}

#[tokio::test]
async fn an_order_that_outlasts_an_attempt_is_resumed_with_its_key() {
    let (ca, api) = (LimitedCa::start().await, api());
    *ca.certificate.lock().expect("not poisoned") = Some(String::new());
    put_ingress(&api, "shop", "slow", "a.test");
    let cluster = Cluster::start_on(api.clone(), ca.config()).await;
    event(&api, "slow", "CertificateFailed").await;

    let dir = tempfile::tempdir().expect("a directory");
    let issuer = Ca::load_or_create(dir.path(), "ca").expect("a CA");
    let request = Request { dns_names: vec!["a.test".into()], ..Request::default() };
    let pem = issuer.issue(&request, LEAF_LIFETIME).expect("a certificate").cert_pem;
    *ca.certificate.lock().expect("not poisoned") = Some(pem);
    api.remove(&CONFIG_MAPS, "kube-system", "skiff-acme-backoff");
    event(&api, "slow", "CertificateIssued").await;
    assert_eq!(["/newOrder", "/finalize"].map(|path| ca.payloads(path).len()), [1, 1]);
    cluster.end().await;
}

#[tokio::test]
async fn a_listener_set_orders_a_certificate_once_its_gateway_allows_it() {
    let (ca, api) = (LimitedCa::start().await, api());
    let class = object("GatewayClass", "", "skiff", json!({"controllerName": CONTROLLER}));
    api.put(&GATEWAY_CLASSES, class);
    api.put(&GATEWAYS, object("Gateway", "shop", "edge", json!({"gatewayClassName": "skiff"})));
    let spec = json!({"parentRef": {"name": "edge"}, "listeners": [
        {"port": 443, "hostname": "a.test", "tls": {"certificateRefs": [{"name": "a"}]}}]});
    let mut set = object("ListenerSet", "shop", "extra", spec);
    set["metadata"]["annotations"] = json!({"skiff.dev/acme": "true"});
    api.put(&LISTENER_SETS, set);
    let cluster = Cluster::start_on(api.clone(), ca.config()).await;
    assert!(event(&api, "extra", "CertificateNotRequested").await.contains("does not allow"));
    assert!(ca.payloads("/newOrder").is_empty());
    api.edit(&Target::one(&GATEWAYS, "shop", "edge"), |gateway| {
        gateway["spec"]["allowedListeners"] = json!({"namespaces": {"from": "Same"}});
    });
    assert!(event(&api, "extra", "CertificateFailed").await.contains("rateLimited"));
    cluster.end().await;
}
