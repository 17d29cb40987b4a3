//! Who is connected, and who has to go when there are too many. A stranger is a connection that
//! has not proved yet who speaks, by a certificate or by a request with a token:
//!
//! ```text
//! accepted ─▶ stranger ─ proves it ─▶ known: stays as long as it likes
//!                └ silent for too long, or the oldest when others need its room: closed
//! ```
//!
//! So a flood of silent connections pushes itself out, and those who have something to say get
//! through. Only strangers have a timer.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::fair::{Slot, Slots};

/// One in this many connections of an address is left for [`Connection::prove_with_reserve`].
const RESERVE_DIVISOR: usize = 16;

/// How many connections there may be. Each costs some 60 KiB with TLS and HTTP/2 buffers.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub all: usize,
    pub of_one_address: usize,
    pub strangers: usize,
    /// How long a stranger may say nothing, the TLS handshake included.
    pub silence: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        // kube-apiserver also allows 32 seconds for the handshake, and again for the first headers.
        Self { all: 16_384, of_one_address: 2048, strangers: 512, silence: Duration::from_secs(32) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    Stranger,
    Known,
    /// Others needed its room.
    Displaced,
}

/// All connections.
#[derive(Debug)]
pub struct Connections {
    limits: Limits,
    table: Mutex<Table>,
    /// Held by the connections of tenants. See [`Connection::prove_as`].
    tenants: Slots,
}

#[derive(Debug, Default)]
struct Table {
    /// Connections are numbered as they come.
    next: u64,
    all: usize,
    strangers: usize,
    addresses: HashMap<IpAddr, Address>,
}

#[derive(Debug, Default)]
struct Address {
    known: usize,
    strangers: BTreeMap<u64, watch::Sender<Standing>>,
}

/// One connection, as long as it lives.
#[derive(Debug)]
pub struct Connection {
    connections: Arc<Connections>,
    number: u64,
    pub address: IpAddr,
    standing: watch::Receiver<Standing>,
    heard: Mutex<Instant>,
    slot: OnceLock<Slot>,
}

impl Connections {
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, table: Mutex::default(), tenants: Slots::new(limits.all) })
    }

    /// Takes a connection in, in the room of a stranger if need be. `None`: there is no room.
    pub fn admit(self: &Arc<Self>, address: IpAddr) -> Option<Connection> {
        let mut table = self.table.lock();
        if !table.make_room(address, &self.limits) {
            return None;
        }
        let (sender, standing) = watch::channel(Standing::Stranger);
        let number = table.next;
        table.next += 1;
        table.all += 1;
        table.strangers += 1;
        table.addresses.entry(address).or_default().strangers.insert(number, sender);
        let heard = Mutex::new(Instant::now());
        let slot = OnceLock::new();
        Some(Connection { connections: self.clone(), number, address, standing, heard, slot })
    }
}

impl Table {
    fn make_room(&mut self, address: IpAddr, limits: &Limits) -> bool {
        let of_address = self.addresses.get(&address);
        let of_address = of_address.map_or(0, |address| address.known + address.strangers.len());
        if of_address >= limits.of_one_address {
            return self.displace(address);
        }
        if self.all < limits.all && self.strangers < limits.strangers {
            return true;
        }
        // Who has the most strangers is the one that floods.
        let crowd = self.addresses.iter().max_by_key(|(_, address)| address.strangers.len());
        crowd.map(|(address, _)| *address).is_some_and(|address| self.displace(address))
    }

    /// The oldest stranger of an address goes.
    fn displace(&mut self, address: IpAddr) -> bool {
        let Some(of) = self.addresses.get_mut(&address) else { return false };
        let Some((_, oldest)) = of.strangers.pop_first() else { return false };
        // Its task may have ended meanwhile.
        let _ = oldest.send(Standing::Displaced);
        self.strangers -= 1;
        self.all -= 1;
        true
    }
}

impl Connection {
    /// Who speaks has been proved.
    pub fn prove(&self) {
        if *self.standing.borrow() != Standing::Stranger {
            return;
        }
        let mut table = self.connections.table.lock();
        let Some(address) = table.addresses.get_mut(&self.address) else { return };
        if let Some(sender) = address.strangers.remove(&self.number) {
            address.known += 1;
            table.strangers -= 1;
            let _ = sender.send(Standing::Known);
        }
    }

    /// Like `prove`, unless the tenant already has its part of all connections, or only the reserve
    /// of its address is left. The connection then still works, but is closed when it is silent or
    /// when others need its place.
    pub fn prove_as(&self, tenant: &str) {
        if *self.standing.borrow() != Standing::Stranger {
            return;
        }
        let limit = self.connections.limits.of_one_address;
        let known = self.connections.table.lock().addresses.get(&self.address).map(|of| of.known);
        if known.unwrap_or(0) < limit - limit / RESERVE_DIVISOR {
            self.prove_with_reserve(tenant);
        } else {
            self.hear();
        }
    }

    /// Like `prove_as`, for a client that the others at its address must not keep out.
    pub fn prove_with_reserve(&self, tenant: &str) {
        if *self.standing.borrow() != Standing::Stranger {
            return;
        }
        match self.connections.tenants.try_acquire(tenant) {
            Some(slot) => {
                self.slot.get_or_init(|| slot);
                self.prove();
            }
            None => self.hear(),
        }
    }

