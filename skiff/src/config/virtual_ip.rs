//! `--api-virtual-ip`.

use std::net::IpAddr;

use skiff_cluster::virtual_ip::plan::Flag;
use skiff_kit::address::is_special;

use super::{Common, Faults};

const FLAG: &str = "api-virtual-ip";

pub(super) fn checked(text: Option<&str>, common: &Common, faults: &mut Faults) -> Flag {
    let address = match text {
        None => None,
        Some("none") => return Flag::None,
        Some(text) => faults.read::<IpAddr>(FLAG, text),
    };
    let Some(address) = address.map(|address| address.to_canonical()) else { return Flag::Unset };
    common.virtual_ip_conflict(address).inspect(|conflict| faults.add(FLAG, address, conflict));
    Flag::Address(address)
}

impl Common {
    /// Why this server's other flags rule out the address. The text follows the address.
    pub fn virtual_ip_conflict(&self, address: IpAddr) -> Option<String> {
        let bind = self.ports.api.ip();
        Some(if is_special(address) {
            "is not an address that other machines can reach".into()
        } else if self.addresses.node_ips().contains(&address) {
            "is this node's address: choose an unused address".into()
        } else if let Some(range) = self.addresses.cluster_cidr.with(address) {
            format!("is in --cluster-cidr {range}")
        } else if let Some(range) = self.addresses.service_cidr.with(address) {
            format!("is in --service-cidr {range}")
        } else if self.load_balancer_pool.contains(address) {
            format!("is in --load-balancer-pool {}", self.load_balancer_pool)
        } else if !bind.is_unspecified() {
            format!(
                "cannot be used with --bind-address {bind}: the API must listen on all addresses"
            )
        } else if address.is_ipv6() && bind.is_ipv4() {
            "is an IPv6 address, but the API listens only on IPv4: set --bind-address ::".into()
        } else {
            return None;
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::from_file;
    use super::*;

    #[test]
    fn an_address_that_cannot_work_is_rejected() {
        let with = |address: &str, more: &str| {
            from_file(&format!("node-ip: 192.0.2.1\napi-virtual-ip: '{address}'\n{more}"))
        };
        for (address, more, expected) in [
            ("192.0.2.0/24", "", "is invalid"),
            ("127.0.0.2", "", "is not an address that other machines can reach"),
            ("::ffff:192.0.2.1", "", "is this node's address"),
            ("10.42.3.4", "", "is in --cluster-cidr 10.42.0.0/16"),
            ("10.43.3.4", "", "is in --service-cidr 10.43.0.0/16"),
            ("192.0.2.9", "load-balancer-pool: 192.0.2.8/30", "is in --load-balancer-pool"),
            ("192.0.2.9", "bind-address: 192.0.2.1", "cannot be used with --bind-address"),
            ("fd01::9", "", "set --bind-address ::"),
        ] {
            let error = with(address, more).expect_err(address).to_string();
            assert!(error.contains("--api-virtual-ip") && error.contains(expected), "{error}");
        }
        assert!(with("fd01::9", "bind-address: '::'").is_ok());
        assert_eq!(with("none", "").expect("valid").control_plane.virtual_ip, Flag::None);
    }
}
