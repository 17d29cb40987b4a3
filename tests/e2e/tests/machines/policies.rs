//! NetworkPolicies with skiff's own DNS server and ingress as peers, on two dual-stack nodes. Each case compares real
//! connections and `skiff trace` with the expected result.

use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;

use super::{SOON, all_ready, field, pod};

const SYSTEM: &str = "namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}";
const INGRESS: &str = "podSelector: {matchLabels: {app.kubernetes.io/name: skiff-ingress}}";
const NGINX: &str = "namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ingress-nginx}}, \
                     podSelector: {matchLabels: {app.kubernetes.io/name: ingress-nginx}}";

/// The ingress connects to the pod `web` over IPv4 for `/v4`, and over IPv6 for `/v6`.
const ROUTES: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: v4}
spec:
  type: NodePort
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30004}]
---
apiVersion: v1
kind: Service
metadata: {name: v6}
spec:
  type: NodePort
  ipFamilies: [IPv6]
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080, nodePort: 30006}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - http:
      paths:
      - {path: /v4, pathType: Prefix, backend: {service: {name: v4, port: {number: 80}}}}
      - {path: /v6, pathType: Prefix, backend: {service: {name: v6, port: {number: 80}}}}
"#;

#[test]
fn in_nftables_mode() {
    let machines = start("nftables", &[]);
    egress_policies_cover_dns_and_ingress(&machines);
    ingress_policies_admit_the_ingress(&machines, false);
}

#[test]
fn in_iptables_mode_without_a_tunnel() {
    let machines = start("iptables", &["--network-backend", "host-gw"]);
    ingress_policies_admit_the_ingress(&machines, false);
    egress_policies_cover_dns_and_ingress(&machines);
}

/// Only the server has the flag; the agent, which enforces the policy, gets it from there.
#[test]
fn in_userspace_mode_with_an_additional_namespace() {
    let machines = start("userspace", &["--ingress-policy-namespace", "ingress-nginx"]);
    ingress_policies_admit_the_ingress(&machines, true);
    egress_policies_cover_dns_and_ingress(&machines);
}

/// A server and an agent. The pods `web` and `client` run on the agent.
fn start(mode: &str, server_flags: &[&str]) -> Machines {
    let lan = Lan::new(3);
    lan.add_ipv6();
    let node_ip = format!("{},{}", lan.address(0), lan.ipv6(0));
    let cidrs = "10.42.0.0/16,fd00:42::/56";
    let flags = ["--cluster-cidr", cidrs, "--node-ip", &node_ip, "--proxy-mode", mode];
    let mut machines = Machines::start_on(lan, 0, &[&flags, server_flags].concat());
    let token = machines.server.skiff(&["token", "create"]);
    let mut agent = machines.new_agent(1, token.trim());
    agent.extra = vec!["--proxy-mode".to_owned(), mode.to_owned()];
    agent.start();
    machines.wait_node(&agent.name, "True");
    agent.import_images();
    machines.agents.push(agent);
    let web = pod("web", "node-2").replace("mkdir /srv;", "mkdir /srv; touch /srv/v4 /srv/v6;");
    machines.server.apply(&(web + &pod("client", "node-2") + ROUTES));
    all_ready(&machines.server, &["web", "client"]);
    machines
}

/// One connection, with the arguments that make `skiff trace` follow it.
struct Probe<'a> {
    kind: &'static str,
    connects: Box<dyn Fn() -> bool + Sync + 'a>,
    trace: [String; 3],
}

impl<'a> Probe<'a> {
    fn new(
        kind: &'static str,
        (from, target): (&str, &str),
        connects: impl Fn() -> bool + Sync + 'a,
    ) -> Self {
        let trace = [target, "--from", from].map(str::to_owned);
        Probe { kind, connects: Box::new(connects), trace }
    }
}

/// Applies a policy. Exactly the probes of the `allowed` kinds must connect.
fn check(cluster: &Cluster, spec: &str, probes: &[Probe], allowed: &[&str]) {
    cluster.apply(&format!(
        "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: test}}, spec: {{{spec}}}}}"
    ));
    let mismatch = |probe: &Probe| {
        let (expected, connects) = (allowed.contains(&probe.kind), (probe.connects)());
        let traced = cluster.command().arg("trace").args(&probe.trace).output().expect("starts");
        let text = String::from_utf8_lossy(&[traced.stdout, traced.stderr].concat()).into_owned();
        let agrees = match expected {
            true => traced.status.success(),
            false => !traced.status.success() && text.contains("default/test does not allow"),
        };
        (connects != expected || !agrees).then(|| {
            format!("{:?}: expected {expected}, connects {connects}, trace:\n{text}", probe.trace)
        })
    };
    eventually(spec, 2 * SOON, || {
        let mismatches: Vec<String> = std::thread::scope(|scope| {
            let threads: Vec<_> = probes.iter().map(|one| scope.spawn(|| mismatch(one))).collect();
            threads.into_iter().filter_map(|thread| thread.join().expect("a probe")).collect()
        });
        if mismatches.is_empty() { Ok(()) } else { Err(mismatches.join("\n")) }
    });
}

