//! The node server over real TLS: logs, exec, and who may ask.

use std::time::Duration;

use futures_util::StreamExt;
use serde_json::json;
use skiff_kit::pki::{Ca, Request};
use skiff_kit::tls::Acceptor;
use skiff_kubelet::NodeServer;
use skiff_proto::grpc::api::LogOptions;
use skiff_proto::grpc::api::exec_output::Output;
use skiff_proto::grpc::node::node_client::NodeClient;
use skiff_proto::grpc::node::node_exec_input::Input;
use skiff_proto::grpc::node::{NodeExecInput, NodeExecStart, NodeLogsRequest};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::fakes;
use crate::fakes::Node;

struct Served {
    node: Node,
    ca: Ca,
    address: String,
    _dir: tempfile::TempDir,
}

async fn serve() -> Served {
    let dir = tempfile::tempdir().expect("a folder");
    let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
    let request = Request {
        common_name: "system:node:node-1".into(),
        ips: vec![[127, 0, 0, 1].into()],
        ..Default::default()
    };
    let identity = ca.issue(&request, Duration::from_secs(3600)).expect("a certificate");
    let tls = Acceptor::new(&identity, &ca.cert_pem).expect("a config");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = format!("https://{}", listener.local_addr().expect("an address"));
    let server =
        NodeServer { listener, links: None, tls, tracer: None, services: None, ingress: None };
    let node = Node::start_serving(Some(server)).await;
    node.bind("web", json!({"containers": [{"name": "c", "image": "app:1"}]}));
    node.until_ready("web").await;
    Served { node, ca, address, _dir: dir }
}

impl Served {
    async fn client(&self, common_name: &str) -> NodeClient<Channel> {
        self.client_for(common_name, Duration::from_secs(3600)).await
    }

    async fn client_for(&self, common_name: &str, lifetime: Duration) -> NodeClient<Channel> {
        // The group counts for nothing: a signing request may name any.
        let organization = Some("skiff-apiserver".into());
        let request =
            Request { common_name: common_name.into(), organization, ..Default::default() };
        let identity = self.ca.issue(&request, lifetime).expect("a certificate");
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&self.ca.cert_pem))
            .identity(Identity::from_pem(&identity.cert_pem, &identity.key_pem));
        let endpoint = Endpoint::from_shared(self.address.clone()).expect("an address");
        NodeClient::new(endpoint.tls_config(tls).expect("tls").connect().await.expect("connects"))
    }

    fn uid(&self) -> String {
        let pod = self.node.pod("web").expect("the pod");
        pod["metadata"]["uid"].as_str().expect("a uid").to_owned()
    }

    fn logs(&self, options: LogOptions) -> NodeLogsRequest {
        NodeLogsRequest {
            namespace: "default".into(),
            pod: "web".into(),
            uid: self.uid(),
            container: "c".into(),
            options: Some(options),
        }
    }
}

fn line(n: u32) -> String {
    format!("2024-05-01T10:00:{n:02}.000000000Z stdout F line {n}\n")
}

#[tokio::test]
async fn a_log_is_followed_until_its_container_ends() {
    let served = serve().await;
    let path = served.node.runtime.configs("c")[0].log_path.clone();
    std::fs::write(&path, line(0) + &line(1)).expect("writes");
    let mut client = served.client("skiff-apiserver").await;
    let options = LogOptions { follow: true, tail_lines: Some(1), ..Default::default() };
    let mut stream = client.logs(served.logs(options)).await.expect("logs").into_inner();
    let mut next = async || {
        let chunk = tokio::time::timeout(Duration::from_secs(60), stream.next()).await;
        chunk
            .expect("in time")
            .map(|c| String::from_utf8(c.expect("a chunk").data.into()).expect("text"))
    };
    assert_eq!(next().await.as_deref(), Some("line 1\n"));
    use std::io::Write;
    let mut log = std::fs::OpenOptions::new().append(true).open(&path).expect("opens");
    log.write_all(line(2).as_bytes()).expect("writes");
    assert_eq!(next().await.as_deref(), Some("line 2\n"));
    served.node.runtime.crash("c", 0);
    assert_eq!(next().await, None);
    let previous = LogOptions { previous: true, ..Default::default() };
    served
        .node
        .until("web", "restarted", |pod| {
            pod.is_some_and(|p| fakes::container(p, 0)["restartCount"] == 1)
        })
        .await;
    let all = client.logs(served.logs(previous)).await.expect("logs").into_inner();
    let all: Vec<_> = all.map(|c| c.expect("a chunk").data).collect().await;
    assert_eq!(all.concat(), b"line 0\nline 1\nline 2\n");
}

