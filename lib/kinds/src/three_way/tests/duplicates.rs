//! Lists whose elements share a merge key, where upstream's patch is refused or changes the
//! wrong element: what comes out is what the manifest says.

use serde_json::{Value, json};

use super::{applied, created, kind};

fn service(ports: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "spec": {"ports": ports}})
}

fn dns(udp: u16, tcp: u16) -> Value {
    service(json!([{"name": "dns", "port": 53, "protocol": "UDP", "targetPort": udp},
                   {"name": "dns-tcp", "port": 53, "targetPort": tcp}]))
}

/// `(port, protocol, targetPort)` of each.
fn ports(service: &Value) -> Vec<Value> {
    let list = service["spec"]["ports"].as_array().cloned().unwrap_or_default();
    list.iter().map(|p| json!([p["port"], p["protocol"], p["targetPort"]])).collect()
}

#[test]
fn a_service_with_one_port_for_two_protocols() {
    let kind = kind("Service");
    let mut live = created(kind, &dns(53, 53));
    assert_eq!(kind.three_way(&dns(53, 53), &dns(53, 53), &live), json!({}), "unchanged");
    // What the server allocated stays, and so does what others added.
    live["spec"]["ports"][1]["nodePort"] = json!(30053);
    let other = json!({"name": "other", "port": 53, "protocol": "SCTP", "targetPort": 53});
    live["spec"]["ports"].as_array_mut().expect("a list").push(other);
    assert_eq!(kind.three_way(&dns(53, 53), &dns(53, 53), &live), json!({}), "others' port");
    let after = applied(kind, &dns(53, 53), &dns(53, 5353), &live);
    assert_eq!(
        ports(&after),
        [json!([53, "UDP", 53]), json!([53, "TCP", 5353]), json!([53, "SCTP", 53])]
    );
    assert_eq!(after["spec"]["ports"][1]["nodePort"], 30053);
    let only = service(json!([{"name": "dns-tcp", "port": 53, "targetPort": 53}]));
    let after = applied(kind, &dns(53, 53), &only, &live);
    assert_eq!(ports(&after), [json!([53, "TCP", 53]), json!([53, "SCTP", 53])]);
    // From one to two.
    let live = created(kind, &only);
    let after = applied(kind, &only, &dns(53, 53), &live);
    assert_eq!(ports(&after), [json!([53, "UDP", 53]), json!([53, "TCP", 53])]);
    // The order of the manifest counts.
    let turned = service(json!([dns(53, 53)["spec"]["ports"][1], dns(53, 53)["spec"]["ports"][0]]));
    let live = created(kind, &dns(53, 53));
    let after = applied(kind, &dns(53, 53), &turned, &live);
    assert_eq!(ports(&after), [json!([53, "TCP", 53]), json!([53, "UDP", 53])]);
}

fn pod(container: Value) -> Value {
    json!({"spec": {"containers": [container]}})
}

#[test]
fn a_container_with_one_port_for_two_protocols() {
    let kind = kind("Pod");
    let both = pod(json!({"name": "a", "ports": [
        {"containerPort": 53, "protocol": "UDP"}, {"containerPort": 53, "protocol": "TCP"}]}));
    let live = created(kind, &both);
    assert_eq!(kind.three_way(&both, &both, &live), json!({}));
    let named = pod(json!({"name": "a", "ports": [
        {"containerPort": 53, "protocol": "UDP"},
        {"containerPort": 53, "protocol": "TCP", "name": "tcp"}]}));
    let after = applied(kind, &both, &named, &live);
    assert_eq!(after["spec"]["containers"][0]["ports"], named["spec"]["containers"][0]["ports"]);
}

#[test]
fn a_variable_that_stands_twice() {
    let kind = kind("Pod");
    let env = |values: &[&str]| {
        let list: Vec<_> = values.iter().map(|v| json!({"name": "A", "value": v})).collect();
        pod(json!({"name": "a", "env": list}))
    };
    for (before, after) in [
        (&["1", "2"][..], &["2"][..]),
        (&["1", "2"], &["1"]),
        (&["1"], &["1", "2"]),
        (&["1", "2"], &["2", "1"]),
        (&["1", "2", "3"], &["4"]),
    ] {
        let (before, after) = (env(before), env(after));
        let mut live = created(kind, &before);
        let injected = json!({"name": "INJECTED", "value": "x"});
        let list = live["spec"]["containers"][0]["env"].as_array_mut().expect("a list");
        list.push(injected.clone());
        let mut expected =
            after["spec"]["containers"][0]["env"].as_array().cloned().expect("a list");
        expected.push(injected);
        let ended = applied(kind, &before, &after, &live);
        assert_eq!(ended["spec"]["containers"][0]["env"], Value::Array(expected), "{after}");
        assert_eq!(applied(kind, &after, &after, &ended), ended, "and stays so");
    }
}

#[test]
fn spread_constraints_of_one_topology() {
    let kind = kind("Pod");
    let spread = |hard: u32, soft: u32| {
        json!({"spec": {"containers": [{"name": "a"}], "topologySpreadConstraints": [
            {"maxSkew": hard, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"},
            {"maxSkew": soft, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway"}]}})
    };
    let live = created(kind, &spread(1, 2));
    assert_eq!(kind.three_way(&spread(1, 2), &spread(1, 2), &live), json!({}));
    let after = applied(kind, &spread(1, 2), &spread(1, 5), &live);
    let skew = |n: usize| after["spec"]["topologySpreadConstraints"][n]["maxSkew"].clone();
    assert_eq!((skew(0), skew(1)), (json!(1), json!(5)));
}
