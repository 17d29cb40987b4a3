//! A node's clients while skiff restarts.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::time::Duration;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::traffic::{Target, Traffic, look_up};
use skiff_e2e::{TIMEOUT, eventually};

fn start(purpose: &str, flags: &[&str]) -> (Cluster, Target) {
    let cluster = Cluster::start_with(purpose, flags);
    let target = Target { netns: cluster.host.name.clone(), address: cluster.host.address.clone() };
    cluster.apply(&target.start_backend());
    eventually("the route and the name", TIMEOUT, || target.check());
    (cluster, target)
}

fn wait_processes(cluster: &Cluster, wanted: usize) {
    let pattern = format!("^[^ ]+ server .*--data-dir {} ", cluster.path("data").display());
    eventually(&format!("{wanted} processes"), TIMEOUT, || {
        let found = cluster.host.run("pgrep", &["-af", &pattern]).stdout;
        let found = String::from_utf8_lossy(&found);
        if found.lines().count() == wanted { Ok(()) } else { Err(found.into()) }
    });
}

fn wait_log(cluster: &Cluster, text: &str, count: usize) {
    eventually(text, TIMEOUT, || match cluster.log().matches(text).count() {
        found if found >= count => Ok(()),
        found => Err(format!("{found} times")),
    });
}

/// The table is written once a start is complete.
fn wait_rules(cluster: &Cluster) {
    eventually("the wait rules", TIMEOUT, || {
        let state = cluster.host.network_state();
        if state.contains("skiff-restart") { Ok(()) } else { Err(state) }
    });
}

#[test]
fn restarts_and_failed_starts_lose_no_request() {
    let (mut cluster, target) = start("handover", &["--keep-serving"]);
    let (mut traffic, mut websocket) = (Traffic::start(&target), target.websocket());
    for restarts in 1..=2 {
        cluster.stop_server();
        traffic.assert_served();
        cluster.start_server();
        wait_log(&cluster, "another process serves new clients", restarts);
        traffic.assert_served();
    }
    // The first process stays for its WebSocket, beside the current one and its parent.
    wait_processes(&cluster, 3);
    websocket.echo().expect("the WebSocket is open");
    drop(websocket);
    wait_processes(&cluster, 2);
    assert!(!cluster.log().contains("cannot keep serving"), "{}", cluster.log());

    cluster.stop_server();
    let _taken = target.run(|_| TcpListener::bind("0.0.0.0:8443")).expect("binds");
    for (flag, error) in [
        ("--cluster-cidr=nonsense", "nonsense"),
        ("--https-listen-port=8443", "port 8443"),
        ("--ingress-https-port=8443", "the previous process keeps serving"),
    ] {
        cluster.extra.push(flag.into());
        cluster.start_server();
        let log = cluster.wait_failure();
        assert!(log.contains(error), "{flag}: {log}");
        cluster.extra.pop();
        wait_processes(&cluster, 1);
        traffic.assert_served();
    }

    cluster.start_server();
    cluster.wait_ready();
    wait_processes(&cluster, 2);
    traffic.assert_served();
    drop(traffic);
    let cleanup = cluster.clean_up();
    assert!(cleanup.status.success(), "{cleanup:?}");
    wait_processes(&cluster, 0);
    assert!(!cluster.host.network_state().contains("skiff"), "{}", cluster.host.network_state());
}

#[test]
fn a_websocket_ends_after_the_drain_time() {
    let (mut cluster, target) = start("drain", &["--keep-serving", "--restart-drain-time=1s"]);
    let mut websocket = target.websocket();
    cluster.stop_server();
    websocket.echo().expect("open until a successor is ready");
    cluster.start_server();
    eventually("the end of the WebSocket", TIMEOUT, || match websocket.echo() {
        Ok(()) => Err("still open".into()),
        Err(_) => Ok(()),
    });
    target.check().expect("served");

    // The new address cannot be bound while the previous process has the port.
    cluster.stop_server();
    cluster.extra.push(format!("--bind-address={}", target.address));
    cluster.start_server();
    wait_log(&cluster, "another process serves new clients", 2);
    cluster.wait_ready();
    eventually("the route and the name", TIMEOUT, || target.check());

    cluster.kill_server();
    wait_processes(&cluster, 0);
}

