//! Which addresses a cluster and its node have, of one family or of both.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::ensure;
use skiff_apiserver::core::service_prefixes;
use skiff_controllers::longest_share;
use skiff_host::source_address;
use skiff_kit::address::is_special;
use skiff_kit::cidr::{Cidr, Ranges};
use skiff_proxy::announcer::virtual_ip;

use super::groups::MachineArgs;
use super::{Faults, ServerArgs, joined};

const PODS: [Cidr; 2] = [Cidr::v4([10, 42, 0, 0], 16), Cidr::v6([0xfd00, 0x42, 0, 0], 56)];
const SERVICES: [Cidr; 2] = [Cidr::v4([10, 43, 0, 0], 16), Cidr::v6([0xfd00, 0x43, 0, 0], 112)];

#[derive(Debug, Clone)]
pub struct Addresses {
    pub cluster_cidr: Ranges,
    pub service_cidr: Ranges,
    pub node_cidr_mask_size_ipv4: u8,
    pub node_cidr_mask_size_ipv6: u8,
    /// Of the family that the cluster prefers.
    pub node_ip: IpAddr,
    pub choice: Choice,
    pub other_node_ip: Option<IpAddr>,
}

/// Why a node has its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice {
    Given,
    /// Of `--node-ip-cidr`.
    In(Ranges),
    /// On virtual machines the default route often leads into a NAT, where all have the same address.
    TowardsServer,
    DefaultRoute,
    Loopback,
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Given => write!(f, "--node-ip"),
            Self::In(ranges) => write!(f, "--node-ip-cidr {ranges}"),
            Self::TowardsServer => write!(f, "route to the server"),
            Self::DefaultRoute => write!(f, "default route"),
            Self::Loopback => write!(f, "loopback fallback"),
        }
    }
}

impl Addresses {
    /// Who names the ranges of pods or of services alone means both. Who names neither has those of the family of
    /// `--node-ip`.
    pub fn checked(args: &ServerArgs, faults: &mut Faults) -> Self {
        let (given, choice) = node_ips(&args.machine, faults);
        let mut read = |flag: &str, values: &[String]| -> Option<Ranges> {
            joined(values).and_then(|text| faults.read(flag, &text))
        };
        let cluster = read("cluster-cidr", &args.pod_range.cluster_cidr);
        let service = read("service-cidr", &args.services.service_cidr);
        let is_ipv4 = given.first().or(args.towards.as_ref()).is_none_or(IpAddr::is_ipv4);
        let like = cluster.or(service).unwrap_or(PODS[usize::from(!is_ipv4)].into());
        let cluster_cidr = cluster.unwrap_or_else(|| like.select(PODS));
        let service_cidr = service.unwrap_or_else(|| like.select(SERVICES));
        let (node_ip, other_node_ip) = of_node(&given, args.towards, &cluster_cidr, faults);
        let choice = choice.unwrap_or_else(|| match args.towards {
            Some(towards) if towards == node_ip => Choice::TowardsServer,
            _ if node_ip.is_loopback() => Choice::Loopback,
            _ => Choice::DefaultRoute,
        });
        let mut addresses = Self {
            cluster_cidr,
            service_cidr,
            node_cidr_mask_size_ipv4: args.shares.node_cidr_mask_size_ipv4.unwrap_or(24),
            node_cidr_mask_size_ipv6: args.shares.node_cidr_mask_size_ipv6.unwrap_or(64),
            node_ip,
            choice,
            other_node_ip,
        };
        addresses.check_ranges(faults);
        addresses.check_shares(args.shares.node_cidr_mask_size, faults);
        addresses
    }

    fn check_ranges(&self, faults: &mut Faults) {
        let (cluster, service) = (&self.cluster_cidr, &self.service_cidr);
        if !service.is_like(cluster) {
            let why = format!(
                "must have the same IP families as --cluster-cidr {cluster}, in the same order"
            );
            faults.add("service-cidr", service, &why);
        }
        for range in service.iter() {
            if cluster.iter().any(|pods| pods.overlaps(&range)) {
                faults.add("service-cidr", range, &format!("overlaps --cluster-cidr {cluster}"));
            }
            let (shortest, longest) = service_prefixes(range);
            if !(shortest..=longest).contains(&range.prefix()) {
                let why = format!("must have a prefix length from {shortest} to {longest}");
                faults.add("service-cidr", range, &why);
            }
        }
    }