    /// Something came; a stranger may be silent again from now on.
    pub fn hear(&self) {
        if *self.standing.borrow() == Standing::Stranger {
            *self.heard.lock() = Instant::now();
        }
    }

    /// Returns when the connection must end, and why; never for one that is known.
    pub async fn outstayed(&self) -> &'static str {
        let mut standing = self.standing.clone();
        loop {
            let end = *self.heard.lock() + self.connections.limits.silence;
            let changed = standing.wait_for(|standing| *standing != Standing::Stranger);
            match tokio::time::timeout_at(end, changed).await {
                Ok(Ok(now)) if *now == Standing::Displaced => {
                    return "unauthenticated connection closed to free capacity for others";
                }
                // The sender goes when it is known.
                Ok(_) => break,
                Err(_) if *self.heard.lock() + self.connections.limits.silence <= end => {
                    return "the client did not authenticate in time";
                }
                Err(_) => {}
            }
        }
        std::future::pending().await
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut table = self.connections.table.lock();
        let table = &mut *table;
        let Some(address) = table.addresses.get_mut(&self.address) else { return };
        if address.strangers.remove(&self.number).is_some() {
            table.strangers -= 1;
            table.all -= 1;
        } else if *self.standing.borrow() == Standing::Known {
            address.known -= 1;
            table.all -= 1;
        }
        if address.known == 0 && address.strangers.is_empty() {
            table.addresses.remove(&self.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOD: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 66));
    const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

    fn small() -> Arc<Connections> {
        let silence = Duration::from_secs(10);
        Connections::new(Limits { all: 6, of_one_address: 4, strangers: 3, silence })
    }

    fn counts(connections: &Connections) -> (usize, usize, usize) {
        let table = connections.table.lock();
        (table.all, table.strangers, table.addresses.len())
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_strangers_pushes_itself_out() {
        let connections = small();
        let node = connections.admit(NODE).expect("room");
        let flood: Vec<Connection> = (0..9).filter_map(|_| connections.admit(FLOOD)).collect();
        assert_eq!((flood.len(), counts(&connections)), (9, (3, 3, 2)));
        assert_eq!(
            flood[0].outstayed().await,
            "unauthenticated connection closed to free capacity for others"
        );
        let standing = |connection: &Connection| *connection.standing.borrow();
        assert_eq!(
            (standing(&node), standing(&flood[8])),
            (Standing::Stranger, Standing::Stranger)
        );
        drop((node, flood));
        assert_eq!(counts(&connections), (0, 0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn who_is_known_stays_and_fills_no_more_than_its_share() {
        let connections = small();
        let known: Vec<Connection> = (0..4).filter_map(|_| connections.admit(FLOOD)).collect();
        // The first was displaced by the fourth, since there may be three strangers.
        known.iter().for_each(Connection::prove);
        assert_eq!(counts(&connections), (3, 0, 1));
        let last = connections.admit(FLOOD).expect("room for a fourth");
        last.prove();
        assert!(connections.admit(FLOOD).is_none(), "nobody of this address can be displaced");
        assert!(connections.admit(NODE).is_some());
        let never = tokio::time::timeout(Duration::from_secs(3600), last.outstayed());
        assert!(never.await.is_err(), "a known connection may be silent");
    }

    #[tokio::test(start_paused = true)]
    async fn a_stranger_that_goes_on_asking_may_stay() {
        let connections = small();
        let (begun, asker) = (Instant::now(), connections.admit(NODE).expect("room"));
        let asks = async {
            for _ in 0..5 {
                tokio::time::sleep(Duration::from_secs(6)).await;
                asker.hear();
            }
            std::future::pending::<()>().await;
        };
        let why = tokio::select! { why = asker.outstayed() => why, () = asks => "" };
        assert_eq!(why, "the client did not authenticate in time");
        assert_eq!(begun.elapsed().as_secs(), 40);
    }

    #[tokio::test(start_paused = true)]
    async fn the_clients_of_one_address_leave_it_a_reserve() {
        let connections = Connections::new(Limits { of_one_address: 32, ..Limits::default() });
        let is_known = |connection: &Connection| *connection.standing.borrow() == Standing::Known;
        let mut flood = Vec::new();
        for _ in 0..40 {
            let connection = connections.admit(NODE).expect("is admitted");
            connection.prove_as("shop");
            flood.push(connection);
        }
        assert_eq!(flood.iter().filter(|connection| is_known(connection)).count(), 30);
        let node = connections.admit(NODE).expect("is admitted");
        node.prove_with_reserve("node");
        assert!(is_known(&node));
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenant_with_many_addresses_cannot_keep_others_out() {
        let connections = small();
        let connect = |host: u8, tenant: &str| {
            let connection = connections.admit([10, 42, 0, host].into()).expect("is admitted");
            connection.prove_as(tenant);
            connection
        };
        let is_known = |connection: &Connection| *connection.standing.borrow() == Standing::Known;
        let flood: Vec<Connection> = (0..20).map(|host| connect(host, "shop")).collect();
        assert_eq!(flood.iter().filter(|connection| is_known(connection)).count(), 3);
        assert!(is_known(&connect(100, "bank")));
        drop(flood);
        assert!(is_known(&connect(0, "shop")));
    }
}
