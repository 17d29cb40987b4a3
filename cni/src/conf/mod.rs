//! The network configuration: upstream bridge's and host-local's keys, plus `nonMasqueradeCIDRs`.
//!
//! The document is read here into [`BridgeConf`], once. Validation gathers every fault, not the first. An option that
//! is upstream's and not ours is refused with words (`refused`), never passed over.

mod bandwidth;
pub mod dns;
mod ipam;
mod ports;
mod refused;
mod vlan;

use std::net::IpAddr;
use std::path::PathBuf;

use dns::Dns;
pub use ipam::read_routes;
pub use vlan::{DEFAULT_VLAN, Vlans};

use crate::addr::Cidr;
use crate::bandwidth::Bandwidth;
use crate::error::CniError;
use crate::gojson::{Faults, Fields, Node, cut};
use crate::hostport::PortMapping;
use crate::ipam::IpamConf;
use crate::names::{is_link_name, parse_mac};

/// Where host-local keeps its leases unless `ipam.dataDir` says otherwise.
pub const DEFAULT_DATA_DIR: &str = "/var/lib/cni/networks";

/// The whole configuration of a bridge network, checked.
#[derive(Clone, Debug)]
pub struct BridgeConf {
    pub name: String,
    pub bridge: String,
    pub is_gateway: bool,
    pub is_default_gateway: bool,
    pub force_address: bool,
    pub ip_masq: bool,
    pub hairpin: bool,
    pub promiscuous: bool,
    /// Ports of the bridge do not reach each other, only the host and what lies behind it.
    pub port_isolation: bool,
    /// Frames with another source address than the container's are dropped.
    pub mac_spoof_check: bool,
    /// The container's end stays down: its user brings it up.
    pub leave_interface_down: bool,
    /// Zero leaves the kernel's default.
    pub mtu: u32,
    pub vlans: Vlans,
    /// Destinations, besides the pod ranges themselves, that see the pod's own address.
    pub non_masquerade: Vec<Cidr>,
    pub mac: Option<[u8; 6]>,
    /// What the network says of DNS; without it, what `ipam.resolvConf` names counts.
    pub dns: Option<Dns>,
    pub ipam: Option<IpamConf>,
    /// `runtimeConfig.portMappings`.
    pub port_mappings: Vec<PortMapping>,
    /// `runtimeConfig.bandwidth`.
    pub bandwidth: Bandwidth,
}

impl BridgeConf {
    /// Reads and checks everything; `args` is `CNI_ARGS`.
    pub fn read(document: &Node, args: &[(String, String)]) -> Result<BridgeConf, CniError> {
        let mut faults = Faults::default();
        let root = Fields::of(document, "", &mut faults);
        let runtime = root.object("runtimeConfig", &mut faults);
        let call = root.object("args", &mut faults).object("cni", &mut faults);
        let bridge = root.text("bridge", &mut faults).unwrap_or("cni0");
        let default_gateway = root.flag("isDefaultGateway", &mut faults);
        let conf = BridgeConf {
            name: root.text("name", &mut faults).unwrap_or_default().to_owned(),
            bridge: bridge.to_owned(),
            is_gateway: root.flag("isGateway", &mut faults) || default_gateway,
            is_default_gateway: default_gateway,
            force_address: root.flag("forceAddress", &mut faults),
            ip_masq: root.flag("ipMasq", &mut faults),
            hairpin: root.flag("hairpinMode", &mut faults),
            promiscuous: root.flag("promiscMode", &mut faults),
            port_isolation: root.flag("portIsolation", &mut faults),
            mac_spoof_check: root.flag("macspoofchk", &mut faults),
            leave_interface_down: root.flag("disableContainerInterface", &mut faults),
            mtu: read_mtu(&root, &mut faults),
            vlans: vlan::read(&root, bridge, &mut faults),
            non_masquerade: read_non_masquerade(&root, &mut faults),
            mac: requested_mac(&runtime, &call, args, &mut faults),
            dns: dns::read(&root, &mut faults),
            ipam: ipam::read(&root, &runtime, &call, args, &mut faults),
            port_mappings: ports::read(&runtime, &mut faults),
            bandwidth: bandwidth::read(&runtime, &mut faults),
        };
        conf.check(&mut faults);
        faults.into_result()?;
        refused::look(&root, &runtime)?;
        Ok(conf)
    }

