//! The ports of Gateways during a restart.

use std::time::Duration;

use skiff_handover::{Ending, Protocol};
use skiff_proto::resource::{ENDPOINT_SLICES, TCP_ROUTES, UDP_ROUTES};
use skiff_test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use super::*;
use crate::fixture::{PATIENCE, raw_upstream};

#[tokio::test]
async fn tcp_connections_and_udp_replies_outlive_the_listeners() {
    let (api, port) = (FakeApi::new(), fixed_port(21_051));
    // The test keeps a copy of the UDP socket, as a successor does.
    let successor = UdpSocket::bind(port).await.and_then(UdpSocket::into_std).expect("a port");
    nix::sys::socket::setsockopt(&successor, nix::sys::socket::sockopt::Ipv4PacketInfo, &true)
        .expect("sets");
    let edge = Edge::configured(api.clone(), private_loopback(), |config| {
        config.handover.inherit(
            Protocol::Udp,
            port,
            vec![successor.try_clone().expect("a copy").into()],
        );
    })
    .await;
    let tcp_pod = raw_upstream(|mut stream| async move {
        let (mut reader, mut writer) = stream.split();
        let _ = tokio::io::copy(&mut reader, &mut writer).await;
    });
    edge.service("tcp", "", &[tcp_pod.await]);
    let udp_pod = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let ports = |port: u16| json!([{"port": port, "protocol": "UDP"}]);
    let metadata = json!({"namespace": "default", "name": "udp", "labels": {"kubernetes.io/service-name": "udp"}});
    api.put(&SERVICES, json!({"metadata": metadata, "spec": {"ports": ports(80)}}));
    let ports = ports(udp_pod.local_addr().expect("bound").port());
    api.put(
        &ENDPOINT_SLICES,
        json!({"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": [{"addresses": ["127.0.0.1"]}]}),
    );
    let listeners =
        [listener("tcp", "TCP", port.port(), ""), listener("udp", "UDP", port.port(), "")];
    gateway(&api, "web", 2020, json!(listeners));
    for (resource, name) in [(TCP_ROUTES, "tcp"), (UDP_ROUTES, "udp")] {
        let rules = json!([{"backendRefs": [{"name": name, "port": 80}]}]);
        apply(&api, &resource, name, 2020, route_spec("web", &[], rules));
        let has = |api: &FakeApi, type_| {
            condition(api, &resource, name, "/parents/0", type_).starts_with("True")
        };
        api.until(name, |api| has(api, "Accepted") && has(api, "ResolvedRefs")).await;
    }
    let mut stream = TcpStream::connect(port).await.expect("connects");
    let mut echo = async |byte| {
        stream.write_u8(byte).await.expect("sends");
        assert_eq!(stream.read_u8().await.expect("an echo"), byte);
    };
    echo(1).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    client.connect(port).await.expect("connects");
    let receive = async |socket: &UdpSocket| {
        let mut buffer = [0];
        let received = tokio::time::timeout(PATIENCE, socket.recv_from(&mut buffer)).await;
        (buffer[0], received.expect("a datagram").expect("receives").1)
    };
    client.send(&[1]).await.expect("sends");
    let (_, session) = receive(&udp_pod).await;

    edge.begin(Ending::Drain(Duration::from_secs(3600)));
    until("the listener closes", async || TcpStream::connect(port).await.is_err()).await;
    echo(2).await;
    client.send(&[2]).await.expect("sends");
    udp_pod.send_to(&[3], session).await.expect("replies");
    assert_eq!(receive(&client).await, (3, port));
    assert_eq!(receive(&UdpSocket::from_std(successor).expect("registers")).await.0, 2);
}

#[tokio::test]
async fn a_retired_ingress_opens_no_port() {
    let (edge, _pods) = start().await;
    let port = fixed_port(21_052);
    edge.handover.retire();
    let listeners = [listener("shared", "HTTP", 80, ""), listener("own", "HTTP", port.port(), "")];
    gateway(&edge.api, "web", 2020, json!(listeners));
    route(&edge.api, "web", "web", &[], "blue");
    becomes(edge.http, "any.test", "blue").await;
    route(&edge.api, "web", "web", &[], "green");
    becomes(edge.http, "any.test", "green").await;
    assert!(TcpStream::connect(port).await.is_err());
    assert_eq!(edge.api.calls("patch status", &HTTP_ROUTES), 0);
    edge.stop().await;
}
