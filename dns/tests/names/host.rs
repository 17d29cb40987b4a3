//! The server beside other DNS servers, in a network namespace of its own. These tests need root.

use std::net::SocketAddr;
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::json;
use skiff_dns::Config;
use skiff_dns::host::{DIRECT_PORT, remove_left};
use skiff_host::program::Program;
use skiff_test_support::rerun;
use skiff_test_support::wait::until_ok;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::restart::{Process, WEB, WEB_ANSWER};
use super::server::cluster;
use super::support::{question, read_tcp, text, write_tcp};

const CLUSTER_DNS: [&str; 2] = ["10.43.0.10", "fd00:43::a"];
const LOOPBACK: [&str; 2] = ["127.0.0.1", "::1"];
const OTHER_ANSWER: &str = "NOERROR\nweb.default.svc.cluster.local. A 192.0.2.99";

/// Runs this test again in a new network namespace, and in one that belongs to a user namespace.
fn in_namespaces(test: impl Future<Output = ()>) {
    if rerun::is_child() {
        sh("ip link set lo up");
        return tokio::runtime::Runtime::new().expect("a runtime").block_on(test);
    }
    rerun::assert_passes(&mut rerun::command(&["unshare", "--net"]));
    rerun::assert_passes(&mut rerun::command(&["unshare", "--net", "--map-root-user"]));
}

fn sh(script: &str) -> String {
    Program::new("sh", ["-ec", script]).run().unwrap_or_else(|error| panic!("{script}: {error}"))
}

fn at(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().expect("an address"), port)
}

async fn start() -> Process {
    let listen = Vec::from(CLUSTER_DNS.map(|address| at(address, 53)));
    let config = Config::new(listen[0], "n1");
    Process::start(&cluster(json!({})), Config { listen, ..config }).ready().await
}

/// It has its own address for the Service, which shows who has answered.
struct Dnsmasq(Child);

impl Dnsmasq {
    fn start(flags: &str) -> Self {
        let record = "--host-record=web.default.svc.cluster.local,192.0.2.99";
        let mut command = Command::new("dnsmasq");
        command.args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", record]);
        Self(command.args(flags.split_whitespace()).spawn().expect("dnsmasq"))
    }
}

impl Drop for Dnsmasq {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn try_udp(server: SocketAddr) -> std::io::Result<String> {
    let socket =
        tokio::net::UdpSocket::bind(at(LOOPBACK[usize::from(server.is_ipv6())], 0)).await?;
    socket.connect(server).await?;
    socket.send(&question(WEB)).await?;
    let mut answer = [0; 512];
    let length = timeout(Duration::from_secs(1), socket.recv(&mut answer)).await??;
    Ok(text(&answer[..length]))
}

/// Waits until each address gives this answer over UDP, and then expects it over TCP.
async fn answers(addresses: &[&str], port: u16, expected: &str) {
    for server in addresses.iter().map(|address| at(address, port)) {
        until_ok(async || match try_udp(server).await {
            Ok(answer) if answer == expected => Ok(()),
            other => Err(format!("{server}: {other:?}")),
        })
        .await;
        let mut stream = TcpStream::connect(server).await.expect("a connection");
        write_tcp(&mut stream, WEB).await;
        assert_eq!(read_tcp(&mut stream).await, expected, "{server}");
    }
}

#[test]
fn port_53_is_left_to_other_servers() {
    in_namespaces(async {
        for flags in ["", "--bind-interfaces", "--bind-dynamic"] {
            let mut server = start().await;
            let _other = Dnsmasq::start(flags);
            for _ in ["started before dnsmasq", "started after it"] {
                answers(&LOOPBACK, 53, OTHER_ANSWER).await;
                answers(&CLUSTER_DNS, 53, WEB_ANSWER).await;
                answers(&CLUSTER_DNS, DIRECT_PORT, WEB_ANSWER).await;
                server.stop().await;
                server = start().await;
            }
            server.stop().await;
        }
    });
}

#[test]
fn the_rules_replace_those_of_a_release_and_come_back_until_they_are_removed() {
    in_namespaces(async {
        let released = r"ip address add 10.43.0.10/32 dev lo scope host; nft add table inet skiff-dns
            for hook in prerouting output; do
                nft add chain inet skiff-dns $hook { type filter hook $hook priority raw\; }
                nft add rule inet skiff-dns $hook ip daddr 10.43.0.10 meta l4proto { tcp, udp } th dport 53 notrack
            done";
        let left = || {
            sh(
                "ip -o address show to 10.43.0.0/16; ip -o address show to fd00::/8; nft list tables",
            )
        };
        sh(released);
        assert!(remove_left().expect("it is removed"));
        assert_eq!(left(), "");
        sh(released);
        let (server, _other) = (start().await, Dnsmasq::start(""));
        for damage in [
            "true",
            "nft flush ruleset",
            "nft flush table inet skiff-dns",
            "ip address del 10.43.0.10/32 dev lo",
        ] {
            sh(damage);
            answers(&CLUSTER_DNS, 53, WEB_ANSWER).await;
        }
        let saved = sh("nft list ruleset");
        Program::new("nft", ["--check", "-f", "-"])
            .input(&saved)
            .run()
            .expect("nft can load what it lists");
        server.stop().await;
        assert!(remove_left().expect("it is removed"));
        assert_eq!(left(), "");
    });
}

#[test]
fn a_node_local_cache_gets_the_queries_while_it_runs() {
    in_namespaces(async {
        let server = start().await;
        sh(r"ip link add nodelocaldns type bridge; ip address add 10.43.0.10/32 dev nodelocaldns
            nft add table ip raw; nft add chain ip raw output { type filter hook output priority raw\; }");
        let cache = Dnsmasq::start("--bind-interfaces --listen-address=10.43.0.10");
        sh("nft add rule ip raw output ip daddr 10.43.0.10 th dport 53 notrack
            nft add rule ip raw output ip saddr 10.43.0.10 th sport 53 notrack");
        answers(&CLUSTER_DNS[..1], 53, OTHER_ANSWER).await;
        answers(&CLUSTER_DNS, DIRECT_PORT, WEB_ANSWER).await;
        // The link stays if the cache crashes. A server on all addresses must not take its place.
        drop(cache);
        sh("nft delete table ip raw");
        let _other = Dnsmasq::start("");
        answers(&LOOPBACK, 53, OTHER_ANSWER).await;
        answers(&CLUSTER_DNS, 53, WEB_ANSWER).await;
        server.stop().await;
    });
}
