//! The listening sockets of a process: those that it serves, and those that it has inherited.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use socket2::Socket;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Tcp,
    Udp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Port {
    pub protocol: Protocol,
    pub address: SocketAddr,
}

/// How a component ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Ending {
    /// Another process serves the sockets. Connections that were accepted may continue for this long.
    Drain(Duration),
    /// No process takes over, and the next start waits for this one to exit.
    #[default]
    Stop,
}

/// The sockets for one address.
#[derive(Debug)]
pub struct Listening {
    /// Several if they share the port with `SO_REUSEPORT`. Each must be served.
    pub sockets: Vec<Socket>,
    /// True if the predecessor serves them too.
    pub is_inherited: bool,
    pub registration: Registration,
}

/// Keeps a port open and ready for a successor until it is dropped.
#[derive(Debug)]
pub struct Registration {
    shared: Arc<Shared>,
    id: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.state.lock().served.remove(&self.id);
        self.shared.changed.notify_one();
    }
}

#[derive(Debug, Default)]
struct State {
    inherited: BTreeMap<Port, Vec<Socket>>,
    served: BTreeMap<u64, (Port, Vec<Socket>)>,
    next_id: u64,
    ending: Ending,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Notify,
    retired: CancellationToken,
}

/// The ports of one process. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Handover(Arc<Shared>);

fn duplicate(sockets: &[Socket]) -> io::Result<Vec<Socket>> {
    sockets.iter().map(Socket::try_clone).collect()
}

impl Handover {
    /// Returns the predecessor's sockets for this address, or else those that `bind` makes.
    pub fn listen(
        &self,
        protocol: Protocol,
        address: SocketAddr,
        bind: impl FnOnce() -> io::Result<Vec<Socket>>,
    ) -> io::Result<Listening> {
        let mut port = Port { protocol, address };
        let inherited = self.0.state.lock().inherited.get(&port).map(|all| duplicate(all));
        let is_inherited = inherited.is_some();
        let sockets = inherited.unwrap_or_else(bind)?;
        if let Some(socket) = sockets.first().filter(|_| address.port() == 0) {
            port.address = socket.local_addr()?.as_socket().unwrap_or(address);
        }
        let (copies, mut state) = (duplicate(&sockets)?, self.0.state.lock());
        let id = state.next_id;
        state.next_id += 1;
        state.served.insert(id, (port, copies));
        self.0.changed.notify_one();
        let registration = Registration { shared: self.0.clone(), id };
        Ok(Listening { sockets, is_inherited, registration })
    }

    /// Cancelled when this process retires. From then on, it must change nothing on the host.
    pub fn retired(&self) -> CancellationToken {
        self.0.retired.child_token()
    }

    /// How to end. It is decided before a component is told to shut down.
    pub fn ending(&self) -> Ending {
        self.0.state.lock().ending
    }

    pub fn retire(&self) {
        self.0.retired.cancel();
    }

    pub fn set_ending(&self, ending: Ending) {
        self.0.state.lock().ending = ending;
    }

    /// Makes `sockets` the result of [`Self::listen`] for their address.
    pub fn inherit(&self, protocol: Protocol, address: SocketAddr, sockets: Vec<Socket>) {
        let mut state = self.0.state.lock();
        state.inherited.entry(Port { protocol, address }).or_default().extend(sockets);
    }

    /// Closes the inherited sockets that no component serves.
    pub fn forget_inherited(&self) {
        self.0.state.lock().inherited.clear();
    }

    pub fn inherited_tcp(&self) -> Vec<SocketAddr> {
        let state = self.0.state.lock();
        let tcp = state.inherited.keys().filter(|port| port.protocol == Protocol::Tcp);
        tcp.map(|port| port.address).collect()
    }

    pub(crate) fn sockets(&self) -> io::Result<BTreeMap<Port, Vec<Socket>>> {
        let state = self.0.state.lock();
        state.served.values().map(|(port, sockets)| Ok((*port, duplicate(sockets)?))).collect()
    }

    pub(crate) fn ports(&self) -> BTreeSet<Port> {
        self.0.state.lock().served.values().map(|(port, _)| *port).collect()
    }

    /// Has one waiter.
    pub(crate) async fn changed(&self) {
        self.0.changed.notified().await;
    }
}
