//! The requests of `skiff volume move`, which are part of `POST /volumes`. `skiff_volume::moves` describes a move.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use skiff_host::disk_usage::disk_usage;
use skiff_proto::node::volumes::{MoveInReply, MoveOutReply};
use skiff_volume::moves::Session;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::body::Body;

use super::pages::{TEXT, page};
use super::volumes::{Outcome, VolumeEndpoint, line, spawn, stream};
use crate::host::upload::{Upload, forward};

/// A hold ends after this time without a renewal, because a connection can be lost silently.
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);
const REPORT_BYTES: u64 = 1 << 20;

impl VolumeEndpoint {
    pub(super) async fn move_size(&self, name: &str) -> Outcome {
        self.moves.wait_idle(name).await?;
        let volume = self.get_volume(name).await?;
        let size = self.moves.on_disk(move |moves| {
            Ok(moves.source_dir(&volume)?.map_or(0, |dir| disk_usage(&dir).bytes))
        });
        Ok(page(TEXT, size.await?.to_string()))
    }

    pub(super) async fn check_move(&self, name: &str, bytes: u64) -> Outcome {
        self.moves.wait_idle(name).await?;
        let volume = self.get_volume(name).await?;
        self.moves.on_disk(move |moves| moves.check_target(volume, bytes)).await?;
        Ok(page(TEXT, ""))
    }

    pub(super) fn move_out(self: Arc<Self>, name: &str, id: &str, restart: bool) -> Response<Body> {
        let name = name.to_owned();
        let id = id.to_owned();
        let (sender, response) = stream(TEXT);
        spawn(async move { self.hold(&name, &id, restart, sender).await });
        response
    }

    pub(super) fn renew_move(&self, name: &str, id: &str) -> Response<Body> {
        if let Some(state) = self.moves.find(name, id) {
            state.contacted.notify_one();
        }
        page(TEXT, "")
    }

    pub(super) async fn end_move(&self, name: &str, id: &str) -> Outcome {
        if let Some(state) = self.moves.find(name, id) {
            state.released.cancel();
            state.wait_settled().await?;
        }
        Ok(page(TEXT, ""))
    }

    async fn hold(&self, name: &str, id: &str, restart: bool, sender: mpsc::Sender<Bytes>) {
        let begin = async || -> Outcome<(Arc<Session>, bool)> {
            let (session, volume) = self.moves.begin_as_source(name, id).await?;
            self.stop_users(name, restart).await?;
            let dir = self.moves.on_disk(move |moves| moves.source_dir(&volume)).await?;
            Ok((session, dir.is_some()))
        };
        let (session, has_data) = match begin().await {
            Ok(held) => held,
            Err(error) => {
                return drop(sender.try_send(line(MoveOutReply::Error(error.to_string()))));
            }
        };
        tracing::info!(volume = name, "holding a volume for a move");
        let reply = if has_data { MoveOutReply::Held } else { MoveOutReply::Unused };
        let _ = sender.try_send(line(reply));
        let expired =
            async { while timeout(HOLD_TIMEOUT, session.contacted.notified()).await.is_ok() {} };
        tokio::select! {
            () = expired => {}
            () = session.released.cancelled() => {}
            () = sender.closed() => {}
        }
    }

    pub(super) async fn receive(&self, name: &str, id: &str, body: Body) -> Outcome {
        let (session, volume) = self.moves.begin_as_target(name, id).await?;
        let ((lines, response), (chunks, upload)) = (stream(TEXT), Upload::channel());
        let (moves, progress) = (self.moves.clone(), lines.clone());
        spawn(async move {
            let received = moves.on_disk(move |moves| {
                let mut archive = Reporting { upload, lines: &progress, bytes: 0 };
                let on_unpacked = || progress.blocking_send(line(MoveInReply::Verifying)).is_ok();
                moves.receive(&session, &volume, &mut archive, on_unpacked)
            });
            let reply = match tokio::join!(received, forward(body, chunks)).0 {
                Ok(()) => MoveInReply::Verified,
                Err(error) => MoveInReply::Error(error.to_string()),
            };
            let _ = lines.send(line(reply)).await;
        });
        Ok(response)
    }
}

/// Reports how much has been read, unless the client is behind.
struct Reporting<'a> {
    upload: Upload,
    lines: &'a mpsc::Sender<Bytes>,
    bytes: u64,
}

impl Read for Reporting<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (count, before) = (self.upload.read(buffer)?, self.bytes);
        self.bytes += count as u64;
        if count == 0 || self.bytes / REPORT_BYTES > before / REPORT_BYTES {
            let _ = self.lines.try_send(line(MoveInReply::Received(self.bytes)));
        }
        Ok(count)
    }
}