    /// What the fields mean together.
    fn check(&self, faults: &mut Faults) {
        if !is_link_name(&self.bridge) {
            let shown = cut(&self.bridge);
            faults.push(format!("bridge: {shown:?} is not a valid link name (1 to 15 characters)"));
        }
        if self.hairpin && self.promiscuous {
            faults
                .push("hairpinMode and promiscMode exclude each other; set one of them".to_owned());
        }
        if self.leave_interface_down && self.ipam.is_some() {
            let hint = "an interface that stays down cannot have an address; remove ipam";
            faults.push(format!("disableContainerInterface is set together with ipam: {hint}"));
        }
    }

    /// Every prefix that pods of this network have addresses in.
    pub fn subnets(&self) -> Vec<Cidr> {
        let sets = self.ipam.iter().flat_map(|ipam| &ipam.sets);
        let mut subnets: Vec<Cidr> =
            sets.flat_map(|set| &set.ranges).map(|range| range.subnet).collect();
        subnets.sort();
        subnets.dedup();
        subnets
    }

    /// Where the network keeps its leases, and what else it notes.
    pub fn data_dir(&self) -> PathBuf {
        self.ipam.as_ref().map_or(PathBuf::from(DEFAULT_DATA_DIR), |ipam| ipam.data_dir.clone())
    }
}

/// Where the leases of a configuration lie, read as leniently as DEL must be.
pub fn lease_data_dir(document: &Node) -> PathBuf {
    let mut ignored = Faults::default();
    let root = Fields::of(document, "", &mut ignored);
    ipam::data_dir(&root.object("ipam", &mut ignored), &mut ignored)
}

/// Whether the configuration has the source address of frames checked, read as leniently as DEL must be.
pub fn checks_sources(document: &Node) -> bool {
    let mut ignored = Faults::default();
    Fields::of(document, "", &mut ignored).flag("macspoofchk", &mut ignored)
}

fn read_mtu(root: &Fields<'_>, faults: &mut Faults) -> u32 {
    match root.integer("mtu", faults) {
        None | Some(0) => 0,
        Some(_) => root.bounded("mtu", 68..=65535, faults).unwrap_or_default(),
    }
}

fn read_non_masquerade(root: &Fields<'_>, faults: &mut Faults) -> Vec<Cidr> {
    let mut list = Vec::new();
    for (index, text) in root.texts("nonMasqueradeCIDRs", faults).iter().enumerate() {
        match text.parse::<Cidr>() {
            Ok(cidr) => list.push(cidr.truncated()),
            Err(error) => faults.push(format!("nonMasqueradeCIDRs[{index}]: {error}")),
        }
    }
    list
}

/// The value of a key of `CNI_ARGS`; an empty one counts as not given.
fn argument<'a>(args: &'a [(String, String)], key: &str) -> Option<&'a str> {
    let found = args.iter().rfind(|(name, _)| name == key).map(|(_, value)| value.as_str());
    found.filter(|value| !value.is_empty())
}

/// The capability comes before `args.cni.mac`, and that before the older `CNI_ARGS`.
fn requested_mac(
    runtime: &Fields<'_>,
    call: &Fields<'_>,
    args: &[(String, String)],
    faults: &mut Faults,
) -> Option<[u8; 6]> {
    let given = |text: &&str| !text.is_empty();
    let capability = runtime.text("mac", faults).filter(given);
    let argument_of_call = call.text("mac", faults).filter(given);
    let text = capability.or(argument_of_call).or_else(|| argument(args, "MAC"))?;
    let Some(mac) = parse_mac(text) else {
        faults.push(format!("MAC: {:?} is not a hardware address", cut(text)));
        return None;
    };
    // The kernel gives no link one of these, and says only "cannot assign requested address".
    if mac[0] & 1 == 1 || mac == [0; 6] {
        faults.push(format!("MAC: {text} is not a unicast address"));
    }
    Some(mac)
}

