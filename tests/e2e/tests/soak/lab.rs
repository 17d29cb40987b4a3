//! The cluster, and the objects to which it returns after each batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value, json};
use skiff_e2e::cluster::folder;
use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_e2e::store::lan::Lan;
use skiff_test_support::netns;

use super::DEADLINE;
use super::api::{Api, ask_ingress};
use super::clock::Clock;
use super::node::{Node, Role, output};
use super::objects::{self, NAME_PREFIX, NODES, PODS};
use crate::images::Registry;

// Positions on the network.
const SERVER: usize = 0;
const AGENT: usize = 1;
const VICTIM: usize = 2;
const CLIENT: usize = 3;
const VISITOR: usize = 4;
const LAPTOP: usize = 5;
const FIRST_SPARE_SERVER: usize = 6;

/// The pod on the steady agent that serves the sessions and requests.
pub const TARGET: &str = "target";
/// The pod whose probe times out.
pub const PROBED: &str = "probed";
/// The DaemonSet that shows whether a node works.
pub const WEB: &str = "web";
/// It hangs while `/tmp/hang` exists, and records each time.
const PROBE: &str = "if test -e /tmp/hang; then echo >>/tmp/hang; sleep 86400; exit 1; fi";

/// The fields are dropped in this order: the nodes before their server, and all before the network.
pub struct Lab {
    /// The agent that has the faults.
    pub victim: Node,
    /// Like `server`, it has no fault before the final checks, so its memory can be compared.
    pub agent: Node,
    pub spare_servers: Vec<Node>,
    pub server: Node,
    pub api: Api,
    /// The host of the agents that join and leave.
    pub visitor: Arc<Host>,
    /// The host of the clients that vanish.
    pub laptop: Host,
    pub client_address: String,
    pub clock: Arc<Clock>,
    pub departed_agents: AtomicU64,
    next_number: AtomicU64,
    _registry: Registry,
    pub lan: Lan,
    _dir: tempfile::TempDir,
}

impl Lab {
    /// Moves the calling thread, and so the threads that it starts, to the client's host.
    pub fn start(spare_servers: usize) -> Self {
        let lan = Lan::new(FIRST_SPARE_SERVER + spare_servers);
        lan.add_gateway();
        netns::enter(&lan.hosts[CLIENT]);
        let dir = folder();
        let clock = Arc::new(Clock::new(dir.path()));
        let host = |position| Arc::new(Host::on(&lan, position));
        let server = Node::new("server", Role::Server, host(SERVER), &clock, &[]);
        let kubeconfig = server.path("kubeconfig");
        let api = Api { address: server.address, kubeconfig, clock: clock.clone() };
        api.wait("/api/v1/namespaces/default/serviceaccounts/default", "created", |_| true);

        let join = |name: &str, role: Role, position: usize| {
            Node::new(name, role, host(position), &clock, &join_flags(&server, role))
        };
        let agent = join("agent", Role::Agent, AGENT);
        let victim = join("victim", Role::Agent, VICTIM);
        let spare_servers = (0..spare_servers)
            .map(|at| join(&format!("spare-{at}"), Role::ControlPlane, FIRST_SPARE_SERVER + at))
            .collect();
        let lab = Self {
            _registry: Registry::start_on(&agent.host),
            victim,
            agent,
            spare_servers,
            server,
            api,
            visitor: host(VISITOR),
            laptop: Host::on(&lan, LAPTOP),
            client_address: lan.address(CLIENT),
            clock,
            departed_agents: 0.into(),
            next_number: 1.into(),
            lan,
            _dir: dir,
        };
        lab.create_steady_objects();
        lab.converge();
        // From now on a machine has only its certificates.
        lab.delete_tokens();
        lab
    }

    fn create_steady_objects(&self) {
        let upstream = json!([self.client_address]).to_string();
        let dns =
            json!({"metadata": {"name": "skiff-dns"}, "data": {"upstreamNameservers": upstream}});
        self.api.create("/api/v1/namespaces/kube-system/configmaps", &dns);

        let mut spec = objects::pod_spec(Some(&self.agent.name), "exec /serve");
        spec["containers"][0]["stdin"] = true.into();

        self.api
            .create(PODS, &json!({"metadata": objects::metadata(TARGET, TARGET), "spec": spec}));
        let mut spec = objects::pod_spec(Some(&self.agent.name), "exec /serve");
        spec["containers"][0]["readinessProbe"] = json!({
            "exec": {"command": ["sh", "-c", PROBE]}, "periodSeconds": 4, "timeoutSeconds": 3,
        });
        self.api.create(PODS, &json!({"metadata": {"name": PROBED}, "spec": spec}));
        let web = objects::workload(WEB, &objects::pod_spec(None, "exec /serve"));
        self.api.create("/apis/apps/v1/namespaces/default/daemonsets", &web);
        for app in [TARGET, WEB] {
            self.api.create("/api/v1/namespaces/default/services", &objects::service(app));
            let ingress = objects::ingress(app, &format!("*.{app}.test"));
            self.api.create("/apis/networking.k8s.io/v1/namespaces/default/ingresses", &ingress);
        }
        self.api.wait(&format!("{PODS}/{PROBED}"), "running", |pod| {
            pod["status"]["phase"] == "Running"
        });
    }

