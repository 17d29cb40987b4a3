//! What the runtime gets back: results, versions and errors as JSON, in the form of the asked version.
//!
//! Interfaces and addresses of a result are the cni-plugin crate's `SuccessReply`; its routes and name servers know
//! less than the specification, so those are kept beside it. A result is read back, for CHECK, with keys in any case.

use cni_plugin::reply::{Interface, Ip, SuccessReply};
use serde_json::{Value, json};

use crate::addr::Cidr;
use crate::conf::dns::Dns;
use crate::conf::read_routes;
use crate::error::CniError;
use crate::gojson::{Faults, Fields, Node};
use crate::ipam::RouteConf;
use crate::names::parse_mac;
use crate::version::{SUPPORTED_VERSIONS, before_0_3};

/// The result of an ADD.
#[derive(Clone, Debug)]
pub struct AddResult {
    /// Interfaces and addresses.
    pub reply: SuccessReply,
    pub routes: Vec<RouteConf>,
    pub dns: Dns,
}

/// The result in the form that this version of the specification gives it.
pub fn render_result(result: &AddResult, version: &str) -> Result<Value, CniError> {
    if before_0_3(version) {
        return render_old(result, version);
    }
    let old = version.starts_with("0.");
    let mut value = json!({"cniVersion": version, "dns": result.dns});
    let interfaces: Vec<Value> = result.reply.interfaces.iter().map(show_interface).collect();
    let ips: Vec<Value> = result.reply.ips.iter().map(|ip| show_ip(ip, old)).collect();
    let routes: Vec<Value> = result.routes.iter().map(show_route).collect();
    for (key, list) in [("interfaces", interfaces), ("ips", ips), ("routes", routes)] {
        if !list.is_empty() {
            value[key] = json!(list);
        }
    }
    Ok(value)
}

/// Before 0.3.0: the first address of each family with the routes of that family, and no interfaces.
fn render_old(result: &AddResult, version: &str) -> Result<Value, CniError> {
    let mut value = json!({"cniVersion": version, "dns": result.dns});
    for (key, ipv4) in [("ip4", true), ("ip6", false)] {
        let Some(ip) = result.reply.ips.iter().find(|ip| ip.address.is_ipv4() == ipv4) else {
            continue;
        };
        let routes = result.routes.iter().filter(|route| route.dst.is_ipv4() == ipv4);
        let routes: Vec<Value> =
            routes.map(|route| show_route(&RouteConf::new(route.dst, route.gw))).collect();
        value[key] = json!({"ip": ip.address.to_string()});
        if let Some(gateway) = ip.gateway {
            value[key]["gateway"] = json!(gateway);
        }
        if !routes.is_empty() {
            value[key]["routes"] = json!(routes);
        }
    }
    if value.get("ip4").is_none() && value.get("ip6").is_none() {
        let fault = format!(
            "cniVersion: a result of {version:?} needs an address, and ipam gives none; use 0.3.0 or later"
        );
        return Err(CniError::BadConfig(vec![fault]));
    }
    Ok(value)
}

/// A host's interface has no sandbox; hardware addresses are in lower case.
fn show_interface(interface: &Interface) -> Value {
    let mut value = json!({"name": interface.name});
    if let Some(mac) = interface.mac {
        value["mac"] = json!(mac.to_string().to_lowercase());
    }
    if !interface.sandbox.as_os_str().is_empty() {
        value["sandbox"] = json!(interface.sandbox);
    }
    value
}

/// Before 1.0.0 every address carries the version of its family.
fn show_ip(ip: &Ip, old: bool) -> Value {
    let mut value = json!(ip);
    if old {
        value["version"] = json!(if ip.address.is_ipv4() { "4" } else { "6" });
    }
    value
}

fn show_route(route: &RouteConf) -> Value {
    let mut value = json!({"dst": route.dst.to_string()});
    let numbers = [
        ("mtu", route.mtu),
        ("advmss", route.advmss),
        ("priority", route.priority),
        ("table", route.table),
        ("scope", route.scope.map(u32::from)),
    ];
    if let Some(gw) = route.gw {
        value["gw"] = json!(gw);
    }
    for (key, number) in numbers {
        if let Some(number) = number {
            value[key] = json!(number);
        }
    }
    value
}

