//! The cluster on several machines. Here a server and an agent: joining, the pod network between them, and what goes on
//! when one of the two is away. `authority` exchanges whom all of them believe, `nat` has a node that nobody can call,
//! `servers` has three servers, `quorum` loses two of them for good, `refused` has machines that cannot join, `lab` the
//! lab of five hosts, `parts` every part as its own process, `vagrant` the lab of virtual machines and what is a
//! service, `witness` two servers and a third vote, `rejoin` a machine whose Node was deleted while it was off.

mod acme;
mod address;
mod authority;
mod connections;
mod disaster;
mod dropped_packets;
mod encryption;
mod expiry;
mod faults;
mod firewall;
mod ingress_address;
mod lab;
mod linearizability;
mod nat;
mod node_name;
mod own_token;
mod package;
mod parts;
mod paths;
mod policies;
mod quorum;
mod records;
mod recovery;
mod refused;
mod rejoin;
mod retired;
mod servers;
mod shutdown;
mod upgrade;
mod vagrant;
mod virtual_ip;
mod volumes;
mod witness;

use std::time::Duration;

use skiff_e2e::cluster::{Cluster, binary};
use skiff_e2e::eventually;
use skiff_e2e::machines::Machines;

const SOON: Duration = Duration::from_secs(120);
/// A silent node is NotReady after 40 seconds; its pods are replaced after their tolerations.
const REPLACED: Duration = Duration::from_secs(120);
/// More than the packets of any buffer on the way.
const BIG_BYTES: usize = 4 << 20;

/// A web server on a node: it answers with its name, and has a big file. Ready once it serves.
fn pod(name: &str, node: &str) -> String {
    let serve = format!(
        "mkdir /srv; echo -n {name} > /srv/name; dd if=/dev/zero of=/srv/big bs={BIG_BYTES} count=1; echo serving; \
         exec httpd -f -p 8080 -h /srv"
    );
    format!(
        r#"
apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}, all: "yes"}}}}
spec:
  nodeName: {node}
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: skiff.local/demo-web:1
    command: [sh, -c, "{serve}"]
    readinessProbe: {{httpGet: {{path: /name, port: 8080}}, periodSeconds: 1}}
---
"#
    )
}

fn service(name: &str) -> String {
    format!(
        r#"
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec:
  selector: {{app: {name}}}
  ports: [{{port: 80, targetPort: 8080}}]
---
"#
    )
}

/// What a pod gets from a URL.
fn from_pod(cluster: &Cluster, pod: &str, url: &str) -> Result<String, String> {
    let done = cluster.try_skiff(&["exec", pod, "--", "timeout", "5", "wget", "-qO-", url]);
    match done.status.success() {
        true => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
        false => Err(String::from_utf8_lossy(&done.stderr).into_owned()),
    }
}

fn field(cluster: &Cluster, object: &[&str], path: &str) -> String {
    let template = format!("jsonpath={path}");
    let mut args = vec!["get"];
    args.extend(object);
    args.extend(["-o", &template]);
    cluster.skiff(&args)
}

fn all_ready(cluster: &Cluster, pods: &[&str]) {
    for pod in pods {
        let path = "{.status.containerStatuses[0].ready}";
        cluster.wait_field(&["pod", pod], path, "true", SOON);
    }
}

/// Every pod reaches every other one, by its own address, by the Service of the one behind it, and with full packets.
fn everybody_reaches_everybody(cluster: &Cluster, pods: &[&str]) {
    for to in pods {
        let ip = field(cluster, &["pod", to], "{.status.podIP}");
        let service = field(cluster, &["service", to], "{.spec.clusterIP}");
        for from in pods {
            for url in [format!("http://{ip}:8080/name"), format!("http://{service}/name")] {
                let what = format!("{from} asks {to} at {url}");
                eventually(&what, SOON, || match from_pod(cluster, from, &url)? {
                    answer if answer == *to => Ok(()),
                    answer => Err(answer),
                });
            }
            let url = format!("http://{ip}:8080/big");
            let big = cluster.skiff(&["exec", from, "--", "timeout", "60", "wget", "-qO-", &url]);
            assert_eq!(big.len(), BIG_BYTES, "{from} from {to}");
        }
    }
}

