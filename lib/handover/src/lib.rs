//! Keeps a node's ports open while skiff restarts. The README describes the sequence.
//!
//! Components get their listening sockets from a [`Handover`]. The process that owns it passes them to its successor.

mod peers;
mod ports;
mod wait_rules;

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::libc::{BPF_ABS, BPF_B, BPF_JMP, BPF_JSET, BPF_K, BPF_LD, BPF_RET};
use socket2::{SockFilter, SockRef};

pub use peers::{Order, Predecessors, offer, stop_all};
pub use ports::{Ending, Handover, Listening, Protocol, Registration};
pub use wait_rules::WaitRules;

/// How long a listener must keep accepting after [`ignore_new_clients`], for the handshakes in progress.
pub const HANDSHAKE_TIME: Duration = Duration::from_millis(100);

/// Makes a TCP listener drop SYNs, so that it can be emptied and closed without resetting a client.
/// The filter applies to every process that has the socket.
pub fn ignore_new_clients(listener: &impl AsFd) -> io::Result<()> {
    // The filter of a TCP socket reads from the start of the TCP header.
    const FLAGS_OFFSET: u32 = 13;
    const SYN: u32 = 0x02;
    let instruction = |code: u32, if_false, value| SockFilter::new(code as u16, 0, if_false, value);
    SockRef::from(listener).attach_filter(&[
        instruction(BPF_LD | BPF_B | BPF_ABS, 0, FLAGS_OFFSET),
        instruction(BPF_JMP | BPF_JSET | BPF_K, 1, SYN),
        instruction(BPF_RET | BPF_K, 0, 0),
        instruction(BPF_RET | BPF_K, 0, u32::MAX),
    ])
}
