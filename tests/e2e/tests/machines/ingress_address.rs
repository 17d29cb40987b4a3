//! The built-in ingress behind an address of the pool, as a client on the nodes' network sees it.

use std::net::TcpListener;

use skiff_e2e::cluster::{Cluster, root};
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;
use skiff_e2e::traffic::Target;
use skiff_e2e::{TIMEOUT, eventually};

const IPV4: &str = "198.19.77.200";
const IPV6: &str = "fd99::200";
const STATUS: &str = "{.status.loadBalancer.ingress[*].ip}";

fn target(host: &Host) -> Target {
    Target { netns: host.name.clone(), address: host.address.clone() }
}

/// One HTTPS request that verifies the certificate.
fn request(cluster: &Cluster, client: &Host, address: &str) -> Result<(), String> {
    let ca = cluster.path("data/tls/cluster-ca.crt").display().to_string();
    let resolve = format!("web.test:443:{address}");
    let flags = ["-sSf", "--noproxy", "*", "-m", "5", "--cacert", &ca, "--resolve", &resolve];
    let done = client.run("curl", &[&flags[..], &["https://web.test/"]].concat());
    if done.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&done.stderr).into()) }
}

/// Waits until one of `nodes` announces the IPv4 address, and returns it.
fn wait_holder(cluster: &Cluster, nodes: &[&str]) -> String {
    let template =
        r#"go-template={{range $node, $list := .data}}{{$node}} {{$list}}{{"\n"}}{{end}}"#;
    let get = ["get", "configmap", "skiff-load-balancer", "-n", "kube-system", "-o", template];
    eventually(&format!("the address on one of {nodes:?}"), TIMEOUT, || {
        let lines = String::from_utf8_lossy(&cluster.try_skiff(&get).stdout).into_owned();
        let line = lines.lines().find(|line| line.contains(IPV4)).unwrap_or_default();
        let node = nodes.iter().find(|node| line.starts_with(**node));
        node.map(|node| (*node).to_owned()).ok_or(lines.clone())
    })
}

fn wait_output(cluster: &Cluster, args: &[&str], words: &str) {
    eventually(&format!("{words:?} from {args:?}"), TIMEOUT, || {
        let output = String::from_utf8_lossy(&cluster.try_skiff(args).stdout).into_owned();
        if output.contains(words) { Ok(()) } else { Err(output) }
    });
}

#[test]
fn the_address_of_ingresses_follows_the_working_nodes() {
    let lan = Lan::new(4);
    lan.add_ipv6();
    let flags = [
        "--cluster-cidr=10.42.0.0/16,fd00:42::/56",
        "--node-ip",
        &format!("{},{}", lan.address(0), lan.ipv6(0)),
        &format!("--load-balancer-pool={IPV4}/32,{IPV6}/128"),
    ];
    let mut machines = Machines::start_on(lan, 2, &flags);
    let cluster = &machines.server;
    let client = Host::on(&machines.lan, 3);
    cluster.apply(&target(&client).start_backend());
    // Only a request that keeps the client's address passes.
    let allowed = format!(
        "nginx.ingress.kubernetes.io/allowlist-source-range={}/32,{}/128",
        client.address,
        machines.lan.ipv6(3)
    );
    cluster.skiff(&["annotate", "ingress", "edge", &allowed]);

    // Each agent gets the host's certificate during the first handshake.
    for agent in &machines.agents {
        eventually("the route", TIMEOUT, || {
            let url = format!("http://{}/", agent.host.address);
            let done =
                client.run("curl", &["-sSf", "--noproxy", "*", "-H", "Host: web.test", &url]);
            if done.status.success() { Ok(()) } else { Err(format!("{done:?}")) }
        });
        request(cluster, &client, &agent.host.address).expect("the first request");
    }

    let manifest = root().join("deploy/lab/ingress-address.yaml").display().to_string();
    cluster.skiff(&["apply", "-f", &manifest]);
    cluster.wait_field(&["ingress", "edge"], STATUS, &format!("{IPV4} {IPV6}"), TIMEOUT);
    let is_served = |cluster: &Cluster| {
        for address in [IPV4.to_owned(), format!("[{IPV6}]")] {
            eventually(&address, TIMEOUT, || request(cluster, &client, &address));
        }
    };
    is_served(cluster);
    let first = wait_holder(cluster, &["node-2", "node-3"]);
    wait_output(cluster, &["trace", "http://web.test/"], &format!("announced by node {first}"));
    let traced = cluster.try_skiff(&["trace", "http://web.test/"]).stdout;
    let traced = String::from_utf8_lossy(&traced);
    assert!(traced.contains("Ingress edge") && !traced.contains("missing"), "{traced}");
    wait_output(cluster, &["why", "ingress/edge"], &format!("{IPV4} on node {first}"));

    // The holder loses power, and the other agent's ingress has lost its port to another program.
    let (lost, other) = if first == "node-2" { (1, 2) } else { (2, 1) };
    let agent = &mut machines.agents[other - 1];
    agent.stop();
    let squatter = target(&agent.host).run(|_| TcpListener::bind("0.0.0.0:443")).expect("binds");
    agent.start();
    let other_name = agent.name.clone();
    let cluster = &machines.server;
    let failing = r#"{.status.conditions[?(@.type=="IngressUnavailable")].status}"#;
    cluster.wait_field(&["node", &other_name], failing, "True", TIMEOUT);
    machines.lan.plug(lost, false);
    wait_holder(cluster, &["node-1"]);
    is_served(cluster);

    // A node that the autoscaler is about to delete gives the address up.
    drop(squatter);
    cluster.skiff(&["taint", "node", "node-1", "ToBeDeletedByClusterAutoscaler=1:NoSchedule"]);
    wait_holder(cluster, &[&other_name]);
    is_served(cluster);

    cluster.skiff(&["delete", "-f", &manifest]);
    let own = format!("{} {}", cluster.host.address, machines.lan.ipv6(0));
    cluster.wait_field(&["ingress", "edge"], STATUS, &own, TIMEOUT);
}
