//! Questions and answers as text.

use std::net::SocketAddr;
use std::time::Duration;

use skiff_dns::wire::record::Record;
use skiff_dns::wire::{Name, Section, kind, u16_at};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// What a loaded machine may take.
pub const PATIENCE: Duration = Duration::from_secs(60);

const KINDS: [(&str, u16); 10] = [
    ("A", kind::A),
    ("NS", kind::NS),
    ("CNAME", kind::CNAME),
    ("SOA", kind::SOA),
    ("PTR", kind::PTR),
    ("MX", 15),
    ("TXT", kind::TXT),
    ("AAAA", kind::AAAA),
    ("SRV", kind::SRV),
    ("OPT", kind::OPT),
];

const CODES: [&str; 6] = ["NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED"];

/// `web.demo.svc.cluster.local A`; the case of the name is kept.
pub fn question(text: &str) -> Vec<u8> {
    let (name, asked) = text.split_once(' ').expect("a name and a type");
    let asked = KINDS.iter().find(|(known, _)| *known == asked).expect("a known type").1;
    let mut message = vec![0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.trim_end_matches('.').split('.').filter(|label| !label.is_empty()) {
        message.push(label.len() as u8);
        message.extend(label.as_bytes());
    }
    message.push(0);
    message.extend(asked.to_be_bytes());
    message.extend([0, 1]);
    message
}

/// Sends a query from a new socket.
pub async fn send(server: SocketAddr, query: &str) -> UdpSocket {
    let socket = UdpSocket::bind(("127.0.0.1", 0)).await.expect("a port");
    socket.connect(server).await.expect("connects");
    socket.send(&question(query)).await.expect("sends");
    socket
}

pub async fn receive(socket: &UdpSocket) -> String {
    let mut answer = [0; 1500];
    let length = timeout(PATIENCE, socket.recv(&mut answer)).await.expect("in time");
    text(&answer[..length.expect("an answer")])
}

pub async fn ask(server: SocketAddr, query: &str) -> String {
    receive(&send(server, query).await).await
}

pub async fn write_tcp(stream: &mut TcpStream, query: &str) {
    let message = question(query);
    stream.write_u16(message.len() as u16).await.expect("writes");
    stream.write_all(&message).await.expect("writes");
}

pub async fn read_tcp(stream: &mut TcpStream) -> String {
    let mut answer = vec![0; usize::from(stream.read_u16().await.expect("an answer"))];
    stream.read_exact(&mut answer).await.expect("reads");
    text(&answer)
}

/// A query from a client that takes so many bytes by UDP.
pub fn with_edns(mut message: Vec<u8>, bytes: u16) -> Vec<u8> {
    message[11] = 1;
    message.extend([0, 0, 41]);
    message.extend(bytes.to_be_bytes());
    message.extend([0; 6]);
    message
}

/// One line for the code, one for each record: answers as they are, `ns` and `+` before those of
/// the other sections.
pub fn text(message: &[u8]) -> String {
    let flags = u16_at(message, 2).expect("flags");
    let mut lines = vec![CODES[usize::from(flags & 0xf)].to_owned()];
    if flags & 0x200 != 0 {
        lines[0].push_str(" truncated");
    }
    let (_, end) = Name::read(message, 12).expect("a question");
    let mut at = end + 4;
    for (section, mark) in
        [(Section::Answer, ""), (Section::Authority, "ns "), (Section::Additional, "+ ")]
    {
        for _ in 0..u16_at(message, section as usize).expect("a count") {
            let (owner, _) = Name::read(message, at).expect("an owner");
            let record = Record::read(message, at).expect("a record");
            at = record.data.end;
            if record.kind != kind::OPT {
                lines.push(format!("{mark}{owner} {}", data(message, &record)));
            }
        }
    }
    assert_eq!(at, message.len(), "nothing is behind the last record");
    lines.join("\n")
}

fn data(message: &[u8], record: &Record) -> String {
    let begin = record.data.start;
    let bytes = &message[record.data.clone()];
    let name = |at: usize| Name::read(message, at).expect("a name").0.to_string();
    let (kind, value) = match record.kind {
        kind::A => ("A", bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(".")),
        kind::AAAA => {
            let address: [u8; 16] = bytes.try_into().expect("sixteen bytes");
            ("AAAA", std::net::Ipv6Addr::from(address).to_string())
        }
        kind::SRV => {
            let number = |at: usize| u16_at(message, begin + at).expect("a number");
            ("SRV", format!("{} {} {} {}", number(0), number(2), number(4), name(begin + 6)))
        }
        kind::TXT => ("TXT", String::from_utf8_lossy(&bytes[1..]).into_owned()),
        kind::CNAME => ("CNAME", name(begin)),
        kind::PTR => ("PTR", name(begin)),
        kind::NS => ("NS", name(begin)),
        kind::SOA => ("SOA", name(begin)),
        other => panic!("a record of type {other}"),
    };
    format!("{kind} {value}")
}