/// Reads a `prevResult`, as a runtime or another plugin wrote it; none is none.
pub fn read_previous(document: &Node) -> Result<Option<AddResult>, CniError> {
    let mut faults = Faults::default();
    let root = Fields::of(document, "", &mut faults);
    if root.get("prevResult").is_none() {
        return Ok(None);
    }
    let fields = root.object("prevResult", &mut faults);
    let mut parts = ResultParts { routes: read_routes(&fields, &mut faults), ..Default::default() };
    for interface in fields.objects("interfaces", &mut faults) {
        let mut text = |key: &str| interface.text(key, &mut faults).unwrap_or_default().to_owned();
        let (name, sandbox, mac) = (text("name"), text("sandbox"), text("mac"));
        // What is no Ethernet address (Infiniband's is longer) belongs to no interface of this plugin.
        parts.interfaces.push((name, parse_mac(&mac), sandbox));
    }
    for ip in fields.objects("ips", &mut faults) {
        let address: Option<Cidr> =
            ip.parsed("address", "address with a prefix length", &mut faults);
        let gateway = ip.parsed("gateway", "IP address", &mut faults);
        let interface = ip.integer("interface", &mut faults);
        let interface = interface.and_then(|index| usize::try_from(index).ok());
        match address {
            Some(address) => parts.ips.push((address, gateway, interface)),
            None if ip.is_blank("address") => {
                faults.push(format!("{} is missing", ip.place("address")));
            }
            None => {}
        }
    }
    faults.into_result()?;
    build_result(parts).map(Some)
}

/// The answer to VERSION.
pub fn render_version(version: &str) -> Value {
    json!({"cniVersion": version, "supportedVersions": SUPPORTED_VERSIONS})
}

/// An error as the specification says it: code, short message, details.
pub fn render_error(error: &CniError, version: &str) -> Value {
    json!({"cniVersion": version, "code": error.code(), "msg": error.message(), "details": error.to_string()})
}

/// A result from this crate's own values: name, hardware address and sandbox; address, gateway and interface.
#[derive(Default)]
pub struct ResultParts {
    pub interfaces: Vec<(String, Option<[u8; 6]>, String)>,
    pub ips: Vec<(Cidr, Option<std::net::IpAddr>, Option<usize>)>,
    pub routes: Vec<RouteConf>,
    pub dns: Dns,
}

