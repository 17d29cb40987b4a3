//! Connections that have switched to another protocol, joined end to end.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use skiff_kit::panics;
use tokio::io::copy_bidirectional;
use tokio::time::Instant;
use tokio_util::io::{InspectReader, InspectWriter};

use super::Io;

/// Copies both ways, until both ends close or nothing passes for `limit`.
/// Each direction holds 8 KiB at most: a side that reads slowly slows the other down.
pub async fn relay(client: &mut dyn Io, upstream: &mut dyn Io, limit: Duration) {
    let last = Cell::new(Instant::now());
    // One side is enough: everything passes through both.
    let note = |_: &[u8]| last.set(Instant::now());
    let mut client = InspectWriter::new(InspectReader::new(client, note), note);
    let copied = pin!(copy_bidirectional(&mut client, upstream));
    let copied = panics::caught_in_place(copied);
    tokio::select! {
        ended = copied => match ended {
            Ok(Ok(_)) => {}
            // How such a connection ends is a matter of its two ends.
            Ok(Err(error)) => tracing::debug!(%error, "upgraded connection ended"),
            Err(panicked) => panicked.tell("ingress", "an upgraded connection"),
        },
        () = idle(&last, limit) => tracing::debug!(?limit, "upgraded connection was idle"),
    }
}

/// Returns when nothing has been noted for `limit`.
pub async fn idle(last: &Cell<Instant>, limit: Duration) {
    let mut until = last.get() + limit;
    while until > Instant::now() {
        tokio::time::sleep_until(until).await;
        until = last.get() + limit;
    }
}
