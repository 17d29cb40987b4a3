//! A request to a node whose body is written while it is being sent.

use std::io::{self, ErrorKind, Read, Write};

use bytes::Bytes;
use futures_util::StreamExt;
use skiff_proto::Status;
use skiff_proto::node::volumes::{Request, api_path};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::cluster::on_node;
use super::{BackupError, Cluster};

const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 8;

pub(super) struct Upload<'a> {
    cluster: &'a Cluster,
    node: &'a str,
    /// Written, and not sent yet.
    chunk: Vec<u8>,
    sender: mpsc::Sender<io::Result<Bytes>>,
    response: JoinHandle<Result<Bytes, Status>>,
}

impl<'a> Upload<'a> {
    pub fn start(cluster: &'a Cluster, node: &'a str, request: Request<'_>) -> Self {
        let (sender, mut chunks) = mpsc::channel(QUEUED_CHUNKS);
        let body = futures_util::stream::poll_fn(move |cx| chunks.poll_recv(cx)).boxed();
        let rest = cluster.rest.clone();
        let path = api_path(node, &request);
        let response =
            cluster.runtime.spawn(async move { rest.upload_stream(&path, None, body).await });
        Self { cluster, node, chunk: Vec::with_capacity(CHUNK_BYTES), sender, response }
    }

    /// Sends `input`, until it ends or the node stops reading.
    pub fn copy_from(&mut self, input: &mut dyn Read) -> Result<(), BackupError> {
        loop {
            let count = input.take(CHUNK_BYTES as u64).read_to_end(&mut self.chunk)?;
            if count == 0 || !self.send_chunk()? {
                return Ok(());
            }
        }
    }

    /// Returns false if the node has stopped reading.
    fn send_chunk(&mut self) -> Result<bool, BackupError> {
        if self.response.is_finished() {
            return Ok(false);
        }
        let Ok(permit) = self.cluster.wait(self.sender.reserve())? else { return Ok(false) };
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK_BYTES));
        permit.send(Ok(chunk.into()));
        Ok(true)
    }

    /// Ends the body, and returns the text of the response.
    pub fn finish(mut self) -> Result<String, BackupError> {
        if !self.chunk.is_empty() {
            self.send_chunk()?;
        }
        drop(self.sender);
        let response = self.cluster.finish(self.response).map_err(io::Error::other)?;
        Ok(String::from_utf8_lossy(&response.map_err(on_node(self.node))?).into_owned())
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES && !self.send_chunk().map_err(io::Error::other)? {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let count = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// Only [`Upload::finish`] sends the last chunk.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
