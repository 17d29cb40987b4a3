//! Sends the probes along the kernel's routes, and collects the replies. It blocks.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use skiff_cni::addr::{Cidr, offset};
use skiff_cni::backend::{VXLAN_LINK, WIREGUARD_LINK};
use skiff_host::rtnetlink::Netlink;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use super::Peer;
use super::plan::{Kind, Outcome, Probe, Search};
use super::wire::{self, ICMP, ICMPV6, IPV6_FRAGMENT, TCP, TCP_PORT};

/// The wait after each attempt. The attempts span more than the second for which a kernel may hold
/// back its ICMP errors.
const ATTEMPT_WAITS_MS: [u64; 5] = [200, 300, 300, 300, 500];
const NARROWING_WAITS_MS: [u64; 3] = [150; 3];
/// The number of paths for which one check finds the largest size.
const MAX_NARROWED_PATHS: usize = 32;
/// Enough for an ICMPv6 error with the quoted headers.
const REPLY_BYTES: usize = 128;
const RECEIVE_BUFFER_BYTES: usize = 1 << 20;
/// A flood of other ICMP packets must not keep a check from ending.
const MAX_READS: usize = 256;

/// The result for one peer in one IP family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathResult {
    pub is_ipv4: bool,
    pub is_tunneled: bool,
    pub outcome: Outcome,
}

struct Path {
    /// The index of the peer.
    peer: usize,
    pods: Cidr,
    route: Result<Route, Outcome>,
    search: Search,
    /// Why probes could not be sent. `Ok` once one was.
    sent: Option<Result<(), Outcome>>,
}

#[derive(Clone, Copy)]
struct Route {
    source: IpAddr,
    is_tunneled: bool,
}

/// The open sockets of one check.
pub struct Prober {
    /// Packet sockets see a reply before this host's firewall can drop it.
    receivers: Vec<Socket>,
    paths: Vec<Path>,
    peers: usize,
    /// Random. Each further path has the next tag.
    first_tag: u16,
}

impl Prober {
    /// Each peer has a path for each IP family in which both nodes have a pod CIDR.
    pub fn open(own: &Peer, peers: &[Peer], mtu: u16) -> io::Result<Self> {
        let (mut netlink, mut paths, mut receivers) = (Netlink::open()?, Vec::new(), Vec::new());
        for (index, peer) in peers.iter().enumerate() {
            let is_shared =
                |pods: &&Cidr| own.pods.iter().any(|own| own.is_ipv4() == pods.is_ipv4());
            for pods in peer.pods.iter().filter(is_shared).map(Cidr::truncated) {
                let route = route(&mut netlink, peer, pods);
                paths.push(Path { peer: index, pods, route, search: Search::new(mtu), sent: None });
            }
        }
        for pods in &own.pods {
            receivers.push(receiver(pods.is_ipv4())?);
        }
        let first_tag = RandomState::new().hash_one(()) as u16;
        Ok(Self { receivers, paths, peers: peers.len(), first_tag })
    }

    /// The results for each peer. It returns as soon as all paths have passed.
    pub fn run(&mut self) -> io::Result<Vec<Vec<PathResult>>> {
        for wait in ATTEMPT_WAITS_MS {
            self.round(Search::attempt, usize::MAX, wait)?;
        }
        for wait in NARROWING_WAITS_MS {
            self.round(Search::narrow, MAX_NARROWED_PATHS, wait)?;
        }
        let mut results = vec![Vec::new(); self.peers];
        for path in &self.paths {
            let outcome = match (&path.route, &path.sent) {
                (Err(outcome), _) | (_, Some(Err(outcome))) => outcome.clone(),
                _ => path.search.outcome(),
            };
            let is_tunneled = path.route.as_ref().is_ok_and(|route| route.is_tunneled);
            results[path.peer].push(PathResult {
                is_ipv4: path.pods.is_ipv4(),
                is_tunneled,
                outcome,
            });
        }
        Ok(results)
    }

    fn round(
        &mut self,
        next: fn(&mut Search) -> Vec<Probe>,
        max_paths: usize,
        wait_ms: u64,
    ) -> io::Result<()> {
        let mut probed = Vec::new();
        for index in 0..self.paths.len() {
            let path = &mut self.paths[index];
            let Ok(route) = path.route else { continue };
            let probes = next(&mut path.search);
            if probes.is_empty() {
                continue;
            }
            path.send(route, self.first_tag.wrapping_add(index as u16), &probes)?;
            // The replies of hundreds of peers would not fit in the socket's buffer.
            self.receive();
            probed.push(index);
            if probed.len() == max_paths {
                break;
            }
        }
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        while probed.iter().any(|index| !self.paths[*index].search.passes())
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            let readable = self.receivers.iter();
            let readable = readable.map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN));
            match poll(&mut Vec::from_iter(readable), left.as_millis() as u16 + 1) {
                Ok(_) | Err(Errno::EINTR) => self.receive(),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn receive(&mut self) {
        let mut buffer = [0; REPLY_BYTES];
        for mut socket in &self.receivers {
            for _ in 0..MAX_READS {
                let Ok(length) = socket.read(&mut buffer) else { break };
                if let Some((tag, probe)) = wire::decode(&buffer[..length])
                    && let Some(path) =
                        self.paths.get_mut(usize::from(tag.wrapping_sub(self.first_tag)))
                {
                    match wire::is_fragment(&buffer[..length]) {
                        true => path.search.answered_in_fragments(probe),
                        false => path.search.answered(probe),
                    }
                }
            }
        }
    }
}

