//! What a request costs through the ingress, beside nginx and haproxy where they are installed, on the same cores as
//! the load: `cargo run --release -p skiff-ingress --example bench_ingress -- [SECONDS]`.
//!
//! wrk asks each proxy by 64 connections that are kept, h2load does so over TLS, and then with a new connection for each
//! request. The pod behind all of them is an nginx that says hello. Processor time is the proxy's alone, and the kernel's
//! part of it is told apart: it compares also where others use the machine, which rates do not. skiff is measured
//! through an Ingress, through an HTTPRoute, and through an Ingress whose annotation rules out `proxy::direct`.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_ingress::{Config, Own, Server, Tls, run_on};
use skiff_kit::pki::{Ca, Identity, Request};
use skiff_proto::{Resource, resource};
use tokio_util::sync::CancellationToken;

const CLIENTS: u64 = 64;
const CONNECTIONS: u64 = 500;
/// Of the pod, and of each peer: plain, and over TLS.
const POD: u16 = 18080;
const NGINX: [u16; 2] = [18081, 18481];
const HAPROXY: [u16; 2] = [18082, 18482];

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let seconds = std::env::args().nth(1).and_then(|text| text.parse().ok()).unwrap_or(5);
    // The load must not reach another program.
    for port in [&[POD][..], &NGINX, &HAPROXY].concat() {
        std::net::TcpListener::bind(("127.0.0.1", port))
            .map_err(|error| format!("the benchmark needs port {port}: {error}"))?;
    }
    let dir = tempfile::tempdir()?;
    let ca = Ca::load_or_create(dir.path(), "ca")?;
    let names = Request { dns_names: vec!["web.example".into()], ..Request::default() };
    let identity = ca.issue(&names, Duration::from_secs(3600))?;
    fs::write(dir.path().join("all.pem"), identity.cert_pem.clone() + &identity.key_pem)?;

    let mut pod = nginx(dir.path(), "pod", &pod_conf()).ok_or("nginx is not installed")?;
    let listen = || vec!["127.0.0.1:0".parse().expect("an address")];
    let tls = Tls {
        listen: listen(),
        own: Own::Fixed(skiff_kit::tls::live::Live::new(&identity)?),
        secrets: true,
    };
    let config = Config {
        listen: listen(),
        tls: Some(tls),
        workers: 2,
        special_endpoints: true,
        ..Config::default()
    };
    let server = Server::bind(&config)?;
    let ports = [server.local_addrs()[0].port(), server.tls_addrs()[0].port()];
    let (api, shutdown) = (FakeApi::new(), CancellationToken::new());
    create_objects(&api, &identity);
    let (sender, ready) = tokio::sync::oneshot::channel();
    let on_ready = Box::new(move || _ = sender.send(()));
    let serving = tokio::spawn(run_on(server, api, config, shutdown.clone(), on_ready));
    ready.await?;
    let measured = tokio::task::spawn_blocking(move || {
        while TcpStream::connect(("127.0.0.1", POD)).is_err() {
            std::thread::sleep(Duration::from_millis(10));
        }
        for name in ["ingress", "route", "general"] {
            measure(name, &[std::process::id()], ports, seconds);
        }
        for (name, start, ports) in [
            ("nginx", peer_nginx as fn(&Path) -> Option<Child>, NGINX),
            ("haproxy", peer_haproxy, HAPROXY),
        ] {
            let Some(mut peer) = start(dir.path()) else {
                println!("{name}: not installed");
                continue;
            };
            std::thread::sleep(Duration::from_secs(1));
            measure(name, &family(peer.id()), ports, seconds);
            end(&mut peer);
        }
    });
    measured.await?;
    end(&mut pod);
    shutdown.cancel();
    serving.await??;
    Ok(())
}