#[tokio::test]
async fn the_previous_log_in_a_crash_loop_is_that_of_the_last_crash() {
    let served = serve().await;
    let node = &served.node;
    for attempt in 0..2 {
        fakes::eventually(|| node.runtime.running() == [format!("c#{attempt}")]).await;
        let log = &node.runtime.configs("c")[attempt as usize].log_path;
        std::fs::write(log, line(attempt)).expect("writes");
        node.runtime.crash("c", 1 + attempt as i32);
    }
    node.until("web", "backing off", |pod| {
        pod.is_some_and(|p| fakes::container(p, 0)["lastState"]["terminated"]["exitCode"] == 2)
    })
    .await;
    let mut client = served.client("skiff-apiserver").await;
    let previous = LogOptions { previous: true, ..Default::default() };
    let all = client.logs(served.logs(previous)).await.expect("logs").into_inner();
    let all: Vec<_> = all.map(|c| c.expect("a chunk").data).collect().await;
    assert_eq!(all.concat(), b"line 1\n");
}

/// The API server says "waiting to start" then; an empty log that ends would pass for the whole.
#[tokio::test]
async fn a_container_that_is_about_to_start_has_no_log_yet() {
    let served = serve().await;
    let running = served.node.runtime.configs("c")[0].log_path.clone();
    let folder = running.ancestors().nth(2).expect("the pod's folder").join("next");
    std::fs::create_dir(&folder).expect("a folder");
    std::fs::write(folder.join("0.log"), "").expect("writes");
    let mut client = served.client("skiff-apiserver").await;
    let options = LogOptions { follow: true, ..Default::default() };
    let request = NodeLogsRequest { container: "next".into(), ..served.logs(options) };
    let refused = client.logs(request.clone()).await.expect_err("no log yet");
    assert_eq!(refused.code(), tonic::Code::NotFound);
    // It ran, and its record is gone.
    std::fs::write(folder.join("0.log"), line(0)).expect("writes");
    let all = client.logs(request).await.expect("logs").into_inner();
    let all: Vec<_> = all.map(|c| c.expect("a chunk").data).collect().await;
    assert_eq!(all.concat(), b"line 0\n");
}

#[tokio::test]
async fn a_request_that_panics_fails_and_the_next_one_works() {
    let served = serve().await;
    served.node.runtime.panics_in("exec", "say");
    served.node.runtime.exec_says(0, "hello");
    let mut client = served.client("skiff-apiserver").await;
    let mut say = async || {
        let start = NodeExecStart {
            namespace: "default".into(),
            pod: "web".into(),
            uid: served.uid(),
            container: "c".into(),
            command: vec!["say".into()],
            ..Default::default()
        };
        let input =
            futures_util::stream::iter([NodeExecInput { input: Some(Input::Start(start)) }]);
        let output = client.exec(input).await.expect("begins").into_inner();
        output.collect::<Vec<_>>().await
    };
    let failed = say().await.remove(0).expect_err("panics");
    assert!(failed.message().contains("internal error (a panic at "), "{failed}");
    served.node.runtime.recovers();
    assert_eq!(say().await.len(), 2);
    // A time before all times is no reason to panic.
    std::fs::write(&served.node.runtime.configs("c")[0].log_path, line(0)).expect("writes");
    let options = LogOptions { since_seconds: Some(i64::MAX), ..Default::default() };
    let mut client = served.client("skiff-apiserver").await;
    let all = client.logs(served.logs(options)).await.expect("logs").into_inner();
    let all: Vec<_> = all.map(|c| c.expect("a chunk").data).collect().await;
    assert_eq!(all.concat(), b"line 0\n");
}

