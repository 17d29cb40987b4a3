//! Clusters with IPv4 and IPv6, and with IPv6 alone: the cases of Kubernetes' "[sig-network] [Feature:IPv6DualStack]"
//! and what users see beside them, on namespace hosts.

use std::time::Duration;

use skiff_e2e::cluster::{Cluster, folder};
use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;

const SOON: Duration = Duration::from_secs(120);
const BOTH: [&str; 4] =
    ["--cluster-cidr", "10.42.0.0/16,fd00:42::/56", "--service-cidr", "10.43.0.0/16,fd00:43::/112"];

/// It answers with its name, to clients of both families.
fn pod(name: &str, node: &str) -> String {
    format!(
        r#"
apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  nodeName: {node}
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: skiff.local/demo-web:1
    command: [sh, -c, "mkdir /srv; echo -n {name} > /srv/name; echo serving; exec httpd -f -p 8080 -h /srv"]
    env:
    - {{name: POD_IPS, valueFrom: {{fieldRef: {{fieldPath: status.podIPs}}}}}}
    - {{name: HOST_IPS, valueFrom: {{fieldRef: {{fieldPath: status.hostIPs}}}}}}
    readinessProbe: {{httpGet: {{path: /name, port: 8080}}, periodSeconds: 1}}
---
"#
    )
}

fn service(name: &str, spec: &str) -> String {
    format!(
        r#"
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec:
  selector: {{app: {name}}}
  ports: [{{port: 80, targetPort: 8080}}]
  {spec}
---
"#
    )
}

fn field(cluster: &Cluster, object: &[&str], path: &str) -> String {
    let template = format!("jsonpath={path}");
    cluster.skiff(&[&["get"], object, &["-o", &template]].concat())
}

fn url(address: &str, port: u16) -> String {
    match address.contains(':') {
        true => format!("http://[{address}]:{port}/name"),
        false => format!("http://{address}:{port}/name"),
    }
}

fn from_pod(cluster: &Cluster, pod: &str, url: &str) -> Result<String, String> {
    let done = cluster.try_skiff(&["exec", pod, "--", "timeout", "5", "wget", "-qO-", url]);
    match done.status.success() {
        true => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&done.stderr).into_owned()),
    }
}

fn answers(what: &str, wanted: &str, mut ask: impl FnMut() -> Result<String, String>) {
    eventually(what, SOON, || match ask()? {
        answer if answer == wanted => Ok(()),
        answer => Err(answer),
    });
}

/// Pods reach a pod at each of its addresses, and by each of its Service's; the node reaches it at its own port.
fn everybody_reaches(cluster: &Cluster, from: &[&str], to: &str) {
    let ips = field(cluster, &["pod", to], "{.status.podIPs[*].ip}");
    let clusters = field(cluster, &["service", to], "{.spec.clusterIPs[*]}");
    let urls = ips.split(' ').map(|ip| url(ip, 8080));
    for url in urls.chain(clusters.split(' ').map(|ip| url(ip, 80))) {
        for pod in from {
            answers(&format!("{pod} asks {to} at {url}"), to, || from_pod(cluster, pod, &url));
        }
        answers(&format!("the node asks {to} at {url}"), to, || cluster.http(&url, None));
    }
}

fn start(purpose: &str, ipv4: bool, extra: &[&str]) -> Cluster {
    let host = Host::new(purpose);
    let ipv6 = host.add_ipv6();
    let node_ip = if ipv4 { format!("{},{ipv6}", host.address) } else { ipv6 };
    let flags = [extra, &["--node-ip", &node_ip]].concat();
    let flags: Vec<String> = flags.into_iter().map(str::to_owned).collect();
    let cluster = Cluster::start_on(host, folder(), &flags);
    cluster.import_images();
    cluster
}