    pub fn servers(&self) -> impl Iterator<Item = &Node> {
        std::iter::once(&self.server).chain(&self.spare_servers)
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.servers().chain([&self.agent, &self.victim])
    }

    pub fn is_steady(&self, node: &Node) -> bool {
        [&self.server.name, &self.agent.name].contains(&&node.name)
    }

    pub fn api_of(&self, server: &Node) -> Api {
        Api { address: server.address, ..self.api.clone() }
    }

    pub fn new_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    pub fn new_name(&self, kind: &str) -> String {
        format!("{NAME_PREFIX}{kind}{}", self.new_number())
    }

    pub fn skiff(&self, args: &[&str]) -> Result<String, String> {
        skiff(&self.server, args)
    }

    /// Runs a shell script in a pod.
    pub fn exec(&self, pod: &str, script: &str) -> Result<String, String> {
        self.skiff(&["exec", pod, "--", "sh", "-c", script])
    }

    pub fn delete_tokens(&self) {
        let selector = "fieldSelector=type%3Dbootstrap.kubernetes.io/token";
        self.api.delete(&format!("/api/v1/namespaces/kube-system/secrets?{selector}"));
    }

    /// The path of the DaemonSet's pods on a node.
    pub fn web_pods(node: &Node) -> String {
        format!("{}&fieldSelector=spec.nodeName%3D{}", objects::of_app(PODS, WEB), node.name)
    }

    /// Deletes the DaemonSet's pod on a node, and waits for the next one.
    pub fn replace_web_pod(&self, node: &Node) {
        let pods = eventually("the pods", DEADLINE, || self.api.list(&Self::web_pods(node)));
        for pod in pods {
            let path = format!("{PODS}/{}", objects::name(&pod));
            eventually(&format!("{} to remove {path}", node.name), DEADLINE, || {
                node.pid().ok_or("it is off")?;
                match self.api.send("DELETE", &path, None)?.code {
                    404 => Ok(()),
                    code => Err(format!("status {code}")),
                }
            });
        }
        self.wait_working(node);
    }

    /// Waits until a node does its job.
    pub fn wait_working(&self, node: &Node) {
        eventually(&format!("{} to work", node.name), DEADLINE, || self.check(node));
    }

    fn check(&self, node: &Node) -> Result<(), String> {
        node.pid().ok_or("it is off")?;
        if node.role != Role::Agent {
            self.api_of(node).text("/readyz")?;
        }
        if !node.runs_pods() {
            return Ok(());
        }
        let object = self.api.get(&format!("{NODES}/{}", node.name))?;
        let taints = &object["spec"]["taints"];
        if !objects::is_ready(&object) || taints.get(0).is_some() {
            return Err(format!("taints {taints}, conditions {}", object["status"]["conditions"]));
        }
        match self.api.list(&Self::web_pods(node))?.as_slice() {
            [pod] if objects::is_ready(pod) => {
                self.api.text(&format!("{PODS}/{}/log", objects::name(pod)))?;
            }
            pods => {
                let statuses: Value = pods.iter().map(|pod| pod["status"].clone()).collect();
                return Err(format!("its pods have the statuses {statuses}"));
            }
        }
        ask_ingress(node.address, &format!("any.{TARGET}.test"), 200)
    }

    /// Waits until the whole cluster works.
    pub fn converge(&self) {
        self.nodes().for_each(|node| self.wait_working(node));
        eventually("every node to reach every pod", DEADLINE, || {
            let nodes: Vec<_> = self.nodes().filter(|node| node.runs_pods()).collect();
            for node in &nodes {
                for _ in &nodes {
                    ask_ingress(node.address, &format!("any.{WEB}.test"), 200)?;
                }
            }
            Ok(())
        });
        eventually("a healthy status", DEADLINE, || self.skiff(&["status"]));
    }
}

fn skiff(server: &Node, args: &[&str]) -> Result<String, String> {
    output(server.skiff().env("KUBECONFIG", server.path("kubeconfig")).args(args))
}

/// The flags with which a new machine joins.
pub fn join_flags(server: &Node, role: Role) -> [String; 2] {
    let role = if role == Role::Agent { "--role=agent" } else { "--role=server" };
    let token = eventually("a token", DEADLINE, || skiff(server, &["token", "create", role]));
    [format!("--server=https://{}:6443", server.address), format!("--token={}", token.trim())]
}
