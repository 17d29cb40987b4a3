//! When connections to pods are shared, reused and closed.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use skiff_ingress::Limits;
use skiff_test_support::wait::until;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::{Barrier, mpsc};

use super::*;

const GRPC: [(&str, &str); 2] = [("backend-protocol", "GRPC"), ("proxy-read-timeout", "3600")];

/// One request on an open connection, to a pod that responds with two bytes.
async fn round_trip(stream: &mut TcpStream, line: &str) -> String {
    let request = format!("{line} HTTP/1.1\r\nHost: {HOST}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sends");
    let head = soon(line, read_head(stream)).await;
    stream.read_exact(&mut [0; 2]).await.expect("a body");
    head
}

#[tokio::test]
async fn stalled_streams_do_not_hold_up_other_clients() {
    let edge = Edge::start().await;
    // The pod never reads the request of a stalled stream, and the client never reads its response.
    let pod = http2_pod(4, |mut request, mut responder| async move {
        let mut response = responder.send_response(Response::new(()), false).expect("responds");
        if request.uri().path() == "/stall" {
            response.send_data(vec![0; 4 << 20].into(), false).expect("sends");
            return std::future::pending().await;
        }
        response.send_data(read_body(request.body_mut()).await.into(), true).expect("sends");
    });
    expose(&edge, "web", "/", pod.await, &GRPC).await;
    let (stalling, mut held) = (http2_client(&edge, HOST).await, Vec::new());
    for _ in 0..9 {
        let (response, mut body) =
            stalling.clone().send_request(request("POST", "/stall", &[]), false).expect("sends");
        body.send_data(vec![0; 100 << 10].into(), false).expect("sends");
        held.push((
            soon("a stream beyond the pod's limit", response).await.expect("a response"),
            body,
        ));
    }
    // Enough that some share a worker with the first client.
    for _ in 0..12 {
        let mut client = http2_client(&edge, HOST).await;
        let (response, mut body) =
            client.send_request(request("POST", "/", &[]), false).expect("sends");
        body.send_data("ping".into(), true).expect("sends");
        let mut response = soon("another client", response).await.expect("a response");
        assert_eq!(read_body(response.body_mut()).await, b"ping");
    }
}

#[tokio::test]
async fn a_two_way_stream_outlives_a_quiet_client() {
    let edge =
        Edge::with(Limits { idle_timeout: Duration::from_millis(200), ..Limits::default() }).await;
    let pod = http2_pod(10, |_request, mut responder| async move {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let mut response = responder.send_response(Response::new(()), false).expect("responds");
        tokio::time::sleep(Duration::from_millis(500)).await;
        response.send_data("done".into(), true).expect("sends");
    });
    expose(&edge, "web", "/", pod.await, &GRPC).await;
    let mut client = http2_client(&edge, HOST).await;
    let (response, _open) = client.send_request(request("POST", "/", &[]), false).expect("sends");
    assert_eq!(read_body(response.await.expect("a response").body_mut()).await, b"done");
}

#[tokio::test]
async fn the_pods_connection_closes_when_the_client_leaves() {
    let (edge, (events, mut seen)) = (Edge::start().await, mpsc::unbounded_channel());
    let pod = raw_upstream(move |mut stream| {
        let events = events.clone();
        async move {
            if read_head(&mut stream).await.contains("/stream") {
                stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.expect("responds");
            }
            let _ = events.send("opened");
            let _ = stream.read_u8().await;
            let _ = events.send("closed");
        }
    });
    expose(&edge, "web", "/", pod.await, &[("proxy-read-timeout", "3600")]).await;
    let client = http2_client(&edge, HOST).await;
    for path in ["/poll", "/stream"] {
        let mut http1 = TcpStream::connect(edge.http).await.expect("connects");
        http1
            .write_all(format!("GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n").as_bytes())
            .await
            .expect("sends");
        let (http2, mut stream) =
            client.clone().send_request(request("GET", path, &[]), true).expect("sends");
        assert_eq!([seen.recv().await, seen.recv().await], [Some("opened"); 2]);
        if path == "/stream" {
            read_head(&mut http1).await;
            http2.await.expect("a response");
        }
        drop(http1);
        assert_eq!(soon("HTTP/1.1", seen.recv()).await, Some("closed"));
        stream.send_reset(h2::Reason::CANCEL);
        assert_eq!(soon("HTTP/2", seen.recv()).await, Some("closed"));
    }
}

#[tokio::test]
async fn a_connection_is_not_reused_after_its_keep_alive_timeout() {
    for (settings, header) in [
        (json!({}), "Keep-Alive: max=9, timeout=1\r\n"),
        (json!({"upstream-keepalive-timeout": "1"}), ""),
    ] {
        // The pod closes the connection as the second request arrives.
        let pod = raw_upstream(move |mut stream| async move {
            read_head(&mut stream).await;
            let response = format!("HTTP/1.1 200 OK\r\n{header}Content-Length: 2\r\n\r\nok");
            stream.write_all(response.as_bytes()).await.expect("responds");
            read_head(&mut stream).await;
        });
        let edge = edge_with(settings).await;
        expose(&edge, "web", "/", pod.await, &[]).await;
        let mut client = TcpStream::connect(edge.http).await.expect("connects");
        round_trip(&mut client, "POST /").await;
        tokio::time::sleep(Duration::from_millis(1100)).await;
        assert!(round_trip(&mut client, "POST /").await.starts_with("HTTP/1.1 200"), "{header}");
    }
}