impl Path {
    /// Uses a new socket, because packets that wait for a missing neighbor would fill a shared one.
    fn send(&mut self, route: Route, tag: u16, probes: &[Probe]) -> io::Result<()> {
        let domain = if self.pods.is_ipv4() { Domain::IPV4 } else { Domain::IPV6 };
        let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(libc::IPPROTO_RAW.into()))?;
        if self.pods.is_ipv4() {
            ignore_path_mtu(&socket)?;
        }
        for probe in probes {
            // The tunnel has the first address of a pod CIDR, the bridge the second, pods the rest.
            let host = match probe.kind {
                Kind::Expire => 2,
                Kind::Echo | Kind::Syn => u128::from(!route.is_tunneled),
            };
            let destination = offset(self.pods.network(), host);
            let packet = wire::encode(route.source, destination, tag, *probe);
            let sent = socket.send_to(&packet, &SocketAddr::new(destination, 0).into());
            if self.sent != Some(Ok(())) {
                self.sent = Some(sent.map(drop).map_err(|error| explain("send a probe", &error)));
            }
        }
        Ok(())
    }
}

/// A tunnel that fragments its packets lowers the path MTU of the node's own packets, but not of
/// those that it forwards for pods.
fn ignore_path_mtu(socket: &Socket) -> io::Result<()> {
    let (mode, size) = (libc::IP_PMTUDISC_PROBE, size_of::<libc::c_int>() as libc::socklen_t);
    let (level, option) = (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER);
    // SAFETY: the socket is open, and `mode` is an int that outlives the call.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const mode).cast(), size)
    };
    Ok(Errno::result(result).map(drop)?)
}

fn explain(operation: &str, error: &io::Error) -> Outcome {
    match error.raw_os_error() {
        Some(libc::ENOKEY) => Outcome::NoKey,
        Some(libc::EDESTADDRREQ) => Outcome::NoEndpoint,
        // A blackhole route yields EINVAL.
        Some(libc::ENETUNREACH | libc::EHOSTUNREACH | libc::ENETDOWN | libc::EINVAL) => {
            Outcome::NoRoute
        }
        _ => Outcome::Unchecked(format!("{operation}: {error}")),
    }
}

/// Any other route, such as the default route, leads to a router that would answer for the peer.
fn route(netlink: &mut Netlink, peer: &Peer, pods: Cidr) -> Result<Route, Outcome> {
    let failed = |error: io::Error| explain("look up the route", &error);
    let route = netlink.route_to(offset(pods.network(), 2)).map_err(failed)?;
    let is_tunneled = !route.gateway.is_some_and(|gateway| peer.addresses.contains(&gateway));
    if is_tunneled {
        let link = netlink.link_at(route.link).map_err(failed)?;
        link.filter(|link| [VXLAN_LINK, WIREGUARD_LINK].contains(&&*link.name))
            .ok_or(Outcome::NoRoute)?;
    }
    Ok(Route { source: route.source.ok_or(Outcome::NoRoute)?, is_tunneled })
}

