//! The network of a local cluster: a namespace with a bridge, to which each node has a veth pair.
//!
//! ```text
//! slirp4netns or pasta ── tap0 ── br0 (.254) ─┬─ server-1 (.1)
//!                                             └─ agent-1 (.11)
//! ```

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use skiff_host::netns::{on_new_thread, within};
use skiff_host::program::Program;
use skiff_host::rtnetlink::{
    Address, Cidr, KernelRoute, LOOPBACK, MAIN_TABLE, Netlink, PairEnd, Route,
};
use tokio::net::{TcpSocket, TcpStream};

use crate::local_cluster::namespaces;
use crate::local_cluster::requirements::{self, Problem};
use crate::local_cluster::spec::{GATEWAY, NodeId, Options};
use crate::local_cluster::state::Cluster;

const BRIDGE: &str = "br0";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const UPLINK_TIMEOUT: Duration = Duration::from_secs(30);
/// The user-mode network stacks, with their arguments. Neither reaches the host's loopback address.
/// They get the namespace as standard input, because pasta may not open another process's files.
const UPLINKS: [(&str, &str); 2] = [
    (
        "slirp4netns",
        "--configure --disable-host-loopback --cidr 198.19.255.0/24 --netns-type path /proc/self/fd/0 tap0",
    ),
    (
        "pasta",
        "--foreground --quiet --runas 0 --config-net -4 -I tap0 -m 1500 -a 198.19.255.100 -n 24 -g 198.19.255.2 \
         --no-map-gw --dns-forward 198.19.255.3 -t none -u none -T none -U none --netns /proc/self/fd/0 --netns-only --no-netns-quit",
    ),
];
const UPLINK_RESOLVER: &str = "nameserver 198.19.255.3\n";
const MASQUERADE: &str = "table ip skiff_cluster { chain out { type nat hook postrouting priority 100; \
    oifname tap0 masquerade; }; }\n";

pub struct Switch {
    namespace: File,
    pub options: Options,
    uplink: Mutex<Option<Child>>,
}

/// Runs a script of `nft` in a network namespace.
fn nft(namespace: &File, script: &str) -> anyhow::Result<()> {
    let ran = within(namespace, || Ok(Program::new("nft", ["-f", "-"]).input(script).run()))?;
    ran.map(drop).context("configure the network with nft")
}