/// Builds the crate's result type, whose own field types are only reachable by parsing.
pub fn build_result(parts: ResultParts) -> Result<AddResult, CniError> {
    let wrong = |error: &dyn std::fmt::Display| CniError::Decode(error.to_string());
    let mut reply = SuccessReply {
        cni_version: "1.0.0".parse().map_err(|error| wrong(&error))?,
        interfaces: Vec::new(),
        ips: Vec::new(),
        routes: Vec::new(),
        dns: Default::default(),
        specific: Default::default(),
    };
    for (name, mac, sandbox) in parts.interfaces {
        let mac = match mac.map(|mac| crate::names::mac_text(&mac)) {
            Some(mac) => Some(mac.parse().map_err(|error| wrong(&error))?),
            None => None,
        };
        reply.interfaces.push(Interface { name, mac, sandbox: sandbox.into() });
    }
    for (address, gateway, interface) in parts.ips {
        let address = address.to_string().parse().map_err(|error| wrong(&error))?;
        reply.ips.push(Ip { address, gateway, interface });
    }
    Ok(AddResult { reply, routes: parts.routes, dns: parts.dns })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> AddResult {
        let mut route = RouteConf::new("10.7.0.0/16".parse().unwrap(), None);
        (route.mtu, route.table) = (Some(1300), Some(100));
        let parts = ResultParts {
            interfaces: vec![
                ("cni0".into(), Some([2, 0xab, 0, 0, 0, 1]), "".into()),
                ("veth01234567".into(), Some([2, 0, 0, 0, 0, 2]), "".into()),
                ("eth0".into(), Some([2, 0, 0, 0, 0, 3]), "/var/run/netns/c1".into()),
            ],
            ips: vec![
                ("10.42.0.5/24".parse().unwrap(), Some("10.42.0.1".parse().unwrap()), Some(2)),
                ("fd00::5/64".parse().unwrap(), None, Some(2)),
            ],
            routes: vec![
                RouteConf::new("0.0.0.0/0".parse().unwrap(), Some("10.42.0.1".parse().unwrap())),
                route,
            ],
            dns: Dns { nameservers: vec!["10.43.0.10".into()], ..Default::default() },
        };
        build_result(parts).unwrap()
    }

    #[test]
    fn a_result_of_1_0_0() {
        let expect = json!({
            "cniVersion": "1.0.0",
            "interfaces": [
                {"name": "cni0", "mac": "02:ab:00:00:00:01"},
                {"name": "veth01234567", "mac": "02:00:00:00:00:02"},
                {"name": "eth0", "mac": "02:00:00:00:00:03", "sandbox": "/var/run/netns/c1"}
            ],
            "ips": [
                {"interface": 2, "address": "10.42.0.5/24", "gateway": "10.42.0.1"},
                {"interface": 2, "address": "fd00::5/64"}
            ],
            "routes": [
                {"dst": "0.0.0.0/0", "gw": "10.42.0.1"},
                {"dst": "10.7.0.0/16", "mtu": 1300, "table": 100}
            ],
            "dns": {"nameservers": ["10.43.0.10"]}
        });
        assert_eq!(render_result(&sample(), "1.0.0").unwrap(), expect);
    }

    #[test]
    fn before_1_0_0_addresses_carry_their_version() {
        let old = render_result(&sample(), "0.4.0").unwrap();
        assert_eq!(old["ips"][0]["version"], json!("4"));
        assert_eq!(old["ips"][1]["version"], json!("6"));
        assert_eq!(old["cniVersion"], json!("0.4.0"));
    }

    #[test]
    fn before_0_3_0_there_is_an_address_a_family() {
        for version in ["0.1.0", "0.2.0"] {
            let expect = json!({
                "cniVersion": version,
                "ip4": {"ip": "10.42.0.5/24", "gateway": "10.42.0.1", "routes": [
                    {"dst": "0.0.0.0/0", "gw": "10.42.0.1"}, {"dst": "10.7.0.0/16"}]},
                "ip6": {"ip": "fd00::5/64"},
                "dns": {"nameservers": ["10.43.0.10"]}
            });
            assert_eq!(render_result(&sample(), version).unwrap(), expect);
        }
        let none = build_result(ResultParts::default()).unwrap();
        assert_eq!(render_result(&none, "0.2.0").unwrap_err().code(), 7);
        assert_eq!(
            render_result(&none, "0.3.0").unwrap(),
            json!({"cniVersion": "0.3.0", "dns": {}})
        );
    }

    fn previous(result: Value) -> Result<Option<AddResult>, CniError> {
        read_previous(&Node::from(&json!({"prevResult": result})))
    }

    #[test]
    fn results_of_other_plugins_are_read() {
        for version in ["0.4.0", "1.0.0"] {
            let back = previous(render_result(&sample(), version).unwrap()).unwrap().unwrap();
            assert_eq!(back.reply.interfaces.len(), 3);
            assert_eq!(back.reply.ips[0].interface, Some(2));
            assert_eq!((back.routes[1].mtu, back.routes[1].table), (Some(1300), Some(100)));
        }
        let odd = json!({"Interfaces": [{"Name": "eth0", "MAC": "", "Sandbox": null}, {"name": "ib0",
            "mac": "00:00:00:00:fe:80:00:00:00:00:00:00:02:00:5e:10:00:00:00:01"}],
            "IPs": [{"Address": "10.0.0.1/24", "Gateway": ""}], "routes": null, "dns": {"nameservers": ["a.b"]}});
        let read = previous(odd).unwrap().unwrap();
        assert_eq!((read.reply.interfaces.len(), read.reply.ips.len()), (2, 1));
        assert!(previous(json!(null)).unwrap().is_none());
        assert_eq!(previous(json!([])).unwrap_err().code(), 6);
        assert_eq!(previous(json!({"ips": [{}]})).unwrap_err().code(), 7);
    }

    #[test]
    fn an_error() {
        let error = CniError::IncompatibleVersion("9.0".into());
        let value = render_error(&error, "1.0.0");
        assert_eq!(value["code"], json!(1));
        assert_eq!(value["cniVersion"], json!("1.0.0"));
        assert!(value["details"].as_str().unwrap().contains("0.4.0"));
    }
}
