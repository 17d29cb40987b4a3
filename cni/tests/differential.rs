//! The same input to this plugin and to Debian's bridge with host-local: the same verdict, result, interface, routes,
//! ports, leases, and nothing left. Where the two differ on purpose, the case says what ours does and why.
//!
//! Needs root, iproute2 and Debian's containernetworking-plugins; without them it fails.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::lab::{Lab, OURS, Space, debian};

/// What both are asked, and how ours may differ.
struct Case {
    what: &'static str,
    /// Changes the usual configuration.
    change: fn(&mut Value),
    /// `CNI_ARGS`.
    args: &'static str,
    expect: Expect,
}

enum Expect {
    /// The same verdict; the same result and world after a success.
    Same,
    /// Both fail, ours with this code (upstream's is 999 for what the specification has no code for).
    Fails(i64),
    /// Ours fails with this code where Debian's goes on: it does not know the option, or passes it over.
    OnlyOursFails(i64),
    /// Debian's fails or does less; ours does it. The result of ours holds this text.
    OnlyOursWorks(&'static str),
}

const fn same(what: &'static str, change: fn(&mut Value)) -> Case {
    Case { what, change, args: "", expect: Expect::Same }
}

const fn fails(what: &'static str, code: i64, change: fn(&mut Value)) -> Case {
    Case { what, change, args: "", expect: Expect::Fails(code) }
}

/// What one plugin did.
#[derive(Debug, PartialEq)]
struct Run {
    result: Value,
    /// Of the container: addresses and routes. Of the host: the bridge and its port.
    world: BTreeMap<&'static str, Value>,
    leases: Vec<(String, String)>,
    left: Vec<String>,
}

/// A variant of a value that has every key with the case of its letters turned over.
fn turned(value: &Value) -> Value {
    let turn =
        |c: char| if c.is_lowercase() { c.to_ascii_uppercase() } else { c.to_ascii_lowercase() };
    match value {
        Value::Object(fields) => {
            let turned = fields.iter().map(|(k, v)| (k.chars().map(turn).collect(), turned(v)));
            Value::Object(turned.collect())
        }
        Value::Array(list) => Value::Array(list.iter().map(turned).collect()),
        other => other.clone(),
    }
}

/// Result without what must differ: hardware addresses, the host end's random name, paths.
fn masked(mut result: Value) -> Value {
    for interface in result["interfaces"].as_array_mut().into_iter().flatten() {
        interface["mac"] = json!(interface["mac"].as_str().unwrap().len());
        if interface["name"].as_str().unwrap().starts_with("veth") {
            interface["name"] = json!("veth");
        }
        if interface.get("sandbox").is_some() {
            interface["sandbox"] = json!("path");
        }
    }
    result.as_object_mut().unwrap().retain(|_, value| *value != Value::Null);
    result
}

fn ip_json(space: &Space, args: &[&str]) -> Vec<Value> {
    let text = space.run("ip", &[&["-j", "-d"], args].concat());
    let text = if text.trim().is_empty() { "[]" } else { text.trim() };
    serde_json::from_str::<Vec<Value>>(text).unwrap()
}

/// Only these fields of each, in order.
fn fields(list: Vec<Value>, keys: &[&str]) -> Value {
    let pick = |value: &Value| -> Value {
        keys.iter().map(|key| (*key, value[*key].clone())).filter(|(_, v)| !v.is_null()).collect()
    };
    let mut picked: Vec<Value> = list.iter().map(pick).collect();
    picked.sort_by_key(Value::to_string);
    json!(picked)
}

fn observe(host: &Space, container: &Space) -> BTreeMap<&'static str, Value> {
    let mut world = BTreeMap::new();
    let routes_of = |family: &str| {
        let mut routes = ip_json(container, &[family, "route", "show", "table", "all"]);
        for route in &mut routes {
            let metrics = route["metrics"][0].clone();
            (route["mtu"], route["advmss"]) = (metrics["mtu"].clone(), metrics["advmss"].clone());
        }
        let ours = routes.into_iter().filter(|route| {
            route["dev"] == "eth0" && route["table"] != "local" && route["protocol"] != "kernel"
        });
        fields(ours.collect(), &["dst", "gateway", "metric", "table", "scope", "mtu", "advmss"])
    };
    world.insert("routes", routes_of("-4"));
    world.insert("routes 6", routes_of("-6"));
    let addresses = |space: &Space, link: &str| {
        let list = ip_json(space, &["addr", "show", "dev", link]);
        let infos = list[0]["addr_info"].as_array().unwrap().clone();
        let global = infos.into_iter().filter(|info| info["scope"] != "link");
        fields(global.collect(), &["local", "prefixlen", "scope"])
    };
    world.insert("addresses", addresses(container, "eth0"));
    world.insert("gateway", addresses(host, "cni0"));
    let link = |space: &Space, name: &str| ip_json(space, &["link", "show", "dev", name]);
    world.insert("mtu", fields(link(container, "eth0"), &["mtu", "operstate"]));
    let bridge = link(host, "cni0");
    let promiscuous = bridge[0]["flags"].as_array().unwrap().contains(&json!("PROMISC"));
    world.insert("bridge", json!([bridge[0]["mtu"], promiscuous]));
    let ports = ip_json(host, &["link", "show", "master", "cni0"]);
    let data = ports.into_iter().map(|port| port["linkinfo"]["info_slave_data"].clone());
    world.insert("port", fields(data.collect(), &["hairpin", "isolated"]));
    world
}