impl Switch {
    pub fn create(cluster: &Cluster, warnings: &mut Vec<Problem>) -> anyhow::Result<Self> {
        let namespace = on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
            // Traffic between nodes needs no connection tracking here. The module may be missing.
            let _ = fs::write("/proc/sys/net/bridge/bridge-nf-call-iptables", "0");
            File::open("/proc/thread-self/ns/net")
        });
        let namespace = namespace.with_context(requirements::forbidden)?;
        let mut switch =
            Self { namespace, options: cluster.spec.options.clone(), uplink: None.into() };
        switch
            .create_bridge(switch.options.bridge_byte())
            .context("create the cluster's bridge")?;
        let resolver = if let Some(name) = &switch.options.host_link {
            switch.link_host(name).with_context(|| format!("create the interface {name}"))?;
            fs::read("/etc/resolv.conf").unwrap_or_default()
        } else if let Err(error) = switch.start_uplink() {
            let what = "image pulls work, but pods cannot reach anything outside the cluster";
            warnings.push(Problem::warning(what, format!("{error:#}")));
            Vec::new()
        } else {
            UPLINK_RESOLVER.into()
        };
        fs::write(cluster.dir.join("resolv.conf"), resolver)?;
        Ok(switch)
    }

    /// It is the same after a reboot, because other nodes remember it.
    fn mac(&self, byte: u8) -> [u8; 6] {
        let [a, b, c, d] = self.options.ipv4(byte).octets();
        [0x02, 0x42, a, b, c, d]
    }

    fn addresses(&self, byte: u8) -> impl Iterator<Item = Cidr> {
        let ipv6 = self.options.ipv6(byte).and_then(|ip| ip.parse().ok());
        let ipv4 = Cidr::new(self.options.ipv4(byte).into(), 24);
        [ipv4].into_iter().chain(ipv6.map(|ip| Cidr::new(ip, 64)))
    }

    /// Gives a link its addresses and brings it up. Returns its index.
    fn configure(&self, netlink: &mut Netlink, name: &str, byte: u8) -> io::Result<u32> {
        let link = netlink.index(name)?;
        for cidr in self.addresses(byte) {
            netlink.add_address(Address { skip_dad: true, ..Address::new(link, cidr) })?;
        }
        netlink.set_up(link).map(|()| link)
    }

    fn create_bridge(&self, byte: u8) -> io::Result<()> {
        let mut netlink = within(&self.namespace, Netlink::open)?;
        netlink.set_up(LOOPBACK)?;
        netlink.create_bridge(BRIDGE, self.mac(byte), 0, false)?;
        self.configure(&mut netlink, BRIDGE, byte).map(drop)
    }

    /// Connects the bridge to a new link in another namespace.
    fn add_port(&self, port: &str, namespace: &File, name: &str, byte: u8) -> io::Result<()> {
        let mut netlink = within(&self.namespace, Netlink::open)?;
        let peer = PairEnd { name, mac: Some(self.mac(byte)) };
        netlink.create_pair(
            PairEnd { name: port, mac: None },
            peer,
            Some(namespace.as_raw_fd()),
            0,
        )?;
        let (port, bridge) = (netlink.index(port)?, netlink.index(BRIDGE)?);
        netlink.attach_port(port, "", bridge)
    }

    fn link_host(&self, name: &str) -> anyhow::Result<()> {
        let (network, mut netlink) =
            (Cidr::new(self.options.network().into(), 24), Netlink::open()?);
        let is_inside = |route: &KernelRoute| {
            route.table == MAIN_TABLE
                && route.dst.prefix_len() >= 24
                && network.overlaps(&route.dst)
        };
        let is_used = netlink.routes()?.iter().any(is_inside);
        ensure!(!is_used, "this machine already uses {network}: change --network");
        self.add_port("host", &File::open("/proc/self/ns/net")?, name, GATEWAY)?;
        Ok(self.configure(&mut netlink, name, GATEWAY).map(drop)?)
    }

    /// It must run on the main thread, because the program ends with the thread that started it.
    fn start_uplink(&mut self) -> anyhow::Result<()> {
        let found = UPLINKS.into_iter().find(|(program, _)| requirements::is_installed(program));
        let (program, args) =
            found.with_context(|| skiff_requirements::how_to_install(&["slirp4netns"]))?;
        let tun = File::options().read(true).write(true).open("/dev/net/tun");
        tun.ok().context("run `sudo modprobe tun; sudo chmod 666 /dev/net/tun`")?;
        nft(&self.namespace, MASQUERADE)?;
        let mut command = Command::new(program);
        command.args(args.split(' '));
        // SAFETY: one system call without pointers.
        unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?)) };
        let mut child = command.stdin(self.namespace.try_clone()?).stdout(Stdio::null()).spawn()?;
        let routes =
            || within(&self.namespace, || fs::read_to_string("/proc/thread-self/net/route"));
        let started = Instant::now();
        while !routes()?.contains("tap0\t00000000") {
            if child.try_wait()?.is_some() || started.elapsed() > UPLINK_TIMEOUT {
                child.kill()?;
                bail!(
                    "{program} failed: {}",
                    fs::read_to_string("log")?.lines().last().unwrap_or("")
                );
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        self.uplink = Some(child).into();
        Ok(())
    }

    pub fn attach(&self, node: NodeId, init_pid: u32) -> anyhow::Result<()> {
        self.detach(node)?;
        let namespace = namespaces::open(init_pid, "net")?;
        let connect = || {
            self.add_port(&node.to_string(), &namespace, "eth0", node.byte())?;
            let mut netlink = within(&namespace, Netlink::open)?;
            netlink.set_up(LOOPBACK)?;
            let link = self.configure(&mut netlink, "eth0", node.byte())?;
            self.addresses(GATEWAY).map(|gateway| gateway.addr()).try_for_each(|gateway| {
                netlink.add_route(link, &Route::new(Cidr::default_route(gateway), Some(gateway)))
            })
        };
        connect().with_context(|| format!("connect {node} to the cluster's bridge"))
    }

    /// The kernel would remove the link only some time after the node's last process.
    pub fn detach(&self, link: impl ToString + Sync) -> io::Result<()> {
        within(&self.namespace, || Netlink::open()?.delete_link(&link.to_string())).map(drop)
    }

    /// Replaces the list of nodes whose packets a node drops.
    pub fn drop_packets(&self, init_pid: u32, senders: &[NodeId]) -> anyhow::Result<()> {
        const TABLE: &str = "table inet skiff_partition";
        let mac = |node: &NodeId| self.mac(node.byte()).map(|byte| format!("{byte:02x}")).join(":");
        let rules = senders.iter().map(|from| format!("ether saddr {} drop; ", mac(from)));
        let (rules, mut script) = (String::from_iter(rules), format!("{TABLE}\ndelete {TABLE}\n"));
        if !rules.is_empty() {
            let hook = "type filter hook prerouting priority -300;";
            script += &format!("{TABLE} {{ chain in {{ {hook} {rules}}}; }}\n");
        }
        nft(&namespaces::open(init_pid, "net")?, &script)
    }

    /// A socket that `work` creates belongs to the nodes' network.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        within(&self.namespace, work)
    }

    pub async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let socket = self.within(TcpSocket::new_v4)?;
        tokio::time::timeout(CONNECT_TIMEOUT, skiff_kit::tcp::connect_socket(socket, to)).await?
    }

    pub fn close(&self) -> io::Result<()> {
        if let Some(mut uplink) = self.uplink.lock().take() {
            uplink.kill().and_then(|()| uplink.wait())?;
        }
        self.detach("host")
    }
}
