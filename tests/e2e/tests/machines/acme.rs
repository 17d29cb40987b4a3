//! Automatic certificates from Debian's `pebble`, which runs on a fourth host of the test's link.

use std::fs::File;
use std::process::Child;

use serde_json::json;
use skiff_e2e::cluster::{Cluster, folder};
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;
use skiff_e2e::{TIMEOUT, eventually};
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};

/// A certificate is renewed after two thirds of this.
const LIFETIME_SECONDS: u32 = 45;
const EAB_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY";

const MANIFEST: &str = r#"
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, annotations: {skiff.dev/acme: "true"}}
spec:
  tls:
  - {hosts: [http.shop.test, www.shop.test], secretName: web}
  - {hosts: [elsewhere.shop.test], secretName: elsewhere}
  rules:
  - host: http.shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, annotations: {skiff.dev/acme: tls-alpn-01}}
spec:
  gatewayClassName: skiff
  listeners:
  - {name: https, port: 443, protocol: HTTPS, hostname: alpn.shop.test, tls: {certificateRefs: [{name: edge}]}}
"#;

/// The CA and its DNS server.
struct Pebble {
    processes: Vec<Child>,
    host: Host,
    dir: tempfile::TempDir,
}

impl Pebble {
    fn start(host: Host) -> Self {
        let mut pebble = Self { processes: Vec::new(), host, dir: folder() };
        let address = pebble.host.address.clone();
        let ca = Ca::load_or_create(pebble.dir.path(), "ca").expect("a CA");
        let request = Request { ips: vec![address.parse().expect("an IP")], ..Request::default() };
        let identity = ca.issue(&request, LEAF_LIFETIME).expect("a certificate");
        let config = json!({"pebble": {
            "listenAddress": format!("{address}:14000"),
            "managementListenAddress": format!("{address}:15000"),
            "certificate": pebble.write("server.crt", &identity.cert_pem),
            "privateKey": pebble.write("server.key", &identity.key_pem),
            "httpPort": 80,
            "tlsPort": 443,
            "certificateValidityPeriod": LIFETIME_SECONDS,
            "externalAccountBindingRequired": true,
            "externalAccountMACKeys": {"skiff": EAB_KEY},
        }});
        let config = pebble.write("config.json", &config.to_string());
        // Names resolve to this host by default, where nothing answers a challenge.
        let dns = format!(
            "-dns01=127.0.0.1:8053 -management=127.0.0.1:8055 -http01= -https01= -tlsalpn01= \
             -defaultIPv4={address} -defaultIPv6="
        );
        pebble.spawn("pebble-challtestsrv", &dns.split(' ').collect::<Vec<_>>());
        pebble.spawn("pebble", &["-strict", "-config", &config, "-dnsserver", "127.0.0.1:8053"]);
        let root = pebble.curl(&[&format!("https://{address}:15000/roots/0")]);
        pebble.write("root.crt", &root);
        pebble
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, content: &str) -> String {
        std::fs::write(self.path(name), content).expect("a file");
        self.path(name)
    }

    fn spawn(&mut self, program: &str, args: &[&str]) {
        let mut command = self.host.command(program);
        command.args(args).stdout(File::create(self.path(program)).expect("a log file"));
        // No random delays or rejections, and every order is validated.
        command.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0");
        command.env("PEBBLE_AUTHZREUSE", "0");
        self.processes.push(command.spawn().expect("nsenter starts"));
    }

    fn curl(&self, args: &[&str]) -> String {
        let ca = self.path("ca.crt");
        eventually(&format!("curl {args:?}"), TIMEOUT, || {
            let done = self.host.run("curl", &[&["-fsS", "-m5", "--cacert", &ca], args].concat());
            let body = String::from_utf8_lossy(&done.stdout).into_owned();
            if done.status.success() { Ok(body) } else { Err(format!("{done:?}")) }
        })
    }

