//! What a webhook and CEL rules add to a create. The server needs the Gateway API's HTTPRoute CRD.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::Method;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};
use skiff_kit::tls::{ClientAuth, server_config};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::figures::{Figures, quantile};
use super::load::{Connection, Transport, collect, create_all};
use super::served::Served;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const ROUTES: &str = "/apis/gateway.networking.k8s.io/v1/namespaces/default/httproutes";
const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const CREATES: usize = 1000;

/// How long the webhook's handler took for each call.
type Calls = Arc<Mutex<Vec<Duration>>>;

pub async fn measure(server: &Served, figures: &mut Figures) -> Result<()> {
    let connection = Connection::open(&server.endpoint).await?;
    webhook(&connection, figures).await?;
    let (cpu, transport) = (server.cpu()?, Transport::Rest(ROUTES.into()));
    let creates = create_all(&server.endpoint, &transport, (0..CREATES).map(route)).await?;
    figures.add("HTTPRoute creates/s, 32 clients", creates.per_second);
    figures.each("HTTPRoute create", server.cpu()? - cpu, CREATES);
    for collection in [ROUTES, CONFIG_MAPS, WEBHOOKS] {
        send(&connection, Method::DELETE, collection, &json!({})).await?;
    }
    Ok(())
}

/// One client creates ConfigMaps. The webhook selects every second one.
async fn webhook(connection: &Connection, figures: &mut Figures) -> Result<()> {
    let calls = Calls::default();
    let take_calls = || std::mem::take(&mut *calls.lock());
    let configuration = json!({"metadata": {"name": "bench"}, "webhooks": [{
        "name": "bench.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": start_webhook(calls.clone()).await?,
        "objectSelector": {"matchLabels": {"webhook": "true"}},
        "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
    }]});
    send(connection, Method::POST, WEBHOOKS, &configuration).await?;
    let create = |n: usize, selected: bool| async move {
        // A generated name can collide, and the server's retry calls the webhook again.
        let name = format!("c-{n}-{selected}");
        let metadata = json!({"name": name, "labels": {"webhook": selected.to_string()}});
        let object = json!({"metadata": metadata, "data": {"text": "x".repeat(600)}});
        send(connection, Method::POST, CONFIG_MAPS, &object).await
    };
    // kube-apiserver loads the configuration in the background.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for n in 0..CREATES {
        with.push(create(n, true).await?);
        without.push(create(n, false).await?);
    }
    let mut own = take_calls();
    ensure!(own.len() == CREATES, "the webhook was called {} times, not {CREATES}", own.len());
    let [with, without, own] =
        [&mut with, &mut without, &mut own].map(|times| quantile(times, 0.5));
    figures.millis("ConfigMap create, 1 client, p50", without);
    figures.millis(
        "added by a webhook, beyond its handler's time",
        with.saturating_sub(without + own),
    );
    Ok(())
}

/// Returns the `clientConfig` of a webhook that allows everything.
async fn start_webhook(calls: Calls) -> Result<Value> {
    let directory = tempfile::tempdir()?;
    let ca = Ca::load_or_create(directory.path(), "ca")?;
    let names = Request { ips: vec![[127, 0, 0, 1].into()], ..Request::default() };
    let tls = server_config(&ca.issue(&names, LEAF_LIFETIME)?, &ca.cert_pem, ClientAuth::Optional);
    let mut tls = tls?;
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("https://{}/", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (acceptor, calls) = (acceptor.clone(), calls.clone());
            tokio::spawn(async move {
                stream.set_nodelay(true)?;
                let stream = TokioIo::new(acceptor.accept(stream).await?);
                let service = hyper::service::service_fn(|request| allow(request, calls.clone()));
                let http = hyper::server::conn::http1::Builder::new();
                anyhow::Ok(http.serve_connection(stream, service).await?)
            });
        }
    });
    Ok(json!({"url": url, "caBundle": BASE64_STANDARD.encode(&ca.cert_pem)}))
}

async fn allow(
    request: http::Request<Incoming>,
    calls: Calls,
) -> Result<http::Response<Full<Bytes>>, Infallible> {
    let start = Instant::now();
    let body = request.into_body().collect().await.unwrap_or_default().to_bytes();
    let review: Value = serde_json::from_slice(&body).unwrap_or_default();
    let verdict = json!({"uid": review["request"]["uid"], "allowed": true});
    let review =
        json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": verdict});
    let mut response = http::Response::new(Full::from(review.to_string()));
    response
        .headers_mut()
        .insert("content-type", http::HeaderValue::from_static("application/json"));
    calls.lock().push(start.elapsed());
    Ok(response)
}

fn route(n: usize) -> String {
    let backend = |name: &str, weight: u32| json!({"name": name, "port": 8080, "weight": weight});
    let header = json!({"name": "x-stage", "value": "canary"});
    let route = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute",
        "metadata": {"name": format!("shop-{n}")},
        "spec": {"parentRefs": [{"name": "edge"}], "hostnames": ["shop.example.com"], "rules": [
            {"matches": [{"path": {"type": "PathPrefix", "value": "/cart"}, "headers": [header]}],
             "filters": [{"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [header]}}],
             "backendRefs": [backend("cart", 90), backend("cart-next", 10)]},
            {"backendRefs": [backend("front", 1)]},
        ]},
    });
    route.to_string()
}

async fn send(
    connection: &Connection,
    method: Method,
    path: &str,
    body: &Value,
) -> Result<Duration> {
    let (headers, body) = ([("content-type", "application/json")], body.to_string().into());
    let start = Instant::now();
    let (status, mut body) = connection.ask(method, path, &headers, body).await?;
    let body = collect(&mut body).await?;
    ensure!(status.is_success(), "{path}: {status}: {}", String::from_utf8_lossy(&body));
    Ok(start.elapsed())
}
