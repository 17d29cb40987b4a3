//! The requirements, and what happens without each of them.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requirement {
    Containerd,
    Runc,
    ExecutableDataDir,
    Openat2,
    Mounts,
    Cgroups,
    CpuController,
    MemoryController,
    PidsController,
    Overlayfs,
    AppArmorParser,
    NetworkNamespaces,
    Veth,
    Bridge,
    BrNetfilter,
    Nft,
    Iptables,
    NftOrIptables,
    PolicyRules,
    AddressFilters,
    Vxlan,
    Wireguard,
    Ipvs,
    Dummy,
}

/// What an unmet requirement means for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impact {
    /// It explains why the runtime's test container fails.
    Containers,
    /// No pod gets a network, so the node is not ready.
    PodNetwork,
    /// The node runs pods, but one feature does not work.
    Feature,
}

impl Requirement {
    pub const ALL: [Self; 24] = [
        Self::Containerd,
        Self::Runc,
        Self::ExecutableDataDir,
        Self::Openat2,
        Self::Mounts,
        Self::Cgroups,
        Self::CpuController,
        Self::MemoryController,
        Self::PidsController,
        Self::Overlayfs,
        Self::AppArmorParser,
        Self::NetworkNamespaces,
        Self::Veth,
        Self::Bridge,
        Self::BrNetfilter,
        Self::Nft,
        Self::Iptables,
        Self::NftOrIptables,
        Self::PolicyRules,
        Self::AddressFilters,
        Self::Vxlan,
        Self::Wireguard,
        Self::Ipvs,
        Self::Dummy,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Containerd => "containerd",
            Self::Runc => "runc",
            Self::ExecutableDataDir => "executable data directory",
            Self::Openat2 => "openat2",
            Self::Mounts => "permission to mount",
            Self::Cgroups => "cgroups",
            Self::CpuController => "cpu cgroup controller",
            Self::MemoryController => "memory cgroup controller",
            Self::PidsController => "pids cgroup controller",
            Self::Overlayfs => "overlayfs",
            Self::AppArmorParser => "apparmor_parser",
            Self::NetworkNamespaces => "network namespaces",
            Self::Veth => "veth interfaces",
            Self::Bridge => "bridge interfaces",
            Self::BrNetfilter => "br_netfilter",
            Self::Nft => "nft",
            Self::Iptables => "iptables-restore",
            Self::NftOrIptables => "nft or iptables-restore",
            Self::PolicyRules => "NetworkPolicy rules",
            Self::AddressFilters => "sch_ingress and cls_bpf",
            Self::Vxlan => "vxlan interfaces",
            Self::Wireguard => "wireguard interfaces",
            Self::Ipvs => "IPVS",
            Self::Dummy => "dummy interfaces",
        }
    }

    /// What happens without it.
    pub fn effect(self) -> &'static str {
        match self {
            Self::Containerd
            | Self::Runc
            | Self::ExecutableDataDir
            | Self::Mounts
            | Self::Cgroups
            | Self::CpuController => "no container can start",
            Self::Openat2 => "the node cannot safely open the files of images and volumes",
            Self::MemoryController => "containers with a memory limit do not start",
            Self::PidsController => "the number of a pod's processes cannot be limited",
            Self::Overlayfs => "image layers are copied, which uses more disk space",
            Self::AppArmorParser => "containers run without the default AppArmor profile",
            Self::NetworkNamespaces | Self::Veth | Self::Bridge => "pods get no network",
            Self::BrNetfilter => {
                "Services and NetworkPolicies do not work between pods on the same node"
            }
            Self::Nft | Self::Iptables | Self::NftOrIptables => {
                "the node cannot write its network rules"
            }
            Self::PolicyRules => "NetworkPolicies are not enforced",
            Self::AddressFilters => "a pod can bypass NetworkPolicies with a forged address",
            Self::Vxlan | Self::Wireguard => "pods cannot reach other nodes through the tunnel",
            Self::Ipvs | Self::Dummy => "the Service proxy does not start",
        }
    }

    pub fn impact(self) -> Impact {
        match self {
            Self::Containerd
            | Self::Runc
            | Self::ExecutableDataDir
            | Self::Mounts
            | Self::Cgroups
            | Self::CpuController => Impact::Containers,
            Self::NetworkNamespaces | Self::Veth | Self::Bridge => Impact::PodNetwork,
            _ => Impact::Feature,
        }
    }

    /// The program that it stands for, and that program's Debian package.
    pub fn program(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Containerd => Some(("containerd", "containerd")),
            Self::Runc => Some(("runc", "runc")),
            Self::AppArmorParser => Some(("apparmor_parser", "apparmor")),
            Self::Nft | Self::NftOrIptables => Some(("nft", "nftables")),
            Self::Iptables => Some(("iptables-restore", "iptables")),
            _ => None,
        }
    }

    /// The kernel modules that provide it.
    pub(crate) fn modules(self) -> &'static [&'static str] {
        match self {
            Self::Overlayfs => &["overlay"],
            Self::Veth => &["veth"],
            Self::Bridge => &["bridge"],
            Self::BrNetfilter => &["br_netfilter"],
            Self::PolicyRules => &["nf_tables"],
            Self::AddressFilters => &["sch_ingress", "cls_bpf"],
            Self::Vxlan => &["vxlan"],
            Self::Wireguard => &["wireguard"],
            Self::Ipvs => &["ip_vs"],
            Self::Dummy => &["dummy"],
            _ => &[],
        }
    }

    /// The cgroup controller that it stands for.
    pub fn controller(self) -> Option<&'static str> {
        match self {
            Self::CpuController => Some("cpu"),
            Self::MemoryController => Some("memory"),
            Self::PidsController => Some("pids"),
            _ => None,
        }
    }

    /// True if its test gives the right result for any user.
    pub fn is_testable_without_root(self) -> bool {
        self.program().is_some()
            || matches!(
                self,
                Self::ExecutableDataDir | Self::Openat2 | Self::Cgroups | Self::Overlayfs
            )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_lists_every_requirement_with_its_effect() {
        let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/install.md");
        let manual = std::fs::read_to_string(manual).expect("the manual");
        let (_, section) = manual.split_once("### Host requirements").expect("the section");
        let table = section.lines().skip_while(|line| !line.starts_with("|---")).skip(1);
        let documented: Vec<_> = table
            .take_while(|line| line.starts_with('|'))
            .map(|row| {
                let row = row.replace('`', "").to_lowercase();
                let cells: Vec<_> = row.split('|').map(str::trim).collect();
                format!("{}: {}", cells[1], cells[3])
            })
            .collect();
        let listed = Requirement::ALL.map(|requirement| {
            format!("{}: {}.", requirement.name(), requirement.effect()).to_lowercase()
        });
        assert_eq!(documented, listed);
    }
}