/// Routes from the hosts `ingress.example`, `general.example` and `route.example` to the pod.
fn create_objects(api: &FakeApi, identity: &Identity) {
    let put = |resource: Resource, name: &str, mut object: Value| {
        object["metadata"]["name"] = json!(name);
        if !resource.plural.ends_with("classes") {
            object["metadata"]["namespace"] = json!("default");
        }
        api.put(&resource, object)
    };
    put(resource::SERVICES, "web", json!({"spec": {"ports": [{"port": 80}]}}));
    let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": "web"}},
        "ports": [{"port": POD}], "endpoints": [{"addresses": ["127.0.0.1"]}]});
    put(resource::ENDPOINT_SLICES, "web", slice);
    put(resource::INGRESS_CLASSES, "skiff", json!({"spec": {"controller": "skiff.dev/ingress"}}));
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!({"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]});
    let redirect = json!({"nginx.ingress.kubernetes.io/app-root": "/x"});
    for (name, annotations) in [("ingress", json!({})), ("general", redirect)] {
        let rules = [json!({"host": format!("{name}.example"), "http": paths})];
        let spec = json!({"ingressClassName": "skiff", "rules": rules});
        put(
            resource::INGRESSES,
            name,
            json!({"metadata": {"annotations": annotations}, "spec": spec}),
        );
    }
    let (crt, key) = (STANDARD.encode(&identity.cert_pem), STANDARD.encode(&identity.key_pem));
    put(
        resource::SECRETS,
        "web",
        json!({"type": "kubernetes.io/tls", "data": {"tls.crt": crt, "tls.key": key}}),
    );
    put(
        resource::GATEWAY_CLASSES,
        "skiff",
        json!({"spec": {"controllerName": "skiff.dev/gateway"}}),
    );
    let listeners = json!([
        {"name": "http", "protocol": "HTTP", "port": 80},
        {"name": "https", "protocol": "HTTPS", "port": 443, "tls": {"certificateRefs": [{"name": "web"}]}},
    ]);
    let gateway = put(
        resource::GATEWAYS,
        "web",
        json!({"spec": {"gatewayClassName": "skiff", "listeners": listeners}}),
    );
    let owner = json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "name": "web", "uid": gateway.uid()});
    put(resource::SERVICES, "web-skiff", json!({"metadata": {"ownerReferences": [owner]}}));
    let rules = json!([{"backendRefs": [{"name": "web", "port": 80}]}]);
    let spec =
        json!({"parentRefs": [{"name": "web"}], "hostnames": ["route.example"], "rules": rules});
    put(resource::HTTP_ROUTES, "web", json!({"spec": spec}));
}

fn pod_conf() -> String {
    format!("server {{ listen 127.0.0.1:{POD}; location / {{ return 200 \"hello\\n\"; }} }}")
}