    fn resolve(&self, name: &str, address: &str) {
        let record = json!({"host": format!("{name}."), "addresses": [address]}).to_string();
        self.curl(&["-d", &record, "http://127.0.0.1:8055/add-a"]);
    }

    /// Waits until a node presents a certificate from this CA other than `old`, and returns it.
    fn served(&self, name: &str, address: &str, old: &str) -> String {
        let args = format!(
            "10 openssl s_client -connect {address}:443 -servername {name} -verify_hostname {name} \
             -verify_return_error -CAfile {}",
            self.path("root.crt")
        );
        eventually(&format!("a new certificate for {name} at {address}"), TIMEOUT, || {
            let done = self.host.run("timeout", &args.split(' ').collect::<Vec<_>>());
            let text = String::from_utf8_lossy(&done.stdout);
            let leaf = text.split("CERTIFICATE-----").nth(1).filter(|_| done.status.success());
            leaf.filter(|leaf| *leaf != old).map(str::to_owned).ok_or(format!("{done:?}"))
        })
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.path("pebble")).expect("a log")
    }
}

impl Drop for Pebble {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// A server and two agents, without images.
fn start_nodes(lan: Lan, pebble: &Pebble) -> Machines {
    let flags = [
        format!("--acme-directory=https://{}:14000/dir", pebble.host.address),
        format!("--acme-ca-file={}", pebble.path("ca.crt")),
        format!("--acme-eab-key-file={}", pebble.write("eab.key", EAB_KEY)),
        "--acme-eab-key-id=skiff".into(),
        "--acme-email=admin@shop.test".into(),
    ];
    let server = Cluster::start_on(Host::on(&lan, 0), folder(), &flags);
    let mut machines = Machines { agents: Vec::new(), server, lan };
    for at in [1, 2] {
        let mut agent = machines.new_agent(at, machines.server.skiff(&["token", "create"]).trim());
        agent.start();
        machines.agents.push(agent);
    }
    for agent in &machines.agents {
        machines.wait_node(&agent.name, "True");
        // A failed validation is retried only after five minutes.
        pebble.curl(&[&format!("http://{}:10254/healthz", agent.host.address)]);
    }
    machines
}

#[test]
fn certificates_are_issued_and_renewed_by_both_challenge_types() {
    let lan = Lan::new(4);
    lan.add_gateway();
    let pebble = Pebble::start(Host::on(&lan, 3));
    let machines = start_nodes(lan, &pebble);
    let (cluster, [first, second]) = (&machines.server, [1, 2].map(|at| machines.lan.address(at)));
    pebble.resolve("http.shop.test", &first);
    pebble.resolve("www.shop.test", &second);
    pebble.resolve("alpn.shop.test", &second);
    cluster.apply(MANIFEST);

    // Each certificate is fetched from the agent that did not answer its challenge.
    let hosts = [("http.shop.test", &second), ("alpn.shop.test", &first)];
    let issued = hosts.map(|(name, address)| pebble.served(name, address, ""));
    cluster.wait_described(&["ingress", "web"], "could not validate elsewhere.shop.test");
    cluster.wait_described(&["gateway", "edge"], "CertificateIssued");
    for ((name, address), old) in hosts.into_iter().zip(issued) {
        pebble.served(name, address, &old);
    }
    let challenges = ["configmap", "-n", "kube-system", "skiff-acme-challenges"];
    eventually("the challenges to be removed", TIMEOUT, || {
        let text = cluster.skiff(&[&["get", "-o", "yaml"], &challenges[..]].concat());
        if text.contains("keyAuthorization") { Err(text) } else { Ok(()) }
    });

    // With the issued certificates, this shows that the Gateway used TLS-ALPN-01.
    let log = pebble.log();
    let by_http = |name: &str| log.contains(&format!("http://{name}:80/.well-known"));
    assert!(by_http("http.shop.test") && !by_http("alpn.shop.test"), "{log}");
    assert!(cluster.fails(&["get", "secret", "elsewhere"]).contains("not found"));
}