    /// `--node-cidr-mask-size` is for clusters of one family, as upstream.
    fn check_shares(&mut self, of_one: Option<u8>, faults: &mut Faults) {
        if let Some(bits) = of_one {
            if self.cluster_cidr.is_dual_stack() {
                let why = "is for single-stack clusters: use --node-cidr-mask-size-ipv4 and --node-cidr-mask-size-ipv6";
                faults.add("node-cidr-mask-size", bits, why);
            }
            match self.cluster_cidr.first().is_ipv4() {
                true => self.node_cidr_mask_size_ipv4 = bits,
                false => self.node_cidr_mask_size_ipv6 = bits,
            }
        }
        for range in self.cluster_cidr.iter() {
            let (flag, bits) = match (of_one, range.is_ipv4()) {
                (Some(bits), _) => ("node-cidr-mask-size", bits),
                (None, true) => ("node-cidr-mask-size-ipv4", self.node_cidr_mask_size_ipv4),
                (None, false) => ("node-cidr-mask-size-ipv6", self.node_cidr_mask_size_ipv6),
            };
            let (shortest, longest) = (range.prefix(), longest_share(range));
            if !(shortest..=longest).contains(&bits) {
                let why =
                    format!("does not fit --cluster-cidr {range}: use {shortest} to {longest}");
                faults.add(flag, bits, &why);
            }
        }
    }
}

/// Nothing is said: it is looked for.
fn node_ips(args: &MachineArgs, faults: &mut Faults) -> (Vec<IpAddr>, Option<Choice>) {
    if let Some(text) = joined(&args.node_ip) {
        return (given(&text, faults), Some(Choice::Given));
    }
    let ranges = joined(&args.node_ip_cidr).and_then(|text| faults.read("node-ip-cidr", &text));
    let Some(ranges) = ranges else { return (Vec::new(), None) };
    let found = within(&stable(), &ranges);
    if found.is_empty() {
        let own = list(&stable());
        let why = format!("contains no address of this host; its addresses are {own}");
        faults.add("node-ip-cidr", ranges, &why);
    }
    (found, Some(Choice::In(ranges)))
}

impl Addresses {
    /// Of one family or of both, the preferred one first.
    pub fn node_ips(&self) -> Vec<IpAddr> {
        [Some(self.node_ip), self.other_node_ip].into_iter().flatten().collect()
    }

    /// The node's addresses, and those by which it reaches itself.
    pub fn local_ips(&self) -> Vec<IpAddr> {
        let own = self.node_ips();
        let ipv6 = own.iter().any(IpAddr::is_ipv6).then_some(Ipv6Addr::LOCALHOST.into());
        [Some(Ipv4Addr::LOCALHOST.into()), ipv6].into_iter().flatten().chain(own).collect()
    }

    /// Refuses a node an address that another machine has, or none: it would be Ready, and nobody would reach its pods.
    pub fn check_node_ip(&self) -> anyhow::Result<()> {
        let strange = strange(&self.node_ips(), &of_machine());
        ensure!(strange.is_none(), strange.unwrap_or_default());
        Ok(())
    }

    /// The node IPs that a start would detect now, without loopback and other unusable ones.
    /// `towards` is the local address of the route to the servers.
    pub fn detect_node_ips(&self, towards: Option<IpAddr>) -> Vec<IpAddr> {
        let selected = match &self.choice {
            Choice::Given => return self.node_ips(),
            Choice::In(ranges) => match within(&stable(), ranges) {
                none if none.is_empty() => return none,
                found => found,
            },
            _ => Vec::new(),
        };
        let (first, second) =
            of_node(&selected, towards, &self.cluster_cidr, &mut Faults::default());
        // Without another address, the kernel may choose that of the pod bridge as the source.
        let usable = |ip: &IpAddr| !is_special(*ip) && self.cluster_cidr.with(*ip).is_none();
        [Some(first), second].into_iter().flatten().filter(usable).collect()
    }
}

fn strange(wanted: &[IpAddr], own: &[IpAddr]) -> Option<String> {
    let strange = wanted.iter().find(|ip| !is_special(**ip) && !own.contains(ip))?;
    Some(format!(
        "--node-ip {strange} is not an address of this host; its addresses are {}",
        list(own)
    ))
}

fn list(addresses: &[IpAddr]) -> String {
    addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ")
}