#[test]
fn pods_and_services_have_both_families() {
    let mut cluster = start("dual", true, &BOTH);
    let nodes = field(&cluster, &["node", "node-1"], "{.status.addresses[*].address}");
    let ipv6 = nodes.split(' ').nth(1).expect("a second address").to_owned();
    assert!(ipv6.starts_with("fd98:"), "should have ipv4 and ipv6 internal node ip: {nodes}");
    let shares = field(&cluster, &["node", "node-1"], "{.spec.podCIDRs}");
    assert_eq!(
        shares, r#"["10.42.0.0/24","fd00:42::/64"]"#,
        "should have ipv4 and ipv6 node podCIDRs"
    );

    cluster.apply(&(pod("web", "node-1") + &pod("other", "node-1")));
    cluster.apply(&service("web", "type: NodePort\n  ipFamilyPolicy: RequireDualStack"));
    for name in ["web", "other"] {
        let ready = "{.status.containerStatuses[0].ready}";
        cluster.wait_field(&["pod", name], ready, "true", SOON);
    }
    the_pod_knows_its_addresses(&cluster);
    slices_are_of_one_family_each(&cluster);
    everybody_reaches(&cluster, &["web", "other"], "web");
    let port: u16 = field(&cluster, &["service", "web"], "{.spec.ports[0].nodePort}")
        .parse()
        .expect("a node port");
    for address in [&cluster.host.address, &ipv6] {
        let url = url(address, port);
        answers(&url, "web", || cluster.http(&url, None));
        answers(&format!("{url} from outside"), "web", || from_outside(&url));
    }
    a_trace_follows_both(&cluster);
    names_lead_to_both(&cluster);
    the_ingress_listens_at_both(&cluster, &ipv6);
    policies_know_both(&cluster);
    families_change_with_the_policy(&cluster);
    let done = cluster.clean_up();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stdout));
    let left = cluster.host.run("ip", &["-6", "address", "show", "dev", "lo"]);
    let left = String::from_utf8_lossy(&left.stdout).into_owned();
    assert!(!left.contains("fd00:43::"), "{left}");
}

/// From the machine, for which the host is another one.
fn from_outside(url: &str) -> Result<String, String> {
    let mut wget = std::process::Command::new("busybox");
    let done = wget.args(["timeout", "5", "busybox", "wget", "-qO-", url]).output();
    let done = done.expect("busybox starts");
    match done.status.success() {
        true => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&done.stderr).into_owned()),
    }
}

/// "should create pod, add ipv6 and ipv4 ip to pod ips"
fn the_pod_knows_its_addresses(cluster: &Cluster) {
    let path = |path: &str| field(cluster, &["pod", "web"], path);
    let ips = path("{.status.podIPs[*].ip}");
    let (first, second) = ips.split_once(' ').expect("two addresses");
    assert!(first.starts_with("10.42.0.") && second.starts_with("fd00:42::"), "{ips}");
    assert_eq!(path("{.status.podIP}"), first);
    let env = cluster.skiff(&["exec", "web", "--", "env"]);
    assert!(env.contains(&format!("POD_IPS={first},{second}\n")), "{env}");
    assert!(env.contains(&format!("HOST_IPS={},fd98:", cluster.host.address)), "{env}");
    assert_eq!(cluster.skiff(&["logs", "web"]), "serving\n");
}

