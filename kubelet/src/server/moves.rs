//! The requests of `skiff volume move`, which are part of `POST /volumes`. `backup::moves` has the protocol.
//!
//! | Query | Response |
//! |---|---|
//! | `move-size=PV` | The bytes that the volume takes on this node |
//! | `move-check=PV/BYTES` | Empty, if this node can take the volume |
//! | `move-out=PV/ID`, `move-out=PV/ID/restart` | The line `held`, or `unused` if there is nothing to copy. The hold lasts as long as the response. |
//! | `move-renew=PV/ID` | Empty. It keeps a hold from expiring. |
//! | `move-in=PV/ID` | Lines with the bytes received of the archive in the request, then `verifying` and `verified` |
//! | `move-end=PV/ID` | Empty, once this node has settled the move |
//!
//! An error replaces any line.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use skiff_host::disk_usage::disk_usage;
use skiff_volume::moves::Session;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::body::Body;

use super::pages::{TEXT, page};
use super::volumes::{Outcome, VolumeEndpoint, stream};
use crate::host::upload::{Upload, forward};

/// A hold ends after this time without a renewal, because a connection can be lost silently.
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);
const REPORT_BYTES: u64 = 1 << 20;

impl VolumeEndpoint {
    pub(super) async fn respond_for_move(
        self: Arc<Self>,
        verb: &str,
        value: &str,
        body: Body,
    ) -> Outcome {
        let moves = &self.moves;
        match (verb, &value.split('/').collect::<Vec<_>>()[..]) {
            ("move-size", [name]) => {
                moves.wait_idle(name).await?;
                let volume = self.get_volume(name).await?;
                let size = moves.on_disk(move |moves| {
                    Ok(moves.source_dir(&volume)?.map_or(0, |dir| disk_usage(&dir).bytes))
                });
                return Ok(page(TEXT, size.await?.to_string()));
            }
            ("move-check", [name, bytes]) => {
                moves.wait_idle(name).await?;
                let (volume, bytes) = (self.get_volume(name).await?, bytes.parse()?);
                moves.on_disk(move |moves| moves.check_target(volume, bytes)).await?;
            }
            ("move-out", [name, id, restart @ ..]) if matches!(restart, [] | ["restart"]) => {
                let (name, id, restart) = (name.to_string(), id.to_string(), !restart.is_empty());
                let (sender, response) = stream(TEXT);
                skiff_kit::spawn(async move { self.hold(&name, &id, restart, sender).await });
                return Ok(response);
            }
            ("move-in", [name, id]) => return self.receive(name, id, body).await,
            ("move-renew", [name, id]) => {
                moves.find(name, id).inspect(|state| state.contacted.notify_one());
            }
            ("move-end", [name, id]) => {
                if let Some(state) = moves.find(name, id) {
                    state.released.cancel();
                    state.wait_settled().await?;
                }
            }
            _ => {
                return Err(
                    format!("this node does not support the parameter {verb}={value}").into()
                );
            }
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
            Err(error) => return drop(sender.try_send(format!("{error}\n").into())),
        };
        tracing::info!(volume = name, "holding a volume for a move");
        let _ = sender.try_send(if has_data { "held\n" } else { "unused\n" }.into());
        let expired =
            async { while timeout(HOLD_TIMEOUT, session.contacted.notified()).await.is_ok() {} };
        tokio::select! {
            () = expired => {}
            () = session.released.cancelled() => {}
            () = sender.closed() => {}
        }
    }

    async fn receive(&self, name: &str, id: &str, body: Body) -> Outcome {
        let (session, volume) = self.moves.begin_as_target(name, id).await?;
        let ((lines, response), (chunks, upload)) = (stream(TEXT), Upload::channel());
        let (moves, progress) = (self.moves.clone(), lines.clone());
        skiff_kit::spawn(async move {
            let received = moves.on_disk(move |moves| {
                let mut archive = Reporting { upload, lines: &progress, bytes: 0 };
                let on_unpacked = || progress.blocking_send("verifying\n".into()).is_ok();
                moves.receive(&session, &volume, &mut archive, on_unpacked)
            });
            let line = match tokio::join!(received, forward(body, chunks)).0 {
                Ok(()) => "verified\n".to_owned(),
                Err(error) => format!("{error}\n"),
            };
            let _ = lines.send(line.into()).await;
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
            let _ = self.lines.try_send(format!("{}\n", self.bytes).into());
        }
        Ok(count)
    }
}
