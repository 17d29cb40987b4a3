//! Servers that share their sockets, and servers whose caches have not synced.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use skiff_client::testing::FakeApi;
use skiff_dns::Config;
use skiff_handover::{Ending, Protocol};
use skiff_proto::resource::SERVICES;
use socket2::Socket;
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::server::{WWW, cluster, private_loopback};
use super::support::{ask, read_tcp, receive, send, write_tcp};
use super::upstream::{Mood, Upstream};

pub const WEB: &str = "web.default.svc.cluster.local A";
pub const WEB_ANSWER: &str = "NOERROR\nweb.default.svc.cluster.local. A 10.43.0.1";

pub struct Process {
    pub config: Config,
    pub is_ready: oneshot::Receiver<()>,
    shutdown: CancellationToken,
    running: JoinHandle<Result<(), skiff_dns::DnsError>>,
}

impl Process {
    pub fn start(api: &Arc<FakeApi>, mut config: Config) -> Self {
        config.resolv_conf = "/nowhere/resolv.conf".into();
        let (shutdown, (ready, is_ready)) = (CancellationToken::new(), oneshot::channel());
        let ready = Box::new(move || ready.send(()).expect("the test waits"));
        let running =
            tokio::spawn(skiff_dns::run(api.clone(), config.clone(), shutdown.clone(), ready));
        Self { config, is_ready, shutdown, running }
    }

    pub async fn ready(mut self) -> Self {
        (&mut self.is_ready).await.expect("the server becomes ready");
        self
    }

    fn shut_down(&self, ending: Ending) {
        self.config.handover.set_ending(ending);
        self.shutdown.cancel();
    }

    pub async fn stop(self) {
        self.shutdown.cancel();
        self.running.await.expect("no panic").expect("no error");
    }

    async fn has_problem(&self, wanted: bool) {
        let mut problem = self.config.problem.subscribe();
        problem.wait_for(|problem| problem.is_some() == wanted).await.expect("the sender exists");
    }
}

/// The sockets of a predecessor.
struct Shared {
    at: SocketAddr,
    udp: Socket,
    tcp: Socket,
}

impl Shared {
    fn bind() -> Self {
        let tcp = std::net::TcpListener::bind(private_loopback()).expect("a port");
        tcp.set_nonblocking(true).expect("a valid socket");
        let at = tcp.local_addr().expect("an address");
        let udp = std::net::UdpSocket::bind(at).expect("the same port");
        Self { at, udp: udp.into(), tcp: tcp.into() }
    }

    fn inherit(&self) -> Config {
        let config = Config { own_addresses: false, ..Config::new(self.at, "n1") };
        for (protocol, socket) in [(Protocol::Udp, &self.udp), (Protocol::Tcp, &self.tcp)] {
            config.handover.inherit(protocol, self.at, vec![socket.try_clone().expect("a copy")]);
        }
        config
    }
}

fn forwarding_to(upstream: &Upstream) -> Arc<FakeApi> {
    cluster(json!({"upstreamNameservers": json!([upstream.at.to_string()]).to_string()}))
}

/// Sends a query that the server has forwarded, and that the upstream answers only when the server asks again.
async fn pending_query(upstream: &Upstream, server: SocketAddr) -> UdpSocket {
    upstream.set(Mood::IgnoresFirst);
    let client = send(server, "www.example.org A").await;
    while upstream.asked("www.example.org.") == 0 {
        sleep(Duration::from_millis(5)).await;
    }
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_server_answers_what_it_has_read_and_leaves_the_rest_to_its_successor() {
    let (upstream, sockets) = (Upstream::start().await, Shared::bind());
    let api = forwarding_to(&upstream);
    let old = Process::start(&api, sockets.inherit()).ready().await;
    let silent = TcpStream::connect(sockets.at).await.expect("a connection");
    // Connections are accepted in order, so the server has both after this response.
    let mut used = TcpStream::connect(sockets.at).await.expect("a connection");
    write_tcp(&mut used, WEB).await;
    assert_eq!(read_tcp(&mut used).await, WEB_ANSWER);
    let forwarded = pending_query(&upstream, sockets.at).await;

    old.shut_down(Ending::Drain(Duration::from_secs(300)));
    assert_eq!(receive(&forwarded).await, WWW);
    for mut stream in [silent, used] {
        write_tcp(&mut stream, WEB).await;
        assert_eq!(read_tcp(&mut stream).await, WEB_ANSWER);
    }
    old.stop().await;

    let waiting = send(sockets.at, WEB).await;
    let mut queued = TcpStream::connect(sockets.at).await.expect("a connection");
    write_tcp(&mut queued, WEB).await;
    let new = Process::start(&api, sockets.inherit()).ready().await;
    assert_eq!(receive(&waiting).await, WEB_ANSWER);
    assert_eq!(read_tcp(&mut queued).await, WEB_ANSWER);
    new.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_a_successor_answers_forwarded_queries_before_it_stops() {
    let (upstream, sockets) = (Upstream::start().await, Shared::bind());
    let server = Process::start(&forwarding_to(&upstream), sockets.inherit()).ready().await;
    let forwarded = pending_query(&upstream, sockets.at).await.into_std().expect("a socket");
    server.stop().await;
    assert!(forwarded.recv(&mut [0; 512]).is_ok(), "the response has arrived");
}

#[tokio::test(start_paused = true)]
async fn a_successor_reads_no_query_until_its_caches_have_synced() {
    let (api, sockets) = (cluster(json!({})), Shared::bind());
    api.hold(Some(&SERVICES));
    let mut server = Process::start(&api, sockets.inherit());
    let waiting = send(sockets.at, WEB).await;
    server.has_problem(true).await;
    sleep(Duration::from_secs(3600)).await;
    assert!(server.is_ready.try_recv().is_err());
    tokio::time::resume();
    api.hold(None);
    assert_eq!(receive(&waiting).await, WEB_ANSWER);
    server.has_problem(false).await;
    server.ready().await.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_cannot_sync_reports_it_and_denies_no_name() {
    let (upstream, at) = (Upstream::start().await, Shared::bind().at);
    let api = forwarding_to(&upstream);
    api.hold(Some(&SERVICES));
    let config = Config { own_addresses: false, ..Config::new(at, "n1") };
    let server = Process::start(&api, config).ready().await;
    tokio::time::resume();
    server.has_problem(true).await;
    assert_eq!(ask(at, "www.example.org A").await, WWW);
    // A resolver tries both for the name `web`.
    for query in [WEB, "web A"] {
        assert_eq!(ask(at, query).await, "SERVFAIL");
    }
    api.hold(None);
    server.has_problem(false).await;
    assert_eq!(ask(at, WEB).await, WEB_ANSWER);
    assert_eq!(ask(at, "web A").await, "NXDOMAIN");
    server.stop().await;
}

#[tokio::test]
async fn a_port_that_another_program_has_is_reported_and_waited_for() {
    let held = Shared::bind();
    let config = Config { own_addresses: false, ..Config::new(held.at, "n1") };
    let mut server = Process::start(&FakeApi::new(), config);
    server.has_problem(true).await;
    assert!(server.is_ready.try_recv().is_err());
    drop(held);
    server.has_problem(false).await;
    server.ready().await.stop().await;
}