#[test]
fn clients_wait_while_no_process_runs() {
    let (mut cluster, target) = start("wait", &[]);
    wait_processes(&cluster, 1);
    for stop in [Cluster::kill_server, Cluster::stop_server] {
        wait_rules(&cluster);
        stop(&mut cluster);
        wait_processes(&cluster, 0);
        let errors = target.run(|target| {
            let brief = Duration::from_millis(200);
            [target.connect(brief).map(drop), look_up(brief)]
                .map(|result| result.map_err(|e| e.kind()))
        });
        assert_eq!(errors, [Err(ErrorKind::TimedOut), Err(ErrorKind::WouldBlock)]);
        let waiting = target.spawn(|target| target.connect(TIMEOUT)?.get());
        cluster.start_server();
        waiting.join().expect("no panic").expect("a response");
        cluster.wait_ready();
    }
}

#[test]
fn the_ingress_and_the_relay_share_port_80() {
    let (mut cluster, target) = start("relay", &["--proxy-mode=userspace"]);
    cluster.apply("{apiVersion: v1, kind: Service, metadata: {name: empty}, spec: {clusterIP: 10.43.7.8, ports: [{port: 80}]}}");
    wait_rules(&cluster);
    let empty = Target { address: "10.43.7.8".into(), ..target.clone() };
    eventually("a refusal", TIMEOUT, || {
        match empty.run(|empty| empty.connect(Duration::from_secs(1)).map(drop)) {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    cluster.kill_server();
    wait_processes(&cluster, 0);
    cluster.start_server();
    // The ingress has no route for the Service's address.
    let response =
        cluster.host.run("curl", &["-sSf", "--noproxy", "*", "-m", "60", "http://10.43.7.7/"]);
    assert!(response.status.success(), "{response:?}");
    cluster.wait_ready();
    target.check().expect("the ingress listens too");
}

#[test]
fn a_stopped_node_fails_the_checks_of_load_balancers_and_its_ports_are_freed() {
    let (mut cluster, target) = start("stale", &["--keep-serving"]);
    cluster.apply(&format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: near}}, spec: {{type: LoadBalancer,
  externalTrafficPolicy: Local, healthCheckNodePort: 30256, ports: [{{port: 81}}]}}}}
---
{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {{name: near, labels: {{kubernetes.io/service-name: near}}}},
  addressType: IPv4, ports: [{{name: '', port: 1}}], endpoints: [{{addresses: [{}], nodeName: node-1}}]}}",
        target.address
    ));
    let wait_status = |cluster: &Cluster, wanted: &str| {
        for port in [10256, 30256] {
            let url = format!("http://{}:{port}/healthz", target.address);
            let flags =
                ["-s", "--noproxy", "*", "-m", "5", "-o", "/dev/null", "-w", "%{http_code}"];
            eventually(&format!("{wanted} from {url}"), TIMEOUT, || {
                let done = cluster.host.run("curl", &[&flags[..], &[&url]].concat());
                if done.stdout == wanted.as_bytes() { Ok(()) } else { Err(format!("{done:?}")) }
            });
        }
    };
    wait_status(&cluster, "200");
    wait_rules(&cluster);
    cluster.stop_server();
    wait_status(&cluster, "503");
    target.check().expect("the ingress and DNS still work");
    // However the process ends from now on, clients stop waiting for it.
    let sets = cluster.host.run("nft", &["list", "sets", "inet"]).stdout;
    assert!(String::from_utf8_lossy(&sets).contains("ipv4 timeout 5m expires"));
    cluster.start_server();
    wait_status(&cluster, "200");
}
