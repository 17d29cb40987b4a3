//! `--api-virtual-ip`.

use std::net::IpAddr;

use skiff_cluster::virtual_ip::plan::Flag;
use skiff_kit::address::is_special;

use super::{Faults, ServerConfig};

const FLAG: &str = "api-virtual-ip";

pub(super) fn parse(text: Option<&str>, faults: &mut Faults) -> Flag {
    match text {
        None => Flag::Unset,
        Some("none") => Flag::None,
        Some(text) => {
            let address = faults.read::<IpAddr>(FLAG, text);
            address.map_or(Flag::Unset, |address| Flag::Address(address.to_canonical()))
        }
    }
}

pub(super) fn check(config: &ServerConfig, faults: &mut Faults) {
    if let Flag::Address(address) = config.api_virtual_ip
        && let Some(conflict) = config.virtual_ip_conflict(address)
    {
        faults.add(FLAG, address, &conflict);
    }
}

impl ServerConfig {
    /// Why this server's other flags rule out the address. The text follows the address.
    pub fn virtual_ip_conflict(&self, address: IpAddr) -> Option<String> {
        let bind = self.api.ip();
        Some(if is_special(address) {
            "is not an address that other machines can reach".into()
        } else if self.node_ips().contains(&address) {
            "is this node's address: choose an unused address".into()
        } else if let Some(range) = self.cluster_cidr.with(address) {
            format!("is in --cluster-cidr {range}")
        } else if let Some(range) = self.service_cidr.with(address) {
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
        assert_eq!(with("none", "").expect("valid").api_virtual_ip, Flag::None);
    }
}