#[test]
fn an_agent_whose_address_changes_is_learnt_again() {
    let machines = Machines::start(1, &[]);
    let (cluster, agent) = (&machines.server, &machines.agents[0]);
    let manifest = pod("near", "node-1") + &service("near") + &pod("far", "node-2");
    cluster.apply(&(manifest + &service("far")));
    all_ready(cluster, &["near", "far"]);
    let (network, _) = agent.host.address.rsplit_once('.').expect("an address");
    for change in [
        format!("addr del {}/24 dev eth0", agent.host.address),
        format!("addr add {network}.77/24 dev eth0"),
        format!("route add default via {network}.254"),
    ] {
        let done = agent.host.run("ip", &change.split(' ').collect::<Vec<_>>());
        assert!(done.status.success(), "ip {change}: {done:?}");
    }
    let address = "{.status.addresses[?(@.type==\"InternalIP\")].address}";
    cluster.wait_field(&["node", "node-2"], address, &format!("{network}.77"), SOON);
    everybody_reaches_everybody(cluster, &["near", "far"]);
    let restarts = "{.status.containerStatuses[0].restartCount}";
    assert_eq!(field(cluster, &["pod", "far"], restarts), "0");
}

#[test]
fn pods_on_two_machines_reach_each_other_as_policies_allow() {
    let machines = Machines::start(1, &[]);
    let cluster = &machines.server;
    let pods = ["one", "two", "far"];
    let manifest: String = [("one", "node-1"), ("two", "node-1"), ("far", "node-2")]
        .iter()
        .map(|(name, node)| pod(name, node) + &service(name))
        .collect();
    cluster.apply(&manifest);
    all_ready(cluster, &pods);
    everybody_reaches_everybody(cluster, &pods);
    let mtu = cluster.skiff(&["exec", "far", "--", "cat", "/sys/class/net/eth0/mtu"]);
    assert_eq!(mtu.trim(), "1450", "room for the tunnel's headers");
    let log = cluster.skiff(&["logs", "far"]);
    assert!(log.contains("serving\n"), "{log}");

    policies_hold_on_both_machines(&machines);
    a_trace_tells_the_way(cluster);
    nothing_is_left(machines);
}

/// A server and an agent that runs the pod `far`, with its Service.
fn with_pod_on_agent() -> Machines {
    let machines = Machines::start(1, &[]);
    machines.server.apply(&(pod("far", "node-2") + &service("far")));
    all_ready(&machines.server, &["far"]);
    machines
}

#[test]
fn traffic_continues_while_either_machine_restarts() {
    let mut machines = with_pod_on_agent();
    a_node_port_is_on_each_node(&machines);
    an_agent_serves_https_unless_it_is_opted_out(&machines);
    an_agent_comes_back(&mut machines);
    certificates_are_exchanged(&machines);
    traffic_goes_on_without_the_server(&mut machines);
    nothing_is_left(machines);
}

