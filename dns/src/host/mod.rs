//! The cluster DNS address on this host, and the rules that pass its queries to the server.
//!
//! The address is on `lo`, so pods and the host's programs reach the server in every proxy mode. The server leaves
//! port 53 to other programs: `rules` has the ways in which queries get to its own ports.
//!
//! The address and the rules stay when the server stops. `remove` deletes them. The public functions block, and act
//! in the calling thread's network namespace.

mod keep;
mod nftables;
mod rules;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use skiff_host::nftables::Fingerprint;
use skiff_host::rtnetlink::{Address, LOOPBACK, Netlink};

use crate::error::DnsError;
pub(crate) use keep::keep;
pub use rules::{DIRECT_PORT, REWRITTEN_PORT, Redirect};

/// What the server has set up on this host.
#[derive(Debug, Clone)]
pub struct Host {
    addresses: Vec<IpAddr>,
    /// It does not change, because the server's sockets depend on it.
    pub redirect: Redirect,
    /// The addresses that another link had too when the rules were written.
    shared: Vec<IpAddr>,
    /// The address of each rule that was written, sorted.
    written: Vec<IpAddr>,
    fingerprint: Fingerprint,
}

/// Adds the addresses, and the best kind of rules that the kernel accepts.
pub fn prepare(addresses: &[IpAddr]) -> Result<Host, DnsError> {
    let shared = add_addresses(addresses)?;
    let (addresses, written) = (addresses.to_vec(), Vec::new());
    let fingerprint = Fingerprint::default();
    let mut host = Host { addresses, redirect: Redirect::Rewrite, shared, written, fingerprint };
    let written = host.write_rules().or_else(|error| {
        tracing::debug!(%error, "cannot rewrite the port of DNS queries, so using DNAT");
        host.redirect = Redirect::Dnat;
        host.write_rules()
    });
    if let Err(error) = written {
        tracing::warn!(
            "cluster DNS takes port 53, which other DNS servers on this host may need, because the \
             kernel rejects its nftables rules: {error}"
        );
        host.redirect = Redirect::None;
        // Rules of an earlier start would send queries to a closed port.
        let _ = nftables::delete();
    }
    Ok(host)
}

impl Host {
    fn write_rules(&mut self) -> io::Result<()> {
        let write = |shared: &[IpAddr]| {
            let rules = rules::plan(self.redirect, &self.addresses, shared);
            nftables::replace(&rules).map(|()| rules.iter().map(|rule| rule.address).collect())
        };
        self.written = match write(&self.shared) {
            Err(error) if !self.shared.is_empty() => {
                tracing::debug!(%error, "cannot pass DNS queries to a cache on this node");
                write(&[])?
            }
            written => written?,
        };
        self.written.sort();
        self.fingerprint = nftables::fingerprint()?;
        Ok(())
    }

    /// Restores what another program has removed or changed.
    fn repair(&mut self) -> Result<(), DnsError> {
        let shared = add_addresses(&self.addresses)?;
        let is_intact = nftables::read().is_ok_and(|found| found == self.written)
            && nftables::fingerprint().is_ok_and(|found| found == self.fingerprint);
        if shared == self.shared && is_intact {
            return Ok(());
        }
        self.shared = shared;
        self.write_rules().map_err(failed("write the nftables table inet skiff-dns".into()))?;
        tracing::info!("updated the rules of cluster DNS");
        Ok(())
    }
}

/// Adds those that are missing. Returns those that another link has too.
fn add_addresses(addresses: &[IpAddr]) -> Result<Vec<IpAddr>, DnsError> {
    let list = || Netlink::open().and_then(|mut netlink| Ok((netlink.addresses()?, netlink)));
    let (found, mut netlink) = list().map_err(failed("list this host's addresses".into()))?;
    let has = |address: IpAddr, on_loopback: bool| {
        found.iter().any(|at| at.cidr.addr() == address && (at.link == LOOPBACK) == on_loopback)
    };
    for address in addresses.iter().filter(|address| !has(**address, true)) {
        let added = netlink.replace_address(Address::host_only(*address));
        added.map_err(failed(format!("add its address {address} to lo")))?;
    }
    Ok(addresses.iter().copied().filter(|address| has(*address, false)).collect())
}

/// Removes the addresses and the rules. It succeeds if there are none.
pub fn remove(addresses: &[IpAddr]) -> Result<(), DnsError> {
    let mut outcome = Ok(());
    for address in addresses {
        let removed = Netlink::open()
            .and_then(|mut netlink| netlink.remove_address(LOOPBACK, (*address).into()));
        let operation = format!("remove its address {address} from lo");
        outcome = outcome.and(removed.map_err(failed(operation)));
    }
    outcome.and(nftables::delete().map_err(failed("remove its rules".into())))
}

/// Like [`remove`], for the addresses in the rules of an earlier server. Returns true if there were any.
pub fn remove_left() -> Result<bool, DnsError> {
    let left = BTreeSet::from_iter(nftables::read().unwrap_or_default());
    if left.is_empty() {
        return Ok(false);
    }
    remove(&Vec::from_iter(left)).map(|()| true)
}

pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DnsError> + Send + 'static,
) -> Result<T, DnsError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(io::Error::other).map_err(failed("prepare this host".into()))?
}

fn failed(operation: String) -> impl FnOnce(io::Error) -> DnsError {
    move |error| DnsError::Host { operation, detail: error.to_string() }
}
