//! A node, two pods and a client outside, each a network namespace with a name nobody else has, gone on drop.
//!
//! ```text
//! client 192.0.2.2 ── up0 192.0.2.1  node (n1)  br0 10.42.0.1 ─┬─ pod "one" 10.42.0.5
//!                                                              └─ pod "two" 10.42.0.6
//! ```
//!
//! A lab of both families has `fd42::5` beside 10.42.0.5, and so on: [`in_ipv6`] tells.
//!
//! The proxy runs on a thread inside the node's namespace, with a runtime of that thread: everything it opens and
//! every program it runs is in there.

#![allow(dead_code, clippy::unwrap_used)]

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::{Deref, Range};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_client::testing::FakeApi;
use skiff_handover::Handover;
use skiff_proxy::model::counters::Counts;
use skiff_proxy::policy::builtin::Builtins;
use skiff_proxy::policy::model::Interface;
use skiff_proxy::policy::{self, Gate};
use skiff_proxy::{Config, Counters, Mode, ProxyError};
use skiff_test_support::netns::{self, Namespace};
use socket2::{Domain, Socket, Type};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How long to wait for a response that must come, even on a busy host.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A network namespace, with what these tests ask of it.
pub struct Space(Namespace);

impl Deref for Space {
    type Target = Namespace;

    fn deref(&self) -> &Namespace {
        &self.0
    }
}

impl Space {
    pub fn new(what: &str) -> Space {
        Space(Namespace::new(what))
    }

    /// Runs a line inside, words apart by blanks; it must succeed.
    pub fn run(&self, line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        self.0.run(words[0], &words[1..])
    }

    /// Serves TCP and UDP on a port until the test ends: answers with its own name and the caller's address.
    pub fn serve(&self, name: &'static str, port: u16) {
        let tcp = self.within(|| TcpListener::bind(("::", port))).unwrap();
        std::thread::spawn(move || {
            for mut stream in tcp.incoming().map_while(Result::ok) {
                let client = stream.peer_addr().unwrap().ip().to_canonical();
                let _ = write!(stream, "{name} {client}");
            }
        });
        let udp = self.within(|| UdpSocket::bind(("::", port))).unwrap();
        std::thread::spawn(move || {
            let mut buffer = [0; 64];
            while let Ok((_, peer)) = udp.recv_from(&mut buffer) {
                let client = peer.ip().to_canonical();
                let _ = udp.send_to(format!("{name} {client}").as_bytes(), peer);
            }
        });
    }

    /// Connects by TCP and reads the answer.
    pub fn ask(&self, target: &str) -> io::Result<String> {
        self.ask_within(target, RESPONSE_TIMEOUT)
    }

    /// The same, with a time to connect.
    pub fn ask_within(&self, target: &str, time: Duration) -> io::Result<String> {
        let target: SocketAddr = target.parse().unwrap();
        self.within(|| {
            let mut stream = connect_from_new_port(target, time)?;
            stream.set_read_timeout(Some(time.max(Duration::from_secs(5))))?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer)?;
            Ok(answer)
        })
    }

    /// A UDP socket inside, connected to a target.
    pub fn udp(&self, target: &str) -> UdpSocket {
        self.within(|| {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            socket.connect(target)?;
            socket.set_read_timeout(Some(Duration::from_millis(300)))?;
            Ok(socket)
        })
        .unwrap()
    }
}

