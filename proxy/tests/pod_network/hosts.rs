//! Nodes that run the pod network against one fake API server. Each host is a network namespace.
//!
//! The hosts are on the bridge of `lan`, 192.0.2.0/24 and fd92::/64, which is also their default gateway. Node N has
//! the pod CIDRs 10.42.N.0/24 and fd42:0:0:N::/64, and one pod with their third address.

use std::io::{self, Read};
use std::net::{IpAddr, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_cni::backend::Backend;
use skiff_proto::model::{NETWORK_WARNING, PathProblem};
use skiff_proto::resource::NODES;
use skiff_proxy::pod_network::{self, Config, firewall, path_check};
use skiff_test_support::netns;
use skiff_test_support::wait::block_until;
use socket2::{Domain, Protocol, Socket, Type};
use tokio_util::sync::CancellationToken;

use crate::lab::{RESPONSE_TIMEOUT, Space};

/// Every response of a pod contains it.
pub const PAYLOAD: &str = "pod-payload";

pub fn sh(space: &Space, script: &str) -> String {
    let output = space.within(|| Command::new("bash").args(["-ec", script]).output()).unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn udp(space: &Space, address: &str) -> UdpSocket {
    let socket = space.within(|| UdpSocket::bind(address)).unwrap();
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
    socket
}

pub struct Cluster {
    pub api: Arc<FakeApi>,
    pub lan: Space,
    pub link_mtu: u32,
    /// Whether nodes connect over IPv6.
    pub ipv6_first: bool,
}

impl Cluster {
    pub fn new() -> Cluster {
        let lan = Space::new("lan");
        sh(
            &lan,
            "ip link add br0 up type bridge; ip addr add 192.0.2.254/24 dev br0
             ip addr add fd92::254/64 dev br0 nodad",
        );
        Cluster { api: FakeApi::new(), lan, link_mtu: 1500, ipv6_first: false }
    }

    pub fn host(&self, number: u8) -> Space {
        let (host, mtu) = (Space::new("host"), self.link_mtu);
        let peer = format!("peer name eth0 mtu {mtu} netns {}", host.name);
        sh(&self.lan, &format!("ip link add p{number} mtu {mtu} master br0 up type veth {peer}"));
        let script = format!(
            "ip link set eth0 up; ip addr add 192.0.2.{number}/24 dev eth0; ip addr add fd92::{number}/64 dev eth0 nodad
             ip route add default via 192.0.2.254; ip route add default via fd92::254
             sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0"
        );
        sh(&host, &script);
        host
    }

    /// A started node on the LAN.
    pub fn node(&self, number: u8, backend: Backend) -> Node {
        let mut addresses = [format!("192.0.2.{number}"), format!("fd92::{number}")];
        addresses.rotate_left(self.ipv6_first.into());
        let mut node = self.register(self.host(number), number, &addresses, backend);
        node.start();
        node
    }

    /// Creates the Node. Node 1 is a server.
    pub fn register(
        &self,
        host: Space,
        number: u8,
        addresses: &[String],
        backend: Backend,
    ) -> Node {
        let name = format!("n{number}");
        let mut pods = [format!("10.42.{number}.0/24"), format!("fd42:0:0:{number}::/64")];
        let mut cluster = ["10.42.0.0/16", "fd42::/56"];
        pods.rotate_left(self.ipv6_first.into());
        cluster.rotate_left(self.ipv6_first.into());
        let labels = if number == 1 {
            json!({"node-role.kubernetes.io/control-plane": "true"})
        } else {
            json!({})
        };
        let internal =
            addresses.iter().map(|address| json!({"type": "InternalIP", "address": address}));
        let object = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels},
            "spec": {"podCIDRs": pods},
            "status": {"addresses": Vec::from_iter(internal), "conditions": [{"type": "Ready", "status": "True"}]},
        });
        self.api.put(&NODES, object);
        let (dir, cluster_cidr) =
            (tempfile::tempdir().unwrap(), cluster.join(",").parse().unwrap());
        let config = Config {
            data_dir: dir.path().to_owned(),
            node_name: name,
            node_ip: addresses[0].parse().unwrap(),
            cluster_cidr,
            service_cidr: "10.43.0.0/16".parse().unwrap(),
            backend,
            pod_mtu: None,
            servers: vec!["192.0.2.1:6443".to_owned()],
            firewall: firewall::Config {
                cluster_cidr,
                backend,
                node_ips: Vec::new(),
                dns: Vec::new(),
                api_port: None,
                may_use_iptables: false,
            },
            rules_error: Default::default(),
        };
        Node {
            running: None,
            api: self.api.clone(),
            config,
            number,
            host,
            pod: Space::new("pod"),
            _dir: dir,
        }
    }

    /// Records every frame on the LAN.
    pub fn capture(&self) -> Capture {
        let all = Protocol::from(i32::from((libc::ETH_P_ALL as u16).to_be()));
        let open =
            || Socket::new(Domain::from(libc::AF_PACKET), Type::from(libc::SOCK_RAW), Some(all));
        let socket = self.lan.within(open).unwrap();
        setsockopt(&socket, sockopt::RcvBufForce, &(64 << 20)).unwrap();
        socket.set_nonblocking(true).unwrap();
        Capture(socket)
    }
}

pub struct Capture(Socket);

