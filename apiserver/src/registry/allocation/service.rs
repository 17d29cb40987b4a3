//! The cluster IPs and node ports of Services.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use rand::RngExt;
use serde_json::{Value, json};
use skiff_kinds::FieldError;
use skiff_kit::cidr::Cidr;
use skiff_proto::value::number;

use super::{Allocation, Allocator, Refusal, Taken, ip_families};
use crate::config::Config;
use crate::service_cidrs::ServiceCidrs;
use crate::storage::key;

const IPS: &str = "serviceips";
const PORTS: &str = "servicenodeports";
const HEALTH_CHECK: &str = "healthCheckNodePort";

/// The ranges that addresses come from.
#[derive(Debug, Clone)]
pub struct Addresses {
    cidrs: Arc<ServiceCidrs>,
    ports: (u16, u16),
    /// Their ports are given to nobody: a node port is at every address.
    sockets: Vec<(String, SocketAddr)>,
}

#[derive(Debug, Clone, Copy)]
struct Range {
    cidr: Cidr,
    /// Usable are 1 to this: without the network's own address, and IPv4's broadcast address.
    last: u128,
}

impl Addresses {
    pub fn new(config: &Config, cidrs: Arc<ServiceCidrs>) -> Self {
        Self { cidrs, ports: config.node_port_range, sockets: config.sockets.clone() }
    }

