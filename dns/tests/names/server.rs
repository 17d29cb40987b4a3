//! The whole server on loopback, with an API server in memory and upstreams that misbehave.

use std::io::Write;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_dns::{Config, Sockets};
use skiff_proto::resource::{CONFIG_MAPS, EVENTS, PODS, SERVICES};
use skiff_test_support::wait::until_ok;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UdpSocket};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::support::{PATIENCE, ask, question, read_tcp, write_tcp};
use super::upstream::{Mood, Upstream};

struct Server {
    api: Arc<FakeApi>,
    at: SocketAddr,
    shutdown: CancellationToken,
    running: JoinHandle<()>,
}

impl Server {
    async fn start(settings: Value) -> Self {
        let api = cluster(settings);
        let mut config = Config::new(private_loopback(), "n1");
        config.resolv_conf = "/nowhere/resolv.conf".into();
        let sockets = Sockets::bind(&config).expect("sockets");
        let at = sockets.addresses()[0];
        let (shutdown, (ready, is_ready)) = (CancellationToken::new(), oneshot::channel());
        let ready = Box::new(move || ready.send(()).expect("the test waits"));
        let served = skiff_dns::serve(api.clone(), config, sockets, shutdown.clone(), ready);
        let running = tokio::spawn(async move { served.await.expect("serves") });
        is_ready.await.expect("becomes ready");
        Self { api, at, shutdown, running }
    }

    /// With one upstream for everything.
    async fn with(upstream: &Upstream) -> Self {
        let upstreams = json!([upstream.at.to_string()]).to_string();
        Self::start(json!({"upstreamNameservers": upstreams})).await
    }

    async fn ask(&self, asked: &str) -> String {
        ask(self.at, asked).await
    }

    async fn ask_by_tcp(&self, asked: &str) -> String {
        let mut stream = TcpStream::connect(self.at).await.expect("connects");
        write_tcp(&mut stream, asked).await;
        read_tcp(&mut stream).await
    }

    async fn until(&self, asked: &str, expected: &str) {
        until_ok(async || {
            let answer = self.ask(asked).await;
            if answer == expected { Ok(()) } else { Err(format!("{asked}: {answer}")) }
        })
        .await;
    }

    async fn stop(self) {
        self.shutdown.cancel();
        timeout(PATIENCE, self.running).await.expect("stops").expect("without a panic");
    }
}

/// Port 0 on a loopback address that only this process uses. The server needs the same port for UDP
/// and TCP, and on 127.0.0.1 another test may have one of the two.
pub fn private_loopback() -> SocketAddr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    ([127, high + 1, middle, low], 0).into()
}

/// One Service, the pod that the tests are, and the ConfigMap.
pub fn cluster(settings: Value) -> Arc<FakeApi> {
    let api = FakeApi::new();
    api.put(
        &SERVICES,
        json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {"clusterIP": "10.43.0.1", "ports": [{"port": 80}]}}),
    );
    // The client of these tests, as the server sees it.
    api.put(
        &PODS,
        json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "client", "namespace": "default"},
        "spec": {"nodeName": "n1", "containers": [], "dnsConfig": {"searches": ["empty.example"]}},
        "status": {"podIPs": [{"ip": "127.0.0.1"}]}}),
    );
    configure(&api, settings);
    api
}