const POLICIES: &str = r#"
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-one}
spec:
  podSelector: {matchLabels: {app: far}}
  ingress: [{from: [{podSelector: {matchLabels: {app: one}}}], ports: [{port: 8080}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: alone}
spec:
  podSelector: {matchLabels: {app: two}}
  policyTypes: [Ingress, Egress]
"#;

fn reaches(cluster: &Cluster, from: &str, to: &str) -> bool {
    let url = format!("http://{}/name", field(cluster, &["service", to], "{.spec.clusterIP}"));
    let wget = ["exec", from, "--", "timeout", "1", "wget", "-qO-", &url];
    cluster.try_skiff(&wget).status.success()
}

/// Between two machines, and between two pods of one.
fn policies_hold_on_both_machines(machines: &Machines) {
    let cluster = &machines.server;
    cluster.apply(POLICIES);
    eventually("policies to hold", SOON, || {
        let open = [("two", "far"), ("two", "one"), ("one", "two"), ("far", "two")]
            .into_iter()
            .filter(|(from, to)| reaches(cluster, from, to));
        let open: Vec<_> = open.collect();
        if open.is_empty() { Ok(()) } else { Err(format!("{open:?}")) }
    });
    eventually("allowed connections to succeed", SOON, || {
        match (reaches(cluster, "one", "far"), reaches(cluster, "far", "one")) {
            (true, true) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    // A pod is held from its first moment on: it tries before anybody could have heard of it.
    let url = format!("http://{}:8080/name", field(cluster, &["pod", "far"], "{.status.podIP}"));
    let quick = pod("quick", "node-1")
        .replace("app: quick", "app: two")
        .replace("mkdir /srv;", &format!("timeout 1 wget -qO- {url} && echo open; mkdir /srv;"));
    cluster.apply(&quick);
    all_ready(cluster, &["quick"]);
    eventually("the pod's first words", SOON, || {
        let log = cluster.skiff(&["logs", "quick"]);
        assert!(!log.contains("open"), "it was open at first: {log}");
        if log.contains("serving") { Ok(()) } else { Err(log) }
    });
    cluster.skiff(&["delete", "pod", "quick"]);
}

fn traced(cluster: &Cluster, args: &[&str]) -> String {
    let done = cluster.try_skiff(&[&["trace"], args].concat());
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(!text.is_empty(), "{}", String::from_utf8_lossy(&done.stderr));
    text
}

/// With the policies in force; then they go.
fn a_trace_tells_the_way(cluster: &Cluster) {
    let text = traced(cluster, &["svc/far", "--from", "pod/one"]);
    assert!(text.ends_with("Pod one reaches Service far in pod far.\n"), "{text}");
    for words in ["NetworkPolicies", "ingress default/only-one", "skiff-vxlan", "listens on"] {
        assert!(text.contains(words), "{words:?} is not in {text}");
    }
    let text = traced(cluster, &["svc/far", "--from", "pod/one", "--live"]);
    assert!(text.ends_with("in pod far; confirmed by the probe (connected).\n"), "{text}");
    for words in ["ip skiff-proxy services", "connection tracking: ", "translated to", "counted: "]
    {
        assert!(text.contains(words), "{words:?} is not in {text}");
    }
    let text = cluster.skiff(&["describe", "service", "far"]);
    assert!(text.contains("Traffic:") && text.contains("Connections"), "{text}");
    let text = traced(cluster, &["svc/far:80", "--from", "pod/two"]);
    let end = "Pod two does not reach Service far: NetworkPolicy default/alone does not allow egress to far.\n";
    assert!(text.ends_with(end), "{text}");
    let url = format!(
        "http://{}/",
        field(cluster, &["node", "node-2"], "{.status.addresses[0].address}")
    );
    let text = traced(cluster, &[&url, "--from", "pod/two"]);
    assert!(text.contains("NetworkPolicy default/alone does not allow egress"), "{text}");
    let text = traced(cluster, &["pod/far:9090", "--from", "node/node-2"]);
    assert!(text.contains("nothing in pod far listens on port 9090 (open ports: 8080)"), "{text}");
    cluster.skiff(&["delete", "networkpolicy", "only-one", "alone"]);
    eventually("no policy, no table", SOON, || {
        let tables = cluster.host.run("nft", &["list", "tables"]);
        let tables = String::from_utf8_lossy(&tables.stdout).into_owned();
        if tables.contains("skiff-policy") { Err(tables) } else { Ok(()) }
    });
    eventually("everything is open again", SOON, || match reaches(cluster, "two", "far") {
        true => Ok(()),
        false => Err("two does not reach far".to_owned()),
    });
    let text = traced(cluster, &["dns", "far", "--from", "pod/one"]);
    assert!(text.contains("the Service default/far"), "{text}");
    cluster.apply(&service("nobody"));
    let text = traced(cluster, &["svc/nobody", "--from", "pod/one"]);
    let end = "Service nobody has no endpoint: no pod has the labels app=nobody.\n";
    assert!(text.ends_with(end), "{text}");
    cluster.skiff(&["delete", "service", "nobody"]);
}

fn a_node_port_is_on_each_node(machines: &Machines) {
    let cluster = &machines.server;
    let port = r#"{"spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30777}]}}"#;
    cluster.skiff(&["patch", "service", "far", "-p", port]);
    for address in [&cluster.host.address, &machines.agents[0].host.address] {
        let url = format!("http://{address}:30777/name");
        eventually(&url, SOON, || match cluster.http(&url, None)? {
            answer if answer == "far" => Ok(()),
            answer => Err(answer),
        });
    }
}

fn an_agent_serves_https_unless_it_is_opted_out(machines: &Machines) {
    const LABEL: &str = "node-restriction.kubernetes.io/ingress-tls";
    let cluster = &machines.server;
    let [cert, key] = ["far.crt", "far.key"].map(|name| cluster.path(name).display().to_string());
    let make =
        format!("req -x509 -newkey rsa:2048 -nodes -subj /CN=far.test -out {cert} -keyout {key}");
    assert!(cluster.host.run("openssl", &make.split(' ').collect::<Vec<_>>()).status.success());
    let curl = |host: &str, ca: &str, trusted: bool| {
        let agent = format!("{host}:443:{}", machines.agents[0].host.address);
        let url = format!("https://{host}/name");
        let args = ["-sS", "-m", "5", "--cacert", ca, "--resolve", &agent, &url];
        eventually(&format!("the agent to be trusted for {host}: {trusted}"), SOON, || {
            let done = cluster.host.run("curl", &args);
            // 60: curl does not trust the certificate.
            let is = if trusted { done.stdout == b"far" } else { done.status.code() == Some(60) };
            if is { Ok(()) } else { Err(format!("{done:?}")) }
        });
    };
    // Until the Secret exists, the agent gets a certificate from the cluster CA.
    cluster.skiff(&["create", "ingress", "far", "--rule", "far.test/*=far:80,tls=far"]);
    curl("far.test", &cluster.path("data/tls/cluster-ca.crt").display().to_string(), true);
    cluster.skiff(&["create", "secret", "tls", "far", "--cert", &cert, "--key", &key]);
    let as_node = ["get", "secret", "far", "--as=system:node:node-2", "--as-group=system:nodes"];
    let expect = |trusted: bool| {
        curl("far.test", &cert, trusted);
        assert_eq!(cluster.try_skiff(&as_node).status.success(), trusted);
    };
    expect(true);
    let log = machines.agents[0].log();
    assert!(!log.contains("cannot list resource \"secrets\""), "{log}");
    cluster.skiff(&["label", "node", "node-2", &format!("{LABEL}=false")]);
    expect(false);
    cluster.skiff(&["label", "node", "node-2", &format!("{LABEL}-")]);
    expect(true);
}

fn an_agent_comes_back(machines: &mut Machines) {
    let started = "{.status.containerStatuses[0].state.running.startedAt}";
    let before = field(&machines.server, &["pod", "far"], started);
    let agent = &mut machines.agents[0];
    agent.kill();
    let url = format!("http://{}:30777/name", agent.host.address);
    assert_eq!(machines.server.http(&url, None).expect("answers without its agent"), "far");
    // It needs no token any more.
    agent.token.clear();
    agent.start();
    eventually("logs of the pod", SOON, || {
        let log = machines.server.try_skiff(&["logs", "far"]);
        if log.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&log.stderr).into_owned())
        }
    });
    assert_eq!(field(&machines.server, &["pod", "far"], started), before, "was not started anew");
}

/// Without a restart, on the server and on the agent.
fn certificates_are_exchanged(machines: &Machines) {
    let agent = &machines.agents[0];
    let hosts = [(&machines.server.host, &machines.server.dir), (&agent.host, &agent.dir)];
    for ((host, dir), node) in hosts.into_iter().zip(["node-1", "node-2"]) {
        let path = |name: &str| dir.path().join(name).display().to_string();
        let (data, run) = (path("data"), path("run"));
        let done = host.run(
            &binary().display().to_string(),
            &["cert", "rotate", "--data-dir", &data, "--run-dir", &run],
        );
        let said = String::from_utf8_lossy(&done.stdout).into_owned();
        assert!(done.status.success() && said.contains(&format!("system:node:{node}")), "{done:?}");
    }
    assert!(machines.server.skiff(&["logs", "far"]).contains("serving\n"));
}

fn traffic_goes_on_without_the_server(machines: &mut Machines) {
    machines.server.kill_server();
    let url = format!("http://{}:30777/name", machines.agents[0].host.address);
    for _ in 0..10 {
        assert_eq!(machines.server.http(&url, None).expect("answers without the server"), "far");
    }
    machines.server.start_server();
    machines.server.wait_ready();
    // The agent hears of what is new.
    machines.server.apply(&pod("late", "node-2"));
    all_ready(&machines.server, &["late"]);
    machines.server.skiff(&["delete", "pod", "late"]);
}

#[test]
fn pods_of_a_lost_node_are_replaced() {
    let mut machines = Machines::start(1, &[]);
    let cluster = &machines.server;
    cluster.apply(
        r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: moving}
spec:
  replicas: 1
  selector: {matchLabels: {app: moving}}
  template:
    metadata: {labels: {app: moving}}
    spec:
      terminationGracePeriodSeconds: 0
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            preference:
              matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-2]}]
      tolerations:
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 1}
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 1}
      containers:
      - name: main
        image: skiff.local/demo-web:1
        command: [sleep, "10000"]
