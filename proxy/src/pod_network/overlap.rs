//! The cluster's ranges and the networks that this machine is in already: where they meet, one of the two is cut off.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::ensure;
use skiff_kit::cidr::{Cidr, Ranges};

use super::Config;

/// Links of skiff's own begin with it.
const OWN: &str = "skiff";
/// RTF_REJECT: an unreachable route, such as the WireGuard backend's.
const REJECT: u32 = 0x200;

/// Fails if the pod or Service CIDR contains one of this host's networks.
pub fn check_routes(config: &Config) -> anyhow::Result<()> {
    let read = |name: &str| std::fs::read_to_string(format!("/proc/net/{name}"));
    let (v4, v6) = (read("route"), read("ipv6_route"));
    let mut networks = v4.as_deref().map(of_ipv4).unwrap_or_default();
    networks.extend(v6.as_deref().map(of_ipv6).unwrap_or_default());
    let fault = fault(config.cluster_cidr, config.service_cidr, &networks);
    ensure!(fault.is_none(), fault.unwrap_or_default());
    Ok(())
}

fn fault(pods: Ranges, services: Ranges, networks: &[(String, Cidr)]) -> Option<String> {
    let pods = pods.iter().map(|range| ("--cluster-cidr", range));
    let services = services.iter().map(|range| ("--service-cidr", range));
    pods.chain(services).find_map(|(flag, range)| {
            let inside = |network: &Cidr| {
                range.contains(network.base()) && range.prefix() <= network.prefix()
            };
            let (link, network) =
                networks.iter().find(|(link, network)| !link.starts_with(OWN) && inside(network))?;
            Some(format!(
                "this host's network {network} ({link}) is within the cluster's {flag} {range}: start the first \
                 server with a different CIDR, or remove the route if the network is unused (ip route del {network})"
            ))
        })
}

/// Networks that need no gateway, from `/proc/net/route`: addresses are as this machine has numbers in memory.
fn of_ipv4(table: &str) -> Vec<(String, Cidr)> {
    let read = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let number = |at: usize| u32::from_str_radix(fields.get(at)?, 16).ok();
        let (base, gateway, mask) = (number(1)?, number(2)?, number(7)?);
        let base = IpAddr::from(Ipv4Addr::from(base.to_ne_bytes()));
        network(fields[0], base, mask.count_ones(), gateway == 0 && number(3)? & REJECT == 0)
    };
    table.lines().skip(1).filter_map(read).collect()
}

/// The same from `/proc/net/ipv6_route`.
fn of_ipv6(table: &str) -> Vec<(String, Cidr)> {
    let read = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let base = u128::from_str_radix(fields.first()?, 16).ok()?;
        let (prefix, gateway) = (u32::from_str_radix(fields.get(1)?, 16).ok()?, fields.get(4)?);
        let flags = u32::from_str_radix(fields.get(8)?, 16).ok()?;
        let direct = gateway.bytes().all(|digit| digit == b'0') && flags & REJECT == 0;
        network(fields.get(9)?, Ipv6Addr::from(base).into(), prefix, direct)
    };
    table.lines().filter_map(read).collect()
}

fn network(link: &str, base: IpAddr, prefix: u32, direct: bool) -> Option<(String, Cidr)> {
    // Single addresses are this machine's own.
    let is_network = direct && prefix > 0 && prefix < if base.is_ipv4() { 32 } else { 128 };
    let network = format!("{base}/{prefix}").parse().ok()?;
    is_network.then(|| (link.to_owned(), network))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_endian = "little")]
    #[test]
    fn a_network_of_the_machine_within_the_pods_range_is_named() {
        let table = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n\
            eth0\t00000000\t0138A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
            skiff0\t00012A0A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n\
            eth0\t00022A0A\t0138A8C0\t0003\t0\t0\t0\t00FFFFFF\t0\t0\t0\n\
            eth1\t00032A0A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n";
        let networks = of_ipv4(table);
        assert_eq!(networks.len(), 2, "{networks:?}");
        let [pods, services] = [42, 43].map(|byte| Cidr::v4([10, byte, 0, 0], 16).into());
        let why = fault(pods, services, &networks).expect("eth1");
        assert!(
            why.starts_with("this host's network 10.42.3.0/24 (eth1) is within the cluster's --cluster-cidr 10.42.0.0/16"),
            "{why}"
        );
        assert_eq!(fault(pods, services, &networks[..1]), None, "skiff's own bridge");
    }

    #[test]
    fn ipv6_has_a_table_of_its_own() {
        let zero = "0".repeat(32);
        let line = |base: &str, prefix: &str, gateway: &str| {
            format!(
                "{base:0<32} {prefix} {zero} 00 {gateway:0>32} 00000100 00000001 00000000 00000001     eth0\n"
            )
        };
        let table =
            line("fd000042", "40", "0") + &line("fd000043", "40", "1") + &line("", "00", "0");
        assert_eq!(
            of_ipv6(&table),
            [("eth0".to_owned(), "fd00:42::/64".parse().expect("a range"))]
        );
    }
}
