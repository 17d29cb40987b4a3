//! An ingress that ends TLS, against an API that the test writes to.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_handover::{Ending, Handover};
use skiff_ingress::{Authority, Config, IngressError, Limits, Own, Reserved, Server, Tls, run_on};
use skiff_kit::pki::{Ca, Identity, Request};
use skiff_proto::resource;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use crate::fixture::{Answer, PATIENCE, parse, private_loopback};

pub struct Edge {
    pub api: Arc<FakeApi>,
    pub http: SocketAddr,
    pub https: SocketAddr,
    pub health: SocketAddr,
    pub dir: TempDir,
    /// Signs what Secrets hold; the ingress has another of its own.
    pub public: Ca,
    pub cluster_ca_pem: String,
    pub handover: Handover,
    pub problem: watch::Receiver<Option<String>>,
    shutdown: CancellationToken,
    task: JoinHandle<Result<(), IngressError>>,
}

impl Edge {
    pub async fn start() -> Self {
        Self::with(Limits::default()).await
    }

    pub async fn with(limits: Limits) -> Self {
        Self::on(FakeApi::new(), ([127, 0, 0, 1], 0).into(), limits).await
    }

    /// Listens on free ports of `address`.
    pub async fn on(api: Arc<FakeApi>, address: SocketAddr, limits: Limits) -> Self {
        Self::configured(api, address, |config| config.limits = limits).await
    }