"#,
    );
    cluster.skiff(&["rollout", "status", "deployment/moving", "--timeout", "120s"]);
    let nodes = |cluster: &Cluster| {
        let running = ["pods", "-l", "app=moving", "--field-selector", "status.phase=Running"];
        field(cluster, &running, "{.items[*].spec.nodeName}")
    };
    assert_eq!(nodes(cluster), "node-2");
    machines.agents[0].kill();
    eventually("another pod on the other node", REPLACED, || {
        let found = nodes(cluster);
        if found.contains("node-1") { Ok(()) } else { Err(found) }
    });
    machines.wait_node("node-2", "Unknown");
    // Nobody is there to end a pod, until somebody vouches that the machine is off.
    cluster.apply(&pod("stuck", "node-2").replace("Seconds: 0", "Seconds: 30"));
    cluster.skiff(&["delete", "pod", "stuck", "--wait=false"]);
    cluster.skiff(&["get", "pod", "stuck"]);
    cluster.skiff(&["taint", "node", "node-2", "node.kubernetes.io/out-of-service:NoSchedule"]);
    cluster.skiff(&["wait", "pod", "stuck", "--for=delete", "--timeout=120s"]);
    cluster.skiff(&["taint", "node", "node-2", "node.kubernetes.io/out-of-service-"]);
    machines.agents[0].start();
    machines.wait_node("node-2", "True");
    eventually("the old pod to be gone", SOON, || {
        let found =
            field(&machines.server, &["pods", "-l", "app=moving"], "{.items[*].spec.nodeName}");
        if found == "node-1" { Ok(()) } else { Err(found) }
    });
}