fn leases(lab: &Lab, container: &str) -> Vec<(String, String)> {
    let Ok(entries) = std::fs::read_dir(lab.data_dir().join("pods")) else { return Vec::new() };
    let mut leases = Vec::new();
    for entry in entries.map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if name.parse::<std::net::IpAddr>().is_ok() || name.starts_with("last_reserved_ip") {
            let text = std::fs::read_to_string(entry.path()).unwrap();
            leases.push((name, text.replace(container, "ID")));
        }
    }
    leases.sort();
    leases
}

/// ADD, look, CHECK, DEL twice, look.
fn run(plugin: &str, case: &Case) -> Result<Run, Value> {
    let (lab, one) = (Lab::new(), Space::new("c1"));
    let resolv_conf = lab.data_dir().join("resolv.conf");
    std::fs::write(&resolv_conf, "nameserver 10.0.0.53\nsearch a.b c\noptions ndots:2\n").unwrap();
    let mut conf = lab.conf("10.99.0.0/24");
    (case.change)(&mut conf);
    let text = conf.to_string().replace("RESOLV_CONF", resolv_conf.to_str().unwrap());
    let call = |command: &str, stdin: &str| {
        let (name, path) = (one.name.as_str(), one.path());
        let variables = [
            ("CNI_COMMAND", command),
            ("CNI_CONTAINERID", name),
            ("CNI_IFNAME", "eth0"),
            ("CNI_NETNS", path.as_str()),
            ("CNI_ARGS", case.args),
        ];
        lab.call_raw(plugin, &variables, stdin.as_bytes())
    };
    let added = call("ADD", &text);
    let result = match added {
        Ok(result) => result,
        Err(error) => {
            // Debian's leaves the link to the DEL that must follow.
            let left = one.links();
            assert!(plugin != OURS || left == ["lo"], "{}: {left:?} after {error}", case.what);
            return Err(error);
        }
    };
    let world = observe(&lab.host, &one);
    let held = leases(&lab, &one.name);
    let mut with_result: Value = serde_json::from_str(&text).unwrap();
    let version = with_result["cniVersion"].as_str().unwrap_or_default();
    // Debian's CHECK finds no route that its result has no gateway for, and asks for an IPAM plugin always.
    if plugin == OURS && ["0.4.0", "1.0.0"].contains(&version) {
        with_result["prevResult"] = result.clone();
        let checked = call("CHECK", &with_result.to_string());
        checked.unwrap_or_else(|error| panic!("{}: CHECK: {error}", case.what));
    }
    for _ in 0..2 {
        call("DEL", &text)
            .unwrap_or_else(|error| panic!("{}: DEL by {plugin}: {error}", case.what));
    }
    let mut left = one.links();
    left.extend(lab.host.links().into_iter().filter(|link| link.starts_with("veth")));
    left.extend(lab.leases());
    Ok(Run { result: masked(result), world, leases: held, left })
}

