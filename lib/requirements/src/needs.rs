//! Decides which requirements a node has. Pure.

use std::io;
use std::path::PathBuf;

use crate::Requirement;

/// Lets the kernel check the rules of NetworkPolicies without applying them.
pub type PolicyTest = fn() -> Result<(), String>;

/// Installs a pod's address filters on the interface with this index.
pub type FilterTest = fn(u32) -> io::Result<()>;

/// The features that a node uses. The default needs nothing.
#[derive(Debug, Clone, Default)]
pub struct Needs {
    pub data_dir: PathBuf,
    pub runs_containers: bool,
    pub starts_containerd: bool,
    /// runc is the default runtime.
    pub uses_runc: bool,
    pub limits_pids: bool,
    /// The node runs the built-in pod network.
    pub pod_network: bool,
    pub tunnel: Tunnel,
    pub service_rules: Rules,
    pub network_policy: bool,
    /// `None` on a running node, which loads those rules and reports their failure.
    pub policy_test: Option<PolicyTest>,
    pub filter_test: Option<FilterTest>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Tunnel {
    #[default]
    None,
    /// Whether VXLAN is used depends on other nodes.
    MaybeVxlan,
    Vxlan,
    Wireguard,
}

/// How the Service proxy writes its rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Rules {
    #[default]
    None,
    NftablesOrIptables,
    Nftables,
    Iptables,
    Ipvs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Need {
    pub requirement: Requirement,
    /// The node works without it in this configuration.
    pub is_optional: bool,
}

impl Needs {
    /// The requirements that apply, in the order of [`Requirement::ALL`].
    pub fn list(&self) -> Vec<Need> {
        let applying = Requirement::ALL.into_iter().filter(|one| self.applies(*one));
        applying
            .map(|requirement| Need { requirement, is_optional: self.is_optional(requirement) })
            .collect()
    }

    fn applies(&self, requirement: Requirement) -> bool {
        match requirement {
            Requirement::Containerd => self.starts_containerd,
            Requirement::Runc => self.uses_runc,
            Requirement::ExecutableDataDir
            | Requirement::Openat2
            | Requirement::Mounts
            | Requirement::Cgroups
            | Requirement::CpuController
            | Requirement::MemoryController
            | Requirement::PidsController
            | Requirement::Overlayfs
            | Requirement::AppArmorParser
            | Requirement::NetworkNamespaces
            | Requirement::Veth
            | Requirement::BrNetfilter => self.runs_containers,
            Requirement::Bridge => self.pod_network,
            Requirement::Nft => {
                self.network_policy || matches!(self.service_rules, Rules::Nftables | Rules::Ipvs)
            }
            Requirement::Iptables => self.service_rules == Rules::Iptables,
            Requirement::NftOrIptables => {
                let has_rules = self.pod_network || self.service_rules != Rules::None;
                has_rules && !self.applies(Requirement::Nft) && !self.applies(Requirement::Iptables)
            }
            Requirement::PolicyRules => self.network_policy && self.policy_test.is_some(),
            Requirement::AddressFilters => {
                self.network_policy && self.pod_network && self.filter_test.is_some()
            }
            Requirement::Vxlan => matches!(self.tunnel, Tunnel::MaybeVxlan | Tunnel::Vxlan),
            Requirement::Wireguard => self.tunnel == Tunnel::Wireguard,
            Requirement::Ipvs | Requirement::Dummy => self.service_rules == Rules::Ipvs,
        }
    }

    fn is_optional(&self, requirement: Requirement) -> bool {
        match requirement {
            Requirement::Overlayfs | Requirement::AppArmorParser => true,
            Requirement::PidsController => !self.limits_pids,
            // Another network plugin may use neither.
            Requirement::Veth | Requirement::BrNetfilter => !self.pod_network,
            Requirement::Vxlan => self.tunnel == Tunnel::MaybeVxlan,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Requirement::*;
    use super::*;

    fn node() -> Needs {
        Needs { runs_containers: true, pod_network: true, ..Needs::default() }
    }

    /// What `needs` requires in addition to a plain node.
    fn additional(needs: Needs) -> Vec<Requirement> {
        let plain = node().list();
        let added = needs.list().into_iter().filter(|one| !one.is_optional && !plain.contains(one));
        added.map(|one| one.requirement).collect()
    }

    #[test]
    fn a_control_plane_needs_nothing() {
        assert_eq!(Needs::default().list(), []);
    }

    #[test]
    fn a_feature_is_required_only_while_it_is_in_use() {
        assert_eq!(additional(Needs { tunnel: Tunnel::MaybeVxlan, ..node() }), []);
        assert_eq!(additional(Needs { tunnel: Tunnel::Vxlan, ..node() }), [Vxlan]);
        assert_eq!(additional(Needs { tunnel: Tunnel::Wireguard, ..node() }), [Wireguard]);
        assert_eq!(additional(Needs { service_rules: Rules::Ipvs, ..node() }), [Nft, Ipvs, Dummy]);
        assert_eq!(additional(Needs { service_rules: Rules::Iptables, ..node() }), [Iptables]);
        assert_eq!(additional(Needs { network_policy: true, ..node() }), [Nft]);
        assert_eq!(additional(Needs { limits_pids: true, ..node() }), [PidsController]);
    }

    #[test]
    fn another_network_plugin_needs_no_bridge() {
        let list = Needs { pod_network: false, ..node() }.list();
        let required = list.iter().filter(|one| !one.is_optional).map(|one| one.requirement);
        let expected = [
            ExecutableDataDir,
            Openat2,
            Mounts,
            Cgroups,
            CpuController,
            MemoryController,
            NetworkNamespaces,
        ];
        assert_eq!(required.collect::<Vec<_>>(), expected);
    }
}
