//! What a `NodeTraceSpec` requests from a node.
//!
//! The spec is the released wire format, in which the fields that are set select the operation. A node
//! converts it once, when it arrives.

use crate::model::{NodeTraceSpec, Records, RecordsQuery};

#[derive(Debug, Clone, PartialEq)]
pub enum Operation {
    /// The kubelet's records of resource usage or of volumes.
    Usage(RecordsQuery),
    /// The user and the mounts of a container.
    Container { pod_uid: String, name: String },
    /// An operation of the node's network components.
    Network(NetworkOperation),
}

#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "there is one for each request")]
pub enum NetworkOperation {
    /// The records of failed connections. An empty `namespace` selects all.
    Connections {
        namespace: String,
    },
    /// Checks the pod network between this node and `peers`, or all nodes if that is empty.
    CheckPaths {
        peers: Vec<String>,
    },
    IngressReport,
    /// The traffic from this node to the endpoints of a Service, such as `shop/web`.
    Traffic {
        service: String,
    },
    /// Inspects the kernel, and with `ingress` also the routes of the node's ingress.
    Inspect {
        kernel: KernelQuery,
        ingress: Option<IngressQuery>,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub enum KernelQuery {
    /// Starts to listen for a probe that another node sends.
    Listen { protocol: String, is_ipv6: bool },
    /// Stops a listener, and reports the rules that the probe has passed.
    EndListener(u32),
    /// Follows a packet through the rules, looks into a pod, or both.
    Follow { packet: Option<PacketQuery>, pod: Option<PodQuery> },
}

/// The first packet of a connection. The node validates the addresses and the protocol.
#[derive(Debug, Clone, PartialEq)]
pub struct PacketQuery {
    /// `None` if the node itself sends it.
    pub source: Option<String>,
    pub destination: String,
    pub port: u16,
    /// Further destinations of the same sender, each with its port.
    pub others: Vec<String>,
    pub protocol: String,
    /// The ingress of the node at `source` sends it.
    pub from_ingress: bool,
    /// Also sends a real packet.
    pub probe: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct PodQuery {
    pub uid: String,
    /// The port to look for among the pod's sockets, or 0.
    pub port: u16,
    pub protocol: String,
    /// A name to resolve as the pod does, or empty.
    pub name: String,
}

#[derive(Debug, Clone, PartialEq)]
pub struct IngressQuery {
    pub url: String,
    /// The client's address, or empty.
    pub client: String,
}

impl NetworkOperation {
    /// The pod whose namespaces the operation needs.
    pub fn pod_uid(&self) -> Option<&str> {
        match self {
            Self::Inspect { kernel: KernelQuery::Follow { pod: Some(pod), .. }, .. } => {
                Some(&pod.uid)
            }
            _ => None,
        }
    }
}

impl From<&NodeTraceSpec> for Operation {
    fn from(spec: &NodeTraceSpec) -> Self {
        match &spec.records {
            Some(query) if query.subresource != Records::CONNECTIONS => Self::Usage(query.clone()),
            _ if !spec.container.is_empty() => {
                Self::Container { pod_uid: spec.pod.clone(), name: spec.container.clone() }
            }
            _ => Self::Network(spec.into()),
        }
    }
}

impl From<&NodeTraceSpec> for NetworkOperation {
    fn from(spec: &NodeTraceSpec) -> Self {
        if let Some(query) = &spec.records {
            Self::Connections { namespace: query.namespace.clone() }
        } else if spec.check_paths {
            Self::CheckPaths { peers: spec.peers.clone() }
        } else if spec.ingress_report {
            Self::IngressReport
        } else if !spec.service.is_empty() {
            Self::Traffic { service: spec.service.clone() }
        } else {
            let ingress =
                non_empty(&spec.url).map(|url| IngressQuery { url, client: spec.source.clone() });
            Self::Inspect { kernel: spec.into(), ingress }
        }
    }
}

impl From<&NodeTraceSpec> for KernelQuery {
    fn from(spec: &NodeTraceSpec) -> Self {
        if spec.listener != 0 {
            return Self::EndListener(spec.listener);
        }
        if spec.listen {
            let is_ipv6 = spec.destination.contains(':');
            return Self::Listen { protocol: spec.protocol.clone(), is_ipv6 };
        }
        let packet = non_empty(&spec.destination).map(|destination| PacketQuery {
            source: non_empty(&spec.source),
            destination,
            port: spec.port,
            others: spec.others.clone(),
            protocol: spec.protocol.clone(),
            from_ingress: spec.from_ingress,
            probe: spec.probe,
        });
        let pod = non_empty(&spec.pod).map(|uid| PodQuery {
            uid,
            port: spec.port,
            protocol: spec.protocol.clone(),
            name: spec.name.clone(),
        });
        Self::Follow { packet, pod }
    }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn operation(spec: Value) -> Operation {
        Operation::from(&serde_json::from_value::<NodeTraceSpec>(spec).expect("a spec"))
    }

    /// `skiff trace` sets both fields, so that a release without path checks responds with a report.
    #[test]
    fn a_path_check_comes_before_the_ingress_report() {
        let both = operation(json!({"checkPaths": true, "ingressReport": true, "peers": ["b"]}));
        assert_eq!(
            both,
            Operation::Network(NetworkOperation::CheckPaths { peers: vec!["b".into()] })
        );
        let report = operation(json!({"ingressReport": true}));
        assert_eq!(report, Operation::Network(NetworkOperation::IngressReport));
    }

    #[test]
    fn only_the_records_of_connections_are_in_the_network() {
        let records = |name| operation(json!({"records": {"namespace": "a", "subresource": name}}));
        let connections = NetworkOperation::Connections { namespace: "a".into() };
        assert_eq!(records("connections"), Operation::Network(connections));
        assert!(matches!(records("usage"), Operation::Usage(_)));
    }

    #[test]
    fn a_pod_is_located_only_to_look_into_it() {
        let pod_uid = |spec| match operation(spec) {
            Operation::Network(network) => network.pod_uid().map(str::to_owned),
            _ => None,
        };
        assert_eq!(pod_uid(json!({"pod": "u", "destination": "10.0.0.1"})), Some("u".into()));
        assert_eq!(pod_uid(json!({"destination": "10.0.0.1"})), None);
        assert_eq!(pod_uid(json!({"pod": "u", "container": "app"})), None);
    }
}
