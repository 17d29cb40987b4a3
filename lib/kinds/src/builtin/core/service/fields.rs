//! The fields of a Service.

use crate::builtin::shared::enums::PROTOCOL;
use crate::builtin::shared::meta::{CONDITION, OBJECT_META};
use crate::field_table::tables;

tables! {
    /// A stable DNS name and IP address for a set of pods.
    pub(crate) static SERVICE = "Service" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &SERVICE_SPEC).or_empty(),
        3: object("status", &SERVICE_STATUS).or_empty(),
    }

    /// The pods behind a Service, and how it is exposed.
    static SERVICE_SPEC = "ServiceSpec" {
        /// Ports of the Service, and the pod ports that they forward to.
        1: objects("ports", &SERVICE_PORT).keyed(&["port", "protocol"]).merge("port"),
        /// Labels of the pods that receive the traffic. Without a selector, you manage the
        /// EndpointSlices yourself.
        2: string_map("selector").atomic(),
        /// Virtual IP address inside the cluster. The server allocates one if it is empty. None
        /// makes the Service headless, so its name resolves to the pods' addresses.
        3: string("clusterIP"),
        /// Virtual IP addresses, one per IP family. The first equals clusterIP.
        18: strings("clusterIPs"),
        /// ClusterIP (default) is reachable inside the cluster. NodePort adds a port on every node,
        /// and LoadBalancer adds an external address. ExternalName is only a DNS alias.
        4: text("type", "ServiceType").one_of(&SERVICE_TYPE).or("ClusterIP"),
        /// Extra IP addresses at which nodes accept traffic for the Service. You must route them to
        /// the nodes yourself.
        5: strings("externalIPs"),
        /// ClientIP sends all connections from one client address to the same pod. Defaults to
        /// None.
        7: text("sessionAffinity", "ServiceAffinity").one_of(&SESSION_AFFINITY).or("None"),
        /// Address to request from the load balancer. Deprecated, and not every load balancer
        /// supports it.
        8: string("loadBalancerIP"),
        /// CIDRs of the clients that can connect through the load balancer. Empty allows all.
        9: strings("loadBalancerSourceRanges"),
        /// For type ExternalName, the DNS name that the Service's name is an alias for.
        10: string("externalName"),
        /// Cluster (default) sends external traffic to pods on any node. Local uses only pods on
        /// the receiving node, and preserves the client's address.
        11: text("externalTrafficPolicy", "ServiceExternalTrafficPolicy").one_of(&TRAFFIC_POLICY),
        /// Node port on which a load balancer can check whether a node has ready pods. Allocated
        /// for type LoadBalancer with externalTrafficPolicy Local.
        12: int32("healthCheckNodePort"),
        /// Treat all pods as ready in DNS and EndpointSlices, for example so that StatefulSet peers
        /// can find each other at startup.
        13: boolean("publishNotReadyAddresses"),
        /// Settings for sessionAffinity ClientIP.
        14: object("sessionAffinityConfig", &SESSION_AFFINITY_CONFIG),
        /// IP families of the Service, in order: IPv4, IPv6 or both.
        19: texts("ipFamilies", "IPFamily"),
        /// SingleStack (default) allocates one cluster IP. PreferDualStack allocates one per family
        /// if the cluster has both, and RequireDualStack fails if it does not.
        17: text("ipFamilyPolicy", "IPFamilyPolicy").one_of(&IP_FAMILY_POLICY).pointer(),
        /// Whether a LoadBalancer Service also gets node ports. Defaults to true.
        20: boolean("allocateLoadBalancerNodePorts").pointer(),
        /// Selects the load balancer implementation that handles the Service.
        21: string("loadBalancerClass").pointer(),
        /// Cluster (default) sends traffic from inside the cluster to pods on any node. Local uses
        /// only pods on the client's node.
        22: text("internalTrafficPolicy", "ServiceInternalTrafficPolicy")
            .one_of(&TRAFFIC_POLICY)
            .pointer(),
        /// PreferSameZone or PreferSameNode favors pods near the client. PreferClose is the older
        /// name of PreferSameZone.
        23: string("trafficDistribution").pointer(),
    }

    /// A port of a Service.
    static SERVICE_PORT = "ServicePort" {
        /// Name of the port. Required if the Service has more than one.
        1: string("name"),
        /// TCP (default), UDP or SCTP.
        2: text("protocol", "Protocol").one_of(&PROTOCOL).or("TCP"),
        /// Application protocol, as a hint for proxies, such as kubernetes.io/h2c.
        6: string("appProtocol").pointer(),
        /// Port that clients connect to.
        3: int32("port").required(),
        /// Number or name of the port on the pods. Defaults to the value of port.
        4: int_or_string("targetPort"),
        /// Port opened on every node, for types NodePort and LoadBalancer. The server allocates one
        /// if it is unset.
        5: int32("nodePort"),
    }

    /// Settings for session affinity.
    static SESSION_AFFINITY_CONFIG = "SessionAffinityConfig" {
        /// Settings for affinity by client address.
        1: object("clientIP", &CLIENT_IP_CONFIG),
    }

    /// Settings for affinity by client address.
    static CLIENT_IP_CONFIG = "ClientIPConfig" {
        /// Seconds that a client stays with the same pod, up to 86400. Defaults to 10800.
        1: int32("timeoutSeconds").pointer(),
    }

    /// The state of a Service's load balancer.
    static SERVICE_STATUS = "ServiceStatus" {
        /// External addresses that have been assigned.
        1: object("loadBalancer", &LOAD_BALANCER_STATUS).or_empty(),
        /// Conditions of the Service.
        2: objects("conditions", &CONDITION).keyed(&["type"]).merge("type"),
    }

    /// The addresses of a load balancer.
    static LOAD_BALANCER_STATUS = "LoadBalancerStatus" {
        /// Addresses that external clients connect to.
        1: objects("ingress", &LOAD_BALANCER_INGRESS),
    }

    /// One address of a load balancer.
    static LOAD_BALANCER_INGRESS = "LoadBalancerIngress" {
        /// IP address, if the load balancer has one.
        1: string("ip"),
        /// DNS name, if the load balancer has one.
        2: string("hostname"),
        /// VIP if traffic reaches the nodes still addressed to ip. Proxy if the load balancer
        /// rewrites the destination.
        3: text("ipMode", "LoadBalancerIPMode").pointer(),
        /// Status of each port.
        4: objects("ports", &PORT_STATUS),
    }

    /// The state of one port of a load balancer.
    static PORT_STATUS = "PortStatus" {
        /// Port number.
        1: int32("port").required(),
        /// TCP, UDP or SCTP.
        2: text("protocol", "Protocol").one_of(&PROTOCOL).required(),
        /// CamelCase code of the problem, if the port does not work.
        3: string("error").pointer(),
    }
}

pub(crate) const IP_FAMILY_POLICY: &[&str] =
    &["PreferDualStack", "RequireDualStack", "SingleStack"];
pub(crate) const SERVICE_TYPE: &[&str] = &["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
pub(crate) const SESSION_AFFINITY: &[&str] = &["ClientIP", "None"];
pub(crate) const TRAFFIC_POLICY: &[&str] = &["Cluster", "Local"];