/// "should create service with ipv4,v6 cluster ip", and its endpoints.
fn slices_are_of_one_family_each(cluster: &Cluster) {
    let families = field(cluster, &["service", "web"], "{.spec.ipFamilies}");
    assert_eq!(families, r#"["IPv4","IPv6"]"#);
    eventually("a slice a family", SOON, || {
        let slices = ["endpointslices", "-l", "kubernetes.io/service-name=web"];
        let found = field(
            cluster,
            &slices,
            "{range .items[*]}{.addressType}={.endpoints[*].addresses[0]} {end}",
        );
        let mut found: Vec<&str> = found.split_whitespace().collect();
        found.sort_unstable();
        match found[..] {
            [ipv4, ipv6]
                if ipv4.starts_with("IPv4=10.42.") && ipv6.starts_with("IPv6=fd00:42:") =>
            {
                Ok(())
            }
            _ => Err(format!("{found:?}")),
        }
    });
}

fn a_trace_follows_both(cluster: &Cluster) {
    let ips = field(cluster, &["service", "web"], "{.spec.clusterIPs[*]}");
    let pods = field(cluster, &["pod", "web"], "{.status.podIPs[*].ip}");
    for (at, ip) in ips.split(' ').enumerate() {
        let way = if ip.contains(':') { format!("[{ip}]:80") } else { format!("{ip}:80") };
        let text = cluster.skiff(&["trace", &way, "--from", "pod/other"]);
        assert!(text.ends_with("Pod other reaches Service web in pod web.\n"), "{text}");
        let (mine, other) = (pods.split(' ').nth(at), pods.split(' ').nth(1 - at));
        assert!(text.contains(mine.expect("an address")), "{text}");
        assert!(!text.contains(other.expect("another address")), "{text}");
    }
}

/// Both name servers know both addresses, and whose they are.
fn names_lead_to_both(cluster: &Cluster) {
    let resolv = cluster.skiff(&["exec", "other", "--", "cat", "/etc/resolv.conf"]);
    assert!(resolv.contains("nameserver 10.43.0.10\nnameserver fd00:43::a\n"), "{resolv}");
    let ips = field(cluster, &["service", "web"], "{.spec.clusterIPs[*]}");
    let name = "web.default.svc.cluster.local";
    for server in ["10.43.0.10", "fd00:43::a"] {
        let ask = |what: &str| {
            cluster.skiff(&["exec", "other", "--", "timeout", "5", "nslookup", what, server])
        };
        let answer = ask(name);
        for ip in ips.split(' ') {
            assert!(answer.contains(&format!("Address: {ip}\n")), "{server}: {answer}");
            let answer = ask(ip);
            assert!(answer.contains(&format!("name = {name}")), "{server} about {ip}: {answer}");
        }
    }
}

fn the_ingress_listens_at_both(cluster: &Cluster, ipv6: &str) {
    cluster.apply(
        r#"
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: web.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
"#,
    );
    for address in [&cluster.host.address, ipv6] {
        let url = url(address, 80);
        answers(&url, "web", || cluster.http(&url, Some("web.test")));
    }
    let both = format!("{} {ipv6}", cluster.host.address);
    cluster.wait_field(&["ingress", "web"], "{.status.loadBalancer.ingress[*].ip}", &both, SOON);
}

/// Who is kept out is so by either address, and who is let in by one range alone comes by that family.
fn policies_know_both(cluster: &Cluster) {
    let policy = |from: &str| {
        format!(
            r#"
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{name: web}}
spec:
  podSelector: {{matchLabels: {{app: web}}}}
  ingress: [{from}]
"#
        )
    };
    let ips = field(cluster, &["pod", "web"], "{.status.podIPs[*].ip}");
    let (ipv4, ipv6) = ips.split_once(' ').expect("two addresses");
    let open = |address: &str| from_pod(cluster, "other", &url(address, 8080)).is_ok();
    for (from, wanted) in [
        ("{from: [{podSelector: {matchLabels: {app: nobody}}}]}", (false, false)),
        ("{from: [{ipBlock: {cidr: 'fd00:42::/56'}}]}", (false, true)),
        ("{from: [{ipBlock: {cidr: 10.42.0.0/16}}]}", (true, false)),
        ("{from: [{podSelector: {matchLabels: {app: other}}}]}", (true, true)),
    ] {
        cluster.apply(&policy(from));
        eventually(from, SOON, || match (open(ipv4), open(ipv6)) {
            found if found == wanted => Ok(()),
            found => Err(format!("{found:?}")),
        });
    }
    cluster.skiff(&["delete", "networkpolicy", "web"]);
}

