//! What is seen from within a pod's network: who listens there, and what its name server says.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::Path;

use skiff_proto::model::TracedPod;
use skiff_proto::node::trace::PodQuery;

use super::Sandbox;
use super::names::{self, Resolver};
use crate::model::Protocol;

/// More of a file of the pod's is not read: it may be anything.
const FILE_BYTES: u64 = 64 << 10;
/// Sockets of a pod are a line of 150 bytes each; of more than these the rest is not looked at.
const SOCKETS_BYTES: u64 = 4 << 20;
/// States of sockets. One of UDP that is not connected takes what anybody sends.
const LISTENS: &str = "0A";
const UNCONNECTED: &str = "07";

/// Does something in a network namespace, on a thread for that: a namespace is a thread's.
pub fn within<T: Send>(
    network: &Path,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    skiff_host::netns::within(&File::open(network)?, work)
}

pub fn look(sandbox: &Sandbox, question: &PodQuery, unknown: &mut Vec<String>) -> TracedPod {
    let (port, name) = (question.port, &question.name);
    let protocol = Protocol::read(&question.protocol).unwrap_or(Protocol::Tcp);
    let mut pod = TracedPod::default();
    let looked = match &sandbox.network {
        Some(path) => within(path, || Ok((sockets(protocol)?, lookups(sandbox, name)))),
        None => sockets(protocol).map(|sockets| (sockets, lookups(sandbox, name))),
    };
    match looked {
        Ok((sockets, lookups)) => {
            let here = sockets.iter().filter(|socket| socket.port() == port);
            pod.listens = here.map(SocketAddr::to_string).collect();
            let ports: BTreeSet<u16> = sockets.iter().map(SocketAddr::port).collect();
            pod.ports = ports.into_iter().collect();
            match lookups {
                Ok(lookups) => pod.lookups = lookups,
                Err(why) => unknown.push(format!("cannot resolve names in the pod: {why}")),
            }
        }
        Err(why) => unknown.push(format!("cannot list the pod's listening sockets: {why}")),
    }
    pod
}

fn lookups(sandbox: &Sandbox, name: &str) -> io::Result<Vec<skiff_proto::model::TracedLookup>> {
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let pid = sandbox.pid.ok_or_else(|| io::Error::other("none of its containers is running"))?;
    // An image may have no such file.
    let hosts = read(&format!("/proc/{pid}/root{}", names::HOSTS), FILE_BYTES).unwrap_or_default();
    if let Some(found) = names::in_hosts(&hosts, name) {
        return Ok(vec![found]);
    }
    let path = format!("/proc/{pid}/root/etc/resolv.conf");
    let resolver = Resolver::read(&read(&path, FILE_BYTES)?);
    Ok(names::look_up(&resolver, name))
}

fn read(path: &str, most_bytes: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    let file =
        File::open(path).map_err(|why| io::Error::new(why.kind(), format!("{path}: {why}")))?;
    file.take(most_bytes).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Where somebody in the calling thread's network listens at a port.
pub fn listeners(protocol: Protocol, port: u16) -> io::Result<Vec<String>> {
    let here = sockets(protocol)?.into_iter().filter(|socket| socket.port() == port);
    Ok(here.map(|socket| socket.to_string()).collect())
}

/// Where somebody in the calling thread's network listens. Sockets of SCTP are not read.
fn sockets(protocol: Protocol) -> io::Result<Vec<SocketAddr>> {
    let (files, state) = match protocol {
        Protocol::Tcp => (["tcp", "tcp6"], LISTENS),
        Protocol::Udp => (["udp", "udp6"], UNCONNECTED),
        Protocol::Sctp => return Ok(Vec::new()),
    };
    let mut found = Vec::new();
    for file in files {
        match read(&format!("/proc/thread-self/net/{file}"), SOCKETS_BYTES) {
            Ok(text) => found.extend(text.lines().filter_map(|line| listener(line, state))),
            Err(why) if file.ends_with('6') && why.kind() == io::ErrorKind::NotFound => {}
            Err(why) => return Err(why),
        }
    }
    Ok(found)
}

/// `  0: 0100007F:1F90 00000000:0000 0A ...`: each four bytes of the address stand in the host's order.
fn listener(line: &str, state: &str) -> Option<SocketAddr> {
    let mut words = line.split_whitespace().skip(1);
    let (address, port) = words.next()?.split_once(':')?;
    words.next().filter(|_| words.next() == Some(state))?;
    let mut bytes = Vec::new();
    for at in (0..address.len()).step_by(8) {
        let word = u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let address = crate::backend::nftables::wire::read_address(&bytes)?;
    Some(SocketAddr::new(address, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_of_the_kernels_table() {
        let told = |line: &str| listener(line, LISTENS).map(|at| at.to_string());
        let line = "   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 0 0 0 1";
        assert_eq!(told(line).as_deref(), Some("127.0.0.1:8080"));
        let six = "   1: 00000000000000000000000000000000:0050 00000000000000000000000000000000:0000 0A 0";
        assert_eq!(told(six).as_deref(), Some("[::]:80"));
        assert_eq!(told("   0: 0100007F:1F90 0100007F:1F91 01 0"), None);
        assert_eq!(told("  sl  local_address rem_address   st tx_queue"), None);
    }

    #[test]
    fn who_listens_here_is_seen() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(sockets(Protocol::Tcp).unwrap().contains(&listener.local_addr().unwrap()));
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(sockets(Protocol::Udp).unwrap().contains(&socket.local_addr().unwrap()));
    }
}