#[tokio::test]
async fn exec_gives_output_and_code() {
    let served = serve().await;
    served.node.runtime.exec_says(7, "hello");
    let mut client = served.client("skiff-apiserver").await;
    let start = NodeExecStart {
        namespace: "default".into(),
        pod: "web".into(),
        uid: served.uid(),
        container: "c".into(),
        command: vec!["say".into()],
        ..Default::default()
    };
    let input = futures_util::stream::iter([NodeExecInput { input: Some(Input::Start(start)) }]);
    let output = client.exec(input).await.expect("runs").into_inner();
    let output: Vec<Output> =
        output.map(|o| o.expect("output").output.expect("something")).collect().await;
    assert_eq!(output, [Output::Stdout("hello".into()), Output::ExitCode(7)]);
}

#[tokio::test]
async fn others_are_refused() {
    let served = serve().await;
    let mut stranger = served.client("system:node:node-1").await;
    let refused = stranger.logs(served.logs(LogOptions::default())).await.expect_err("refused");
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
}

#[tokio::test]
async fn a_client_has_90_seconds_for_its_handshake() {
    let (served, begun) = (serve().await, tokio::time::Instant::now());
    let slow = tokio::net::TcpStream::connect(served.address.trim_start_matches("https://"));
    let slow = slow.await.expect("connects");
    // The server accepts connections in order, so it now has the first one.
    served.client("other").await;
    tokio::time::pause();
    // Without a short timer, the clock would skip ahead while the socket is closing.
    while tokio::time::timeout(Duration::from_secs(1), slow.peek(&mut [0])).await.is_err() {}
    assert!(begun.elapsed() >= Duration::from_secs(90), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn an_open_connection_is_of_no_use_after_its_certificate_has_expired() {
    let served = serve().await;
    let path = served.node.runtime.configs("c")[0].log_path.clone();
    std::fs::write(&path, line(0)).expect("writes");
    let lifetime = Duration::from_secs(6);
    let mut server = served.client_for("skiff-apiserver", lifetime).await;
    let request = Request { common_name: "ann".into(), ..Default::default() };
    let ann = served.ca.issue(&request, lifetime).expect("a certificate");
    let tls = skiff_kit::tls::client_config(&served.ca.cert_pem, Some(&ann)).expect("TLS");
    let stream = tokio::net::TcpStream::connect(served.address.trim_start_matches("https://"));
    let name = "127.0.0.1".try_into().expect("a name");
    let stream = tokio_rustls::TlsConnector::from(std::sync::Arc::new(tls))
        .connect(name, stream.await.expect("connects"));
    let stream = stream.await.expect("a handshake");
    let mut user = skiff_kit::http::connect(stream).await.expect("HTTP");
    // Only an authenticated client learns that the method is wrong.
    let mut post = async || {
        let request = http::Request::post("/pods").body(http_body_util::Empty::new());
        user.ready().await.expect("an open connection");
        let response = user.send_request(request.expect("a request")).await.expect("a response");
        let status = response.status().as_u16();
        http_body_util::BodyExt::collect(response.into_body()).await.expect("a body");
        status
    };
    server.logs(served.logs(LogOptions::default())).await.expect("logs");
    assert_eq!(post().await, 405);

    let last_second = skiff_kit::pki::expires_at(&ann.cert_pem).expect("an end");
    skiff_kit::clock::until(last_second + Duration::from_secs(1)).await;
    assert_eq!(post().await, 401);
    server.logs(served.logs(LogOptions::default())).await.expect_err("it has expired");
}
