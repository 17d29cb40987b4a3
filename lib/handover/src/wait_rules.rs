//! The nftables table that makes clients wait while no process listens on a port.
//!
//! The kernel answers a packet for a closed port with a reset or an ICMP error, and clients give up at once. The table
//! drops those answers, so clients send their packet again.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use skiff_host::program::{Program, ProgramError};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::ports::{Handover, Port, Protocol};

/// skiff may not come back, however it has ended. Clients are refused again this long after the last write.
const LIFETIME: Duration = Duration::from_secs(300);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(150);
/// Ports that change within this time are written together.
const BATCH_TIME: Duration = Duration::from_millis(100);
const NFT_TIMEOUT: Duration = Duration::from_secs(5);

/// The table of one run directory. Several nodes may share a network namespace.
#[derive(Debug, Clone)]
pub struct WaitRules {
    table: String,
    flushed: Arc<Notify>,
}

impl WaitRules {
    pub fn new(run_dir: &Path) -> Self {
        let hash = crc32fast::hash(run_dir.components().as_path().as_os_str().as_bytes());
        Self { table: format!("inet skiff-restart-{hash:08x}"), flushed: Arc::default() }
    }

    /// Keeps the table equal to the ports of `handover` until `stop`. The rules then expire.
    pub async fn keep(self, handover: Handover, stop: CancellationToken) {
        let (mut written, mut has_warned) = (None, false);
        let mut renew_at = Instant::now();
        while !stop.is_cancelled() {
            let ports = handover.ports();
            if written.as_ref() != Some(&ports) {
                let result = self.write(&ports).await;
                // Without root, skiff has no rules at all.
                if let Some(error) = result.err().filter(|_| !has_warned && !ports.is_empty())
                    && nix::unistd::geteuid().is_root()
                {
                    has_warned = true;
                    tracing::warn!("clients will be refused while skiff is not running: {error}");
                }
                written = Some(ports);
                renew_at = Instant::now() + RENEWAL_INTERVAL;
            }
            tokio::select! {
                () = handover.changed() => {}
                () = self.flushed.notified() => written = None,
                () = sleep_until(renew_at) => written = None,
                () = stop.cancelled() => {}
            }
            stop.run_until_cancelled(tokio::time::sleep(BATCH_TIME)).await;
        }
        if let Some(ports) = written.filter(|ports| !ports.is_empty()) {
            // A failure was reported above.
            let _ = self.write(&ports).await;
        }
    }

    /// Keeps the rules from expiring while a retired process serves the ports.
    pub async fn renew(&self, handover: &Handover) -> Infallible {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            // `keep` has reported a host that cannot have the table.
            let _ = self.write(&handover.ports()).await;
        }
    }

    /// Writes the table again, because another program has removed it.
    pub fn restore(&self) {
        self.flushed.notify_one();
    }

    /// Blocking. A host without `nft` has no table.
    pub fn remove(&self) -> Result<(), ProgramError> {
        match nft(&render(&self.table, &BTreeSet::new())) {
            Err(ProgramError::Run { .. }) => Ok(()),
            result => result,
        }
    }

    async fn write(&self, ports: &BTreeSet<Port>) -> Result<(), ProgramError> {
        let script = render(&self.table, ports);
        tokio::task::spawn_blocking(move || nft(&script)).await.unwrap_or(Ok(()))
    }
}

fn nft(script: &str) -> Result<(), ProgramError> {
    Program::new("nft", ["-f", "-"]).input(script).timeout(NFT_TIMEOUT).run().map(drop)
}

/// The script that replaces the table. Pure.
fn render(table: &str, ports: &BTreeSet<Port>) -> String {
    let removal = format!("table {table}\ndelete table {table}\n");
    let mut groups = BTreeMap::<(Protocol, IpAddr), Vec<String>>::new();
    for Port { protocol, address } in ports {
        groups.entry((*protocol, address.ip())).or_default().push(address.port().to_string());
    }
    if groups.is_empty() {
        return removal;
    }
    let (mut tcp, mut udp) = (String::new(), String::new());
    for ((protocol, address), ports) in groups {
        // An ICMP error has its own header, then the IP header and the UDP header of the rejected packet.
        let (ip, family, port_bit) =
            if address.is_ipv4() { ("ip", "ipv4", 240) } else { ("ip6", "ipv6", 400) };
        // A Service without endpoints is rejected in the same way, from an address that is not local.
        let source = match address.is_unspecified() {
            true => format!("meta nfproto {family} fib saddr type local"),
            false => format!("{ip} saddr {address}"),
        };
        let ports = ports.join(", ");
        let _ = match protocol {
            Protocol::Tcp => writeln!(tcp, "tcp sport {{ {ports} }} {source} drop"),
            Protocol::Udp => writeln!(udp, "@th,{port_bit},16 {{ {ports} }} {source} drop"),
        };
    }
    let timeout = format!(" timeout {}s", LIFETIME.as_secs());
    // Only the reset that answers a SYN has the sequence number 0. The priority is before connection tracking,
    // so a reset has a direction only if a rule has sent it, as for a Service without endpoints at a local address.
    format!(
        "{removal}table {table} {{
set active {{ type nf_proto; flags timeout; elements = {{ ipv4{timeout}, ipv6{timeout} }}; }}
chain closed-tcp {{\nct direction reply accept\n{tcp}}}
chain closed-udp {{\n{udp}}}
chain output {{
type filter hook output priority -450; policy accept;
tcp flags & rst == 0 accept
tcp sequence 0 meta nfproto @active goto closed-tcp
icmp type destination-unreachable icmp code 3 meta nfproto @active goto closed-udp
icmpv6 type destination-unreachable icmpv6 code 4 meta nfproto @active goto closed-udp
}}
}}\n"
    )
}
