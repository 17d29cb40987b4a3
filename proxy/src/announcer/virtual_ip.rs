//! Announces an address at which this host itself serves, such as the API's virtual IP.
//!
//! The address is on `lo`, so that the host accepts its packets, and expires there unless it is
//! renewed. Only this process answers ARP and neighbour discovery for it, and only until a deadline.
//! A process that is killed or paused is therefore silent at once, and leaves nothing behind.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::frame::claims;
use super::link::{Ear, Link, Said};
use super::table::{Reaction, Table};
use super::{MAX_WAITING, mac};
use crate::kernel::addresses::expiring;
pub use crate::kernel::addresses::expiring::{list as held, remove};

/// A new holder announces the address at every renewal for this long, in case a frame is lost.
const INITIAL_ANNOUNCEMENTS: Duration = Duration::from_secs(5);
/// Later announcements correct the clients that missed the move, as during a partition.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum VirtualIpError {
    #[error("it is not a host address in any network that this host is connected to")]
    NoNetwork,
    #[error(
        "this process may not change addresses or open packet sockets ({0}): it needs CAP_NET_ADMIN and CAP_NET_RAW"
    )]
    NotPermitted(io::Error),
    #[error("{0}")]
    Io(io::Error),
}

impl From<io::Error> for VirtualIpError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::PermissionDenied => Self::NotPermitted(error),
            _ => Self::Io(error),
        }
    }
}

/// This host's own address in the local network that contains `address`.
pub fn neighbour(address: IpAddr) -> Option<IpAddr> {
    Link::with_neighbour(address).ok().flatten().map(|(_, own)| own)
}

/// An address that this host is ready to hold. Dropping it releases the address.
pub struct VirtualIp {
    address: IpAddr,
    link: Link,
    deadline: watch::Sender<Option<Instant>>,
    responder: JoinHandle<()>,
}

impl VirtualIp {
    /// The host must not have `address` as one of its own. Needs a tokio runtime.
    pub fn open(address: IpAddr) -> Result<Self, VirtualIpError> {
        let (link, _) = Link::with_neighbour(address)?.ok_or(VirtualIpError::NoNetwork)?;
        // A killed process may have left it. This also checks for the capability.
        remove(address)?;
        let (said, heard) = mpsc::channel(MAX_WAITING);
        let mut ear = Ear::open(link.clone(), address.is_ipv4(), said)?;
        ear.listen(&[address])?;
        if address.is_ipv4() {
            link.set_strict();
        }
        let (deadline, deadlines) = watch::channel(None);
        let responder = skiff_kit::spawn(respond(address, ear, heard, deadlines));
        Ok(Self { address, link, deadline, responder })
    }

    /// False if the interface has gone down, was replaced or has left the network.
    pub fn is_connected(&self) -> bool {
        matches!(Link::with_neighbour(self.address), Ok(Some((link, _))) if link == self.link)
    }

    /// Takes or keeps the address. Call it again before `deadline`.
    pub fn hold(&self, deadline: Instant) -> Result<(), VirtualIpError> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        expiring::renew(self.address, left)?;
        if self.deadline.send_replace(Some(deadline)).is_none() {
            let (address, interface) = (self.address, &self.link.name);
            tracing::info!(%address, interface, "this server now holds the virtual IP");
        }
        Ok(())
    }

    pub fn release(&self) {
        if self.deadline.send_replace(None).is_some() {
            tracing::info!(address = %self.address, "this server no longer holds the virtual IP");
            if let Err(error) = remove(self.address) {
                tracing::debug!(%error, "cannot remove the virtual IP, which will expire instead");
            }
        }
    }
}

impl Drop for VirtualIp {
    fn drop(&mut self) {
        self.release();
        self.responder.abort();
    }
}

async fn respond(
    address: IpAddr,
    ear: Ear,
    mut heard: mpsc::Receiver<Said>,
    mut deadlines: watch::Receiver<Option<Instant>>,
) {
    let send = |asker| claims(address, ear.link.mac, asker).iter().for_each(|frame| ear.say(frame));
    let (mut table, mut reported) = (Table::default(), None);
    let (mut deadline, mut since, mut announced) = (None, Instant::now(), Instant::now());
    loop {
        tokio::select! {
            Ok(()) = deadlines.changed() => {
                let now = Instant::now();
                if deadline.is_none_or(|deadline| deadline <= now) {
                    table.give(&[]);
                    since = now;
                }
                deadline = *deadlines.borrow_and_update();
                if deadline.is_none_or(|deadline| deadline <= now) {
                    continue;
                }
                table.give(&[address]);
                // The renewal shows that the host which claimed the address is not its holder.
                let other = table.take_back(address);
                if let Some(other) = other.filter(|other| reported.replace(*other) != Some(*other)) {
                    tracing::warn!(%address, mac = mac(other), "another host is also using the virtual IP");
                }
                let is_due = now < since + INITIAL_ANNOUNCEMENTS || now >= announced + ANNOUNCE_INTERVAL;
                if other.is_some() || is_due {
                    send(None);
                    announced = now;
                }
            }
            Some(said) = heard.recv() => {
                if deadline.is_some_and(|deadline| Instant::now() < deadline)
                    && table.hear(&said.heard, said.from) == Reaction::Answer(address)
                {
                    send(Some(said.asker(address)));
                }
            }
            else => return,
        }
    }
}
