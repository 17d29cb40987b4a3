//! What a mode of the proxy is: one way for the table of services to reach the kernel.
//!
//! Adding a mode: a folder with its `Backend`, its name in `Mode` and `Mode::ALL`, and its lines in `open` and
//! `clean_up_but` here. `Mode::routes_loopback` and the announcer ask whether it is a mode of rules alone. The driver, the
//! monitor, connection tracking and the tracer's vocabulary know no mode.

pub mod iptables;
pub mod ipvs;
pub mod nftables;
pub(crate) mod userspace;
mod walk;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_kit::panics::Panicked;
use skiff_proto::ObjectKey;

use crate::error::ProxyError;
use crate::kernel::monitor::Announcement;
use crate::listeners::Listeners;
use crate::model::Protocol;
use crate::model::counters::Traffic;
use crate::model::mode::{Mode, Scheduler};
use crate::model::settings::Settings;
use crate::model::table::Table;
use iptables::Iptables;
use ipvs::Ipvs;
use nftables::{Nftables, chain_table::ChainTable, ruleset::Balancing};
use userspace::Userspace;

/// Writes the table for all address families. Blocking: the driver calls it on a thread for that, one call at a time.
///
/// An error or a panic may leave anything half written; the next `write` then mends everything, whatever has changed.
pub trait Backend: Send {
    fn mode(&self) -> Mode;

    /// Brings in what differs. `changed` are the Services that are not as they were at the last successful call.
    fn write(&mut self, wanted: &Wanted) -> Result<Written, ProxyError>;

    /// Whether the kernel still has what was written last; if not, the next `write` mends it.
    fn verify(&mut self) -> Result<bool, ProxyError>;

    /// What went where, of the Services in the table that was written last.
    fn traffic(&mut self, table: &Table) -> Result<Traffic, ProxyError>;

    /// What was written is not known any more.
    fn start_over(&mut self);

    /// False if the mode works without nftables, and the kernel may lack it.
    fn is_announced(&self) -> bool {
        true
    }

    /// When to verify without an announcement; none: never.
    fn look_again(&self) -> Option<Duration> {
        None
    }

    /// Whether the kernel's connection tracking knows the flows, and has to forget those to where nobody is any more.
    fn translates(&self) -> bool {
        true
    }
}

/// NetworkPolicies, for a mode that relays connections. The kernel's rules see the node as the client of those.
pub trait RelayPolicy: Send + Sync {
    /// Returns once all policies are loaded. Before that, `allows_relay` allows nothing.
    fn loaded(&self) -> BoxFuture<'_, ()>;

    fn allows_relay(&self, client: IpAddr, endpoint: SocketAddr, protocol: Protocol) -> bool;

    /// Reports where the relay listens, so that the rules do not mistake it for the ingress.
    fn set_relayed(&self, listeners: BTreeSet<(Protocol, SocketAddr)>);
}

/// What the kernel should do.
pub struct Wanted<'a> {
    pub table: &'a Table,
    pub changed: &'a BTreeSet<ObjectKey>,
    pub node_addresses: &'a BTreeSet<IpAddr>,
}

/// What a write came to.
#[derive(Debug, Default)]
pub struct Written {
    /// Whether there was anything to do.
    pub changed: bool,
    pub left_out: LeftOut,
}

/// What of the whole table is not served, not only of what changed.
#[derive(Clone, Debug, Default)]
pub struct LeftOut {
    /// What a Service asks for and must not have, in words.
    pub refused: Vec<(ObjectKey, String)>,
    /// Services that could not be rendered.
    pub panicked: Vec<(ObjectKey, Panicked)>,
}

impl LeftOut {
    pub fn extend(&mut self, other: LeftOut) {
        self.refused.extend(other.refused);
        self.panicked.extend(other.panicked);
    }
}

/// The backend of a mode, which writes nothing yet. Needs a tokio runtime.
pub fn open(
    mode: Mode,
    scheduler: Scheduler,
    settings: Vec<Settings>,
    policies: Option<Arc<dyn RelayPolicy>>,
    listeners: Listeners,
) -> Result<Box<dyn Backend>, ProxyError> {
    let mode = match mode {
        Mode::Auto => match nftables::suits(&settings) {
            Ok(()) => Mode::Nftables,
            Err(why) => {
                tracing::info!(
                    "using proxy mode iptables, because nftables is not usable on this host: {why}"
                );
                Mode::Iptables
            }
        },
        mode => mode,
    };
    Ok(match mode {
        Mode::Iptables => Box::new(Iptables::new(settings)?),
        Mode::Ipvs => Box::new(Ipvs::new(settings, scheduler)?),
        Mode::Userspace => Box::new(Userspace::new(settings, policies, listeners)),
        Mode::Auto | Mode::Nftables => Box::new(Nftables::new(settings, Balancing::Rules)?),
    })
}

/// True if a change concerns the rules of any mode. Saved rules may be from the time of another one.
pub fn concerns(change: &Announcement) -> bool {
    iptables::announce::concerns_services(change)
        || nftables::concerns(change)
        || userspace::concerns(change)
}

/// Removes from the calling thread's network namespace what any mode but `kept` has left there. Says whether there was
/// anything.
pub fn clean_up_but(kept: Option<Mode>) -> Result<bool, ProxyError> {
    let mut removed = false;
    if kept != Some(Mode::Iptables) {
        removed |= iptables::clean_up()?;
    }
    if kept != Some(Mode::Ipvs) {
        removed |= ipvs::clean_up()?;
    }
    // IPVS has the same table in front of it.
    if !matches!(kept, Some(Mode::Nftables | Mode::Ipvs)) {
        removed |= nftables::clean_up()?;
    }
    if matches!(kept, None | Some(Mode::Iptables)) {
        removed |= ChainTable::new(nftables::service_cidrs::TABLE).remove()?;
    }
    if kept != Some(Mode::Userspace) {
        removed |= userspace::clean_up()?;
    }
    Ok(removed)
}