fn peer_nginx(dir: &Path) -> Option<Child> {
    let ([plain, tls], pem) = (NGINX, dir.join("all.pem").display().to_string());
    let headers = [
        ("Connection", "\"\""),
        ("Host", "$host"),
        ("X-Forwarded-For", "$remote_addr"),
        ("X-Real-IP", "$remote_addr"),
        ("X-Forwarded-Proto", "$scheme"),
        ("X-Forwarded-Port", "$server_port"),
        ("X-Forwarded-Host", "$host"),
    ];
    let headers = headers.map(|(name, value)| format!("proxy_set_header {name} {value};")).concat();
    let conf = format!(
        "upstream pod {{ server 127.0.0.1:{POD}; keepalive 64; keepalive_requests 1000000000; }}
         server {{ listen 127.0.0.1:{plain} reuseport; listen 127.0.0.1:{tls} ssl http2 reuseport;
           ssl_certificate {pem}; ssl_certificate_key {pem};
           location / {{ proxy_pass http://pod; proxy_http_version 1.1; {headers} }} }}"
    );
    nginx(dir, "peer", &conf)
}

fn nginx(dir: &Path, name: &str, servers: &str) -> Option<Child> {
    let own = dir.join(name);
    fs::create_dir_all(&own).expect("a folder");
    let own = own.display();
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let folders = folders.map(|kind| format!("{kind}_temp_path {own}/{kind};")).concat();
    let conf = format!(
        "daemon off; worker_processes 2; pid {own}/pid; error_log {own}/log;
         events {{ worker_connections 4096; }}
         http {{ access_log off; keepalive_requests 1000000000; {folders} {servers} }}"
    );
    let file = dir.join(format!("{name}.conf"));
    fs::write(&file, conf).expect("writes");
    quiet(Command::new("nginx").arg("-c").arg(file))
}

fn peer_haproxy(dir: &Path) -> Option<Child> {
    let ([plain, tls], pem) = (HAPROXY, dir.join("all.pem").display().to_string());
    let conf = format!(
        "global\n nbthread 2\n maxconn 4096\ndefaults\n mode http\n timeout connect 5s\n timeout client 60s\n \
         timeout server 60s\n http-reuse always\nfrontend f\n bind 127.0.0.1:{plain}\n \
         bind 127.0.0.1:{tls} ssl crt {pem} alpn h2,http/1.1\n option forwardfor\n default_backend b\n\
         backend b\n server s 127.0.0.1:{POD}\n"
    );
    let file = dir.join("haproxy.cfg");
    fs::write(&file, conf).expect("writes");
    quiet(Command::new("haproxy").arg("-db").arg("-f").arg(file))
}

fn quiet(command: &mut Command) -> Option<Child> {
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
}

/// nginx' workers end with it, if it is asked.
fn end(child: &mut Child) {
    let asked = Command::new("kill").arg(child.id().to_string()).status();
    assert!(asked.is_ok_and(|status| status.success()), "it is there");
    child.wait().expect("ends");
}

/// A process and its children.
fn family(pid: u32) -> Vec<u32> {
    let children =
        fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    std::iter::once(pid)
        .chain(children.split_whitespace().filter_map(|pid| pid.parse().ok()))
        .collect()
}

/// Processor time in seconds.
struct Took {
    all: f64,
    in_kernel: f64,
}

impl Took {
    /// As the kernel has it: in hundredths of a second.
    fn so_far(pids: &[u32]) -> Self {
        let field = |pid: &u32, at: usize| {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("is there");
            let words = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
            let ticks = words.skip(at).find_map(|ticks| ticks.parse::<f64>().ok());
            ticks.unwrap_or_default() / 100.0
        };
        let sum = |at: usize| pids.iter().map(|pid| field(pid, at)).sum::<f64>();
        let in_kernel = sum(12);
        Self { all: sum(11) + in_kernel, in_kernel }
    }

    fn for_100_000(&self, requests: &str) -> String {
        let part = 1e5 / number(requests);
        let (all, in_kernel) = (self.all * part, self.in_kernel * part);
        format!("{all:.2} s of CPU time per 100,000, {in_kernel:.2} of it in the kernel")
    }
}

fn measure(name: &str, pids: &[u32], [plain, tls]: [u16; 2], seconds: u64) {
    let (clients, duration) = (format!("-c{CLIENTS}"), format!("-d{seconds}s"));
    let (url, host) = (format!("http://127.0.0.1:{plain}/a"), format!("Host: {name}.example"));
    let args = ["-t1", &clients, &duration, "--latency", "-H", &host, &url];
    let (said, took) = timed(pids, || run("wrk", &args));
    assert!(!said.contains("Non-2xx"), "{said}");
    println!(
        "{name:<8} plain: {} requests/s, p99 {}, {}",
        word(&said, "Requests/sec", 1),
        word(&said, "99%", 1),
        took.for_100_000(&word(&said, "requests in", 0)),
    );
    let (to, duration) = (format!("127.0.0.1:{tls}"), format!("-D{seconds}"));
    let load = |more: &[&str]| {
        let url = format!("https://{name}.example/a");
        let args = [&["--h1", "-t1", "--connect-to", &to], more, &[&url]];
        let said = run("h2load", &args.concat());
        assert!(said.contains(" 0 failed, 0 errored, 0 timeout"), "{said}");
        assert!(said.contains(" 0 3xx, 0 4xx, 0 5xx"), "{said}");
        said
    };
    let (said, took) = timed(pids, || load(&[&clients, &duration]));
    println!(
        "{name:<8} TLS: {} requests/s, {}",
        word(&said, "finished in", 3),
        took.for_100_000(&word(&said, "requests:", 1)),
    );
    let count = CONNECTIONS.to_string();
    let (_, took) =
        timed(pids, || (0..seconds).for_each(|_| drop(load(&["-n", &count, "-c", &count]))));
    let connections = (CONNECTIONS * seconds) as f64;
    println!(
        "{name:<8} TLS: {:.3} ms of CPU time per new connection, {:.3} of it in the kernel",
        took.all * 1e3 / connections,
        took.in_kernel * 1e3 / connections,
    );
}

/// What it says, and what the programs took meanwhile.
fn timed<T>(pids: &[u32], work: impl FnOnce() -> T) -> (T, Took) {
    let before = Took::so_far(pids);
    let done = work();
    let Took { all, in_kernel } = Took::so_far(pids);
    (done, Took { all: all - before.all, in_kernel: in_kernel - before.in_kernel })
}

/// A word of the line that has some text.
fn word(said: &str, line: &str, at: usize) -> String {
    let line = said.lines().find(|found| found.contains(line)).unwrap_or_default();
    line.split_whitespace().nth(at).unwrap_or_default().to_owned()
}

fn number(word: &str) -> f64 {
    word.parse().unwrap_or_else(|_| panic!("{word:?} is no number"))
}

fn run(program: &str, args: &[&str]) -> String {
    let done = Command::new(program).args(args).output();
    let done =
        done.unwrap_or_else(|why| panic!("{program} (apt-get install wrk nghttp2-client): {why}"));
    String::from_utf8_lossy(&done.stdout).into_owned()
}