fn check(case: &Case) {
    let (ours, theirs) = (run(OURS, case), run(&debian("bridge"), case));
    let what = case.what;
    let code = |found: &Result<Run, Value>| {
        found
            .as_ref()
            .map(|run| panic!("{what}: accepted: {run:#?}"))
            .unwrap_or_else(|error| error["code"].as_i64().unwrap())
    };
    match &case.expect {
        Expect::Same => {
            let ours = ours.unwrap_or_else(|error| panic!("{what}: ours: {error}"));
            let theirs = theirs.unwrap_or_else(|error| panic!("{what}: Debian's: {error}"));
            assert_eq!(ours, theirs, "{what}");
            assert_eq!(ours.left, ["lo"], "{what}");
        }
        Expect::Fails(expect) => {
            assert_eq!(code(&ours), *expect, "{what}: {ours:?}");
            let theirs = code(&theirs);
            assert!(theirs == *expect || theirs == 999, "{what}: Debian's code {theirs}");
        }
        Expect::OnlyOursFails(expect) => {
            assert_eq!(code(&ours), *expect, "{what}: {ours:?}");
            theirs.unwrap_or_else(|error| panic!("{what}: Debian's fails too: {error}"));
        }
        Expect::OnlyOursWorks(text) => {
            let ours = ours.unwrap_or_else(|error| panic!("{what}: ours: {error}"));
            let shown = format!("{} {}", ours.result, json!(ours.world));
            assert!(shown.contains(text), "{what}: {shown}");
            let same = theirs.is_ok_and(|theirs| theirs == ours);
            assert!(!same, "{what}: Debian's does the same now");
        }
    }
}

/// Every case is tried and told, not only up to the first that differs.
fn check_all(cases: &[Case]) {
    let differs = |case: &&Case| std::panic::catch_unwind(|| check(case)).is_err();
    let failed: Vec<&str> = cases.iter().filter(differs).map(|case| case.what).collect();
    assert!(failed.is_empty(), "these differ: {failed:?}");
}

#[test]
fn every_version() {
    const fn of(what: &'static str, change: fn(&mut Value)) -> Case {
        same(what, change)
    }
    check_all(&[
        of("none", |conf| drop(conf.as_object_mut().unwrap().remove("cniVersion"))),
        of("empty", |conf| conf["cniVersion"] = json!("")),
        of("0.1.0", |conf| conf["cniVersion"] = json!("0.1.0")),
        of("0.2.0", |conf| conf["cniVersion"] = json!("0.2.0")),
        of("0.2.0, both families", |conf| {
            conf["cniVersion"] = json!("0.2.0");
            conf["ipam"]["ranges"] =
                json!([[{"subnet": "10.99.0.0/24"}], [{"subnet": "fd99::/64"}]]);
            conf["ipam"]["routes"] =
                json!([{"dst": "10.0.0.0/8"}, {"dst": "fd00::/8", "gw": "fd99::9"}]);
        }),
        of("0.3.0", |conf| conf["cniVersion"] = json!("0.3.0")),
        of("0.3.1", |conf| conf["cniVersion"] = json!("0.3.1")),
        of("0.4.0", |conf| conf["cniVersion"] = json!("0.4.0")),
        of("1.0.0", |_| ()),
        fails("9.9.9", 1, |conf| conf["cniVersion"] = json!("9.9.9")),
        fails("a number", 6, |conf| conf["cniVersion"] = json!(1)),
        fails("0.2.0, two addresses of a family", 7, |conf| {
            conf["cniVersion"] = json!("0.2.0");
            conf["ipam"]["ranges"] =
                json!([[{"subnet": "10.99.0.0/24"}], [{"subnet": "10.98.0.0/24"}]]);
        }),
        fails("0.2.0 without addresses", 7, |conf| {
            conf["cniVersion"] = json!("0.2.0");
            conf["ipam"] = json!({});
        }),
    ]);
}

