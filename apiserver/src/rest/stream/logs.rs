//! A container's log over a WebSocket. Each chunk is one message, binary or base64 text.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::StreamExt;
use skiff_client::ByteStream;
use skiff_client::upgraded::{self, Gone, Sender};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{Bound, WEB_SOCKET};

pub const BASE64: &str = "base64.binary.k8s.io";
pub const PROTOCOLS: &[&str] = &["binary.k8s.io", BASE64, ""];

/// A limit of their own, so that readers of logs cannot block exec.
pub static CONNECTIONS: Bound = Bound::new("log streams over WebSocket");

/// Sends the log until it ends or the client disconnects.
pub async fn serve(
    io: impl AsyncRead + AsyncWrite + Send + 'static,
    log: ByteStream,
    base64: bool,
) {
    let (sender, mut receiver) = upgraded::open(io, WEB_SOCKET);
    let disconnected = async { while let Ok(Some(_)) = receiver.next().await {} };
    tokio::select! {
        () = disconnected => return,
        _ = send(sender, log, base64) => {}
    }
    receiver.linger().await;
}

async fn send(sender: Sender, mut log: ByteStream, base64: bool) -> Result<(), Gone> {
    // As upstream, an empty message comes first.
    let mut chunk = bytes::Bytes::new();
    loop {
        match base64 {
            true => sender.send_text(STANDARD.encode(&chunk).as_bytes()).await?,
            false => sender.send(&[&chunk]).await?,
        }
        // The protocol has no message for an error.
        let Some(Ok(next)) = log.next().await else { return Ok(()) };
        chunk = next;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn chunks_are_messages_and_a_close_frame_follows() {
        for (base64, expected) in [
            (false, &b"\x82\0\x82\x02a\n\x82\x01\xff\x88"[..]),
            (true, &b"\x81\0\x81\x04YQo=\x81\x04/w==\x88"[..]),
        ] {
            let (server, mut client) = tokio::io::duplex(1024);
            let chunks = [&b"a\n"[..], &b"\xff"[..]].map(|chunk| Ok(Bytes::from_static(chunk)));
            tokio::spawn(serve(server, Box::pin(futures_util::stream::iter(chunks)), base64));
            let mut frames = Vec::new();
            client.read_to_end(&mut frames).await.expect("frames");
            assert!(frames.starts_with(expected), "{}", frames.escape_ascii());
        }
    }
}
