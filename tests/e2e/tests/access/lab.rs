//! A test cluster, and clients that call it with a given identity.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use skiff_client::dial::Dialer;
use skiff_client::grpc::{Channel, channel};
use skiff_e2e::cluster::{Cluster, binary, folder};
use skiff_e2e::host::Host;
use skiff_e2e::store::lan::Lan;
use skiff_kit::pki::signing::Key;
use skiff_kit::pki::{Ca, Identity, Request};
use skiff_kit::tls::unverified;
use skiff_proto::grpc::join::NodeRequest;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_test_support::netns;

pub const TIMEOUT: Duration = Duration::from_secs(120);

/// What a client presents.
#[derive(Clone, Default)]
pub struct Credentials {
    pub certificate: Option<Identity>,
    /// Sent in the `token` field of Join requests, and as a bearer token elsewhere.
    pub bootstrap_token: String,
    pub headers: Vec<(&'static str, String)>,
}

impl Credentials {
    pub fn certificate(cert_pem: &str, key_pem: &str) -> Self {
        let identity = Identity { cert_pem: cert_pem.into(), key_pem: key_pem.into() };
        Self { certificate: Some(identity), ..Self::default() }
    }

    pub fn channel(&self, url: &str) -> Channel {
        let tls = self.certificate.as_ref().map_or_else(unverified::client, unverified::client_as);
        channel(Dialer::new(url, tls.expect("a TLS configuration"), "").expect("a URL"))
    }

    /// A request to Join, which takes a bootstrap token in the message.
    pub fn join_request<T>(&self, message: T) -> tonic::Request<T> {
        with_headers(message, &self.headers)
    }

    pub fn request<T>(&self, message: T) -> tonic::Request<T> {
        with_headers(message, &self.all_headers())
    }

    fn all_headers(&self) -> Vec<(&'static str, String)> {
        let token = Some(&self.bootstrap_token).filter(|token| !token.is_empty());
        let bearer = token.map(|token| ("authorization", format!("Bearer {token}")));
        self.headers.iter().cloned().chain(bearer).collect()
    }
}

fn with_headers<T>(message: T, headers: &[(&'static str, String)]) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    for (name, value) in headers {
        request.metadata_mut().append(*name, value.parse().expect("a header value"));
    }
    request
}

/// The server `node-1` on host 0 of a network with three more hosts.
pub struct Lab {
    processes: Vec<Child>,
    pub server: Cluster,
    pub hosts: Vec<Host>,
    _lan: Lan,
}

impl Lab {
    pub fn start() -> Self {
        let lan = Lan::new(4);
        lan.add_gateway();
        let server = Cluster::start_on(Host::on(&lan, 0), folder(), &[]);
        let hosts = (0..4).map(|at| Host::on(&lan, at)).collect();
        Self { processes: Vec::new(), server, hosts, _lan: lan }
    }

    /// Runs `skiff` on a host until the lab is dropped.
    pub fn spawn(&mut self, host: usize, args: &[&str]) {
        let log = File::options().append(true).open(self.server.path("server.log"));
        let mut command = self.hosts[host].command(&binary().to_string_lossy());
        command.args(args).stdout(Stdio::null()).stderr(log.expect("the log"));
        self.processes.push(command.spawn().expect("skiff starts"));
    }

    /// Runs a future whose connections come from this host.
    pub fn on_host<T: Send>(&self, host: usize, run: impl AsyncFnOnce() -> T + Send) -> T {
        netns::within(&self.hosts[host].name, || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(run())
        })
    }

    pub fn url(&self, host: usize, port: u16) -> String {
        format!("https://{}:{port}", self.hosts[host].address)
    }

    pub fn api(&self) -> String {
        self.url(0, 6443)
    }

    pub fn ca(&self, name: &str) -> Ca {
        Ca::load_or_create(&self.server.path("data/tls"), name).expect("a CA")
    }

    pub fn key(&self, name: &str) -> Key {
        Key::load_or_create(&self.server.path(&format!("keys/{name}.key"))).expect("a key")
    }

    /// One of the certificates in the server's `<data-dir>/tls`.
    pub fn server_certificate(&self, name: &str) -> Credentials {
        let read = |extension: &str| {
            let path = self.server.path(&format!("data/tls/{name}.{extension}"));
            std::fs::read_to_string(path).expect("a PEM file")
        };
        Credentials::certificate(&read("crt"), &read("key"))
    }

    /// A new token without the CA hash.
    pub fn bootstrap_token(&self, role: &str) -> Credentials {
        let token = self.server.skiff(&["token", "create", "--role", role]);
        let bootstrap_token = token.rsplit_once('.').expect("id.secret.hash").0.to_owned();
        Credentials { bootstrap_token, ..Credentials::default() }
    }

    /// A request, without a token, for the certificates of a node at this host's address.
    pub fn node_request(&self, name: &str, key: &Key, host: usize) -> NodeRequest {
        let ips = vec![self.hosts[host].address.parse().expect("an address")];
        let csr = key.ask(&Request { ips, ..Request::default() }).expect("a CSR");
        let (client, serving) = (csr.clone().into(), csr.into());
        NodeRequest { name: name.into(), client, serving, ..NodeRequest::default() }
    }

    /// Joins a node as `skiff agent` does, but runs no kubelet.
    pub fn join_node(&self, name: &str, host: usize) -> Credentials {
        let (token, key) = (self.bootstrap_token("agent"), self.key(name));
        let mut request = self.node_request(name, &key, host);
        request.token.clone_from(&token.bootstrap_token);
        let joined = self.on_host(host, async || {
            JoinClient::new(token.channel(&self.api())).node(request).await
        });
        Credentials::certificate(&joined.expect("the node joins").get_ref().client_pem, &key.pem)
    }

    /// Runs curl on a host. Returns the HTTP status code, or 0 if TLS failed, and the response.
    pub fn curl(&self, host: usize, who: &Credentials, url: &str, args: &[&str]) -> (u16, String) {
        let mut curl: Command = self.hosts[host].command("curl");
        curl.args(["-sSik", "--noproxy", "*", "--max-time", "30", "-w", "\n%{http_code}", url]);
        if let Some(identity) = &who.certificate {
            let path: PathBuf = self.server.path("client.pem");
            std::fs::write(&path, [&*identity.cert_pem, &identity.key_pem].concat())
                .expect("write");
            curl.arg("--cert").arg(path);
        }
        for (name, value) in who.all_headers() {
            curl.args(["-H", &format!("{name}: {value}")]);
        }
        let output = curl.args(args).output().expect("curl starts");
        let text = String::from_utf8_lossy(&output.stdout);
        let (response, code) = text.rsplit_once('\n').expect("a status code");
        let error = String::from_utf8_lossy(&output.stderr);
        (code.parse().expect("a status code"), format!("{response}{error}"))
    }

    /// Sends a merge patch to a path below `/api/v1/nodes/`.
    pub fn patch_node(&self, who: &Credentials, path: &str, patch: &str) -> (u16, String) {
        let args = ["-XPATCH", "-H", "Content-Type: application/merge-patch+json", "-d", patch];
        self.curl(0, who, &format!("{}/api/v1/nodes/{path}", self.api()), &args)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