fn url(address: &str, port: u16, path: &str) -> String {
    match address.contains(':') {
        true => format!("http://[{address}]:{port}/{path}"),
        false => format!("http://{address}:{port}/{path}"),
    }
}

fn egress_policies_cover_dns_and_ingress(machines: &Machines) {
    let (cluster, lan) = (&machines.server, &machines.lan);
    let run = |command: &[&str]| {
        let exec = ["exec", "client", "--", "timeout", "3"];
        cluster.try_skiff(&[&exec, command].concat()).status.success()
    };
    let get = |kind, url: String| {
        Probe::new(kind, ("pod/client", &url.clone()), move || run(&["wget", "-qO-", &url]))
    };
    let name = "v4.default.svc.cluster.local";
    let mut probes = Vec::new();
    for (server, target) in [("10.43.0.10", "10.43.0.10:53"), ("fd00:43::a", "[fd00:43::a]:53")] {
        let resolves = move || run(&["nslookup", "-type=a", name, server]);
        probes.push(Probe::new("dns", ("pod/client", target), resolves));
    }
    for address in [lan.address(0), lan.ipv6(0), lan.address(1), lan.ipv6(1)] {
        probes.push(get("ingress", url(&address, 80, "v4")));
    }
    for service in ["v4", "v6"] {
        let address = field(cluster, &["service", service], "{.spec.clusterIP}");
        probes.push(get("service", url(&address, 80, "name")));
    }
    let ports = "ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]";
    let kube_dns = "namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}";
    for (rule, allowed) in [
        (format!("{{to: [{{{SYSTEM}}}], {ports}}}"), "dns"),
        (format!("{{to: [{{{SYSTEM}, {INGRESS}}}]}}"), "ingress"),
        (format!("{{to: [{{{kube_dns}}}], {ports}}}"), "dns"),
        ("{to: [{podSelector: {}}]}".to_owned(), "service"),
        (String::new(), ""),
    ] {
        let client = "podSelector: {matchLabels: {app: client}}, policyTypes: [Egress]";
        check(cluster, &format!("{client}, egress: [{rule}]"), &probes, &[allowed]);
    }
    let traced = cluster.try_skiff(&["trace", "dns", "v4", "--from", "pod/client"]);
    let text = String::from_utf8_lossy(&traced.stdout);
    assert!(text.contains("default/test does not allow egress to the DNS"), "{text}");
}

/// From the ingress on the server to a pod on the agent.
fn ingress_policies_admit_the_ingress(machines: &Machines, matches_nginx: bool) {
    let (cluster, lan) = (&machines.server, &machines.lan);
    let outside = Host::on(lan, 2);
    // The ingress is recognized by its TTL, which a client behind a node port must not be able to imitate.
    let ttl = ["-w", "net.ipv4.ip_default_ttl=255", "net.ipv6.conf.eth0.hop_limit=255"];
    assert!(outside.run("sysctl", &ttl).status.success());
    fn get<'a>(kind: &'static str, (host, from): (&'a Host, &str), url: String) -> Probe<'a> {
        Probe::new(kind, (from, &url.clone()), move || {
            host.run("curl", &["-fsg", "--noproxy", "*", "-m", "3", &url]).status.success()
        })
    }
    let pod_ips = field(cluster, &["pod", "web"], "{.status.podIPs[*].ip}");
    let (pod_v4, pod_v6) = pod_ips.split_once(' ').expect("two addresses");
    let mut probes = Vec::new();
    for (path, server, client, node_port, pod_ip) in [
        ("v4", lan.address(0), lan.address(2), 30004, pod_v4),
        ("v6", lan.ipv6(0), lan.ipv6(2), 30006, pod_v6),
    ] {
        probes.push(get("ingress", (&outside, &client), url(&server, 80, path)));
        // These two reach the pod from the same source address as the ingress.
        probes.push(get("other", (&outside, &client), url(&server, node_port, path)));
        probes.push(get("other", (&cluster.host, "node/node-1"), url(pod_ip, 8080, path)));
    }
    let nginx: &[&str] = if matches_nginx { &["ingress"] } else { &[] };
    for (rule, allowed) in [
        ("{}".to_owned(), &["ingress", "other"][..]),
        (format!("{{from: [{{{SYSTEM}}}]}}"), &["ingress"]),
        ("{from: [{podSelector: {}}]}".to_owned(), &[]),
        (format!("{{from: [{{{NGINX}}}]}}"), nginx),
        (format!("{{from: [{{{SYSTEM}, {INGRESS}}}]}}"), &["ingress"]),
    ] {
        let web = "podSelector: {matchLabels: {app: web}}";
        check(cluster, &format!("{web}, ingress: [{rule}]"), &probes, allowed);
    }
}
