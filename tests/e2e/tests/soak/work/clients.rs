//! Clients that disconnect without ending their session, and clients that vanish.

use std::net::{IpAddr, TcpStream};

use nix::libc::linger;
use nix::sys::socket::{setsockopt, sockopt};
use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_test_support::netns;

use crate::soak::DEADLINE;
use crate::soak::api::{self, Stream, ask_ingress};
use crate::soak::lab::{Lab, TARGET};
use crate::soak::node::output;
use crate::soak::objects::{NAMESPACES, PODS};

/// The last bytes of the addresses that the laptop uses in turn.
pub const LAPTOP_ADDRESSES: std::ops::Range<u8> = 100..170;

/// Subresources of a pod, and whether they use a WebSocket.
const SESSIONS: [(&str, bool); 5] = [
    ("exec?command=cat&stdin=true&stdout=true", true),
    ("exec?command=date&stdin=true&stdout=true&tty=true", true),
    ("attach?stdout=true", true),
    ("portforward?ports=8080", true),
    ("log?follow=true", false),
];

fn open_sessions(lab: &Lab) -> Vec<Stream> {
    let open =
        |(path, is_websocket)| lab.api.open(&format!("{PODS}/{TARGET}/{path}"), is_websocket);
    SESSIONS.map(open).into()
}

fn open_watch(lab: &Lab) -> Stream {
    let name = lab.new_name("watch");
    let query = format!("watch=true&fieldSelector=metadata.name%3D{name}&labelSelector={name}");
    lab.api.open(&format!("{NAMESPACES}/{name}/secrets?{query}"), false)
}

/// Makes the stream end with a reset instead of a FIN.
fn reset_on_close(stream: &TcpStream) {
    let at_once = linger { l_onoff: 1, l_linger: 0 };
    setsockopt(stream, sockopt::Linger, &at_once).expect("sets SO_LINGER");
}

pub fn sessions(lab: &Lab, size: usize) {
    for round in 0..6.max(size / 10) {
        for session in open_sessions(lab) {
            if round % 2 == 0 {
                reset_on_close(&session.sock);
            }
        }
    }
}

pub fn watches(lab: &Lab, size: usize) {
    for round in 0..2 * size {
        let watch = open_watch(lab);
        if round % 2 == 0 {
            reset_on_close(&watch.sock);
        }
    }
}

pub fn requests(lab: &Lab, size: usize) {
    for _ in 0..size {
        for node in [&lab.server, &lab.agent] {
            let name = lab.new_name("host");
            for (domain, code) in [(TARGET, 200), ("unknown", 404)] {
                let host = format!("{name}.{domain}.test");
                eventually(&host, DEADLINE, || ask_ingress(node.address, &host, code));
            }
        }
    }
}

/// Opens every kind of connection from a new address, and then removes that address.
pub fn vanish(lab: &Lab) {
    let offset = lab.new_number() % LAPTOP_ADDRESSES.len() as u64;
    move_host(&lab.laptop, LAPTOP_ADDRESSES.start + offset as u8);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            netns::enter(&lab.laptop.name);
            let mut streams = open_sessions(lab);
            streams.push(open_watch(lab));
            let mut browser = api::dial(lab.agent.address, 80).expect("connects to the ingress");
            let request = format!("GET / HTTP/1.1\r\nHost: laptop.{TARGET}.test\r\n\r\n");
            api::start(&mut browser, &request).expect("a response of the ingress");

            let flush = ["address", "flush", "dev", "eth0"];
            output(lab.laptop.command("ip").args(flush)).expect("removes the address");
            // The laptop's kernel must not send a FIN when it has this address again.
            streams.iter().for_each(|stream| reset_on_close(&stream.sock));
            reset_on_close(&browser);
        });
    });
}

/// Gives a host another address on its network, and returns it.
pub fn move_host(host: &Host, last_byte: u8) -> IpAddr {
    let (network, _) = host.address.rsplit_once('.').expect("an IPv4 address");
    let script = format!(
        "ip address flush dev eth0 && ip address add {network}.{last_byte}/24 dev eth0 && \
         ip route add default via {network}.254"
    );
    output(host.command("sh").args(["-c", &script])).expect("changes the address");
    format!("{network}.{last_byte}").parse().expect("an address")
}