fn configure(api: &FakeApi, data: Value) {
    api.put(
        &CONFIG_MAPS,
        json!({"apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "skiff-dns", "namespace": "kube-system"}, "data": data}),
    );
}

pub const WWW: &str = "NOERROR\nwww.example.org. A 192.0.2.1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_names_follow_the_objects_and_the_server_stops() {
    let server = Server::start(json!({})).await;
    let web = "web.default.svc.cluster.local";
    let expected = format!("NOERROR\n{web}. A 10.43.0.1");
    assert_eq!(server.ask(&format!("{web} A")).await, expected);
    assert_eq!(server.ask_by_tcp(&format!("{web} A")).await, expected);
    server.api.put(
        &SERVICES,
        json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "new", "namespace": "default"}, "spec": {"clusterIP": "10.43.0.2"}}),
    );
    let new = "new.default.svc.cluster.local";
    server.until(&format!("{new} A"), &format!("NOERROR\n{new}. A 10.43.0.2")).await;
    server.api.remove(&SERVICES, "default", "web");
    let soa = "NXDOMAIN\nns cluster.local. SOA ns.dns.cluster.local.";
    server.until(&format!("{web} A"), soa).await;
    // Nobody to ask.
    assert_eq!(server.ask("www.example.org A").await, "SERVFAIL");
    server.stop().await;
}