fn nothing_is_left(mut machines: Machines) {
    for mut agent in machines.agents.drain(..) {
        let before = agent.host.network_state();
        assert!(before.contains("skiff-vxlan"), "{before}");
        let done = agent.clean_up();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stdout));
        let after = agent.host.network_state().to_lowercase();
        assert!(!after.contains("skiff") && !after.contains("veth"), "{after}");
    }
    let done = machines.server.clean_up();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stdout));
    let routes = machines.server.host.run("ip", &["route"]);
    let routes = String::from_utf8_lossy(&routes.stdout).into_owned();
    assert!(!routes.contains("10.42."), "{routes}");
}

#[test]
fn host_gw_routes_pods_also_after_a_node_rejoins() {
    let mut machines = Machines::start(1, &[]);
    // Made with a tunnel. An agent hears of the servers' other flags when it is started anew.
    machines.server.stop_server();
    machines.server.extra.extend(["--network-backend", "host-gw"].map(str::to_owned));
    machines.server.start_server();
    machines.server.wait_ready();
    machines.agents[0].kill();
    machines.agents[0].start();
    let cluster = &machines.server;
    let manifest: String = [("one", "node-1"), ("far", "node-2")]
        .iter()
        .map(|(name, node)| pod(name, node) + &service(name))
        .collect();
    cluster.apply(&manifest);
    all_ready(cluster, &["one", "far"]);
    everybody_reaches_everybody(cluster, &["one", "far"]);
    let routes = cluster.host.run("ip", &["route"]);
    let routes = String::from_utf8_lossy(&routes.stdout).into_owned();
    let way = format!("via {}", machines.agents[0].host.address);
    assert!(routes.contains(&way) && !routes.contains("skiff-vxlan"), "{routes}");
    rejoin::a_node_that_was_deleted_while_it_was_off_comes_back(&mut machines);
}

#[test]
fn an_agent_with_a_bad_token_or_a_taken_name_cannot_join() {
    let machines = Machines::start(1, &[]);
    let cluster = &machines.server;
    let token = cluster.skiff(&["token", "create"]).trim().to_owned();
    let (bootstrap, hash) = token.rsplit_once('.').expect("three parts");
    let id = bootstrap.split('.').next().expect("an id");
    let mut agent = machines.new_agent(2, "");
    agent.name = "node-2".into();
    let mut refused = |token: &str, words: &str| {
        agent.token = token.into();
        agent.start();
        let said = agent.last_words();
        assert!(said.contains(words), "{words:?} is not in {said}");
    };
    refused(&token, "another machine is already registered as node node-2");
    refused(&format!("{bootstrap}.{}", "0".repeat(64)), "the token is not for the cluster at");
    refused(&format!("zzzzzz.0123456789abcdef.{hash}"), "this cluster has no token zzzzzz");
    refused(bootstrap, "the token is malformed");
    let listed = cluster.skiff(&["token", "list"]);
    assert!(listed.contains(id) && !listed.contains(bootstrap), "{listed}");
    cluster.skiff(&["token", "delete", id]);
    refused(&token, &format!("this cluster has no token {id}"));
    let brief = cluster.skiff(&["token", "create", "--ttl", "1s"]).trim().to_owned();
    eventually("the token to expire", SOON, || match cluster.skiff(&["token", "list"]) {
        listed if listed.contains("<expired>") => Ok(()),
        listed => Err(listed),
    });
    let (id, _) = brief.split_once('.').expect("an id");
    refused(&brief, &format!("token {id} expired"));
}