#[tokio::test]
async fn idle_connections_do_not_multiply_a_failing_request() {
    const CLIENTS: usize = 40;
    let (edge, tries, all) =
        (Edge::start().await, Arc::new(AtomicUsize::new(0)), Arc::new(Barrier::new(CLIENTS)));
    let counted = tries.clone();
    let pod = raw_upstream(move |mut stream| {
        let (tries, all) = (counted.clone(), all.clone());
        async move {
            loop {
                match read_head(&mut stream).await.split(' ').nth(1) {
                    Some("/fail") => {
                        tries.fetch_add(1, SeqCst);
                        return;
                    }
                    Some("/together") => _ = all.wait().await,
                    Some(_) => {}
                    None => return,
                }
                stream.write_all(OK.as_bytes()).await.expect("responds");
            }
        }
    });
    expose(&edge, "web", "/", pod.await, &[]).await;
    let named = |name: &str| json!({"namespace": "default", "name": name});
    let spec = json!({"gatewayClassName": "skiff", "listeners": [{"name": "http", "protocol": "HTTP", "port": 80}]});
    let gateway =
        edge.api.put(&resource::GATEWAYS, json!({"metadata": named("web"), "spec": spec}));
    let mut owned = named("web-skiff");
    owned["ownerReferences"] = json!([{"apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "name": "web", "uid": gateway.uid()}]);
    edge.api.put(&resource::SERVICES, json!({"metadata": owned}));
    let rule = json!({"backendRefs": [{"name": "web", "port": 80}], "retry": {"attempts": 3}});
    let spec =
        json!({"parentRefs": [{"name": "web"}], "hostnames": ["retry.example"], "rules": [rule]});
    edge.api.put(&resource::HTTP_ROUTES, json!({"metadata": named("web"), "spec": spec}));
    until("the route", async || edge.get(false, "retry.example", "/", "").await.status == 200)
        .await;
    for (host, expected) in [("retry.example", 4), (HOST, 2)] {
        futures_util::future::join_all(
            (0..CLIENTS).map(|_| edge.get(false, host, "/together", "")),
        )
        .await;
        assert!(edge.get(false, host, "/fail", "").await.status >= 502);
        assert_eq!(tries.swap(0, SeqCst), expected, "{host}");
    }
}

#[tokio::test]
async fn rapid_resets_leave_no_requests_at_the_pod() {
    let (edge, open) = (Edge::start().await, Arc::new(()));
    let counted = Arc::downgrade(&open);
    let pod = raw_upstream(move |mut stream| {
        let open = counted.upgrade();
        async move { drop((stream.read_to_end(&mut Vec::new()).await, open)) }
    });
    expose(&edge, "web", "/", pod.await, &[("proxy-read-timeout", "3600")]).await;
    let client = http2_client(&edge, HOST).await;
    let mut last = client.clone().send_request(request("GET", "/", &[]), true);
    until("the first request", async || Arc::strong_count(&open) == 2).await;
    for _ in 0..2000 {
        // Dropping a stream resets it. The ingress may close the connection at any point.
        drop(std::mem::replace(
            &mut last,
            client.clone().send_request(request("GET", "/", &[]), true),
        ));
        tokio::task::yield_now().await;
    }
    drop(last);
    until("no request is left", async || Arc::strong_count(&open) == 1).await;
    assert_eq!(edge.get(false, "web-marker", "/", "").await.status, 200);
}

#[tokio::test]
async fn an_upload_continues_after_an_early_success() {
    let (edge, (bodies, mut received)) = (Edge::start().await, mpsc::unbounded_channel());
    let pod = raw_upstream(move |mut stream| {
        let bodies = bodies.clone();
        async move {
            read_head(&mut stream).await;
            stream
                .write_all(b"HTTP/1.1 204 \r\nConnection: close\r\n\r\n")
                .await
                .expect("responds");
            let mut body = String::new();
            let _ = stream.take(4).read_to_string(&mut body).await;
            let _ = bodies.send(body);
        }
    });
    expose(&edge, "web", "/", pod.await, &[]).await;
    let mut client = TcpStream::connect(edge.http).await.expect("connects");
    client
        .write_all(
            format!("PUT / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 4\r\n\r\n").as_bytes(),
        )
        .await
        .expect("sends");
    read_head(&mut client).await;
    client.write_all(b"late").await.expect("sends");
    assert_eq!(soon("HTTP/1.1", received.recv()).await.as_deref(), Some("late"));
    let mut client = http2_client(&edge, HOST).await;
    let (response, mut body) =
        client.send_request(request("PUT", "/", &[("content-length", "4")]), false).expect("sends");
    response.await.expect("a response");
    body.send_data("late".into(), true).expect("the stream is open");
    assert_eq!(soon("HTTP/2", received.recv()).await.as_deref(), Some("late"));
}
