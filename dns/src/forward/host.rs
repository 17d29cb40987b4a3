//! The host's own resolvers.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use skiff_proto::resolv_conf::ResolvConf;

use super::exchange::Upstream;
use super::{Server, Upstreams};

/// Between two looks at the file, which only questions cause.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

pub struct HostServers {
    path: PathBuf,
    /// This server's own addresses.
    own: Vec<IpAddr>,
    seen: Mutex<Seen>,
}

struct Seen {
    looked: Option<Instant>,
    /// When the file was written, and how long it was.
    stamp: Option<(SystemTime, u64)>,
    upstreams: Upstreams,
}

impl HostServers {
    pub fn new(path: PathBuf, own: Vec<IpAddr>) -> Self {
        let seen = Seen { looked: None, stamp: None, upstreams: Arc::new([]) };
        Self { path, own, seen: Mutex::new(seen) }
    }

    pub fn servers(&self) -> Upstreams {
        let mut seen = self.seen.lock();
        if seen.looked.is_none_or(|looked| looked.elapsed() >= LOOK_AGAIN) {
            seen.looked = Some(Instant::now());
            let stamp = std::fs::metadata(&self.path)
                .and_then(|meta| Ok((meta.modified()?, meta.len())))
                .ok();
            if stamp.is_none() || stamp != seen.stamp {
                self.read(&mut seen);
                seen.stamp = stamp;
            }
        }
        seen.upstreams.clone()
    }

    fn read(&self, seen: &mut Seen) {
        let text = skiff_kit::text::read(&self.path, skiff_kit::text::Format::Commented)
            .unwrap_or_default();
        let servers = ResolvConf::parse(&text).nameservers;
        let servers: Vec<Server> = servers
            .iter()
            // A link-local address may name its link, which a socket address cannot.
            .filter_map(|server| server.parse().ok())
            .filter(|server: &IpAddr| !self.own.contains(server))
            .map(Server::plain)
            .collect();
        let known = seen.upstreams.iter().map(|upstream| &upstream.server);
        if known.eq(&servers) && !servers.is_empty() {
            return;
        }
        if servers.is_empty() && seen.stamp.is_none() {
            tracing::warn!(
                "{} lists no nameserver: names outside the cluster cannot be resolved",
                self.path.display()
            );
        }
        seen.upstreams = servers.into_iter().map(|s| Arc::new(Upstream::new(s))).collect();
    }
}
