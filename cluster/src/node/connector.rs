//! The further connections of a node to its servers, for many watches and for image downloads.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use skiff_client::dial::Dialer;
use skiff_client::grpc::{Channel, channel_over};
use skiff_client::tunnel::Link;
use skiff_client::{Api, GrpcApi, pool};
use tokio_util::sync::CancellationToken;

use super::guard::Guard;
use super::servers;

const FIRST_CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// Each connection has its own dialer, so that its failures do not end the one with the heartbeat.
#[derive(Clone)]
pub struct Connector {
    first: Channel,
    guard: Arc<Guard>,
    dialer: Arc<Dialer>,
}

impl Connector {
    /// `first` is the channel that `guard` has made from `dialer`.
    pub fn new(first: Channel, guard: Arc<Guard>, dialer: Arc<Dialer>) -> Self {
        Self { first, guard, dialer }
    }

    /// A counted connection makes watchers list again, in case the server was reverted. A revert
    /// also breaks the first connection, which counts itself. So this one counts only if the first
    /// does not respond.
    async fn dial_for_watches(&self, dialer: &Dialer) -> io::Result<Link> {
        let link = self.guard.dial(dialer).await?;
        let first = GrpcApi::on(self.first.clone());
        let response = tokio::time::timeout(FIRST_CONNECTION_TIMEOUT, first.version()).await;
        if !matches!(response, Ok(Ok(_))) {
            self.guard.connections().fetch_add(1, Ordering::Relaxed);
        }
        Ok(link)
    }
}

impl pool::Connector for Connector {
    fn for_download(&self) -> Channel {
        let guard = self.guard.clone();
        let dialer = self.dialer.fork();
        channel_over(move || {
            let guard = guard.clone();
            let dialer = dialer.clone();
            async move { guard.dial(&dialer).await }
        })
    }

    fn for_watches(&self, closed: CancellationToken) -> Channel {
        let dialer = self.dialer.fork();
        let channel = channel_over({
            let connector = self.clone();
            let dialer = dialer.clone();
            move || {
                let connector = connector.clone();
                let dialer = dialer.clone();
                async move { connector.dial_for_watches(&dialer).await }
            }
        });
        let api = GrpcApi::on(channel.clone());
        // It may reach another server than the first connection, and must leave one that has lost quorum.
        let monitor = async move {
            let mut learned = dialer.learned();
            while dialer.servers() < 2 {
                if learned.changed().await.is_err() {
                    return;
                }
            }
            servers::watch_over(&*api, &dialer).await;
        };
        skiff_kit::spawn(closed.run_until_cancelled_owned(monitor));
        channel
    }
}