    fn allocate_ips(
        &self,
        service: &mut Value,
        old: Option<&Value>,
        taken: &Taken,
        held: &[Bytes],
        allocation: &mut Allocation,
    ) -> Result<(), Refusal> {
        if type_of(service) == "ExternalName" {
            if let Some(spec) = service["spec"].as_object_mut() {
                for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
                    spec.remove(field);
                }
            }
            return Ok(());
        }
        let old = old.filter(|old| type_of(old) != "ExternalName");
        let family_of = |cidr: Cidr| if cidr.is_ipv4() { "IPv4" } else { "IPv6" };
        let cluster: Vec<&'static str> = self.cidrs.configured().iter().map(family_of).collect();
        ip_families::settle(service, old, &cluster).map_err(Refusal::Invalid)?;
        let mut ips = cluster_ips(service);
        if ips.first().is_some_and(|ip| ip == "None") {
            return Ok(());
        }
        let families = service["spec"]["ipFamilies"].as_array().map_or(0, Vec::len);
        ips.resize(families.max(ips.len()), String::new());
        let asked = ips.clone();
        for (n, ip) in ips.iter_mut().enumerate() {
            let family = service["spec"]["ipFamilies"][n].as_str().unwrap_or_default();
            // Families are those of the cluster, but for what was stored when it had others.
            let is_served = cluster.contains(&family);
            let ranges = self.cidrs.allocatable(family == "IPv4");
            if ip.is_empty() {
                if !is_served {
                    continue;
                }
                let free = ranges.iter().find_map(|cidr| Range::new(*cidr).free(taken));
                *ip = free.ok_or(Refusal::Full("serviceIP"))?.to_string();
                allocation.take(key::item(IPS, ip), None);
                continue;
            }
            *ip = canonical(ip);
            let key = key::item(IPS, ip);
            if held.contains(&key) {
                continue;
            }
            if is_served && !ranges.iter().any(|cidr| Range::new(*cidr).has(ip)) {
                return Err(Refusal::Invalid(vec![ip_error(&asked, ip, &outside(ip, &ranges))]));
            }
            let why = "provided IP is already allocated";
            allocation.take(key, Some(ip_error(&asked, ip, why)));
        }
        ips.retain(|ip| !ip.is_empty());
        let spec = &mut service["spec"];
        spec["clusterIP"] = json!(ips.first());
        spec["clusterIPs"] = json!(ips);
        Ok(())
    }

    fn allocate_ports(
        &self,
        service: &mut Value,
        taken: &Taken,
        held: &[Bytes],
        allocation: &mut Allocation,
    ) -> Result<(), Refusal> {
        if !matches!(type_of(service), "NodePort" | "LoadBalancer") {
            return Ok(());
        }
        let chooses =
            service.pointer("/spec/allocateLoadBalancerNodePorts") != Some(&Value::Bool(false));
        let Some(ports) = service.pointer_mut("/spec/ports").and_then(Value::as_array_mut) else {
            return Ok(());
        };
        // Those that are given come first, so that a free choice cannot take one of them.
        for (n, port) in ports.iter().enumerate() {
            let given = number(&port["nodePort"]);
            if given != 0 {
                let field = format!("spec.ports[{n}].nodePort");
                self.request_port(&field, given, held, allocation)?;
            }
        }
        for n in 0..ports.len() {
            if !chooses || number(&ports[n]["nodePort"]) != 0 {
                continue;
            }
            if let Some(shared) = node_port_of_twin(ports, &ports[n]) {
                ports[n]["nodePort"] = json!(shared);
                continue;
            }
            let free = self.free_port(taken, allocation).ok_or(Refusal::Full("nodePort"))?;
            allocation.take(key::item(PORTS, &free.to_string()), None);
            ports[n]["nodePort"] = json!(free);
        }
        Ok(())
    }

    /// Where load balancers ask each node whether it has endpoints.
    fn allocate_health_check(
        &self,
        service: &mut Value,
        taken: &Taken,
        held: &[Bytes],
        allocation: &mut Allocation,
    ) -> Result<(), Refusal> {
        let policy = service.pointer("/spec/externalTrafficPolicy").and_then(Value::as_str);
        if type_of(service) != "LoadBalancer" || policy != Some("Local") {
            return Ok(());
        }
        let given = number(&service["spec"][HEALTH_CHECK]);
        if given != 0 {
            return self.request_port(&format!("spec.{HEALTH_CHECK}"), given, held, allocation);
        }
        let free =
            self.free_port(taken, allocation).ok_or(Refusal::Full("HealthCheck NodePort"))?;
        allocation.take(key::item(PORTS, &free.to_string()), None);
        service["spec"][HEALTH_CHECK] = json!(free);
        Ok(())
    }

    fn request_port(
        &self,
        field: &str,
        port: i64,
        held: &[Bytes],
        allocation: &mut Allocation,
    ) -> Result<(), Refusal> {
        let key = key::item(PORTS, &port.to_string());
        // One number may serve two protocols of one Service.
        if held.contains(&key) || allocation.takes(&key) {
            return Ok(());
        }
        let error = |why: &str| FieldError {
            field: field.to_owned(),
            reason: "FieldValueInvalid",
            message: format!("Invalid value: {port}: {why}"),
        };
        let (first, last) = self.ports;
        if !(i64::from(first)..=i64::from(last)).contains(&port) {
            return Err(Refusal::Invalid(vec![error(&format!(
                "provided port is not in the valid range. The range of valid ports is {first}-{last}"
            ))]));
        }
        if let Some((whose, _)) = self.sockets.iter().find(|(_, at)| i64::from(at.port()) == port) {
            return Err(Refusal::Invalid(vec![error(&format!(
                "provided port is reserved for {whose}"
            ))]));
        }
        allocation.take(key, Some(error("provided port is already allocated")));
        Ok(())
    }

    fn free_port(&self, taken: &Taken, allocation: &Allocation) -> Option<u16> {
        let free = |n: &u32| {
            let key = key::item(PORTS, &n.to_string());
            !taken.contains(&key)
                && !allocation.takes(&key)
                && !self.sockets.iter().any(|(_, at)| u32::from(at.port()) == *n)
        };
        let (first, last) = self.ports;
        choose(first.into(), last.into(), free).and_then(|n| u16::try_from(n).ok())
    }
}

impl Range {
    fn new(cidr: Cidr) -> Self {
        let others = if cidr.is_ipv4() { 2 } else { 1 };
        Self { cidr, last: cidr.size().unwrap_or(u128::MAX).saturating_sub(others) }
    }

    /// As upstream, the lower part of the range is left to those who ask for an address.
    fn free(&self, taken: &Taken) -> Option<IpAddr> {
        // Of the widest ranges the beginning is enough.
        let last = u32::try_from(self.last).unwrap_or(u32::MAX);
        let low = (last / 16).clamp(16.min(last / 2), 256);
        let at = |n: u32| self.cidr.address(n.into());
        let free = |n: &u32| !taken.contains(&key::item(IPS, &at(*n).to_string()));
        choose(low + 1, last, free).or_else(|| choose(1, low, free)).map(at)
    }

    fn has(&self, ip: &str) -> bool {
        let number = ip.parse().ok().and_then(|ip| self.cidr.number(ip));
        number.is_some_and(|number| (1..=self.last).contains(&number))
    }
}

