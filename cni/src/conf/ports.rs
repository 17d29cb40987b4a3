//! `runtimeConfig.portMappings`, as upstream's portmap reads it.

use super::parse_ip;
use crate::gojson::{Faults, Fields, cut};
use crate::hostport::{PortMapping, Protocol};

pub fn read(runtime: &Fields<'_>, faults: &mut Faults) -> Vec<PortMapping> {
    let list = runtime.objects("portMappings", faults);
    list.iter().filter_map(|fields| read_one(fields, faults)).collect()
}

fn read_one(fields: &Fields<'_>, faults: &mut Faults) -> Option<PortMapping> {
    let host_port = read_port(fields, "hostPort", faults);
    let container_port = read_port(fields, "containerPort", faults);
    let protocol = read_protocol(fields, faults);
    let host_ip = fields.text("hostIP", faults).unwrap_or_default();
    // Read as no address, it would open the port on every address of the node.
    let address = parse_ip(host_ip);
    if address.is_none() && !host_ip.is_empty() {
        faults.push(format!("{}: {:?} is not an IP address", fields.place("hostIP"), cut(host_ip)));
    }
    Some(PortMapping {
        host_port: host_port?,
        container_port: container_port?,
        protocol: protocol?,
        host_ip: address.map(|address| address.to_string()).unwrap_or_default(),
    })
}

fn read_port(fields: &Fields<'_>, key: &str, faults: &mut Faults) -> Option<u16> {
    if fields.get(key).is_none() {
        faults.push(format!("{} is missing", fields.place(key)));
        return None;
    }
    fields.bounded(key, 1..=65535, faults)
}

fn read_protocol(fields: &Fields<'_>, faults: &mut Faults) -> Option<Protocol> {
    let name = fields.text("protocol", faults).unwrap_or_default();
    match name.to_ascii_lowercase().as_str() {
        "" | "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        "sctp" => Some(Protocol::Sctp),
        _ => {
            let place = fields.place("protocol");
            faults.push(format!("{place}: {:?} is not one of tcp, udp, sctp", cut(name)));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gojson::Node;

    fn check(mapping: &str, expect: Result<(u16, u16, Protocol, &str), &str>) {
        let text = format!(r#"{{"portMappings":[{mapping}]}}"#);
        let (node, mut faults) = (Node::parse(text.as_bytes()).unwrap(), Faults::default());
        let root = Fields::of(&node, "", &mut faults);
        let read = read(&root, &mut faults);
        let one = read.first();
        let shown = one.map(|p| (p.host_port, p.container_port, p.protocol, p.host_ip.as_str()));
        match (faults.into_result(), expect) {
            (Ok(()), Ok(expect)) => assert_eq!(shown, Some(expect)),
            (Err(error), Err(expect)) => assert!(error.to_string().contains(expect), "{error}"),
            (found, expect) => panic!("{mapping}: {found:?}, {expect:?}"),
        }
    }

    #[test]
    fn as_runtimes_write_them() {
        let tcp = Protocol::Tcp;
        check(r#"{"HostPort":80,"ContainerPort":81,"Protocol":"TCP"}"#, Ok((80, 81, tcp, "")));
        check(r#"{"hostPort":80,"containerPort":81}"#, Ok((80, 81, tcp, "")));
        check(
            r#"{"hostPort":53,"containerPort":53,"protocol":"Udp","hostIP":"::ffff:192.0.2.1"}"#,
            Ok((53, 53, Protocol::Udp, "192.0.2.1")),
        );
        check(
            r#"{"hostPort":0,"containerPort":81}"#,
            Err("hostPort: 0 is not between 1 and 65535"),
        );
        check(r#"{"hostPort":80,"containerPort":65536}"#, Err("65536 is not between"));
        check(r#"{"hostPort":80}"#, Err("portMappings[0].containerPort is missing"));
        check(r#"{"hostPort":80,"containerPort":1,"protocol":"icmp"}"#, Err("not one of tcp, udp"));
        check(r#"{"hostPort":80,"containerPort":1,"hostIP":"node"}"#, Err("is not an IP address"));
        check(
            r#"{"hostPort":"80","containerPort":1}"#,
            Err("must be a whole number, not a string"),
        );
        check("7", Err("portMappings[0] must be an object, not a number"));
    }
}