/// One that is made single-stack gives its second address back, and gets one again.
fn families_change_with_the_policy(cluster: &Cluster) {
    let policy = |name: &str| {
        let patch = format!(r#"{{"spec": {{"ipFamilyPolicy": "{name}"}}}}"#);
        cluster.skiff(&["patch", "service", "web", "-p", &patch]);
        field(cluster, &["service", "web"], "{.spec.clusterIPs[*]}").split(' ').count()
    };
    assert_eq!((policy("SingleStack"), policy("PreferDualStack")), (1, 2));
    everybody_reaches(cluster, &["other"], "web");
}

#[test]
fn a_cluster_of_ipv6_alone() {
    for mode in ["nftables", "iptables", "userspace"] {
        eprintln!("--- {mode}");
        let cluster = start("ipv6", false, &["--proxy-mode", mode]);
        cluster.apply(&(pod("web", "node-1") + &pod("other", "node-1")));
        cluster.apply(&service("web", "type: NodePort"));
        for name in ["web", "other"] {
            let ready = "{.status.containerStatuses[0].ready}";
            cluster.wait_field(&["pod", name], ready, "true", SOON);
        }
        let ip = field(&cluster, &["service", "web"], "{.spec.clusterIPs[*]}");
        assert!(ip.starts_with("fd00:43::"), "{ip}");
        everybody_reaches(&cluster, &["other"], "web");
        answers("by name", "web", || from_pod(&cluster, "other", "http://web/name"));
        let node = field(&cluster, &["node", "node-1"], "{.status.addresses[0].address}");
        let port = field(&cluster, &["service", "web"], "{.spec.ports[0].nodePort}");
        let url = url(&node, port.parse().expect("a node port"));
        answers(&url, "web", || cluster.http(&url, None));
        answers(&format!("{url} from outside"), "web", || from_outside(&url));
        assert_eq!(cluster.skiff(&["logs", "web"]), "serving\n");
        // Pods reach the API by its Service, and its certificate has the address.
        let nc = "busybox nc -w 5 fd00:43::1 443 < /dev/null";
        cluster.skiff(&["exec", "other", "--", "sh", "-c", nc]);
        let ca = cluster.path("data/tls/cluster-ca.crt").display().to_string();
        let api = ["-sS", "--max-time", "5", "--cacert", &ca, "https://[fd00:43::1]/livez"];
        let done = cluster.host.run("curl", &api);
        assert_eq!(String::from_utf8_lossy(&done.stdout), "ok", "{done:?}");
    }
}

#[test]
fn two_machines_reach_each_other_by_both() {
    for backend in ["vxlan", "host-gw"] {
        eprintln!("--- {backend}");
        let lan = Lan::new(3);
        lan.add_ipv6();
        let node_ip = format!("{},{}", lan.address(0), lan.ipv6(0));
        let flags = [&BOTH[..], &["--node-ip", &node_ip, "--network-backend", backend]].concat();
        let machines = Machines::start_on(lan, 1, &flags);
        let cluster = &machines.server;
        let policy = "ipFamilyPolicy: PreferDualStack";
        for (name, node) in [("near", "node-1"), ("far", "node-2")] {
            cluster.apply(&(pod(name, node) + &service(name, policy)));
        }
        for name in ["near", "far"] {
            let ready = "{.status.containerStatuses[0].ready}";
            cluster.wait_field(&["pod", name], ready, "true", SOON);
        }
        for name in ["near", "far"] {
            everybody_reaches(cluster, &["near", "far"], name);
        }
        assert_eq!(cluster.skiff(&["logs", "far"]), "serving\n");
    }
}

#[test]
fn a_temporary_address_is_not_the_nodes() {
    let lan = Lan::new(1);
    lan.add_gateway();
    let host = Host::on(&lan, 0);
    let script = "sysctl -qw net.ipv6.conf.eth0.use_tempaddr=2
        ip addr add fd99::1/64 dev eth0 nodad mngtmpaddr valid_lft 9000 preferred_lft 9000
        ip route add default via fd99::fe";
    assert!(host.run("sh", &["-ec", script]).status.success());
    eventually("a temporary source address", SOON, || {
        let route = host.run("ip", &["route", "get", "2001:db8::1"]).stdout;
        let route = String::from_utf8_lossy(&route).into_owned();
        if route.contains("src fd99::1 ") { Err(route) } else { Ok(()) }
    });
    let mut cluster =
        Cluster::start_without(host, folder(), &BOTH.map(str::to_owned), &["--node-ip"]);
    let path = r#"{.status.addresses[?(@.type=="InternalIP")].address}"#;
    let stable = format!("{} fd99::1", lan.address(0));
    assert_eq!(field(&cluster, &["node", "node-1"], path), stable);
    cluster.stop_server();
    cluster.extra.push("--node-ip-cidr=198.19.77.0/24,fd99::/64".into());
    cluster.start_server();
    cluster.wait_ready();
    assert!(cluster.log().contains("--node-ip-cidr"));
    assert_eq!(field(&cluster, &["node", "node-1"], path), stable);
}