/// Connects from a source port that no recent connection has used.
///
/// The kernel may pick the same port for different destinations. If two such connections overlap and IPVS sends both
/// to one endpoint, it cannot tell their replies apart, and the older connection hangs.
fn connect_from_new_port(target: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    // Below the NodePorts and the ephemeral ports.
    const PORTS: Range<u32> = 11_000..30_000;
    static CONNECTIONS: AtomicU32 = AtomicU32::new(0);
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = Socket::new(Domain::for_address(target), Type::STREAM, None)?;
    for _ in PORTS {
        let port = PORTS.start + CONNECTIONS.fetch_add(1, Ordering::Relaxed) % PORTS.len() as u32;
        match socket.bind(&SocketAddr::new(any, port as u16).into()) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => continue,
            result => result?,
        }
        socket.connect_timeout(&target.into(), timeout)?;
        return Ok(socket.into());
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// Sends on a UDP socket and reads the answer.
pub fn ask_udp(socket: &UdpSocket) -> io::Result<String> {
    let mut buffer = [0; 64];
    socket.send(b"who")?;
    let length = receive(socket, &mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

/// What stands for an address, prefix or family of the lab in IPv6, in any text.
pub fn in_ipv6(text: &str) -> String {
    let pairs = [
        ("IPv4", "IPv6"),
        ("0.0.0.0/0", "::/0"),
        ("10.42.0.0/16", "fd42::/56"),
        ("10.42.1.0/24", "fd42:0:0:1::/64"),
        ("10.42.1.0/25", "fd42:0:0:1::/65"),
        ("203.0.113.9/32", "fd93::9/128"),
        ("192.0.2.0/24", "fd92::/64"),
        ("203.0.113.0/24", "fd93::/64"),
        ("10.42.0.6/32", "fd42::6/128"),
        ("10.42.0.", "fd42::"),
        ("10.42.1.", "fd42:0:0:1::"),
        ("10.43.0.", "fd43::"),
        ("10.43.9.", "fd43:0:0:9::"),
        ("192.0.2.", "fd92::"),
        ("198.51.100.", "fd98::"),
        ("127.0.0.1", "::1"),
    ];
    pairs.iter().fold(text.to_owned(), |text, (v4, v6)| text.replace(v4, v6))
}

pub struct Lab {
    /// Where pods have their addresses.
    pub cluster_cidr: &'static str,
    /// Where programs of the node are said to listen.
    pub listening: Vec<SocketAddr>,
    pub builtins: Builtins,
    pub counters: Counters,
    pub handover: Handover,
    pub problem: watch::Sender<Option<String>>,
    pub node: Space,
    pub one: Space,
    pub two: Space,
    pub client: Space,
}

impl Lab {
    pub fn new() -> Lab {
        let lab = Lab {
            cluster_cidr: "10.42.0.0/16",
            listening: Vec::new(),
            builtins: Builtins::default(),
            counters: Counters::default(),
            handover: Handover::default(),
            problem: watch::Sender::default(),
            node: Space::new("node"),
            one: Space::new("one"),
            two: Space::new("two"),
            client: Space::new("client"),
        };
        lab.node.run("ip link add br0 type bridge");
        lab.node.run("ip addr add 10.42.0.1/24 dev br0");
        lab.node.run("ip link set br0 up");
        lab.connect(&lab.one, "v1", "10.42.0.5");
        lab.connect(&lab.two, "v2", "10.42.0.6");
        lab.node
            .run(&format!("ip link add up0 type veth peer name eth0 netns {}", lab.client.name));
        lab.node.run("ip addr add 192.0.2.1/24 dev up0");
        lab.node.run("ip link set up0 up");
        lab.client.run("ip addr add 192.0.2.2/24 dev eth0");
        lab.client.run("ip link set eth0 up");
        lab.client.run("ip route add 10.0.0.0/8 via 192.0.2.1");
        lab.client.run("ip route add 198.51.100.0/24 via 192.0.2.1");
        // Services need some route on the node. Not back to where a packet came from: that would add ICMP
        // redirects, which share a rate limit with the refusals that the tests wait for.
        lab.node.run("ip link add void0 type veth peer name void1");
        lab.node.run("ip link set void0 up");
        lab.node.run("ip link set void1 up");
        lab.node.run("ip route add default dev void0 src 192.0.2.1");
        lab.one.serve("one", 8080);
        lab.two.serve("two", 8080);
        lab
    }

    /// One of both families.
    pub fn dual() -> Lab {
        let lab = Lab { cluster_cidr: "10.42.0.0/16,fd42::/56", ..Lab::new() };
        lab.node.run("ip addr add fd42::1/64 dev br0 nodad");
        lab.node.run("ip addr add fd92::1/64 dev up0 nodad");
        lab.node.run("ip -6 route add default dev void0");
        lab.client.run("ip addr add fd92::2/64 dev eth0 nodad");
        lab.client.run("ip -6 route add default via fd92::1");
        lab.add_ipv6(&lab.one, "10.42.0.5");
        lab.add_ipv6(&lab.two, "10.42.0.6");
        lab
    }

    fn add_ipv6(&self, pod: &Space, address: &str) {
        pod.run(&format!("ip addr add {}/64 dev eth0 nodad", in_ipv6(address)));
        pod.run("ip -6 route add default via fd42::1");
    }

    fn connect(&self, pod: &Space, port: &str, address: &str) {
        self.node.run(&format!("ip link add {port} type veth peer name eth0 netns {}", pod.name));
        self.node.run(&format!("ip link set {port} master br0 up"));
        // As the CNI plugin sets it: a pod's own frames come back to it out of the port they came in.
        self.node.run(&format!("bridge link set dev {port} hairpin on"));
        pod.run(&format!("ip addr add {address}/24 dev eth0"));
        pod.run("ip link set eth0 up");
        pod.run("ip route add default via 10.42.0.1");
    }

    /// One pod more, in a lab of both families with both addresses.
    pub fn attach(&self, port: &str, address: &str) -> Space {
        let pod = Space::new(port);
        self.connect(&pod, port, address);
        if self.cluster_cidr.contains(',') {
            self.add_ipv6(&pod, address);
        }
        pod
    }

    /// Everything iptables has in the node, without counters and comments of time; and the proxy's own table of nftables.
    pub fn rules(&self) -> String {
        let saved = self.node.run("iptables-save");
        let saved = saved.lines().filter(|line| !line.starts_with('#'));
        let tables = self.node.run("nft list tables");
        let own = match tables.contains("table ip skiff-proxy") {
            true => self.node.run("nft -s list table ip skiff-proxy"),
            false => String::new(),
        };
        // What went by fills this set.
        let own = match own.split_once("set traffic {") {
            Some((before, rest)) => format!("{before}{}", rest.split_once("\n\t}").unwrap().1),
            None => own,
        };
        // In which order a map shows its elements is chance.
        let trimmed = |line: &str| {
            let line = line.trim().trim_start_matches("elements = {");
            line.trim_end_matches([',', '}']).trim().to_owned()
        };
        let mut own: Vec<String> = own.lines().map(trimmed).collect();
        own.sort_unstable();
        saved.map(str::to_owned).chain(own).collect::<Vec<_>>().join("\n")
    }

    /// The rules of policies; none while they are being replaced.
    pub fn policies(&self) -> String {
        self.policies_of("ip")
    }

    /// Those of a family, by nft's name for it.
    pub fn policies_of(&self, family: &str) -> String {
        let listing = ["nft", "list", "table", family, "skiff-policy"];
        let output =
            Command::new("ip").args(["netns", "exec", &self.node.name]).args(listing).output();
        // The sets of recent drops are no rules.
        let mut is_record = false;
        let is_rule = |line: &&str| {
            let was_record = is_record || line.starts_with("\tset drop");
            is_record = was_record && *line != "\t}\n";
            !was_record
        };
        let text = String::from_utf8_lossy(&output.unwrap().stdout).into_owned();
        text.split_inclusive('\n').filter(is_rule).collect()
    }

    /// Starts the proxy and waits until it is ready.
    pub fn start(&self, api: &Arc<FakeApi>, mode: Mode) -> Running {
        let (running, ready) = self.launch(api, mode);
        ready.recv_timeout(Duration::from_secs(60)).expect("the proxy is ready");
        running
    }

    /// Starts the proxy; the receiver hears when it is ready.
    pub fn launch(
        &self,
        api: &Arc<FakeApi>,
        mode: Mode,
    ) -> (Running, std::sync::mpsc::Receiver<()>) {
        self.launch_under(api, mode, None)
    }

    /// The same, with network policies.
    pub fn launch_under(
        &self,
        api: &Arc<FakeApi>,
        mode: Mode,
        policies: Option<Gate>,
    ) -> (Running, std::sync::mpsc::Receiver<()>) {
        let (api, counters) = (api.clone(), self.counters.clone());
        let (handover, problem) = (self.handover.clone(), self.problem.clone());
        self.run(move |config, stop, ready| {
            let mut config = Config { mode, counters, handover, problem, ..config };
            config.health_addresses.push(([0, 0, 0, 0], 10256).into());
            config.metrics_addresses.push(([127, 0, 0, 1], 10249).into());
            skiff_proxy::run(api, config, policies, stop, ready)
        })
    }

    /// What the proxy tells of an endpoint, of all Services together.
    pub fn traffic(&self, endpoint: &str) -> Counts {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let traffic = runtime.block_on(self.counters.ask()).unwrap();
        let mut all = Counts::default();
        for counts in traffic.iter().filter(|((_, at), _)| at.to_string() == endpoint) {
            let Counts { connections, packets, bytes } = counts.1;
            all.connections += connections;
            all.packets = packets.map(|packets| packets + all.packets.unwrap_or(0)).or(all.packets);
            all.bytes = bytes.map(|bytes| bytes + all.bytes.unwrap_or(0)).or(all.bytes);
        }
        all
    }

    /// Starts the enforcement of policies, in both families; the receiver hears when it is ready.
    pub fn enforce(&self, api: &Arc<FakeApi>) -> (Running, Gate, std::sync::mpsc::Receiver<()>) {
        self.enforce_on(api, Vec::new())
    }

    /// The same on a node that already has these interfaces.
    pub fn enforce_on(
        &self,
        api: &Arc<FakeApi>,
        interfaces: Vec<Interface>,
    ) -> (Running, Gate, std::sync::mpsc::Receiver<()>) {
        // As whoever serves services or routes to pods sets it.
        self.node.run("sysctl -q -w net.ipv4.ip_forward=1");
        let (api, (gate, arrivals)) = (api.clone(), policy::gate(interfaces));
        let (running, ready) = self.run(move |config, stop, ready| {
            let cluster_cidr = "10.42.0.0/16,fd42::/56".to_owned();
            policy::run(api, Config { cluster_cidr, ..config }, arrivals, stop, ready)
        });
        (running, gate, ready)
    }

    /// Runs something on a thread of the node.
    fn run(
        &self,
        part: impl FnOnce(Config, CancellationToken, Box<dyn FnOnce() + Send>) -> Part + Send + 'static,
    ) -> (Running, std::sync::mpsc::Receiver<()>) {
        let (sender, receiver) = std::sync::mpsc::channel();
        let space = self.node.name.clone();
        let (shutdown, cluster_cidr) = (CancellationToken::new(), self.cluster_cidr);
        let (listening, builtins) = (self.listening.clone(), self.builtins.clone());
        let stop = shutdown.clone();
        let thread = std::thread::spawn(move || {
            netns::enter(&space);
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let config = Config::new(cluster_cidr, "192.0.2.1".parse().unwrap(), "n1");
            let config = Config { listening, builtins, ..config };
            let ready = Box::new(move || {
                let _ = sender.send(());
            });
            runtime.block_on(part(config, stop, ready))
        });
        (Running { shutdown, thread: Some(thread) }, receiver)
    }
}

type Part = BoxFuture<'static, Result<(), ProxyError>>;

/// A running proxy; it stops when dropped.
pub struct Running {
    shutdown: CancellationToken,
    thread: Option<JoinHandle<Result<(), ProxyError>>>,
}

impl Running {
    pub fn stop(mut self) {
        self.shutdown.cancel();
        self.thread.take().unwrap().join().unwrap().unwrap();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shutdown.cancel();
        self.thread.take().map(JoinHandle::join);
    }
}

/// Like `recv`. With a read timeout, the kernel ends that call for a signal, even for the ignored one
/// that reports another thread's child.
pub fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match socket.recv(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