#[test]
fn keys_and_empty_values() {
    check_all(&[
        same("every key turned over", |conf| {
            conf["ipam"]["routes"] = json!([{"dst": "10.7.0.0/16", "gw": "10.99.0.9"}]);
            conf["runtimeConfig"] = json!({"ips": ["10.99.0.77"], "mac": "02:00:00:00:00:07"});
            conf["dns"] = json!({"nameservers": ["10.0.0.1"]});
            // Debian's host-local would find no lease of the turned name in the usual place.
            *conf = turned(conf);
            conf["cniVersion"] = json!("0.3.1");
        }),
        same("null lists", |conf| {
            conf["ipam"]["routes"] = json!(null);
            conf["ipam"]["ranges"] = json!(null);
            conf["ipam"]["subnet"] = json!("10.99.0.0/24");
            conf["runtimeConfig"] = json!({"ipRanges": null, "ips": null, "portMappings": null});
            conf["args"] = json!(null);
            conf["dns"] = json!(null);
        }),
        same("empty texts", |conf| {
            conf["ipam"]["ranges"] = json!([[{"subnet": "10.99.0.0/24", "rangeStart": "", "rangeEnd": "", "gateway": ""}]]);
            conf["ipam"]["routes"] = json!([{"dst": "10.7.0.0/16", "gw": ""}]);
            conf["ipam"]["resolvConf"] = json!("");
            conf["runtimeConfig"] = json!({"mac": ""});
        }),
        same("ranges as go-cni writes them", |conf| {
            conf["ipam"]["ranges"] = json!([]);
            conf["runtimeConfig"] = json!({"ipRanges": [[{"Subnet": "10.99.0.0/24",
                "RangeStart": "10.99.0.50", "RangeEnd": "", "Gateway": "10.99.0.254"}]]});
        }),
        same("ipam {}", |conf| conf["ipam"] = json!({})),
        same("ipam null", |conf| conf["ipam"] = json!(null)),
        same("no ipam", |conf| drop(conf.as_object_mut().unwrap().remove("ipam"))),
        fails("no ranges at all", 7, |conf| conf["ipam"]["ranges"] = json!(null)),
        fails("an empty set", 7, |conf| conf["ipam"]["ranges"] = json!([[]])),
        fails("a subnet that is none", 7, |conf| {
            conf["ipam"]["ranges"] = json!([[{"subnet": ""}]])
        }),
        fails("an array", 6, |conf| *conf = json!([])),
        fails("a text", 6, |conf| *conf = json!("conf")),
        fails("null", 7, |conf| *conf = json!(null)),
        fails("no name", 7, |conf| drop(conf.as_object_mut().unwrap().remove("name"))),
        fails("a name of another type", 6, |conf| conf["name"] = json!({})),
        fails("a name that is a path", 7, |conf| conf["name"] = json!("../pods")),
        fails("a flag as text", 6, |conf| conf["isGateway"] = json!("true")),
        fails("a fraction", 6, |conf| conf["mtu"] = json!(1400.5)),
        fails("ipam as text", 6, |conf| conf["ipam"] = json!("host-local")),
    ]);
}