fn outside(ip: &str, ranges: &[Cidr]) -> String {
    if ranges.is_empty() {
        return "every ServiceCIDR of this IP family is being deleted".to_owned();
    }
    let ranges: Vec<String> = ranges.iter().map(Cidr::to_string).collect();
    let ranges = ranges.join(", ");
    format!("the provided IP ({ip}) is not in the valid range. The range of valid IPs is {ranges}")
}

/// 53/TCP and 53/UDP share a node port. Upstream: `initNodePorts`.
fn node_port_of_twin(ports: &[Value], port: &Value) -> Option<i64> {
    let node_ports_with_same = |field: &'static str| {
        let same = ports.iter().filter(move |other| other[field] == port[field]);
        same.map(|other| number(&other["nodePort"])).filter(|node_port| *node_port != 0)
    };
    node_ports_with_same("port")
        .find(|twin| node_ports_with_same("protocol").all(|used| used != *twin))
}

/// `asked` are all of the Service's addresses, with nothing for those that are to be found.
fn ip_error(asked: &[String], ip: &str, why: &str) -> FieldError {
    let asked: Vec<String> = asked.iter().map(|ip| format!("{ip:?}")).collect();
    FieldError {
        field: "spec.clusterIPs".into(),
        reason: "FieldValueInvalid",
        message: format!("Invalid value: [{}]: failed to allocate IP {ip}: {why}", asked.join(",")),
    }
}

/// An IPv6 address can be written in many ways, and is taken once.
fn canonical(ip: &str) -> String {
    ip.parse::<IpAddr>().map_or_else(|_| ip.to_owned(), |ip| ip.to_string())
}

impl Allocator for Addresses {
    fn allocate(
        &self,
        service: &mut Value,
        old: Option<&Value>,
        taken: &Taken,
    ) -> Result<Allocation, Refusal> {
        let mut allocation = Allocation::default();
        let held = old.map(|old| self.held(old)).unwrap_or_default();
        self.allocate_ips(service, old, taken, &held, &mut allocation)?;
        self.allocate_ports(service, taken, &held, &mut allocation)?;
        self.allocate_health_check(service, taken, &held, &mut allocation)?;
        Ok(allocation)
    }

    fn held(&self, service: &Value) -> Vec<Bytes> {
        let ips = cluster_ips(service).into_iter().filter(|ip| !matches!(&**ip, "" | "None"));
        let ports = service.pointer("/spec/ports").and_then(Value::as_array).into_iter().flatten();
        let ports = ports.map(|port| number(&port["nodePort"]));
        let ports = ports.chain([number(&service["spec"][HEALTH_CHECK])]).filter(|port| *port != 0);
        let ports = ports.map(|port| key::item(PORTS, &port.to_string()));
        let mut keys: Vec<Bytes> =
            ips.map(|ip| key::item(IPS, &canonical(&ip))).chain(ports).collect();
        keys.sort();
        keys.dedup();
        keys
    }
}

/// A random free number of `first..=last`, or the next one behind it.
fn choose(first: u32, last: u32, free: impl Fn(&u32) -> bool) -> Option<u32> {
    if first > last {
        return None;
    }
    let start = rand::rng().random_range(first..=last);
    (start..=last).chain(first..start).find(free)
}

fn type_of(service: &Value) -> &str {
    service.pointer("/spec/type").and_then(Value::as_str).unwrap_or("ClusterIP")
}

