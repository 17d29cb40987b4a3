//! Members talking to each other.
//!
//! ```text
//! peer        the Raft library's network: encodes, calls, decodes
//! backoff     delays campaigns while elections keep failing
//! envelope    cluster, sender and addressee around every body, and refusals
//! messages    Raft's bodies           forward  those of what a follower passes on
//! transport   the port: a member, a method and bytes
//! grpc        the real transport      link     its stream of calls to one member
//! server      its answering side
//! receiver    bytes in, bytes out, for any transport
//! said        what a member says of itself to whoever asks
//! ```

mod backoff;
pub mod envelope;
pub mod forward;
pub mod grpc;
mod link;
pub mod messages;
pub mod peer;
pub mod receiver;
pub mod said;
pub mod server;
pub mod transport;

use std::sync::Arc;

use skiff_kit::pki::Identity;
use skiff_kit::tls::{Live, TlsError, Trust};

/// Mutual TLS between members. What is exchanged in it counts for the connections that are made from then on.
#[derive(Debug, Clone)]
pub struct PeerTls {
    /// Whom this member believes,
    pub trust: Arc<Trust>,
    /// and what it shows.
    pub identity: Arc<Live>,
}

impl PeerTls {
    pub fn new(ca_pem: &str, identity: &Identity) -> Result<Self, TlsError> {
        Ok(Self { trust: Trust::new(ca_pem)?, identity: Live::new(identity)? })
    }
}

/// Largest message: several of the largest requests in one append.
pub(crate) const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// What may be under way in one direction before the receiver has read it.
const WINDOW_BYTES: u32 = 4 << 20;
