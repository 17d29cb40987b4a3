//! The ports that connect a local cluster with its host. No I/O.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::node_id::NodeId;

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
}

impl Protocol {
    /// By its name in the API, which may be empty.
    pub fn named(name: &str) -> Option<Self> {
        match name.to_ascii_uppercase().as_str() {
            "" | "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            _ => None,
        }
    }

    fn split(text: &str) -> Option<(&str, Self)> {
        let (ports, name) = text.split_once('/').unwrap_or((text, ""));
        Some((ports, Self::named(name)?))
    }

    pub fn suffix(self) -> &'static str {
        if self == Self::Udp { "/udp" } else { "" }
    }
}

/// An address of the host that leads to a port of the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    pub host: SocketAddr,
    pub node: u16,
    #[serde(default)]
    pub protocol: Protocol,
    /// skiff has chosen the host's port, and chooses another if it is in use.
    #[serde(default)]
    pub is_chosen: bool,
    /// Otherwise it leads to any node that accepts the connection.
    #[serde(default)]
    pub only: Option<NodeId>,
}

impl Port {
    /// If `host` has the port 0, skiff chooses one.
    pub fn new(host: SocketAddr, node: u16, protocol: Protocol) -> Self {
        Self { host, node, protocol, is_chosen: host.port() == 0, only: None }
    }

    /// On the loopback address, at `preferred` if that is free.
    pub fn chosen(preferred: u16, node: u16, protocol: Protocol) -> Self {
        let host = (Ipv4Addr::LOCALHOST, preferred).into();
        Self { is_chosen: true, ..Self::new(host, node, protocol) }
    }

    pub fn on_host(&self) -> HostPort {
        HostPort { port: self.host.port(), protocol: self.protocol }
    }
}

impl FromStr for Port {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (ports, protocol) = Protocol::split(text)?;
            let (host, node) = ports.rsplit_once(':')?;
            let host = host.parse().or_else(|_| format!("127.0.0.1:{host}").parse()).ok()?;
            Some(Self::new(host, node.parse().ok().filter(|node| *node != 0)?, protocol))
        };
        parse().ok_or(
            "expected two ports, such as 8080:80, 0.0.0.0:5353:53/udp, or 0:80 for a free one",
        )
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}{}", self.host, self.node, self.protocol.suffix())
    }
}

/// A port of the host, without an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostPort {
    pub port: u16,
    pub protocol: Protocol,
}

impl FromStr for HostPort {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (port, protocol) = Protocol::split(text)?;
            Some(Self { port: port.parse().ok().filter(|port| *port != 0)?, protocol })
        };
        parse().ok_or("expected one port, such as 5432 or 8125/udp")
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.port, self.protocol.suffix())
    }
}

/// A port of a LoadBalancer Service that the supervisor has published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    /// `NAMESPACE/NAME`
    pub service: String,
    pub service_port: u16,
    pub port: Port,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum Change {
    Publish(Port),
    Unpublish(HostPort),
    AllowHost(HostPort),
    DenyHost(HostPort),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("{0} is already published: remove it first")]
    InUse(Port),
    #[error("the port {0} was not added, so it cannot be removed")]
    Missing(HostPort),
}

impl Change {
    /// Adding what is already there changes nothing. A published port comes last in `ports`.
    pub fn apply(
        self,
        ports: &mut Vec<Port>,
        of_host: &mut Vec<HostPort>,
    ) -> Result<(), ChangeError> {
        match self {
            Self::Publish(new) => {
                let is_taken = |old: &&Port| (old.host, old.protocol) == (new.host, new.protocol);
                if let Some(old) = ports.iter().find(is_taken).filter(|old| old.node != new.node) {
                    return Err(ChangeError::InUse(*old));
                }
                ports.retain(|old| !is_taken(&old));
                ports.push(new);
            }
            Self::Unpublish(port) if ports.iter().any(|old| old.on_host() == port) => {
                ports.retain(|old| old.on_host() != port);
            }
            Self::AllowHost(port) => of_host.extend((!of_host.contains(&port)).then_some(port)),
            Self::DenyHost(port) if of_host.contains(&port) => of_host.retain(|old| *old != port),
            Self::Unpublish(port) | Self::DenyHost(port) => return Err(ChangeError::Missing(port)),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(text: &str) -> Port {
        text.parse().expect(text)
    }

    #[test]
    fn ports_are_parsed() {
        for (text, expected) in [
            ("8080:80", "127.0.0.1:8080:80"),
            ("8080:80/tcp", "127.0.0.1:8080:80"),
            ("0.0.0.0:5353:53/UDP", "0.0.0.0:5353:53/udp"),
            ("[::1]:0:80", "[::1]:0:80"),
        ] {
            assert_eq!(port(text).to_string(), expected);
        }
        assert!(port("0:80").is_chosen && !port("1:80").is_chosen);
        for text in ["80", "8080:0", "8080:80/sctp", "70000:80", "host:8080:80", ""] {
            text.parse::<Port>().expect_err(text);
        }
    }

    #[test]
    fn a_host_port_leads_to_one_node_port_for_each_protocol() {
        let mut ports = vec![port("8080:80")];
        let mut apply = |change: Change| change.apply(&mut ports, &mut Vec::new());
        let host_port = |text: &str| text.parse().expect("a port");
        assert_eq!(apply(Change::Publish(port("8080:80"))), Ok(()));
        assert_eq!(
            apply(Change::Publish(port("8080:81"))),
            Err(ChangeError::InUse(port("8080:80")))
        );
        assert_eq!(apply(Change::Publish(port("8080:53/udp"))), Ok(()));
        assert_eq!(apply(Change::Unpublish(host_port("8080"))), Ok(()));
        assert_eq!(
            apply(Change::Unpublish(host_port("80"))),
            Err(ChangeError::Missing(host_port("80")))
        );
        assert_eq!(ports, [port("8080:53/udp")]);
    }
}
