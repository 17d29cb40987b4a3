//! Why the DNS server could not run.

use std::io;
use std::net::SocketAddr;

#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    #[error("cluster DNS: {}", .0.join("; "))]
    Config(Vec<String>),
    #[error("cluster DNS cannot listen on {at}: {}", mend(.at, .source))]
    Listen { at: SocketAddr, source: io::Error },
    #[error("cluster DNS cannot {operation}: {detail}")]
    Host { operation: String, detail: String },
    #[error("cluster DNS cannot serve its sockets")]
    Serve(#[source] io::Error),
    #[error(
        "cluster DNS cannot resolve cluster names, because it has not been able to list Services and \
         other objects; check that this node reaches an API server"
    )]
    NotSynced,
}

impl DnsError {
    pub(crate) fn is_port_taken(&self) -> bool {
        matches!(self, Self::Listen { source, .. } if source.kind() == io::ErrorKind::AddrInUse)
    }
}

fn mend(at: &SocketAddr, source: &io::Error) -> String {
    let port = at.port();
    match source.kind() {
        io::ErrorKind::AddrInUse => format!(
            "another program is using port {port} on that address or on all addresses; find it with \
             `ss -lntup 'sport = :{port}'` and stop it or bind it to its own address, or run without \
             cluster DNS (--disable dns)"
        ),
        io::ErrorKind::AddrNotAvailable => format!("this host has no address {}", at.ip()),
        io::ErrorKind::PermissionDenied => format!("port {port} needs root"),
        _ => source.to_string(),
    }
}
