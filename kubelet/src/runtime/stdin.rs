//! Copies a client's input to the named pipe that a shim reads a process's stdin from.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use skiff_kit::backoff::Backoff;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;

/// Returns when the input ends or the reader closes the pipe.
///
/// The shim opens the pipe in the background, possibly after it reports that the process started.
/// A pipe that is closed before then loses its contents, and the shim never sees the end of the
/// input. So nothing is written or closed until the pipe has a reader.
pub(super) async fn copy(mut from: mpsc::Receiver<Bytes>, path: &Path) -> std::io::Result<()> {
    let mut backoff = Backoff::new(Duration::from_millis(1), Duration::from_secs(1));
    let mut pipe = loop {
        match pipe::OpenOptions::new().open_sender(path) {
            // There is no notification of a reader, and a blocking open cannot be cancelled.
            Err(error) if error.raw_os_error() == Some(libc::ENXIO) => {
                tokio::time::sleep(backoff.next()).await;
            }
            opened => break opened?,
        }
    };
    while let Some(bytes) = from.recv().await {
        pipe.write_all(&bytes).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reader_that_opens_late_gets_the_input_and_its_end() {
        for input in ["", "archive"] {
            let dir = tempfile::tempdir().expect("a directory");
            let path = dir.path().join("stdin");
            crate::runtime::attach::make_pipe(&path).expect("a pipe");
            let (to, from) = mpsc::channel(1);
            to.send(Bytes::from(input)).await.expect("sent");
            drop(to);

            let mut copying = std::pin::pin!(copy(from, &path));
            let early = tokio::time::timeout(Duration::from_millis(20), &mut copying).await;
            assert!(early.is_err(), "the pipe was closed before it had a reader");
            let (copied, read) = tokio::join!(copying, tokio::fs::read_to_string(&path));
            copied.expect("copied");
            assert_eq!(read.expect("read"), input);
        }
    }
}
