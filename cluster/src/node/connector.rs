//! The further connections of a node to its servers, for many watches and for image downloads.

use std::sync::Arc;

use skiff_client::dial::Dialer;
use skiff_client::grpc::{Channel, channel_over};
use skiff_client::{GrpcApi, pool};
use tokio_util::sync::CancellationToken;

use super::guard::Guard;
use super::servers;

/// Each connection has its own dialer, so that its failures do not end the one with the heartbeat.
pub struct Connector {
    guard: Arc<Guard>,
    dialer: Arc<Dialer>,
}

impl Connector {
    pub fn new(guard: Arc<Guard>, dialer: Arc<Dialer>) -> Self {
        Self { guard, dialer }
    }
}

impl pool::Connector for Connector {
    /// Not `Guard::channel`, whose connections make watchers list again.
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
        let channel = self.guard.channel(dialer.clone());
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
