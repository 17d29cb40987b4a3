//! Services of type LoadBalancer on the node's own address, asked from outside the node: who gets
//! a port, who is told that it is taken, and that a deletion frees it.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use skiff_e2e::cluster::Cluster;
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::{eventually, images};

const SOON: Duration = Duration::from_secs(120);
const PORT: u16 = 18080;
const INGRESS: &str = "{.status.loadBalancer.ingress[*].ip}";

#[test]
fn services_answer_at_the_nodes_address_with_nftables() {
    services_answer_at_the_nodes_address("nftables");
}

#[test]
fn services_answer_at_the_nodes_address_with_iptables() {
    services_answer_at_the_nodes_address("iptables");
}

fn services_answer_at_the_nodes_address(mode: &str) {
    let cluster = Cluster::start_with("balancer", &["--proxy-mode", mode]);
    cluster.import_images();
    for name in ["first", "second"] {
        cluster.apply(&pod(name));
        cluster.wait_field(&["pod", name], "{.status.phase}", "Running", SOON);
    }
    a_port_has_one_service(&cluster);
    the_cluster_keeps_its_ports(&cluster);
    another_controller_takes_over(&cluster);
}

fn another_controller_takes_over(cluster: &Cluster) {
    cluster.apply(&service("taken", PORT + 9, ""));
    let status = r#"{"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.99"}]}}}"#;
    for _ in 0..2 {
        cluster.wait_field(&["service", "taken"], INGRESS, &cluster.host.address, SOON);
        cluster.skiff(&["patch", "service", "taken", "--subresource=status", "-p", status]);
    }
    let fields = format!(r"{INGRESS} {{.metadata.annotations.skiff\.dev/external-load-balancer}}");
    cluster.wait_field(&["service", "taken"], &fields, "192.0.2.99 true", SOON);
}

/// The address is nobody's own; a client on the same link finds it, also after its node has lost power.
#[test]
fn an_address_of_the_pool_moves_when_its_node_is_lost() {
    let pool = "198.19.77.200-198.19.77.201";
    let mut machines = Machines::start(2, &["--load-balancer-pool", pool]);
    let cluster = &machines.server;
    // Both agents may answer, and the pod is on neither.
    let excluded = "node.kubernetes.io/exclude-from-external-load-balancers=";
    cluster.skiff(&["label", "node", "node-1", excluded]);
    cluster.apply(&pod("web").replace("spec:\n", "spec:\n  nodeName: node-1\n"));
    cluster.wait_field(&["pod", "web"], "{.status.phase}", "Running", SOON);
    cluster.apply(&service("web", 80, "loadBalancerIP: 198.19.77.201"));
    cluster.wait_field(&["service", "web"], INGRESS, "198.19.77.201", SOON);
    let client = Host::on(&machines.lan, 3);
    let first = answering(cluster, &client);
    let at = if first == "node-2" { 1 } else { 2 };
    let way = cluster.skiff(&["trace", "svc/web", "--from", "outside"]);
    assert!(way.contains(&format!("announced by node {first}")), "{way}");
    let way = cluster.skiff(&["trace", "http://198.19.77.201/"]);
    assert!(way.contains("reaches Service web"), "{way}");

    // The controller has just begun to follow the node: what counts is what it notices later.
    std::thread::sleep(Duration::from_secs(2));
    machines.agents[at - 1].kill();
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(chosen(cluster).as_ref(), Some(&first), "a restart moved the address");
    machines.agents[at - 1].start();
    machines.lan.plug(at, false);
    let second = another(cluster, &client, &first);
    let ready = "jsonpath={.status.conditions[?(@.type==\"Ready\")].status}";
    let ready = cluster.skiff(&["get", "node", &first, "-o", ready]);
    assert_eq!(ready.trim(), "True", "the address moved only after the node became NotReady");
    machines.lan.plug(at, true);
    for _ in 0..20 {
        assert!(ask_pool(&client).is_ok(), "the old node does not take it back");
    }
    machines.wait_node(&first, "True");

    let begin = Instant::now();
    machines.agents[2 - at].kill();
    let third = another(&machines.server, &client, &second);
    eprintln!("{second} ended: {third} answers after {:?}", begin.elapsed());
}

/// The node that has the address, once the client has an answer.
fn answering(cluster: &Cluster, client: &Host) -> String {
    eventually("an answer at the pool's address", SOON, || ask_pool(client));
    chosen(cluster).expect("somebody has answered")
}

/// Whom the controller has chosen.
fn chosen(cluster: &Cluster) -> Option<String> {
    let told =
        ["get", "configmap", "skiff-load-balancer", "-n", "kube-system", "-o", "jsonpath={.data}"];
    let told = cluster.skiff(&told);
    let node = ["node-1", "node-2", "node-3"].into_iter().find(|node| told.contains(node));
    node.map(str::to_owned)
}

/// The node that answers instead of `lost`. Where only a process has ended, its kernel goes on to
/// answer until then.
fn another(cluster: &Cluster, client: &Host, lost: &str) -> String {
    eventually("another node to be chosen", SOON, || match chosen(cluster) {
        Some(node) if node != lost => Ok(()),
        node => Err(format!("{node:?}")),
    });
    answering(cluster, client)
}