#[test]
fn creating_a_token_deletes_those_that_expired_long_ago() {
    let cluster = Cluster::start_with("old-tokens", &["--disable-agent"]);
    let create = |ttl| cluster.skiff(&["token", "create", "--ttl", ttl])[..6].to_owned();
    let [old, recent, valid, permanent] = ["1h", "1h", "1h", "0"].map(create);
    for (id, days) in [(&old, 31), (&recent, 29)] {
        let end = std::time::SystemTime::now() - Duration::from_secs(days * 86_400);
        let end = skiff_proto::Timestamp::seconds(end);
        let patch = format!(r#"{{"stringData": {{"expiration": "{end}"}}}}"#);
        let name = format!("bootstrap-token-{id}");
        cluster.skiff(&["-n", "kube-system", "patch", "secret", &name, "-p", &patch]);
    }
    create("1h");
    let listed = cluster.skiff(&["token", "list"]);
    let is_listed = [old, recent, valid, permanent].map(|id| listed.contains(&id));
    assert_eq!(is_listed, [false, true, true, true], "{listed}");
}

/// What the copy of an agent's files is still good for: the node's own Node.
fn a_thief_reads(machines: &Machines) -> Result<(), String> {
    let path = machines.server.path("stolen.yaml").display().to_string();
    let done = machines.server.try_skiff(&["--kubeconfig", &path, "get", "node", "node-2"]);
    match done.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&done.stderr).into_owned()),
    }
}

fn steal(machines: &Machines) {
    let dir = machines.server.path("stolen");
    let _ = std::fs::remove_dir_all(&dir);
    let from = machines.agents[0].dir.path().join("data/agent");
    std::fs::create_dir(&dir).expect("a directory");
    let file = |name: &str| {
        std::fs::copy(from.join(name), dir.join(name)).expect(name);
        dir.join(name).display().to_string()
    };
    let (ca, cert, key) = (file("ca.crt"), file("client.crt"), file("node.key"));
    let text = format!(
        "clusters: [{{name: c, cluster: {{server: 'https://127.0.0.1:6443', certificate-authority: {ca}}}}}]\n\
         users: [{{name: u, user: {{client-certificate: {cert}, client-key: {key}}}}}]\n\
         contexts: [{{name: c, context: {{cluster: c, user: u}}}}]\ncurrent-context: c\n"
    );
    std::fs::write(machines.server.path("stolen.yaml"), text).expect("writes");
    a_thief_reads(machines).expect("what the node may read");
}

#[test]
fn a_stolen_key_is_of_no_use() {
    let machines = &mut with_pod_on_agent();
    let uid = |machines: &Machines| field(&machines.server, &["node", "node-2"], "{.metadata.uid}");
    let first = uid(machines);
    for (end, keeps_its_node) in
        [(["cert", "revoke", "node/node-2"], true), (["delete", "node", "node-2"], false)]
    {
        steal(machines);
        machines.server.skiff(&end);
        let agent = &mut machines.agents[0];
        let said = agent.last_words();
        assert!(said.contains("no longer a member of the cluster"), "{said}");
        let refused = a_thief_reads(machines).expect_err("of no use");
        assert!(refused.contains("the certificate of node node-2 is revoked"), "{refused}");
        // The machine itself comes back, with a token and another key.
        machines.agents[0].token = machines.server.skiff(&["token", "create"]).trim().to_owned();
        machines.agents[0].start();
        eventually("the machine to join again", SOON, || match machines.agents[0].log() {
            log if log.contains("joined the cluster") => Ok(()),
            log => Err(log),
        });
        machines.wait_node("node-2", "True");
        a_thief_reads(machines).expect_err("of no use");
        assert_eq!(uid(machines) == first, keeps_its_node);
        all_ready(&machines.server, if keeps_its_node { &["far"] } else { &[] });
    }
}