/// All of them; `clusterIP` is the first.
fn cluster_ips(service: &Value) -> Vec<String> {
    let spec = &service["spec"];
    let listed = spec["clusterIPs"].as_array().into_iter().flatten();
    let mut ips: Vec<String> = listed.filter_map(Value::as_str).map(str::to_owned).collect();
    if ips.is_empty() {
        let first = spec["clusterIP"].as_str().filter(|ip| !ip.is_empty());
        ips.extend(first.map(str::to_owned));
    }
    ips
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configured(config: &Config) -> Addresses {
        Addresses::new(config, Arc::new(ServiceCidrs::new(config.service_cidr)))
    }

    fn addresses() -> Addresses {
        configured(&Config::default())
    }

    fn keys(allocation: &Allocation) -> Vec<String> {
        let taken = allocation.taken.iter();
        taken.map(|item| String::from_utf8_lossy(&item.key).into_owned()).collect()
    }

    #[test]
    fn completes_and_takes() {
        let mut service = json!({"metadata": {"namespace": "d", "name": "s"}, "spec": {
            "type": "NodePort", "clusterIP": "10.43.0.10",
            "ports": [{"port": 53, "protocol": "UDP", "nodePort": 30053},
                      {"port": 53, "protocol": "TCP", "nodePort": 30053}, {"port": 80}]}});
        let allocation =
            addresses().allocate(&mut service, None, &Taken::new()).expect("allocates");
        let free = number(&service["spec"]["ports"][2]["nodePort"]);
        assert!((30000..=32767).contains(&free));
        assert_eq!(
            keys(&allocation),
            [
                "/registry/ranges/serviceips/10.43.0.10".to_owned(),
                "/registry/ranges/servicenodeports/30053".to_owned(),
                format!("/registry/ranges/servicenodeports/{free}"),
            ]
        );
        assert_eq!(service["spec"]["clusterIPs"], json!(["10.43.0.10"]));
        assert_eq!(service["spec"]["ipFamilies"], json!(["IPv4"]));
    }

    #[test]
    fn both_families_are_taken_and_given_back_together() {
        let service_cidr = "10.43.0.0/16,fd43::/112".parse().expect("two ranges");
        let addresses = configured(&Config { service_cidr, ..Config::default() });
        let mut service = json!({"spec": {"ipFamilyPolicy": "RequireDualStack",
            "clusterIP": "10.43.0.9", "clusterIPs": ["10.43.0.9", "fd43:0::0009"]}});
        let allocation = addresses.allocate(&mut service, None, &Taken::new()).expect("allocates");
        assert_eq!(
            keys(&allocation),
            ["/registry/ranges/serviceips/10.43.0.9", "/registry/ranges/serviceips/fd43::9"]
        );
        assert_eq!(service["spec"]["clusterIPs"], json!(["10.43.0.9", "fd43::9"]));
        // With one family fewer the second address is no longer held.
        let mut new = service.clone();
        new["spec"]["ipFamilyPolicy"] = json!("SingleStack");
        let allocation = addresses.allocate(&mut new, Some(&service), &Taken::new());
        assert_eq!(keys(&allocation.expect("allocates")), Vec::<String>::new());
        assert_eq!(new["spec"]["clusterIPs"], json!(["10.43.0.9"]));
        assert_eq!(addresses.held(&new), [key::item(IPS, "10.43.0.9")]);
        // And with one more, another is found for it.
        service["spec"]["ipFamilyPolicy"] = json!("PreferDualStack");
        service["spec"]["clusterIPs"] = json!(["10.43.0.9"]);
        service["spec"]["ipFamilies"] = json!(["IPv4"]);
        let allocation = addresses.allocate(&mut service, Some(&new), &Taken::new());
        assert_eq!(keys(&allocation.expect("allocates")).len(), 1);
        let second = service["spec"]["clusterIPs"][1].as_str().expect("a second address");
        assert!(second.starts_with("fd43::"), "{second}");
    }

    #[test]
    fn an_address_must_be_of_its_familys_range() {
        let service_cidr = "fd43::/112".parse().expect("a range");
        let addresses = configured(&Config { service_cidr, ..Config::default() });
        for (ip, why) in [
            ("fd44::9", "is not in the valid range. The range of valid IPs is fd43::/112"),
            ("fd43::", "is not in the valid range. The range of valid IPs is fd43::/112"),
            ("10.43.0.9", "IPv4 is not configured on this cluster"),
        ] {
            let mut service = json!({"spec": {"clusterIP": ip, "clusterIPs": [ip]}});
            let refused = addresses.allocate(&mut service, None, &Taken::new());
            let Err(Refusal::Invalid(errors)) = refused else { panic!("{ip} must be refused") };
            assert!(errors[0].message.ends_with(why), "{}", errors[0].message);
        }
    }

    #[test]
    fn what_is_held_is_neither_taken_nor_judged_again() {
        let old = json!({"spec": {
            "type": "NodePort", "clusterIP": "10.9.0.1", "clusterIPs": ["10.9.0.1"],
            "ports": [{"port": 80, "nodePort": 80}, {"port": 81, "nodePort": 30081}]}});
        let mut new = old.clone();
        new["spec"]["ports"] = json!([{"port": 80, "nodePort": 80}]);
        let addresses = addresses();
        let allocation =
            addresses.allocate(&mut new, Some(&old), &Taken::new()).expect("allocates");
        assert_eq!(keys(&allocation), Vec::<String>::new());
        assert_eq!(addresses.held(&new), [key::item(IPS, "10.9.0.1"), key::item(PORTS, "80")]);
    }

    #[test]
    fn a_balancer_without_node_ports_keeps_those_that_it_is_given() {
        let mut service = json!({"spec": {"type": "LoadBalancer", "clusterIP": "None",
            "allocateLoadBalancerNodePorts": false,
            "ports": [{"port": 80}, {"port": 81, "nodePort": 30081}]}});
        let allocation =
            addresses().allocate(&mut service, None, &Taken::new()).expect("allocates");
        assert_eq!(keys(&allocation), ["/registry/ranges/servicenodeports/30081"]);
        assert_eq!(service["spec"]["ports"][0], json!({"port": 80}));
    }

    #[test]
    fn a_balancer_that_sees_clients_has_a_health_check() {
        let mut service = json!({"spec": {"type": "LoadBalancer", "clusterIP": "None",
            "externalTrafficPolicy": "Local", "ports": [{"port": 80, "nodePort": 30080}]}});
        let addresses = addresses();
        addresses.allocate(&mut service, None, &Taken::new()).expect("allocates");
        let port = number(&service["spec"][HEALTH_CHECK]);
        assert!((30000..=32767).contains(&port) && port != 30080, "{port}");
        assert!(addresses.held(&service).contains(&key::item(PORTS, &port.to_string())));
        let again = addresses.allocate(&mut service.clone(), Some(&service), &Taken::new());
        assert_eq!(keys(&again.expect("allocates")), Vec::<String>::new(), "it is kept");
    }

    #[test]
    fn refuses_in_upstreams_words() {
        let mut service = json!({"spec": {"clusterIP": "10.9.0.1"}});
        let Err(Refusal::Invalid(errors)) = addresses().allocate(&mut service, None, &Taken::new())
        else {
            panic!("must be refused");
        };
        let error = &errors[0];
        assert_eq!(
            error.message,
            r#"Invalid value: ["10.9.0.1"]: failed to allocate IP 10.9.0.1: the provided IP (10.9.0.1) is not in the valid range. The range of valid IPs is 10.43.0.0/16"#
        );
        let mut service = json!({"spec": {"type": "NodePort", "ports": [{"nodePort": 80}]}});
        let Err(Refusal::Invalid(errors)) = addresses().allocate(&mut service, None, &Taken::new())
        else {
            panic!("must be refused");
        };
        let error = &errors[0];
        assert_eq!(
            error.message,
            "Invalid value: 80: provided port is not in the valid range. The range of valid ports is 30000-32767"
        );
    }

    #[test]
    fn a_socket_of_the_server_is_no_node_port() {
        let config = Config {
            node_port_range: (6443, 6444),
            sockets: vec![("the API server".into(), "0.0.0.0:6443".parse().expect("an address"))],
            ..Config::default()
        };
        let addresses = configured(&config);
        let mut service = json!({"spec": {"type": "NodePort", "ports": [{"port": 1}]}});
        addresses.allocate(&mut service, None, &Taken::new()).expect("allocates");
        assert_eq!(service["spec"]["ports"][0]["nodePort"], 6444);
        let mut service =
            json!({"spec": {"type": "NodePort", "ports": [{"port": 1, "nodePort": 6443}]}});
        let Err(Refusal::Invalid(errors)) = addresses.allocate(&mut service, None, &Taken::new())
        else {
            panic!("must be refused");
        };
        assert_eq!(
            errors[0].message,
            "Invalid value: 6443: provided port is reserved for the API server"
        );
    }

    #[test]
    fn a_full_range_says_so() {
        let config = Config { node_port_range: (30000, 30000), ..Config::default() };
        let addresses = configured(&config);
        let taken = Taken::from([key::item(PORTS, "30000")]);
        let mut service = json!({"spec": {"type": "NodePort", "ports": [{"port": 1}]}});
        assert_eq!(addresses.allocate(&mut service, None, &taken), Err(Refusal::Full("nodePort")));
    }

    #[test]
    fn headless_and_external_take_nothing() {
        for spec in [json!({"clusterIP": "None"}), json!({"type": "ExternalName"})] {
            let mut service = json!({"spec": spec});
            let allocation =
                addresses().allocate(&mut service, None, &Taken::new()).expect("allocates");
            assert_eq!(keys(&allocation), Vec::<String>::new());
        }
    }
}
