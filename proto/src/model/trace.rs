//! What a node says of the way of a packet: `nodes/NAME/trace` of this server, which `skiff trace`
//! asks. It is computed when it is asked for and never stored.

use super::{Records, RecordsQuery};
use crate::meta::ObjectMeta;

model! {
    NodeTrace { metadata: ObjectMeta, spec: NodeTraceSpec, status: NodeTraceStatus }
    /// The first packet of a connection, as it comes to the node.
    NodeTraceSpec {
        /// Empty: the node itself sends it.
        source: String,
        destination: String,
        port: u16,
        /// Where the same sender also goes, `10.42.0.5:8080`: asked at once, the rules are read once.
        others: Vec<String>,
        /// `TCP`, `UDP` or `SCTP`.
        protocol: String,
        /// The uid of a pod of this node, to be looked at from within.
        pod: String,
        /// A name that the pod looks up.
        name: String,
        /// Sends a real packet: from the asked pod, from the node itself (no source), or else from
        /// a client outside.
        probe: bool,
        /// Begins to listen for a probe that another node sends to an endpoint here.
        listen: bool,
        /// Ends this listener, and tells the rules that the probe has passed.
        listener: u32,
        /// `shop/web`: what went to the endpoints of a Service from here is asked, and no more.
        service: String,
        /// `https://shop.example/cart`: what the node's ingress does with a request for it.
        url: String,
        /// The ingress of the node at `source` sends it.
        from_ingress: bool,
        /// Requests only the report of the node's ingress.
        ingress_report: bool,
        /// Requests only a check of the pod network between this node and others.
        check_paths: bool,
        /// The nodes to check. Empty for all.
        peers: Vec<String>,
        /// Requests only the user and the mounts of this container of `pod`.
        container: String,
        /// Requests only records. The API server sets it, and rejects it from its clients.
        records: Option<RecordsQuery>,
    }
    NodeTraceStatus {
        /// The proxy mode whose rules the kernel has; empty: there are none.
        proxy_mode: String,
        outcomes: Vec<TraceOutcome>,
        pod: Option<TracedPod>,
        probe: Option<TracedProbe>,
        /// None: no ingress of this node serves the URL's port.
        ingress: Option<TracedIngress>,
        /// Who listens from now on.
        listener: u32,
        traffic: Vec<TracedTraffic>,
        /// What could not be found out, and why.
        unknown: Vec<String>,
        /// `None` until the ingress has tried to start.
        ingress_report: Option<IngressReport>,
        /// `None` from a node of an earlier version, or with the reason in `unknown`.
        path_report: Option<PathReport>,
        records: Option<Records>,
        container: Option<TracedContainer>,
        /// The API server sets it if the node has a tunnel open, which shows that it reaches the API port.
        has_tunnel: bool,
    }
    /// What the latest run of a container was given.
    TracedContainer {
        user: u32,
        groups: Vec<u32>,
        mounts: Vec<TracedMount>,
        /// Some of the directories in its own file system to which a running container has written.
        written: Vec<String>,
    }
    /// As the node sees its source.
    TracedMount { path: String, owner: u32, group: u32, mode: u32, read_only: bool, empty: bool }
    /// The other nodes that a node cannot reach through the pod network, or could not check.
    PathReport {
        /// The node uses another CNI plugin, and checks nothing.
        disabled: bool,
        /// At most one for each peer. Faults come first.
        problems: Vec<PathProblem>,
        /// How many more problems there are.
        omitted: u32,
    }
    PathProblem {
        peer: String,
        /// `Unreachable`, `PacketSize` or `Unchecked`.
        reason: String,
        /// It names both nodes, unless the reason is `Unchecked`.
        message: String,
        fix: String,
        /// For how long the checks have failed.
        age_seconds: u64,
    }
    /// The current problems of a node's ingress.
    IngressReport {
        /// Why it cannot start.
        error: String,
        /// `None` if it cannot read all Secrets, and so cannot judge the Ingresses.
        problems: Option<Vec<IngressProblem>>,
        failures: Vec<IngressFailures>,
    }
    /// `ingress` is `namespace/name`. The reason and the message are those of its Event.
    IngressProblem { ingress: String, reason: String, message: String }
    /// An Ingress or a route whose latest responses are server errors.
    IngressFailures {
        kind: String,
        /// `namespace/name`
        object: String,
        failed: u32,
        requests: u32,
        last_status: u16,
    }
    /// `serviceaccounts/NAME/denials`: the latest requests that the account may not make.
    Denials { requests: Vec<DeniedRequest> }
    DeniedRequest {
        verb: String,
        group: String,
        resource: String,
        subresource: String,
        namespace: String,
        name: String,
        /// The UID of the pod to which the token was bound, if any.
        pod: String,
        age_seconds: u64,
    }
    /// What may become of the packet, with the rules that lead there as they are in the kernel now.
    TraceOutcome {
        /// The destination that it is about.
        asked: String,
        probability: f64,
        /// `endpoint`, `untouched`, `rejected`, `dropped`, or `relayed` by the proxy itself.
        verdict: String,
        /// Where it goes then: `10.42.0.5:8080`.
        target: String,
        masqueraded: bool,
        rules: Vec<String>,
        /// Connections that the kernel has led there so far.
        connections: Option<u64>,
        policy: Option<TracedPolicy>,
        route: Option<TracedRoute>,
        /// Chains of other programs that it passes and that can drop packets, `chain input of inet fw`. They are not
        /// walked.
        firewalls: Vec<String>,
        /// The sysctl that keeps the node from forwarding it, `net.ipv4.ip_forward`; empty: none does.
        forwarding_off: String,
        /// It is dropped because its destination is in a Service CIDR and has no rule.
        unused_service_ip: bool,
    }
    /// What the rules of network policies do to it on this node; none: there are none.
    TracedPolicy [allowed: bool] {
        /// The chains of policies that were asked, `egress shop/web`, the last one decided.
        policies: Vec<String>,
        rules: Vec<String>,
    }
    TracedRoute {
        device: String,
        /// The next router; empty: the address is on the link.
        gateway: String,
        /// The node's address on that way: what the receiver sees of the node, and of who is masqueraded.
        source: String,
        /// The node's own address: it does not leave the node.
        local: bool,
        /// Where something on the node itself listens for it, `0.0.0.0:80`; none: it goes elsewhere.
        listens: Option<Vec<String>>,
    }
    /// What an ingress does with a request, as it serves now.
    TracedIngress {
        /// `shop/web`, whose rule takes it; empty: none does.
        ingress: String,
        /// `shop/web`, and its port by number or name.
        service: String,
        port: String,
        /// What it answers by itself: `308 Permanent Redirect, to https://shop.example/cart`; empty: a pod answers.
        answer: String,
        /// Whether the Ingress admits or denies clients by their addresses.
        checks_client: bool,
        /// What it speaks with the pods, `HTTPS`; empty: plain HTTP.
        protocol: String,
        /// Another Ingress that gets some of the requests.
        canary: String,
        canary_service: String,
        canary_port: String,
        /// Its share of the requests that have no header or cookie for it, rounded up.
        canary_percent: u32,
        /// Whose certificate it shows: `Secret`, `cluster` or `node`; empty: it speaks no TLS.
        certificate: String,
        /// Why clients refuse that certificate: `expired at 2026-01-01T00:00:00Z`; empty: it is within its time.
        certificate_fault: String,
        /// The kind of the object in `ingress`, such as `HTTPRoute`. Empty: it is an Ingress.
        kind: String,
        /// The Gateway that has the request's port and host, as `namespace/name`, and its listener.
        gateway: String,
        listener: String,
        /// All backends of a rule that has several. `service` and `port` are the valid one with the most weight.
        backends: Vec<TracedBackend>,
        /// What a client must present before its request is forwarded, such as `a password`.
        credentials: Vec<String>,
        /// The ingress forwards the connection without terminating TLS.
        passthrough: bool,
    }
    /// `service` is empty for an invalid backend. `answer` is as in `TracedIngress`.
    TracedBackend { service: String, port: String, weight: u32, answer: String }
    TracedPod {
        /// The node's end of the pod's link.
        link: String,
        /// The bridge or other link that it belongs to.
        bridge: String,
        /// Where something in the pod listens, at the asked port: `0.0.0.0:8080`.
        listens: Vec<String>,
        /// The ports at which something listens.
        ports: Vec<u16>,
        lookups: Vec<TracedLookup>,
    }
    /// What went from a port of a Service to one endpoint; none: the proxy mode does not count it.
    TracedTraffic [connections: u64] {
        port: String,
        endpoint: String,
        packets: Option<u64>,
        bytes: Option<u64>,
    }
    /// What became of a packet that was sent to find out.
    TracedProbe {
        /// `10.42.0.7:41234`
        source: String,
        /// `connected`, `answered`, `refused`, `unreachable` or `silent`.
        answer: String,
        micros: u64,
        /// Who answers for the destination, as connection tracking or the last rule has it.
        endpoint: String,
        /// As whom the endpoint sees the sender.
        seen_as: String,
        /// The rules that the kernel applied, in their order.
        steps: Vec<TracedStep>,
        /// The entry of connection tracking, in words; empty: there was none.
        flow: String,
        /// Counters that went up meanwhile: `10.42.0.5:8080: 41 -> 42 connections`.
        counted: Vec<String>,
    }
    TracedStep {
        /// The endpoint's node; empty: the sender's.
        node: String,
        /// `ip skiff-proxy`
        table: String,
        chain: String,
        /// As `nft list` shows it; empty: the chain's policy.
        rule: String,
        /// `accept`, `drop`, `goto all-3`, ...
        verdict: String,
    }
    /// One question to the pod's name server.
    TracedLookup {
        name: String,
        server: String,
        addresses: Vec<String>,
        /// Why there is none: `NXDOMAIN`.
        fault: String,
    }
}

/// The annotation in which a node keeps the `PathReport` of its lasting faults, as JSON.
pub const PATH_WARNING: &str = "skiff.dev/path-warning";

impl PathProblem {
    pub const UNREACHABLE: &str = "Unreachable";
    /// Small packets pass, and full-size packets do not.
    pub const PACKET_SIZE: &str = "PacketSize";
    pub const UNCHECKED: &str = "Unchecked";

    pub fn is_fault(&self) -> bool {
        self.reason != Self::UNCHECKED
    }
}
