//! Programs of others: load over HTTP/2, gRPC and WebSocket as their own clients and servers speak them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use serde_json::json;
use skiff_test_support::wait::until;

use super::edge::*;
use super::run;
use crate::fixture::*;

#[tokio::test]
async fn h2load_loses_no_request() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    edge.service("web", "", &[pod.addr]);
    edge.ingress("web", &["web.example"], "/", json!([]), json!({}));
    until("the route", async || edge.get(false, "web.example", "/", "").await.status == 200).await;
    for protocol in ["h2", "http/1.1"] {
        let line = format!(
            "-n 2000 -c 20 -m 10 --npn-list {protocol} --connect-to {} https://web.example/",
            edge.https
        );
        let said = run("h2load", line.split(' ').map(str::to_owned).collect()).await;
        assert!(said.contains("2000 succeeded, 0 failed, 0 errored, 0 timeout"), "{said}");
        assert!(said.contains("status codes: 2000 2xx"), "{said}");
    }
    edge.stop().await;
}

#[tokio::test]
async fn grpc_and_websocket_programs_are_content() {
    let edge = Edge::start().await;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tls/strangers.py");
    // The modules are Debian's, whatever other Python stands in the path.
    let mut command = Command::new("/usr/bin/python3");
    command.arg(script).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::inherit());
    let mut program = command.spawn().expect("python3 starts");
    let mut said = BufReader::new(program.stdout.take().expect("a pipe"));
    let (mut ports, said) = tokio::task::spawn_blocking(move || {
        let mut line = String::new();
        said.read_line(&mut line).expect("reads");
        (line, said)
    })
    .await
    .expect("does not panic");
    ports.truncate(ports.trim_end().len());
    let mut ports = ports.split(' ').map(|port| port.parse().expect("a port"));
    for (name, protocol) in [("grpc", "kubernetes.io/h2c"), ("socket", "")] {
        let pod = SocketAddr::from(([127, 0, 0, 1], ports.next().expect("two ports")));
        edge.service(name, protocol, &[pod]);
        edge.ingress(name, &[&format!("{name}.example")], "/", json!([]), json!({}));
    }
    until("the routes", async || {
        let known = async |host| edge.get(false, host, "/", "").await.status != 404;
        known("grpc.example").await && known("socket.example").await
    })
    .await;
    let ca = edge.dir.path().join("cluster.crt");
    let mut words = program.stdin.take().expect("a pipe");
    writeln!(words, "{} {}", edge.https.port(), ca.display()).expect("writes");
    let told = tokio::task::spawn_blocking(move || {
        let mut told = String::new();
        { said }.read_to_string(&mut told).expect("reads");
        (told, program.wait().expect("ends"))
    });
    let (told, status) = told.await.expect("does not panic");
    assert!(status.success() && told == "grpc ok\nwebsocket ok\n", "{status}: {told}");
    edge.stop().await;
}