#[test]
fn addresses_and_routes() {
    check_all(&[
        same("routes", |conf| {
            conf["ipam"]["routes"] =
                json!([{"dst": "10.7.0.0/16"}, {"dst": "10.8.0.0/16", "gw": "10.99.0.9"}]);
        }),
        Case {
            what: "a route with host bits, which the kernel refuses to Debian's",
            change: |conf| conf["ipam"]["routes"] = json!([{"dst": "10.8.0.9/16"}]),
            args: "",
            expect: Expect::OnlyOursWorks("10.8.0.0/16"),
        },
        same("a default route of its own", |conf| {
            conf["isDefaultGateway"] = json!(false);
            conf["isGateway"] = json!(true);
            conf["ipam"]["routes"] = json!([{"dst": "0.0.0.0/0"}]);
        }),
        same("no gateway", |conf| conf["isDefaultGateway"] = json!(false)),
        same("both families", |conf| {
            conf["ipam"]["ranges"] =
                json!([[{"subnet": "10.99.0.0/24"}], [{"subnet": "fd99::/64"}]]);
        }),
        same("a range of two subnets", |conf| {
            conf["ipam"]["ranges"] = json!([[
                {"subnet": "10.99.0.0/24", "rangeStart": "10.99.0.9", "rangeEnd": "10.99.0.9", "gateway": "10.99.0.9"},
                {"subnet": "10.98.0.0/24"}]]);
        }),
        same("an address by the capability", |conf| {
            conf["runtimeConfig"] = json!({"ips": ["10.99.0.77/24"]});
        }),
        same("an address by args", |conf| conf["args"] = json!({"cni": {"ips": ["10.99.0.78"]}})),
        Case {
            args: "IgnoreUnknown=1;IP=10.99.0.79;K8S_POD_NAME=web",
            ..same("by CNI_ARGS", |_| ())
        },
        same("one wish three ways", |conf| {
            conf["args"] = json!({"cni": {"ips": ["10.99.0.78"]}});
            conf["runtimeConfig"] = json!({"ips": ["10.99.0.78/24", "::ffff:10.99.0.78"]});
        }),
        fails("two addresses of one set", 7, |conf| {
            conf["runtimeConfig"] = json!({"ips": ["10.99.0.77", "10.99.0.78"]});
        }),
        fails("the gateway's address", 7, |conf| {
            conf["runtimeConfig"] = json!({"ips": ["10.99.0.1"]})
        }),
        fails("an address outside", 7, |conf| conf["runtimeConfig"] = json!({"ips": ["10.1.0.1"]})),
        fails("an address that is none", 7, |conf| conf["runtimeConfig"] = json!({"ips": ["pod"]})),
        fails("host bits", 7, |conf| {
            conf["ipam"]["ranges"] = json!([[{"subnet": "10.99.0.5/24"}]])
        }),
        fails("ranges that overlap", 7, |conf| {
            conf["ipam"]["ranges"] =
                json!([[{"subnet": "10.99.0.0/24"}], [{"subnet": "10.99.0.0/25"}]]);
        }),
        Case {
            what: "routes with a table, a priority and metrics",
            change: |conf| {
                conf["ipam"]["routes"] = json!([{"dst": "10.7.0.0/16", "mtu": 1300, "advmss": 1200,
                    "priority": 7, "table": 1000}]);
            },
            args: "",
            expect: Expect::OnlyOursWorks(
                r#""advmss":1200,"dst":"10.7.0.0/16","gateway":"10.99.0.1","metric":7,"mtu":1300,"scope":"global","table":"1000""#,
            ),
        },
    ]);
}