/// Each from an address of its own, as pods have them.
/// The program that DNS servers are measured with.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dnsperf_loses_no_answer() {
    let server = Server::start(json!({})).await;
    let (ip, port) = (server.at.ip().to_string(), server.at.port().to_string());
    let said = tokio::task::spawn_blocking(move || {
        let mut command = Command::new("dnsperf");
        command.args(["-s", &ip, "-p", &port, "-c", "4", "-q", "100", "-t", "60"]);
        let mut program =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("starts");
        let questions = "web.default.svc.cluster.local A\nnothing.default.svc.cluster.local AAAA\n";
        let mut input = program.stdin.take().expect("a pipe");
        input.write_all(questions.repeat(5000).as_bytes()).expect("reads");
        drop(input);
        program.wait_with_output().expect("ends").stdout
    });
    let said = String::from_utf8(said.await.expect("does not panic")).expect("text");
    let words: String = said.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains("Queries completed: 10000 (100.00%) Queries lost: 0 (0.00%)"), "{said}");
    assert!(words.contains("NOERROR 5000 (50.00%), NXDOMAIN 5000 (50.00%)"), "{said}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_take_all_connections_keep_no_other_out() {
    let server = Server::start(json!({})).await;
    let mut greedy = Vec::new();
    for host in (10..15).cycle().take(300) {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, host], 0).into()).expect("binds");
        greedy.push(socket.connect(server.at).await.expect("connects"));
    }
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 2], 0).into()).expect("binds");
    let stream = timeout(PATIENCE, socket.connect(server.at)).await.expect("in time");
    let mut stream = stream.expect("connects");
    let message = question("web.default.svc.cluster.local A");
    stream.write_u16(message.len() as u16).await.expect("writes");
    stream.write_all(&message).await.expect("writes");
    // Sooner than idle connections are closed.
    let answered = timeout(Duration::from_secs(8), stream.read_u16()).await;
    assert!(answered.is_ok_and(|length| length.is_ok()), "no answer");
    drop(greedy);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_names_are_asked_for_once() {
    let upstream = Upstream::start().await;
    let server = Server::with(&upstream).await;
    let questions = (0..20).map(|_| server.ask("www.example.org A"));
    for answer in futures_util::future::join_all(questions).await {
        assert_eq!(answer, WWW);
    }
    assert_eq!(upstream.asked("www.example.org."), 1);
    assert_eq!(server.ask("nothing.example.org A").await, "NXDOMAIN");
    assert_eq!(server.ask("nothing.example.org A").await, "NXDOMAIN");
    assert_eq!(upstream.asked("nothing.example.org."), 1);
    // Cut short by UDP, the upstream is asked by TCP, and so is this server.
    let all = server.ask_by_tcp("many.example.org A").await;
    assert_eq!(all.lines().count(), 101, "{all}");
    assert!(server.ask("many.example.org A").await.starts_with("NOERROR truncated\n"));
    upstream.set(Mood::Confused);
    let expected =
        "NOERROR\nalias.example.org. CNAME www.example.org.\nwww.example.org. A 192.0.2.1";
    assert_eq!(server.ask("alias.example.org A").await, expected);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pods_search_list_is_followed_at_once() {
    let upstream = Upstream::start().await;
    let server = Server::with(&upstream).await;
    for (name, rest) in [
        ("www.example.org", "www.example.org. A 192.0.2.1"),
        (
            "alias.example.org",
            "alias.example.org. CNAME www.example.org.\nwww.example.org. A 192.0.2.1",
        ),
        ("web.default.svc", "web.default.svc.cluster.local. A 10.43.0.1"),
    ] {
        let searched = format!("{name}.default.svc.cluster.local");
        let found = rest.split(' ').next().expect("a name");
        let expected = format!("NOERROR\n{searched}. CNAME {found}\n{rest}");
        assert_eq!(server.ask(&format!("{searched} A")).await, expected);
    }
    // The last two have the form of a pod's name, so they may be absolute.
    for name in ["nothing.example.org", "redis", "web.default", "db-0.db"] {
        let answer = server.ask(&format!("{name}.default.svc.cluster.local A")).await;
        assert_eq!(answer, "NXDOMAIN\nns cluster.local. SOA ns.dns.cluster.local.");
    }
    assert_eq!((upstream.asked("redis."), upstream.asked("db-0.db.")), (0, 0));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_search_skips_names_without_addresses_for_both_families() {
    let upstream = Upstream::start().await;
    let server = Server::with(&upstream).await;
    for (name, target) in [
        ("www.example.org", Some("www.example.org.")),
        ("alias.example.org", Some("alias.example.org.")),
        // These have an address in the search domain, which the client must find itself.
        ("v4.example.org", None),
        ("v6.example.org", None),
    ] {
        let searched = format!("{name}.default.svc.cluster.local");
        for kind in ["AAAA", "A"] {
            let answer = server.ask(&format!("{searched} {kind}")).await;
            let expected = match target {
                Some(target) => format!("NOERROR\n{searched}. CNAME {target}"),
                None => "NXDOMAIN".to_owned(),
            };
            assert!(answer.starts_with(&expected), "{name} {kind}: {answer}");
        }
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hosts_may_be_wildcards_and_entries_without_effect_are_reported() {
    let hosts = "192.0.2.1 *.apps.test\n192.0.2.2 *.eu.apps.test db.apps.test\n\
                 192.0.2.3 db*.test web.default.svc.cluster.local\n192.0.2.4";
    let domains = json!({"*.corp.test": ["127.0.0.1:9"], "cluster.local": ["127.0.0.1:9"]});
    let server = Server::start(json!({"hosts": hosts, "stubDomains": domains.to_string()})).await;
    for (name, last) in [("a", 1), ("a.b", 1), ("a.eu", 2), ("db", 2)] {
        let expected = format!("NOERROR\n{name}.apps.test. A 192.0.2.{last}");
        assert_eq!(server.ask(&format!("{name}.apps.test A")).await, expected);
    }
    assert_eq!(server.ask("apps.test A").await, "SERVFAIL", "not matched, and no upstream");
    let entries =
        ["db*.test", "web.default.svc", "192.0.2.4", "*.corp.test", "stubDomains: cluster.local"];
    let reported = |api: &FakeApi| {
        api.all(&EVENTS).iter().any(|event| {
            let message = event["message"].as_str().unwrap_or_default();
            event["reason"] == "EntriesIgnored" && entries.iter().all(|e| message.contains(e))
        })
    };
    server.api.until("an Event lists the entries", reported).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewrites_answer_with_a_cname_and_the_address_of_its_target() {
    let rewrites = "shop.test web.default.svc.cluster.local\n*.apps.test shop.test\n\
                    *.k8s.test *.svc.cluster.local\n*.lan.test *.new.lan.test\n\
                    a.test b.test\nb.test a.test";
    let hosts = "192.0.2.1 db.apps.test *.new.lan.test";
    let server = Server::start(json!({"rewrites": rewrites, "hosts": hosts})).await;
    let web = "web.default.svc.cluster.local.";
    let shop = format!("shop.test. CNAME {web}\n{web} A 10.43.0.1");
    for (name, expected) in [
        ("shop.test", shop.clone()),
        ("x.y.apps.test", format!("x.y.apps.test. CNAME shop.test.\n{shop}")),
        ("db.apps.test", "db.apps.test. A 192.0.2.1".to_owned()),
        ("web.default.k8s.test", format!("web.default.k8s.test. CNAME {web}\n{web} A 10.43.0.1")),
        ("x.lan.test", "x.lan.test. CNAME x.new.lan.test.\nx.new.lan.test. A 192.0.2.1".to_owned()),
    ] {
        assert_eq!(server.ask(&format!("{name} A")).await, format!("NOERROR\n{expected}"));
    }
    assert_eq!(server.ask("a.test A").await, "SERVFAIL");
    configure(&server.api, json!({"hosts": "192.0.2.2 *.apps.test"}));
    server.until("x.apps.test A", "NOERROR\nx.apps.test. A 192.0.2.2").await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_answers_are_given_while_upstreams_are_away() {
    let upstream = Upstream::start().await;
    upstream.ttl.store(1, std::sync::atomic::Ordering::Relaxed);
    let server = Server::with(&upstream).await;
    assert_eq!(server.ask("www.example.org A").await, WWW);
    for mood in [Mood::Fails, Mood::Silent] {
        upstream.set(mood);
        // It expires after a second, and is asked for in vain then.
        let before = upstream.asked("www.example.org.");
        let begin = Instant::now();
        while upstream.asked("www.example.org.") == before && mood == Mood::Fails {
            assert_eq!(server.ask("www.example.org A").await, WWW);
            assert!(begin.elapsed() < PATIENCE);
            sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(server.ask("www.example.org A").await, WWW, "{mood:?}");
    }
    assert_eq!(server.ask("alias.example.org A").await, "SERVFAIL");
    upstream.set(Mood::Answers);
    let alias = "alias.example.org. CNAME www.example.org.\nwww.example.org. A 192.0.2.1";
    server.until("alias.example.org A", &format!("NOERROR\n{alias}")).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_domain_has_its_upstreams_and_the_next_one_helps_out() {
    let (dead, good, corp) =
        (Upstream::start().await, Upstream::start().await, Upstream::start().await);
    dead.set(Mood::Silent);
    let upstreams = json!([dead.at.to_string(), good.at.to_string()]).to_string();
    let domains = json!({"corp.example": [format!("tcp://{}", corp.at)]}).to_string();
    let settings = json!({"upstreamNameservers": upstreams, "stubDomains": domains,
        "hosts": "192.0.2.9 printer.example"});
    let server = Server::start(settings.clone()).await;
    assert_eq!(server.ask("www.example.org A").await, WWW);
    assert_eq!(server.ask("api.corp.example A").await, "NOERROR\napi.corp.example. A 192.0.2.1");
    assert_eq!((good.asked("api.corp.example."), corp.asked("api.corp.example.")), (0, 1));
    let printer = "NOERROR\nprinter.example. A 192.0.2.9";
    assert_eq!(server.ask("printer.example A").await, printer);
    // A configuration with a fault is told of, and the one before stays.
    configure(&server.api, json!({"hosts": "x"}));
    let told = |api: &FakeApi| {
        api.all(&EVENTS).iter().any(|event| {
            let message = event["message"].as_str().unwrap_or_default();
            event["reason"] == "InvalidConfiguration"
                && message.contains("\"x\" is not a valid IP address")
        })
    };
    server.api.until("an event tells of the fault", told).await;
    assert_eq!(server.ask("printer.example A").await, printer);
    configure(&server.api, json!({"hosts": "192.0.2.10 printer.example"}));
    server.until("printer.example A", "NOERROR\nprinter.example. A 192.0.2.10").await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_stub_domain_delays_no_other_query_of_its_client() {
    let (dead, good) = (Upstream::start().await, Upstream::start().await);
    dead.set(Mood::Silent);
    let domains = json!({"corp.example": [dead.at.to_string()]}).to_string();
    let upstreams = json!([good.at.to_string()]).to_string();
    let server =
        Server::start(json!({"upstreamNameservers": upstreams, "stubDomains": domains})).await;
    let mut stream = TcpStream::connect(server.at).await.expect("connects");
    write_tcp(&mut stream, "first.corp.example A").await;
    write_tcp(&mut stream, "api.corp.example.org A").await;
    assert_eq!(read_tcp(&mut stream).await, "NXDOMAIN", "the second response comes first");
    let socket = UdpSocket::bind(("127.0.0.1", 0)).await.expect("a port");
    for number in 0..600 {
        let query = question(&format!("host-{number}.corp.example A"));
        socket.send_to(&query, server.at).await.expect("sends");
        // This response shows that the server has read the queries before it.
        if number % 50 == 49 {
            socket.send_to(&question("cluster.local A"), server.at).await.expect("sends");
            socket.recv(&mut [0; 512]).await.expect("a response");
        }
    }
    assert_eq!(server.ask("www.example.org A").await, WWW);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upstream_that_rejects_edns_is_asked_again_without_it() {
    for mood in [Mood::FormatErrorForEdns, Mood::NotImplementedForEdns] {
        let upstream = Upstream::start().await;
        upstream.set(mood);
        let server = Server::with(&upstream).await;
        assert_eq!(server.ask("www.example.org A").await, WWW, "{mood:?}");
        let over_tcp = server.ask_by_tcp("many.example.org A").await;
        assert_eq!(over_tcp.lines().count(), 101, "{mood:?}: {over_tcp}");
        server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_circle_of_resolvers_is_noticed() {
    let server = Server::start(json!({})).await;
    // An upstream that forwards every query back to the server.
    let relay = UdpSocket::bind(("127.0.0.1", 0)).await.expect("a port");
    let itself = json!([relay.local_addr().expect("an address").to_string()]).to_string();
    let (at, (seen, mut forwarded)) = (server.at, tokio::sync::mpsc::unbounded_channel());
    tokio::spawn(async move {
        let mut message = [0; 1500];
        while let Ok((length, from)) = relay.recv_from(&mut message).await {
            if from != at {
                let query = skiff_dns::wire::Query::read(&message[..length]).expect("a query");
                let _ = seen.send(query.name.to_string());
                relay.send_to(&message[..length], at).await.expect("sends");
            }
        }
    });
    configure(&server.api, json!({"upstreamNameservers": itself, "hosts": "192.0.2.9 done"}));
    server.until("done A", "NOERROR\ndone. A 192.0.2.9").await;
    assert_eq!(server.ask("www.example.org A").await, "SERVFAIL");
    // The loop is known by now, so the next query is not forwarded.
    assert_eq!(server.ask("www.example.net A").await, "SERVFAIL");
    let names: Vec<String> = std::iter::from_fn(|| forwarded.try_recv().ok()).collect();
    assert!(names.iter().any(|name| name.ends_with(".skiff-loop-check.")), "{names:?}");
    assert!(!names.iter().any(|name| name == "www.example.net."), "{names:?}");
    server.stop().await;
}

#[test]
fn responses_are_counted_by_their_code() {
    let metrics = skiff_dns::metrics::Metrics::default();
    for flags in [0x80, 0x83, 0x83, 0x89] {
        metrics.responded(&[0, 0, 0x81, flags]);
    }
    let mut page = skiff_kit::metrics::Page::default();
    metrics.write(&mut page);
    let text = page.text();
    for (code, count) in [("NOERROR", 1), ("NXDOMAIN", 2), ("SERVFAIL", 0), ("other", 1)] {
        let line = format!("coredns_dns_responses_total{{rcode=\"{code}\"}} {count}\n");
        assert!(text.contains(&line), "{line}in {text}");
    }
}
