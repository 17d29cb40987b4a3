//! The nftables table that answers for this node's addresses while no process does.
//!
//! It rewrites a request into its response, and sends that back. Three things keep it from competing with another node:
//!
//! - It answers only a client that repeats its request, which a running announcer would have answered.
//! - It gives an address up when another host announces it.
//! - It expires unless it is written again.

use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::frame::claims;
use super::link::Link;
use crate::backend::nftables::exec;
use crate::kernel::monitor::Announcement;
use crate::pace::{SETTLE, Watchdog};

const TABLE_NAME: &str = "skiff-announcer";
const TABLE: &str = "table netdev skiff-announcer";
const LIFETIME: Duration = Duration::from_secs(120);
/// Clients repeat a request after about a second.
const ASKED: &str = "type ether_addr; flags dynamic,timeout; timeout 3s; size 1024;";

pub type Held = Vec<(IpAddr, Link)>;

/// Keeps the table equal to `held`. While that is `None`, the previous process's table stays.
///
/// It undoes the changes of other programs until `retired`, because the successor is one of them.
pub async fn keep(mut held: watch::Receiver<Option<Held>>, retired: CancellationToken) {
    let (mut renewal, mut has_warned) = (Duration::MAX, false);
    let mut watchdog = Watchdog::Silent;
    loop {
        tokio::select! {
            changed = timeout(renewal, held.changed()) => {
                if matches!(changed, Ok(Err(_))) {
                    return;
                }
            }
            Some(()) = retired.run_until_cancelled(watchdog.disturbed()) => {
                sleep(SETTLE).await;
                watchdog.catch_up();
            }
        }
        let Some(held) = held.borrow_and_update().clone() else { continue };
        if matches!(watchdog, Watchdog::Silent) {
            let concerns = |change: &Announcement| exec::is_about(change, TABLE_NAME);
            // Without nftables, the table cannot be written either, and that is reported.
            watchdog = Watchdog::open(Some(concerns)).unwrap_or(Watchdog::Silent);
        }
        let script = render(&held);
        renewal = if held.is_empty() { Duration::MAX } else { LIFETIME / 2 };
        if let Ok(Err(error)) = spawn_blocking(move || exec::load(&script)).await
            && !held.is_empty()
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(%error, "load balancer addresses will not be announced while skiff is not running");
        }
    }
}

/// Blocking. It fails only on a host that cannot have the table.
pub fn remove() {
    let _ = exec::load(&render(&[]));
}

/// The script that replaces the table. Pure.
fn render(held: &[(IpAddr, Link)]) -> String {
    let mut script = format!("{TABLE}\ndelete {TABLE}\n");
    for (n, (address, link)) in held.iter().enumerate() {
        let (Link { name, index, mac, .. }, seconds) = (link, LIFETIME.as_secs());
        let [claim, request, response] = statements(*address, link);
        // Other traffic passes only the two rules of its interface's base chain.
        let is_first = !held[..n].iter().any(|(_, other)| other.index == *index);
        let base = is_first.then(|| {
            format!(
            "chain ingress-{index} {{ type filter hook ingress device \"{name}\" priority filter;
@ll,96,16 0x0806 goto neighbors-{index}
@ll,96,16 0x86dd @nh,48,16 0x3aff goto neighbors-{index}
}}"
        )
        });
        let (base, mac) = (base.unwrap_or_default(), super::mac(*mac));
        script += &format!(
            "{TABLE} {{
set held-{n} {{ type iface_index; flags dynamic,timeout; size 1; elements = {{ {index} timeout {seconds}s }}; }}
set asked-{n} {{ {ASKED} }}
chain neighbors-{index} {{
{claim} delete @held-{n} {{ iif }}
{request} iif @held-{n} ether saddr @asked-{n} {response} ether daddr set ether saddr ether saddr set {mac} fwd to {index}
{request} update @asked-{n} {{ ether saddr }}
}}
{base}
}}\n"
        );
    }
    script
}

/// What matches another host's announcement, what matches a request, and what turns that into the response.
/// The offsets are in bits, and `frame` has the layouts.
fn statements(address: IpAddr, link: &Link) -> [String; 3] {
    let frames = claims(address, link.mac, Some((link.mac, address)));
    let bits = |offset: usize, length: usize| {
        let bytes = frames.iter().flat_map(|frame| &frame.bytes).skip(offset / 8).take(length / 8);
        bytes.fold("0x".to_owned(), |text, byte| format!("{text}{byte:02x}"))
    };
    let copy = |offset, length| format!("@nh,{offset},{length} set {}", bits(offset, length));
    if address.is_ipv4() {
        let (arp, own) = (format!("@ll,96,16 0x0806 @nh,0,48 {}", bits(0, 48)), bits(112, 32));
        return [
            format!("{arp} @nh,112,32 {own}"),
            format!("{arp} @nh,48,16 1 @nh,192,32 {own}"),
            format!("@nh,144,80 set @nh,64,80 {}", copy(48, 96)),
        ];
    }
    let target = format!("@ll,96,16 0x86dd @nh,384,128 {}", bits(384, 128));
    let [source, destination, head, option] =
        [copy(64, 128), copy(192, 128), copy(320, 64), copy(512, 64)];
    [
        format!("{target} @nh,320,8 136"),
        // With its sender's hardware address, a solicitation is as long as the response.
        format!("{target} @nh,320,8 135 @nh,32,16 32 @nh,512,8 1"),
        // The copied checksum is right for the copied addresses. Only `ip6 daddr set` updates it.
        format!("{head} {option} {destination} ip6 daddr set ip6 saddr {source}"),
    ]
}