#[test]
fn links_ports_and_names() {
    check_all(&[
        same("promiscuous", |conf| {
            conf["hairpinMode"] = json!(false);
            conf["promiscMode"] = json!(true);
        }),
        same("no hairpin", |conf| conf["hairpinMode"] = json!(false)),
        same("mtu", |conf| conf["mtu"] = json!(1400)),
        same("hardware address by args", |conf| {
            conf["args"] = json!({"cni": {"mac": "02:00:00:00:00:07"}});
        }),
        same("hardware address by the capability", |conf| {
            conf["args"] = json!({"cni": {"mac": "03:00"}});
            conf["runtimeConfig"] = json!({"mac": "02-00-00-00-00-08"});
        }),
        Case { args: "IgnoreUnknown=1;MAC=0200.0000.0009", ..same("by CNI_ARGS", |_| ()) },
        same("source check", |conf| conf["macspoofchk"] = json!(true)),
        Case {
            what: "resolvConf, which only newer bridges hand on",
            change: |conf| conf["ipam"]["resolvConf"] = json!("RESOLV_CONF"),
            args: "",
            expect: Expect::OnlyOursWorks("10.0.0.53"),
        },
        same("resolvConf below dns", |conf| {
            conf["ipam"]["resolvConf"] = json!("RESOLV_CONF");
            conf["dns"] = json!({"search": []});
        }),
        same("dns that is no address", |conf| {
            conf["dns"] = json!({"nameservers": ["fe80::1%eth0", "ns.example"], "domain": "a.b", "options": ["x"]});
        }),
        same("masquerade", |conf| conf["ipMasq"] = json!(true)),
        fails("hairpin and promiscuous", 7, |conf| conf["promiscMode"] = json!(true)),
        fails("a VLAN out of range", 7, |conf| conf["vlan"] = json!(4095)),
        fails("a negative VLAN", 7, |conf| conf["vlan"] = json!(-1)),
        fails("a hardware address that is none", 7, |conf| {
            conf["runtimeConfig"] = json!({"mac": "pod"})
        }),
        fails("a resolvConf that is missing", 5, |conf| {
            conf["ipam"]["resolvConf"] = json!("/nonexistent")
        }),
        Case {
            what: "isolated ports",
            change: |conf| conf["portIsolation"] = json!(true),
            args: "",
            expect: Expect::OnlyOursWorks(r#""isolated":true"#),
        },
        Case {
            what: "an interface that stays down",
            change: |conf| {
                conf["ipam"] = json!({});
                conf["disableContainerInterface"] = json!(true);
            },
            args: "",
            expect: Expect::OnlyOursWorks(r#""operstate":"DOWN""#),
        },
        Case {
            what: "masquerade by nftables",
            change: |conf| conf["ipMasqBackend"] = json!("nftables"),
            args: "",
            expect: Expect::OnlyOursFails(2),
        },
        Case {
            what: "duplicate address detection",
            change: |conf| conf["enabledad"] = json!(true),
            args: "",
            expect: Expect::OnlyOursFails(2),
        },
    ]);
}

/// Where the kernel has VLANs of bridges both do the same; where it has none, both fail and leave nothing.
#[test]
fn vlans() {
    let case = same("vlan", |conf| conf["vlan"] = json!(100));
    let (ours, theirs) = (run(OURS, &case), run(&debian("bridge"), &case));
    match (ours, theirs) {
        (Ok(ours), Ok(theirs)) => {
            // Debian's puts the gateway on the bridge, where no frame of the VLAN comes; newer ones do as ours.
            assert_eq!(ours.world["addresses"], theirs.world["addresses"]);
            assert_eq!(ours.result["ips"], theirs.result["ips"]);
            assert_eq!(ours.result["interfaces"][3]["name"], json!("cni0.100"));
        }
        (Err(ours), Err(_)) => {
            let said = ours["details"].as_str().unwrap();
            assert!(said.contains("CONFIG_BRIDGE_VLAN_FILTERING"), "{said}");
        }
        (ours, theirs) => panic!("{ours:#?}\n{theirs:#?}"),
    }
}

/// Variables that are wrong: both refuse an ADD, and both take a DEL wherever Debian's does.
#[test]
fn variables() {
    let odd: [(&str, &str, i64); 9] = [
        ("CNI_CONTAINERID", "../x", 4),
        ("CNI_CONTAINERID", "", 4),
        ("CNI_IFNAME", "a/b", 4),
        ("CNI_IFNAME", "a-name-of-sixteen", 4),
        ("CNI_NETNS", "/nonexistent", 5),
        ("CNI_NETNS", "/etc/passwd", 4),
        ("CNI_ARGS", "foo", 4),
        ("CNI_ARGS", "FOO=bar", 4),
        ("CNI_COMMAND", "JOIN", 4),
    ];
    let (lab, one) = (Lab::new(), Space::new("c1"));
    let conf = lab.conf("10.99.0.0/24").to_string();
    for (variable, value, code) in odd {
        let call = |plugin: &str, command: &'static str| {
            let path = one.path();
            let mut variables = vec![
                ("CNI_COMMAND", command),
                ("CNI_CONTAINERID", &one.name),
                ("CNI_IFNAME", "eth0"),
                ("CNI_NETNS", &path),
                ("CNI_ARGS", ""),
            ];
            variables.iter_mut().filter(|(name, _)| *name == variable).for_each(|v| v.1 = value);
            lab.call_raw(plugin, &variables, conf.as_bytes())
        };
        let said = call(OURS, "ADD").unwrap_err();
        assert_eq!(said["code"], json!(code), "{variable}={value}: {said}");
        let shown = said["details"].as_str().unwrap();
        assert!(code == 5 || shown.contains(variable), "the variable is named: {said}");
        let theirs = call(&debian("bridge"), "ADD").unwrap_err();
        assert!(theirs["code"] == json!(code) || theirs["code"] == json!(999), "{theirs}");
        let theirs = call(&debian("bridge"), "DEL");
        assert!(theirs.is_err() || call(OURS, "DEL").is_ok(), "DEL with {variable}={value}");
    }
}

/// An address that somebody has: both refuse, ours names who.
#[test]
fn an_address_that_is_taken() {
    for plugin in [OURS, &debian("bridge")] {
        let (lab, one, two) = (Lab::new(), Space::new("c1"), Space::new("c2"));
        let mut conf = lab.conf("10.99.0.0/24");
        conf["runtimeConfig"] = json!({"ips": ["10.99.0.77"]});
        lab.call_plugin(plugin, "ADD", &one.name, &one.path(), &conf).unwrap();
        let error = lab.call_plugin(plugin, "ADD", &two.name, &two.path(), &conf).unwrap_err();
        assert_ne!(error["code"], json!(11), "trying again later does not help: {error}");
        if plugin == OURS {
            assert!(error["details"].as_str().unwrap().contains(&one.name), "{error}");
        }
    }
}

/// Wherever Debian's DEL succeeds ours does; and further: it succeeds whatever else the configuration says.
#[test]
fn del_succeeds_whatever_the_configuration_says() {
    let odd: [fn(&mut Value); 10] = [
        |_| (),
        |conf| conf["ipam"] = json!({}),
        |conf| conf["ipam"]["ranges"] = json!(null),
        |conf| conf["ipam"]["ranges"] = json!("x"),
        |conf| conf["ipam"]["type"] = json!("dhcp"),
        |conf| conf["runtimeConfig"] = json!({"portMappings": [{"hostPort": "x"}]}),
        |conf| conf["runtimeConfig"] = json!(7),
        |conf| conf["cniVersion"] = json!("0.1.0"),
        |conf| conf["enabledad"] = json!(true),
        |conf| conf["prevResult"] = json!([]),
    ];
    for (index, change) in odd.iter().enumerate() {
        for (added_by, deleted_by) in [(OURS.to_owned(), OURS), (debian("bridge"), OURS)] {
            let (lab, one) = (Lab::new(), Space::new("c1"));
            let conf = lab.conf("10.99.0.0/24");
            lab.call_plugin(&added_by, "ADD", &one.name, &one.path(), &conf).unwrap();
            let mut changed = conf.clone();
            change(&mut changed);
            let keeps_leases = changed["ipam"].get("dataDir").is_some();
            for _ in 0..2 {
                let done = lab.call_plugin(deleted_by, "DEL", &one.name, &one.path(), &changed);
                assert_eq!(done, Ok(Value::Null), "case {index}");
            }
            assert_eq!(one.links(), ["lo"], "case {index}");
            let veths = lab.host.links().into_iter().filter(|link| link.starts_with("veth"));
            assert_eq!(veths.count(), 0, "case {index}");
            assert_eq!(lab.leases().is_empty(), keeps_leases, "case {index}");
        }
    }
}

/// What containerd's library writes, and the faults of it: Debian's chain of bridge and portmap, and ours alone.
#[test]
fn host_ports_as_containerd_writes_them() {
    let good = json!({"HostPort": 8081, "ContainerPort": 8080, "Protocol": "tcp", "HostIP": ""});
    let mut cases = vec![
        (good.clone(), true),
        (json!({"hostPort": 8081, "containerPort": 8080, "protocol": "tcp"}), true),
    ];
    for (key, value) in
        [("HostPort", 0), ("ContainerPort", 0), ("HostPort", -1), ("HostPort", 70000)]
    {
        let mut bad = good.clone();
        bad[key] = json!(value);
        cases.push((bad, false));
    }
    for (mapping, works) in cases {
        for chain in [vec![OURS.to_owned()], vec![debian("bridge"), debian("portmap")]] {
            let (lab, one) = (Lab::new(), Space::new("c1"));
            let mut conf = lab.conf("10.99.0.0/24");
            let mut done = Ok(Value::Null);
            for plugin in &chain {
                conf["runtimeConfig"] = json!({"portMappings": [mapping]});
                done = lab.call_plugin(plugin, "ADD", &one.name, &one.path(), &conf);
                conf["prevResult"] = done.clone().unwrap_or_default();
            }
            assert_eq!(done.is_ok(), works, "{mapping} by {chain:?}: {done:?}");
            if works {
                one.echo_peer(8080);
                lab.host.run("ip", &["addr", "add", "192.0.2.1/32", "dev", "lo"]);
                assert!(lab.host.ask("192.0.2.1:8081").is_ok(), "{mapping} by {chain:?}");
            }
            if works || chain.len() == 1 {
                for plugin in chain.iter().rev() {
                    let done = lab.call_plugin(plugin, "DEL", &one.name, &one.path(), &conf);
                    assert_eq!(done, Ok(Value::Null), "{mapping} by {plugin}");
                }
                assert!(!lab.host.run("iptables-save", &["-t", "nat"]).contains("8081"));
                assert!(lab.leases().is_empty(), "{mapping}");
            }
        }
    }
}