/// The first in each.
fn within(own: &[IpAddr], ranges: &Ranges) -> Vec<IpAddr> {
    let first = |range: Cidr| own.iter().copied().find(|ip| range.contains(*ip));
    ranges.iter().filter_map(first).collect()
}

/// Like [`of_machine`], without temporary IPv6 addresses.
fn stable() -> Vec<IpAddr> {
    let mut own = of_machine();
    let temporary = source_address::temporary();
    own.retain(|address| !temporary.contains(address));
    own
}

/// By which others may reach it.
pub fn of_machine() -> Vec<IpAddr> {
    let mut virtual_ips = virtual_ip::held();
    let links = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let own = links.filter_map(|link| {
        let address = link.address?;
        let v4 = address.as_sockaddr_in().map(|at| IpAddr::from(at.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|at| IpAddr::from(at.ip())))
    });
    // Read twice, because one may come or go in between.
    virtual_ips.extend(virtual_ip::held());
    own.filter(|ip| !is_special(*ip) && !virtual_ips.contains(ip)).collect()
}

fn given(text: &str, faults: &mut Faults) -> Vec<IpAddr> {
    let ips: Result<Vec<IpAddr>, _> = text.split(',').map(|ip| ip.trim().parse()).collect();
    match ips {
        Ok(ips) if ips.len() == 1 || ips.len() == 2 && ips[0].is_ipv4() != ips[1].is_ipv4() => {
            return ips;
        }
        Ok(_) => {
            faults.add("node-ip", text, "must be one address, or one IPv4 and one IPv6 address")
        }
        Err(why) => faults.add("node-ip", text, &format!("is invalid: {why}")),
    }
    Vec::new()
}

/// The node's address of the preferred family, and that of the other one. Addresses that were not given are looked for.
fn of_node(
    given: &[IpAddr],
    towards: Option<IpAddr>,
    cluster: &Ranges,
    faults: &mut Faults,
) -> (IpAddr, Option<IpAddr>) {
    let preferred = cluster.first().is_ipv4();
    if let Some(any) = given.first() {
        let first = given.iter().find(|ip| ip.is_ipv4() == preferred);
        if first.is_none() {
            let family = if preferred { "IPv4" } else { "IPv6" };
            let why = format!("has no {family} address, which --cluster-cidr {cluster} requires");
            faults.add("node-ip", any, &why);
        }
        let first = first.unwrap_or(any);
        return (*first, given.iter().find(|ip| *ip != first).copied());
    }
    let find = |is_ipv4: bool| {
        towards.filter(|ip| ip.is_ipv4() == is_ipv4).or_else(|| of_default_route(is_ipv4))
    };
    let second = cluster.is_dual_stack().then(|| find(!preferred)).flatten();
    (find(preferred).unwrap_or_else(|| loopback(preferred)), second)
}

pub fn loopback(is_ipv4: bool) -> IpAddr {
    match is_ipv4 {
        true => Ipv4Addr::LOCALHOST.into(),
        false => Ipv6Addr::LOCALHOST.into(),
    }
}

/// All addresses of the machine. A socket at `::` hears IPv4, too.
pub fn unspecified(has_ipv6: bool) -> IpAddr {
    if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

/// What the ingress listens at: its sockets at `::` hear IPv6 alone.
pub fn of_each_family(bind: IpAddr, port: u16) -> Vec<SocketAddr> {
    let at = SocketAddr::new(bind, port);
    match bind == IpAddr::from(Ipv6Addr::UNSPECIFIED) {
        true => vec![SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port), at],
        false => vec![at],
    }
}

/// The address of the route to the outside; nothing is sent to find it.
fn of_default_route(is_ipv4: bool) -> Option<IpAddr> {
    // Addresses for documentation (RFC 5737 and 3849): connecting a UDP socket only asks for a route.
    let outside: IpAddr = match is_ipv4 {
        true => Ipv4Addr::new(198, 51, 100, 1).into(),
        false => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
    };
    source_address::towards(SocketAddr::new(outside, 9)).ok()
}

#[cfg(test)]
mod tests {
    use super::super::groups::PodRangeArgs;
    use super::*;

    fn addresses(args: ServerArgs) -> Result<Addresses, Vec<String>> {
        let mut faults = Faults::default();
        let addresses = Addresses::checked(&args, &mut faults);
        if faults.0.is_empty() { Ok(addresses) } else { Err(faults.0) }
    }

