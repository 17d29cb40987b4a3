//! The network of a local cluster: a namespace with a bridge, to which each node has a veth pair.
//!
//! ```text
//! slirp4netns or pasta ── tap0 ── br0 (.254) ─┬─ server-1 (.1)
//!                                             └─ agent-1 (.11)
//! ```

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use skiff_host::netns::{on_new_thread, within};
use skiff_host::program::Program;
use skiff_host::rtnetlink::Netlink;
use tokio::net::{TcpSocket, TcpStream};

use crate::local_cluster::namespaces;
use crate::local_cluster::requirements::{self, Problem};
use crate::local_cluster::spec::{GATEWAY, NodeId, Options};
use crate::local_cluster::state::Cluster;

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

/// Runs a script of `ip` or `nft` in a network namespace.
fn run(namespace: &File, program: &str, script: &str) -> anyhow::Result<()> {
    let args = [if program == "ip" { "-batch" } else { "-f" }, "-"];
    let ran = within(namespace, || Ok(Program::new(program, args).input(script).run()))?;
    ran.map(drop).with_context(|| format!("configure the network with {program}"))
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
        let own = if switch.options.host_link.is_some() { GATEWAY - 1 } else { GATEWAY };
        let bridge =
            format!("link set lo up\nlink add br0 address {} type bridge\n", switch.mac(own));
        run(&switch.namespace, "ip", &(bridge + &switch.addresses("br0", own)))?;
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
    fn mac(&self, byte: u8) -> String {
        let [a, b, c, d] = self.options.ipv4(byte).octets();
        format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
    }

    fn addresses(&self, link: &str, byte: u8) -> String {
        let ipv6 = self.options.ipv6(byte).map(|ip| format!("addr add {ip}/64 dev {link} nodad\n"));
        let (ipv4, ipv6) = (self.options.ipv4(byte), ipv6.unwrap_or_default());
        format!("addr add {ipv4}/24 dev {link}\n{ipv6}link set dev {link} up\n")
    }

    fn link_host(&self, name: &str) -> anyhow::Result<()> {
        let (network, pid) = (format!("{}/24", self.options.network), std::process::id());
        let routes = Program::new("ip", ["-4", "route", "show", "root", &network]).output()?;
        ensure!(routes.stdout.is_empty(), "this machine already uses {network}: change --network");
        let peer = format!("name {name} address {} netns {pid}", self.mac(GATEWAY));
        run(
            &self.namespace,
            "ip",
            &format!("link add name host master br0 up type veth peer {peer}\n"),
        )?;
        let script = self.addresses(name, GATEWAY);
        Ok(Program::new("ip", ["-batch", "-"]).input(&script).run().map(drop)?)
    }

    /// It must run on the main thread, because the program ends with the thread that started it.
    fn start_uplink(&mut self) -> anyhow::Result<()> {
        let found = UPLINKS.into_iter().find(|(program, _)| requirements::is_installed(program));
        let (program, args) = found.context("run `sudo apt-get install slirp4netns`")?;
        let tun = File::options().read(true).write(true).open("/dev/net/tun");
        tun.ok().context("run `sudo modprobe tun; sudo chmod 666 /dev/net/tun`")?;
        run(&self.namespace, "nft", MASQUERADE)?;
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
        let peer = format!("name eth0 address {} netns {init_pid}", self.mac(node.byte()));
        run(
            &self.namespace,
            "ip",
            &format!("link add {node} master br0 up type veth peer {peer}\n"),
        )?;
        let gateways = [Some(self.options.ipv4(GATEWAY).to_string()), self.options.ipv6(GATEWAY)];
        let mut script = format!("link set lo up\n{}", self.addresses("eth0", node.byte()));
        script.extend(gateways.iter().flatten().map(|ip| format!("route add default via {ip}\n")));
        run(&namespaces::open(init_pid, "net")?, "ip", &script)
    }

    /// The kernel would remove the link only some time after the node's last process.
    pub fn detach(&self, link: impl ToString + Sync) -> io::Result<()> {
        within(&self.namespace, || Netlink::open()?.delete_link(&link.to_string())).map(drop)
    }

    /// Replaces the list of nodes whose packets a node drops.
    pub fn drop_packets(&self, init_pid: u32, senders: &[NodeId]) -> anyhow::Result<()> {
        const TABLE: &str = "table inet skiff_partition";
        let rules =
            senders.iter().map(|from| format!("ether saddr {} drop; ", self.mac(from.byte())));
        let (rules, mut script) = (String::from_iter(rules), format!("{TABLE}\ndelete {TABLE}\n"));
        if !rules.is_empty() {
            let hook = "type filter hook prerouting priority -300;";
            script += &format!("{TABLE} {{ chain in {{ {hook} {rules}}}; }}\n");
        }
        run(&namespaces::open(init_pid, "net")?, "nft", &script)
    }

    pub async fn connect(&self, to: SocketAddr) -> io::Result<TcpStream> {
        let socket = within(&self.namespace, TcpSocket::new_v4)?;
        tokio::time::timeout(CONNECT_TIMEOUT, socket.connect(to)).await?
    }

    pub fn close(&self) -> io::Result<()> {
        if let Some(mut uplink) = self.uplink.lock().take() {
            uplink.kill().and_then(|()| uplink.wait())?;
        }
        self.detach("host")
    }
}