fn ask_pool(client: &Host) -> Result<(), String> {
    let done = client.run("curl", &["-sS", "--max-time", "0.3", "http://198.19.77.201/"]);
    let (answer, why) =
        (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    if answer.contains("hello from web") { Ok(()) } else { Err(format!("{answer}{why}")) }
}

fn a_port_has_one_service(cluster: &Cluster) {
    let address = cluster.host.address.clone();
    cluster.apply(&service("first", PORT, "allocateLoadBalancerNodePorts: false"));
    let begin = Instant::now();
    cluster.wait_field(&["service", "first"], INGRESS, &address, SOON);
    eprintln!("an address after {:?}", begin.elapsed());
    answers(cluster, "first");
    eprintln!("an answer after {:?}", begin.elapsed());

    cluster.apply(&service("second", PORT, "externalTrafficPolicy: Local"));
    refused(
        cluster,
        "second",
        &format!("port {PORT}/TCP on the nodes is in use by service default/first"),
    );
    answers(cluster, "first");

    cluster.skiff(&["delete", "service", "first"]);
    cluster.wait_field(&["service", "second"], INGRESS, &address, SOON);
    answers(cluster, "second");
    a_node_tells_whether_it_has_endpoints(cluster);
    cluster.skiff(&["delete", "service", "second"]);
    eventually("nobody at the port", SOON, || match ask(cluster) {
        Err(_) => Ok(()),
        Ok(answer) => Err(answer),
    });
}

/// Load balancers of others ask for it.
fn a_node_tells_whether_it_has_endpoints(cluster: &Cluster) {
    let port = "jsonpath={.spec.healthCheckNodePort}";
    let port = cluster.skiff(&["get", "service", "second", "-o", port]);
    let url = format!("http://{}:{port}/", cluster.host.address);
    let status = |expected: &str| {
        let args = ["-s", "--max-time", "5", "-o", "/dev/null", "-w", "%{http_code}", &url];
        eventually(&format!("{expected} at {url}"), SOON, || {
            let done = cluster.host.run("curl", &args);
            let told = String::from_utf8_lossy(&done.stdout).into_owned();
            if told == expected { Ok(()) } else { Err(told) }
        });
    };
    status("200");
    cluster.skiff(&["label", "pod", "second", "app=none", "--overwrite"]);
    status("503");
}

fn the_cluster_keeps_its_ports(cluster: &Cluster) {
    cluster.apply(&service("edge", 80, "loadBalancerClass: skiff.dev/node"));
    refused(cluster, "edge", "port 80/TCP on the nodes is in use by the ingress");
    for flag in ["--ingress-http-port", "--disable ingress", "--load-balancer-pool"] {
        refused(cluster, "edge", flag);
    }
    cluster.apply(&service("etcd", 2380, ""));
    refused(cluster, "etcd", "port 2380/TCP on the nodes is in use by the store");
}

/// It has no address, and one Event says why.
fn refused(cluster: &Cluster, name: &str, why: &str) {
    let about = format!("involvedObject.name={name},reason=SyncLoadBalancerFailed");
    let events =
        ["get", "events", "--field-selector", &about, "-o", "jsonpath={.items[*].message}"];
    let told = eventually("an Event", SOON, || match cluster.skiff(&events) {
        told if told.is_empty() => Err("there is none".to_owned()),
        told => Ok(told),
    });
    assert_eq!(told.matches(why).count(), 1, "{told}");
    let path = format!("jsonpath={INGRESS}");
    assert_eq!(cluster.skiff(&["get", "service", name, "-o", &path]), "");
}

fn answers(cluster: &Cluster, pod: &str) {
    eventually(&format!("an answer of {pod}"), SOON, || match ask(cluster)? {
        answer if answer.contains(&format!("hello from {pod} ")) => Ok(()),
        answer => Err(answer),
    });
}

/// From the network that this test runs in, which is not the node's.
fn ask(cluster: &Cluster) -> Result<String, String> {
    let node: SocketAddr = format!("{}:{PORT}", cluster.host.address).parse().expect("an address");
    let limit = Duration::from_secs(5);
    let talk = || {
        let mut connection = TcpStream::connect_timeout(&node, limit)?;
        connection.set_read_timeout(Some(limit))?;
        connection.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let mut answer = String::new();
        connection.read_to_string(&mut answer)?;
        Ok(answer)
    };
    talk().map_err(|why: std::io::Error| why.to_string())
}

fn pod(name: &str) -> String {
    let image = images::WEB_1;
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, labels: {{app: {name}}}}}\nspec:\n  terminationGracePeriodSeconds: 0\n  containers:\n  - {{name: web, image: '{image}', env: [{{name: GREETING, value: hello from}}, {{name: POD_NAME, value: {name}}}]}}\n"
    )
}

fn service(name: &str, port: u16, more: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec:\n  type: LoadBalancer\n  selector: {{app: {name}}}\n  ports: [{{port: {port}, targetPort: 8080}}]\n  {more}\n"
    )
}