    pub async fn configured(
        api: Arc<FakeApi>,
        address: SocketAddr,
        change: impl FnOnce(&mut Config),
    ) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let public = Ca::load_or_create(dir.path(), "public").expect("an authority");
        let cluster = Ca::load_or_create(dir.path(), "cluster").expect("an authority");
        let cluster_ca_pem = cluster.cert_pem.clone();
        let any = || vec![address];
        let cluster = watch::channel(Arc::new(cluster)).1;
        let reserved = Reserved::new("cluster.local", &["kubernetes.default".into()]);
        let own =
            Authority::new(cluster, vec!["node-1".into()], vec![[127, 0, 0, 1].into()], reserved);
        let own = Own::Issued(Arc::new(own));
        // Let go again: the ingress takes it in a moment.
        let free =
            std::net::TcpListener::bind(private_loopback()).and_then(|port| port.local_addr());
        let health = free.expect("a free port");
        let mut config = Config {
            listen: any(),
            health: Some(health),
            node_addresses: vec![[192, 0, 2, 1].into()],
            tls: Some(Tls { listen: any(), own, secrets: true }),
            workers: 2,
            special_endpoints: true,
            ..Config::default()
        };
        change(&mut config);
        let (handover, problem) = (config.handover.clone(), config.gateway_problem.subscribe());
        let health = config.health.unwrap_or(health);
        let shutdown = CancellationToken::new();
        let server = Server::bind(&config).expect("free ports");
        let (http, https) = (server.local_addrs()[0], server.tls_addrs()[0]);
        let (sender, ready) = tokio::sync::oneshot::channel();
        let on_ready = Box::new(move || sender.send(()).expect("the test waits"));
        let task = tokio::spawn(run_on(server, api.clone(), config, shutdown.clone(), on_ready));
        ready.await.expect("becomes ready");
        Self {
            api,
            http,
            https,
            health,
            dir,
            public,
            cluster_ca_pem,
            handover,
            problem,
            shutdown,
            task,
        }
    }

    /// Service `name` with one endpoint.
    pub fn service(&self, name: &str, app_protocol: &str, endpoints: &[SocketAddr]) {
        let ports = json!([{"port": 80, "appProtocol": app_protocol}]);
        self.api.put(
            &resource::SERVICES,
            json!({"apiVersion": "v1", "kind": "Service", "spec": {"ports": ports},
                "metadata": {"namespace": "default", "name": name}}),
        );
        for endpoint in endpoints {
            self.api.put(
                &resource::ENDPOINT_SLICES,
                json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                    "metadata": {"namespace": "default", "name": format!("{name}-{}", endpoint.port()),
                        "labels": {"kubernetes.io/service-name": name}},
                    "addressType": "IPv4", "ports": [{"port": endpoint.port()}],
                    "endpoints": [{"addresses": [endpoint.ip()]}]}),
            );
        }
    }

    /// An Ingress that leads these hosts, at `path`, to the Service of its own name.
    pub fn ingress(&self, name: &str, hosts: &[&str], path: &str, tls: Value, annotations: Value) {
        let backend = json!({"service": {"name": name, "port": {"number": 80}}});
        let path = json!({"path": path, "pathType": "Prefix", "backend": backend});
        let rule = |host: &&str| json!({"host": host, "http": {"paths": [path]}});
        let rules: Vec<Value> = hosts.iter().map(rule).collect();
        self.api.put(
            &resource::INGRESSES,
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
                "metadata": {"namespace": "default", "name": name, "annotations": annotations},
                "spec": {"ingressClassName": "skiff", "tls": tls, "rules": rules}}),
        );
    }

    pub fn issue(&self, name: &str, lifetime: Duration) -> Identity {
        let request = Request { dns_names: vec![name.into()], ..Request::default() };
        self.public.issue(&request, lifetime).expect("issues")
    }

    pub fn secret(&self, name: &str, crt: &str, key: &str) {
        self.api.put(
            &resource::SECRETS,
            json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
                "metadata": {"namespace": "default", "name": name},
                "data": {"tls.crt": STANDARD.encode(crt), "tls.key": STANDARD.encode(key)}}),
        );
    }

    /// Connects as a client that trusts `ca_pem`.
    pub async fn connect(
        &self,
        name: &str,
        ca_pem: &str,
        alpn: &str,
    ) -> io::Result<TlsStream<TcpStream>> {
        let mut config = skiff_kit::tls::client_config(ca_pem, None).expect("a client");
        config.alpn_protocols = vec![alpn.into()];
        let name = ServerName::try_from(name.to_owned()).expect("a name");
        let stream = TcpStream::connect(self.https).await?;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    /// What is shown for a name to a client that trusts `ca_pem`.
    pub async fn shown(&self, name: &str, ca_pem: &str) -> Option<CertificateDer<'static>> {
        let stream = self.connect(name, ca_pem, "http/1.1").await.ok()?;
        Some(stream.get_ref().1.peer_certificates()?.first()?.clone().into_owned())
    }

    /// One request to a host of the ingress, over HTTPS or not.
    pub async fn get(&self, https: bool, host: &str, path: &str, fields: &str) -> Answer {
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{fields}\r\n");
        if !https {
            return crate::fixture::ask(self.http, &request).await;
        }
        let mut stream =
            self.connect(host, &self.cluster_ca_pem, "http/1.1").await.expect("speaks TLS");
        stream.write_all(request.as_bytes()).await.expect("takes the request");
        let mut bytes = Vec::new();
        let read = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut bytes)).await;
        read.expect("an end").expect("reads");
        parse(&String::from_utf8_lossy(&bytes))
    }

    /// Reason and message of each event about an Ingress, and how often it was told.
    pub fn events(&self) -> Vec<String> {
        let text = |event: &Value, name: &str| event[name].as_str().unwrap_or_default().to_owned();
        let told = |event: &Value| {
            format!("{}: {} ({})", text(event, "reason"), text(event, "message"), event["count"])
        };
        let mut told: Vec<String> = self.api.all(&resource::EVENTS).iter().map(told).collect();
        told.sort();
        told
    }

    pub fn begin(&self, ending: Ending) {
        self.handover.set_ending(ending);
        self.shutdown.cancel();
    }

    pub async fn stop(self) {
        self.shutdown.cancel();
        let ended = tokio::time::timeout(PATIENCE, self.task).await;
        ended.expect("drains").expect("does not panic").expect("ends well");
    }
}

pub fn der(identity: &Identity) -> Option<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(identity.cert_pem.as_bytes()).ok()
}