impl Capture {
    /// The frames since the last call, and how many of them contain [`PAYLOAD`].
    pub fn count(&mut self) -> (usize, usize) {
        let (mut buffer, mut frames, mut readable) = (vec![0; 1 << 16], 0, 0);
        while let Ok(length) = self.0.read(&mut buffer) {
            frames += 1;
            readable += usize::from(
                buffer[..length].windows(PAYLOAD.len()).any(|bytes| bytes == PAYLOAD.as_bytes()),
            );
        }
        (frames, readable)
    }
}

pub struct Node {
    running: Option<(CancellationToken, JoinHandle<()>)>,
    api: Arc<FakeApi>,
    pub config: Config,
    pub number: u8,
    pub host: Space,
    pub pod: Space,
    _dir: tempfile::TempDir,
}

impl Node {
    /// Starts or restarts the pod network and the service proxy.
    pub fn start(&mut self) {
        self.stop();
        let (api, config, shutdown) =
            (self.api.clone(), self.config.clone(), CancellationToken::new());
        self.host.within(|| pod_network::fail_closed(&config).map_err(io::Error::other)).unwrap();
        let space = self.host.name.clone();
        let stop = shutdown.clone();
        let thread = std::thread::spawn(move || {
            netns::enter(&space);
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let proxy = skiff_proxy::Config::new(
                &config.cluster_cidr.to_string(),
                config.node_ip,
                &config.node_name,
            );
            let proxy = skiff_proxy::run(api.clone(), proxy, None, stop.clone(), Box::new(|| ()));
            let network = pod_network::run(api, config, Arc::new(|| Ok(())), stop, Box::new(|| ()));
            let (proxy, network) = runtime.block_on(async { tokio::join!(proxy, network) });
            proxy.unwrap();
            network.unwrap();
        });
        self.running = Some((shutdown, thread));
    }

    pub fn stop(&mut self) {
        if let Some((shutdown, thread)) = self.running.take() {
            shutdown.cancel();
            assert!(thread.join().is_ok() || std::thread::panicking());
        }
    }

    /// Connects the pod with the CNI plugin, and serves on its port 8080.
    pub fn start_pod(&self) {
        let path = self.config.data_dir.join("cni/net.d/10-skiff.conflist");
        block_until("the CNI configuration is written", || path.exists());
        let list: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        let mut conf = list["plugins"][0].clone();
        (conf["name"], conf["cniVersion"]) = (list["name"].clone(), list["cniVersion"].clone());
        let env = |name: &str| match name {
            "CNI_COMMAND" => Some("ADD".to_owned()),
            "CNI_CONTAINERID" => Some("pod".to_owned()),
            "CNI_NETNS" => Some(self.pod.path()),
            "CNI_IFNAME" => Some("eth0".to_owned()),
            "CNI_PATH" => Some("/nonexistent".to_owned()),
            _ => None,
        };
        let add = || skiff_cni::answer(&env, conf.to_string().as_bytes()).map_err(io::Error::other);
        self.host.within(add).unwrap();
        self.pod.serve(PAYLOAD, 8080);
    }

    /// An address in each pod CIDR: 0 is the tunnel's, 1 the gateway, and 2 the pod's.
    pub fn addresses(&self, last: u8) -> [IpAddr; 2] {
        let number = self.number;
        [format!("10.42.{number}.{last}"), format!("fd42:0:0:{number}::{last}")]
            .map(|ip| ip.parse().unwrap())
    }

    /// Waits until this node's pod reaches the other's in both families, with its own address.
    #[track_caller]
    pub fn wait_for(&self, other: &Node) {
        for (from, to) in self.addresses(2).into_iter().zip(other.addresses(2)) {
            let expected = format!("{PAYLOAD} {from}");
            block_until(&format!("{from} reaches {to}"), || {
                ask(&self.pod, to, 8080).is_some_and(|got| got == expected)
            });
        }
    }

    /// Runs the path check twice, because its packets can change the kernel's path MTU.
    pub fn path_problems(&self) -> Vec<PathProblem> {
        let (checker, requests) = path_check::channel();
        let run = path_check::run(
            self.api.clone(),
            self.config.clone(),
            requests,
            CancellationToken::new(),
        );
        let check = async {
            tokio::spawn(run);
            checker.check(Vec::new()).await.unwrap();
            checker.check(Vec::new()).await.unwrap().problems
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        self.host.within(|| Ok(runtime.block_on(check))).unwrap()
    }

    pub fn annotation(&self, key: &str) -> Option<String> {
        let node = self.api.value(&NODES, "", &self.config.node_name);
        node["metadata"]["annotations"][key].as_str().map(str::to_owned)
    }

    pub fn warning(&self) -> String {
        self.annotation(NETWORK_WARNING).unwrap_or_default()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
    }
}

/// One attempt.
pub fn ask(from: &Space, to: IpAddr, port: u16) -> Option<String> {
    from.ask_within(&std::net::SocketAddr::new(to, port).to_string(), Duration::from_secs(1)).ok()
}

/// Two nodes whose pods reach each other.
pub fn pair(cluster: &Cluster, backend: Backend) -> [Node; 2] {
    let nodes = [1, 2].map(|number| cluster.node(number, backend));
    nodes.iter().for_each(Node::start_pod);
    nodes[0].wait_for(&nodes[1]);
    nodes
}