    fn args(node_ip: &str, cluster_cidr: &str) -> ServerArgs {
        let text = |text: &str| text.split_terminator(',').map(str::to_owned).collect();
        ServerArgs {
            machine: MachineArgs { node_ip: text(node_ip), ..Default::default() },
            pod_range: PodRangeArgs { cluster_cidr: text(cluster_cidr) },
            ..ServerArgs::default()
        }
    }

    #[test]
    fn what_is_not_said_follows_from_what_is() {
        for (node_ip, cluster_cidr, expected) in [
            ("192.0.2.1", "", "10.42.0.0/16 10.43.0.0/16 192.0.2.1 None"),
            ("fd01::1", "", "fd00:42::/56 fd00:43::/112 fd01::1 None"),
            (
                "192.0.2.1,fd01::1",
                "10.1.0.0/16,fd09::/56",
                "10.1.0.0/16,fd09::/56 10.43.0.0/16,fd00:43::/112 192.0.2.1 Some(fd01::1)",
            ),
            (
                "192.0.2.1,fd01::1",
                "fd09::/56,10.1.0.0/16",
                "fd09::/56,10.1.0.0/16 fd00:43::/112,10.43.0.0/16 fd01::1 Some(192.0.2.1)",
            ),
        ] {
            let found =
                addresses(args(node_ip, cluster_cidr)).unwrap_or_else(|why| panic!("{why:?}"));
            let Addresses { cluster_cidr, service_cidr, node_ip, other_node_ip, .. } = found;
            let other = other_node_ip.map_or("None".into(), |ip| format!("Some({ip})"));
            assert_eq!(format!("{cluster_cidr} {service_cidr} {node_ip} {other}"), expected);
        }
    }

    #[test]
    fn families_must_fit() {
        let told = |args: ServerArgs| addresses(args).expect_err("a fault").join("\n");
        let mut mixed = args("192.0.2.1", "10.42.0.0/16,fd42::/56");
        mixed.services.service_cidr = vec!["10.43.0.0/16".into()];
        assert!(told(mixed).contains("--service-cidr 10.43.0.0/16 must have the same IP families"));
        assert!(
            told(args("192.0.2.1", "fd42::/56"))
                .contains("--node-ip 192.0.2.1 has no IPv6 address")
        );
        assert!(told(args("192.0.2.1,192.0.2.2", "")).contains("must be one address, or"));
        let mut sized = args("192.0.2.1", "10.42.0.0/16,fd42::/56");
        sized.shares.node_cidr_mask_size = Some(25);
        assert!(told(sized).contains("use --node-cidr-mask-size-ipv4"));
        let mut sized = args("fd01::1", "fd42::/56");
        sized.shares.node_cidr_mask_size = Some(80);
        assert!(told(sized).contains("use 56 to 72"));
    }

    #[test]
    fn a_node_has_none_but_its_machine_s_addresses() {
        let own: [IpAddr; 2] = [[10, 0, 2, 15].into(), [192, 168, 56, 21].into()];
        assert_eq!(strange(&[own[1], loopback(true)], &own), None);
        assert_eq!(
            strange(&[[192, 168, 56, 12].into()], &own).as_deref(),
            Some(
                "--node-ip 192.168.56.12 is not an address of this host; its addresses are 10.0.2.15, 192.168.56.21"
            )
        );
    }

    #[test]
    fn why_a_node_has_its_address_is_known() {
        let of = |args: ServerArgs| addresses(args).map(|found| (found.node_ip, found.choice));
        let server = IpAddr::from([192, 168, 56, 11]);
        let joins = ServerArgs { towards: Some(server), ..args("", "") };
        assert_eq!(of(joins), Ok((server, Choice::TowardsServer)));
        let named = ServerArgs { towards: Some(server), ..args("10.0.0.7", "") };
        assert_eq!(of(named), Ok((IpAddr::from([10, 0, 0, 7]), Choice::Given)));
        let own: [IpAddr; 3] =
            [[10, 0, 2, 15].into(), [192, 168, 56, 21].into(), [192, 168, 56, 99].into()];
        let ranges: Ranges = "192.168.56.0/24".parse().expect("a range");
        assert_eq!(within(&own, &ranges), [own[1]]);
        let mut nowhere = args("", "");
        nowhere.machine.node_ip_cidr = vec!["203.0.113.0/24".into()];
        let why = of(nowhere).expect_err("none").join("\n");
        assert!(
            why.contains("--node-ip-cidr 203.0.113.0/24 contains no address of this host"),
            "{why}"
        );
    }
}