/// An address in the family it means: Go takes `::ffff:10.0.0.1` for IPv4.
fn parse_ip(text: &str) -> Option<IpAddr> {
    text.parse::<IpAddr>().ok().map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(value: Value) -> Result<BridgeConf, CniError> {
        BridgeConf::read(&Node::from(&value), &[])
    }

    fn base(ipam: Value) -> Value {
        json!({"cniVersion": "1.0.0", "name": "pods", "type": "skiff-bridge", "ipam": ipam})
    }

    fn faults(value: Value) -> Vec<String> {
        match read(value) {
            Err(CniError::BadConfig(faults)) => faults,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn upstream_defaults() {
        let conf = read(base(json!({"type": "host-local", "subnet": "10.1.0.0/24"}))).unwrap();
        assert_eq!(conf.bridge, "cni0");
        assert!(!conf.is_gateway && !conf.ip_masq && !conf.hairpin && !conf.promiscuous);
        let ipam = conf.ipam.unwrap();
        assert_eq!(ipam.data_dir, PathBuf::from(DEFAULT_DATA_DIR));
        let range = &ipam.sets[0].ranges[0];
        assert_eq!(range.gateway.to_string(), "10.1.0.1");
        assert_eq!(
            (range.first.to_string(), range.last.to_string()),
            ("10.1.0.1".into(), "10.1.0.254".into())
        );
    }

    #[test]
    fn default_gateway_implies_gateway() {
        let mut value = base(json!({"type": "host-local", "subnet": "10.1.0.0/24"}));
        value["isDefaultGateway"] = json!(true);
        assert!(read(value).unwrap().is_gateway);
    }

    #[test]
    fn every_key_in_another_case() {
        let value = json!({"Name": "pods", "BRIDGE": "br7", "IsDefaultGateway": true, "HairpinMode": true,
            "IPMasq": true, "MTU": 1400, "nonMasqueradeCidrs": ["10.0.0.0/8"], "PortIsolation": true,
            "DNS": {"NameServers": ["10.0.0.10"]},
            "RuntimeConfig": {"MAC": "02:00:00:00:00:09", "IPs": ["10.9.0.7/24"],
                "IPRanges": [[{"Subnet": "10.9.0.0/24", "RangeStart": "", "RangeEnd": "10.9.0.9", "Gateway": ""}]],
                "PortMappings": [{"HostPort": 8081, "ContainerPort": 80, "Protocol": "TCP", "HostIP": ""}]},
            "IPAM": {"Type": "host-local", "DataDir": "/x", "Routes": [{"Dst": "10.7.0.0/16", "GW": "", "MTU": 1300}]}});
        let conf = read(value).unwrap();
        assert_eq!((conf.name.as_str(), conf.bridge.as_str(), conf.mtu), ("pods", "br7", 1400));
        assert!(conf.is_gateway && conf.hairpin && conf.ip_masq && conf.port_isolation);
        assert_eq!(conf.non_masquerade.len(), 1);
        assert_eq!(conf.mac, Some([2, 0, 0, 0, 0, 9]));
        assert_eq!(conf.dns.unwrap().nameservers, ["10.0.0.10"]);
        assert_eq!(conf.port_mappings[0].host_port, 8081);
        let ipam = conf.ipam.unwrap();
        assert_eq!(ipam.data_dir, PathBuf::from("/x"));
        assert_eq!(ipam.sets[0].to_string(), "10.9.0.1-10.9.0.9");
        assert_eq!(ipam.requested, ["10.9.0.7".parse::<IpAddr>().unwrap()]);
        assert_eq!((ipam.routes[0].gw, ipam.routes[0].mtu), (None, Some(1300)));
    }

    #[test]
    fn null_is_as_if_it_were_not_there() {
        let plain =
            json!({"name": "pods", "ipam": {"type": "host-local", "subnet": "10.1.0.0/24"}});
        let nulls = json!({"name": "pods", "bridge": null, "mtu": null, "isGateway": null, "dns": null, "args": null,
            "runtimeConfig": {"portMappings": null, "ipRanges": null, "ips": null, "mac": null, "bandwidth": null},
            "vlanTrunk": null, "nonMasqueradeCIDRs": null, "ipMasqBackend": null, "prevResult": null,
            "ipam": {"type": "host-local", "subnet": "10.1.0.0/24", "ranges": null, "routes": null,
                "dataDir": null, "gateway": null, "resolvConf": null}});
        assert_eq!(format!("{:?}", read(nulls).unwrap()), format!("{:?}", read(plain).unwrap()));
        for ipam in [json!(null), json!({}), json!({"type": ""})] {
            assert!(read(base(ipam)).unwrap().ipam.is_none(), "a network without addresses");
        }
    }

    #[test]
    fn an_empty_data_dir_is_the_usual_one() {
        let value = base(json!({"type": "host-local", "subnet": "10.1.0.0/24", "dataDir": ""}));
        assert_eq!(lease_data_dir(&Node::from(&value)), PathBuf::from(DEFAULT_DATA_DIR));
        assert_eq!(read(value).unwrap().data_dir(), PathBuf::from(DEFAULT_DATA_DIR));
        for odd in [json!({"ipam": "text"}), json!({"ipam": {"dataDir": 7}}), json!(null)] {
            assert_eq!(lease_data_dir(&Node::from(&odd)), PathBuf::from(DEFAULT_DATA_DIR));
        }
    }

    #[test]
    fn every_fault_is_named_at_once() {
        let mut value = base(json!({"type": "host-local", "ranges": [
            [{"subnet": "10.1.0.5/24"}],
            [{"subnet": "10.2.0.0/31"}],
            [{}],
            [{"subnet": "10.3.0.0/24", "rangeStart": "10.4.0.1"}],
            [{"subnet": "10.5.0.0/24"}, {"subnet": "fd00::/64"}],
            [{"subnet": "10.6.0.0/24"}], [{"subnet": "10.6.0.0/25"}]
        ]}));
        value["bridge"] = json!("a-name-that-is-too-long");
        value["mtu"] = json!(12);
        value["vlan"] = json!(4095);
        value["hairpinMode"] = json!(true);
        value["promiscMode"] = json!(true);
        value["runtimeConfig"] =
            json!({"mac": "03:00:00:00:00:01", "portMappings": [{"hostPort": 0}]});
        let faults = faults(value);
        assert_eq!(faults.len(), 13, "{faults:#?}");
        assert!(faults.iter().any(|fault| fault.contains("host bits")), "{faults:#?}");
    }

    #[test]
    fn a_wrong_type_is_a_document_that_cannot_be_decoded() {
        let error = read(
            json!({"name": "pods", "mtu": "1400", "ipam": {"type": "host-local", "ranges": {}}}),
        );
        let error = error.unwrap_err();
        assert_eq!(error.code(), 6);
        assert!(error.to_string().contains("mtu must be a whole number, not a string"), "{error}");
        assert!(error.to_string().contains("ipam.ranges must be an array"), "{error}");
    }

    #[test]
    fn hardware_addresses_by_precedence() {
        let args = [("MAC".to_owned(), "02:00:00:00:00:01".to_owned())];
        let last =
            |value: Value| BridgeConf::read(&Node::from(&value), &args).unwrap().mac.unwrap()[5];
        assert_eq!(last(json!({"name": "pods"})), 1);
        assert_eq!(last(json!({"name": "pods", "args": {"cni": {"mac": "0200.0000.0002"}}})), 2);
        let both = json!({"name": "pods", "args": {"cni": {"mac": "02:00:00:00:00:02"}},
            "runtimeConfig": {"mac": "02-00-00-00-00-03"}});
        assert_eq!(last(both), 3);
        assert_eq!(last(json!({"name": "pods", "runtimeConfig": {"mac": ""}})), 1);
    }

    #[test]
    fn other_ipam_plugins_are_refused() {
        assert_eq!(read(base(json!({"type": "dhcp"}))).unwrap_err().code(), 7);
    }

    #[test]
    fn an_interface_that_stays_down_has_no_address() {
        let mut value = base(json!({"type": "host-local", "subnet": "10.1.0.0/24"}));
        value["disableContainerInterface"] = json!(true);
        assert!(faults(value)[0].contains("remove ipam"));
    }
}