/// Receives ICMP, and TCP from the probes' port. The kernel's own errors arrive on the loopback
/// interface, and prove nothing about the peer.
fn receiver(is_ipv4: bool) -> io::Result<Socket> {
    const LOAD_WORD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const LOAD_HALF: u16 = (libc::BPF_LD | libc::BPF_H | libc::BPF_ABS) as u16;
    const LOAD_BYTE: u16 = (libc::BPF_LD | libc::BPF_B | libc::BPF_ABS) as u16;
    const IF_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
    const INTERFACE_INDEX: u32 = (libc::SKF_AD_OFF + libc::SKF_AD_IFINDEX) as u32;
    const LOOPBACK_INDEX: u32 = 1;
    let (ether_type, protocol_at, port_at, icmp) = match is_ipv4 {
        true => (libc::ETH_P_IP, 9, 20, ICMP),
        false => (libc::ETH_P_IPV6, 6, 40, ICMPV6),
    };
    // A jump skips the first number of instructions if the values are equal, otherwise the second.
    let filter = [
        SockFilter::new(LOAD_WORD, 0, 0, INTERFACE_INDEX),
        SockFilter::new(IF_EQUAL, 7, 0, LOOPBACK_INDEX),
        SockFilter::new(LOAD_BYTE, 0, 0, protocol_at),
        SockFilter::new(IF_EQUAL, 4, 0, icmp.into()),
        SockFilter::new(IF_EQUAL, 3, 0, IPV6_FRAGMENT.into()),
        SockFilter::new(IF_EQUAL, 0, 3, TCP.into()),
        SockFilter::new(LOAD_HALF, 0, 0, port_at),
        SockFilter::new(IF_EQUAL, 0, 1, TCP_PORT.into()),
        SockFilter::new(RETURN, 0, 0, REPLY_BYTES as u32),
        SockFilter::new(RETURN, 0, 0, 0),
    ];
    let protocol = Protocol::from(i32::from((ether_type as u16).to_be()));
    let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), Some(protocol))?;
    socket.attach_filter(&filter)?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    mod as_root {
        use std::fs::File;

        use skiff_host::netns::within;
        use skiff_host::program::Program;

        use super::super::*;

        fn shell(namespace: &File, script: &str) {
            within(namespace, || Ok(Program::new("sh", ["-ec", script]).run())).unwrap().unwrap();
        }

        fn node(index: usize) -> Peer {
            let addresses = [format!("192.0.2.1{index}"), format!("fd99::1{index}")];
            let pods = [format!("10.42.{index}.0/24"), format!("fd42:{index}::/64")];
            Peer {
                name: format!("n{index}"),
                addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
                pods: pods.iter().map(|pods| pods.parse().unwrap()).collect(),
            }
        }

        /// Two hosts on one link, with plain routes as in host-gw. They have no pod bridge yet.
        fn hosts() -> [File; 2] {
            let hosts = [0, 1].map(|_| {
                skiff_test_support::netns::within_new(|| File::open("/proc/thread-self/ns/net"))
                    .unwrap()
            });
            let descriptor = std::os::fd::AsRawFd::as_raw_fd(&hosts[1]);
            let other = format!("/proc/{}/fd/{descriptor}", std::process::id());
            shell(&hosts[0], &format!("ip link add eth0 type veth peer eth0 netns {other}"));
            for (own, peer) in [(0, 1), (1, 0)] {
                let script = format!(
                    "echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding
                    echo 0 > /proc/sys/net/ipv6/conf/eth0/accept_dad
                    ip link set lo up; ip link set eth0 up address 02:00:00:00:00:0{own}
                    ip address add 192.0.2.1{own}/24 dev eth0
                    ip address add fd99::1{own}/64 dev eth0 nodad
                    ip neighbor add fd99::1{peer} lladdr 02:00:00:00:00:0{peer} dev eth0
                    ip route add default via 192.0.2.254
                    ip route add 10.42.{peer}.0/24 via 192.0.2.1{peer}
                    ip route add fd42:{peer}::/64 via fd99::1{peer}"
                );
                shell(&hosts[own], &script);
            }
            hosts
        }

        #[track_caller]
        fn check(host: &File, expected: [Outcome; 2]) {
            let results = within(host, || Prober::open(&node(0), &[node(1)], 1500)?.run()).unwrap();
            let outcomes = Vec::from_iter(results.concat().into_iter().map(|one| one.outcome));
            assert_eq!(outcomes, expected);
        }

        fn filter(host: &File, hook: &str, rule: &str) {
            let chain = format!("chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}");
            shell(host, &format!("nft 'table inet test {{ {chain}; }}'"));
        }

        const BRIDGE: &str = "ip link add name skiff0 up type bridge
            ip address add 10.42.1.1/24 dev skiff0; ip address add fd42:1::1/64 dev skiff0 nodad";
        const PASSES: [Outcome; 2] = [Outcome::Passes, Outcome::Passes];

        #[test]
        fn a_firewall_that_forwards_pod_traffic_is_no_fault() {
            let [near, far] = hosts();
            check(&near, PASSES);
            shell(&far, BRIDGE);
            filter(&near, "input", "drop");
            for (hook, rule) in [("output", "meta l4proto { 1, 58 } drop"), ("input", "drop")] {
                filter(&far, hook, rule);
                check(&near, PASSES);
                shell(&far, "nft flush ruleset");
            }
        }

        #[test]
        fn each_family_has_its_own_outcome() {
            let [near, far] = hosts();
            shell(&far, BRIDGE);
            filter(&far, "prerouting", "meta nfproto ipv6 drop");
            filter(&far, "postrouting", "meta length > 1333 drop");
            check(&near, [Outcome::TooLarge { largest: 1333, mtu: 1500 }, Outcome::NoReply]);
            shell(&far, "ip route add 192.0.2.10 dev eth0 mtu 1300");
            check(&near, [Outcome::TooLarge { largest: 1300, mtu: 1500 }, Outcome::NoReply]);
            shell(&far, "nft flush ruleset");
            check(&near, PASSES);
            shell(&near, "ip route delete 10.42.1.0/24; ip route delete fd42:1::/64");
            check(&near, [Outcome::NoRoute, Outcome::NoRoute]);
        }
    }
}
