//! Restores the address and the rules when another program removes them, as `nft flush ruleset` does.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use skiff_host::netlink::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE};
use skiff_host::netlink::{Socket, subscribe};
use skiff_kit::backoff::Backoff;
use tokio::io::unix::AsyncFd;

use super::{Host, Redirect, blocking, failed, nftables};
use crate::error::DnsError;
use crate::problem::Problem;

const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// Runs until it is dropped.
pub async fn keep(mut host: Host, mut problem: Problem) {
    if host.redirect == Redirect::None {
        return;
    }
    let mut retry = RETRY;
    loop {
        let is_intact = || {
            problem.clear();
            retry.reset();
        };
        let Err(error) = follow(&mut host, is_intact).await;
        problem.set(format!("{error}; lookups on this node may fail until a retry succeeds"));
        tokio::time::sleep(retry.next()).await;
    }
}

/// Repairs the host now and after each change, and calls `is_intact` each time.
async fn follow(host: &mut Host, mut is_intact: impl FnMut()) -> Result<Infallible, DnsError> {
    let cannot_watch = || failed("watch its address and its rules".into());
    let watch = Watch::open(&host.addresses).map_err(cannot_watch())?;
    loop {
        let mut repaired = host.clone();
        *host = blocking(move || repaired.repair().map(|()| repaired)).await?;
        is_intact();
        watch.changed().await.map_err(cannot_watch())?;
    }
}

/// The kernel's notifications about nftables and addresses.
struct Watch {
    rules: AsyncFd<Socket>,
    addresses: AsyncFd<Socket>,
    octets: Vec<Vec<u8>>,
}

impl Watch {
    fn open(addresses: &[IpAddr]) -> io::Result<Self> {
        let open = |protocol, groups: &[u32]| -> io::Result<AsyncFd<Socket>> {
            let socket = subscribe(protocol, groups.iter().copied())?;
            // SAFETY: the socket owns its descriptor, which stays open while the `AsyncFd` has it.
            Ok(unsafe { AsyncFd::register(socket)? })
        };
        let octets = addresses.iter().map(|address| match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        });
        Ok(Self {
            rules: open(NETLINK_NETFILTER, &[libc::NFNLGRP_NFTABLES as u32])?,
            addresses: open(
                NETLINK_ROUTE,
                &[libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV6_IFADDR],
            )?,
            octets: octets.collect(),
        })
    }

    /// Returns when the table or one of the addresses may have changed.
    async fn changed(&self) -> io::Result<()> {
        let table = [[nftables::TABLE.as_bytes(), &[0]].concat()];
        tokio::select! {
            changed = mentioned(&self.rules, &table) => changed,
            changed = mentioned(&self.addresses, &self.octets) => changed,
        }
    }
}

/// Returns when a notification contains one of `wanted`, or when notifications were lost.
async fn mentioned(socket: &AsyncFd<Socket>, wanted: &[Vec<u8>]) -> io::Result<()> {
    loop {
        match socket.readable().await?.try_io(|socket| socket.get_ref().recv_from_full()) {
            Ok(Ok((datagram, _))) => {
                // The value of an attribute begins at a multiple of four bytes.
                let mut values = (0..datagram.len()).step_by(4).map(|start| &datagram[start..]);
                if values.any(|value| wanted.iter().any(|bytes| value.starts_with(bytes))) {
                    return Ok(());
                }
            }
            Ok(Err(error)) if error.raw_os_error() == Some(libc::ENOBUFS) => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Err(_would_block) => {}
        }
    }
}
