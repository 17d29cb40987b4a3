//! The address of a running server changes.

use skiff_e2e::cluster::{Cluster, folder};
use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_e2e::store::lan::Lan;

use super::node_name::{container_id, wait_for_logs};
use super::servers::{wait_node, wait_servers};
use super::{SOON, all_ready, field, pod};

pub const INTERNAL_IP: &str = "{.status.addresses[?(@.type==\"InternalIP\")].address}";
const ENDPOINTS: &str = "{.endpoints[*].addresses[0]}";

const LOAD_BALANCER: &str = "
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {type: LoadBalancer, selector: {app: db}, ports: [{port: 8081, targetPort: 8080}]}
";

/// Replaces the address of a host on a `Lan`, as a DHCP client does. Returns the new address.
pub fn change_address(host: &Host, from: u8, to: u8) -> String {
    let (network, _) = host.address.rsplit_once('.').expect("an address");
    let script = format!(
        "ip addr del {network}.{from}/24 dev eth0 && ip addr add {network}.{to}/24 dev eth0 && \
         ip route add default via {network}.254"
    );
    let done = host.run("sh", &["-c", &script]);
    assert!(done.status.success(), "{script}: {done:?}");
    format!("{network}.{to}")
}

fn lan(hosts: usize) -> Lan {
    let lan = Lan::new(hosts);
    lan.add_gateway();
    lan
}

/// Waits until `/readyz`, requested from the server's own host, contains `text`.
fn wait_for_readyz(cluster: &Cluster, authority: &str, text: &str) {
    let ca = cluster.path("data/tls/cluster-ca.crt").display().to_string();
    let url = format!("https://{authority}/readyz?verbose");
    eventually(&format!("{text:?} from {url}"), SOON, || {
        let args = ["-sS", "-m", "30", "--noproxy", "*", "--cacert", &ca, &url];
        let done = cluster.host.run("curl", &args);
        let answer = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        if answer.contains(text) { Ok(()) } else { Err(answer) }
    });
}

#[test]
fn a_single_server_follows_its_address() {
    let lan = lan(1);
    let cluster = Cluster::start_without(Host::on(&lan, 0), folder(), &[], &["--node-ip"]);
    cluster.import_images();
    cluster.apply(&(pod("db", "node-1") + LOAD_BALANCER));
    all_ready(&cluster, &["db"]);
    let container = container_id(&cluster, "db");

    let address = change_address(&cluster.host, 1, 77);
    cluster.wait_field(&["node", "node-1"], INTERNAL_IP, &address, SOON);
    cluster.wait_field(&["endpointslice", "kubernetes"], ENDPOINTS, &address, SOON);
    wait_for_logs(&cluster, "db");
    wait_for_readyz(&cluster, "10.43.0.1", "readyz check passed");
    wait_for_readyz(&cluster, &format!("{address}:6443"), "readyz check passed");
    cluster.wait_field(&["service", "db"], "{.status.loadBalancer.ingress[*].ip}", &address, SOON);
    let url = format!("http://{address}:8081/name");
    assert_eq!(eventually(&url, SOON, || cluster.http(&url, None)), "db");
    assert_eq!(container_id(&cluster, "db"), container);
    eventually("the store's new peer URL", SOON, || {
        let status = String::from_utf8_lossy(&cluster.try_skiff(&["status"]).stdout).into_owned();
        if status.contains(&format!("https://{address}:2380")) { Ok(()) } else { Err(status) }
    });
}

#[test]
fn a_node_is_not_ready_while_the_host_lacks_the_configured_address() {
    let lan = lan(1);
    let cluster = Cluster::start_on(Host::on(&lan, 0), folder(), &[]);
    change_address(&cluster.host, 1, 77);
    wait_node(&cluster, "node-1", "False", SOON);
    let message = "{.status.conditions[?(@.type==\"Ready\")].message}";
    let message = field(&cluster, &["node", "node-1"], message);
    let lost = format!("no longer has the node IP {}", cluster.host.address);
    assert!(message.contains(&lost) && message.contains("--node-ip"), "{message}");
    wait_for_readyz(&cluster, "127.0.0.1:6443", "[-]node-ip failed");

    change_address(&cluster.host, 77, 1);
    wait_node(&cluster, "node-1", "True", SOON);
    wait_for_readyz(&cluster, "127.0.0.1:6443", "readyz check passed");
}

#[test]
fn one_of_several_servers_reports_a_new_address_and_uses_it_after_a_restart() {
    let lan = lan(3);
    let start = |at: usize, flags: &[&str]| {
        let name = format!("node-{}", at + 1);
        let flags = [flags, &["--disable-agent", "--node-name", &name]].concat();
        let flags: Vec<String> = flags.into_iter().map(str::to_owned).collect();
        Cluster::start_without(Host::on(&lan, at), folder(), &flags, &["--node-ip"])
    };
    let first = start(0, &[]);
    let token = first.skiff(&["token", "create", "--role", "server"]);
    let url = format!("https://{}:6443", first.host.address);
    let join = ["--server", &url, "--token", token.trim()];
    let (_second, mut third) = (start(1, &join), start(2, &join));
    wait_servers(&first, 3);

    let address = change_address(&third.host, 3, 77);
    wait_for_readyz(&third, "127.0.0.1:6443", "[-]node-ip failed");
    assert!(third.log().contains("restart skiff to use a new one"), "{}", third.log());
    let others = format!("{} {}", lan.address(0), lan.address(1));
    first.wait_field(&["endpointslice", "kubernetes"], ENDPOINTS, &others, SOON);

    third.stop_server();
    third.start_server();
    wait_for_readyz(&third, &format!("{address}:6443"), "readyz check passed");
    let all = format!("{others} {address}");
    first.wait_field(&["endpointslice", "kubernetes"], ENDPOINTS, &all, SOON);
}
