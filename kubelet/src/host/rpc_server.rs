//! Serves gRPC on a Unix socket.
//!
//! Many clients send the socket's path as `:authority`, which the `h2` crate rejects. So the value
//! is replaced before `h2` reads it.

use std::convert::Infallible;
use std::io;

use bytes::Bytes;
use futures_util::{FutureExt, TryFutureExt, stream};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::UnixStream;
use tokio_util::io::StreamReader;
use tonic::Status;
use tonic::body::Body;

const PREFACE_BYTES: u64 = 24;
const FRAME_HEAD_BYTES: usize = 9;
/// HTTP/2's default, which hyper keeps.
const MAX_FRAME_BYTES: usize = 16_384;
const MAX_REQUEST_BYTES: usize = 64 << 10;
const HEADERS: u8 = 1;
const PADDED: u8 = 8;
const PRIORITY: u8 = 32;
/// `:authority` as an HPACK string, without and with Huffman coding.
const AUTHORITY: [&[u8]; 2] = [b"\x0a:authority", b"\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f"];
/// As short as possible, so that our HPACK table evicts no entry that the client's still has.
const REPLACEMENT: [u8; 2] = [1, b'a'];

pub type Call = Request<Incoming>;
pub type Reply = Response<Body>;

/// Returns when the connection ends.
pub async fn serve<F>(connection: UnixStream, route: impl Fn(Call) -> F)
where
    F: Future<Output = Reply> + Send + 'static,
{
    let (reader, writer) = connection.into_split();
    let frames = stream::try_unfold((reader, PREFACE_BYTES), |(mut reader, preface)| async move {
        let mut bytes = Vec::new();
        (&mut reader).take(preface).read_to_end(&mut bytes).await?;
        bytes.extend(read_frame(&mut reader).await?);
        io::Result::Ok(Some((Bytes::from(bytes), (reader, 0))))
    });
    let io = TokioIo::new(tokio::io::join(StreamReader::new(Box::pin(frames)), writer));
    let service = hyper::service::service_fn(move |call| route(call).map(Ok::<_, Infallible>));
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    if let Err(error) = server.serve_connection(io, service).await {
        tracing::debug!(?error, "a gRPC connection on a Unix socket ended");
    }
}

pub fn grpc<Q, R>() -> tonic::server::Grpc<tonic_prost::ProstCodec<R, Q>>
where
    Q: Message + Default + 'static,
    R: Message + 'static,
{
    tonic::server::Grpc::new(Default::default()).max_decoding_message_size(MAX_REQUEST_BYTES)
}

pub async fn unary<Q, R, F>(call: Call, handle: impl Fn(Q) -> F) -> Reply
where
    Q: Message + Default + 'static,
    R: Message + 'static,
    F: Future<Output = Result<R, Status>>,
{
    let service = tower::service_fn(|request: tonic::Request<Q>| {
        handle(request.into_inner()).map_ok(tonic::Response::new)
    });
    grpc().unary(service, call).await
}

async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut head = [0; FRAME_HEAD_BYTES];
    reader.read_exact(&mut head).await?;
    let [high, middle, low, kind, flags, ..] = head;
    let length = u32::from_be_bytes([0, high, middle, low]) as usize;
    if length > MAX_FRAME_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the HTTP/2 frame is too large"));
    }
    let mut payload = vec![0; length];
    reader.read_exact(&mut payload).await?;
    let start = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
    if kind == HEADERS
        && let Some((value, rest)) = payload.get(start..).and_then(find_authority)
    {
        payload = [&payload[..length - value.len() - rest.len()], &REPLACEMENT, rest].concat();
    }
    Ok([&(payload.len() as u32).to_be_bytes()[1..], &head[3..], &payload].concat())
}

/// Returns the literal value of `:authority` in a header block (RFC 7541, 6), and what follows it.
fn find_authority(mut block: &[u8]) -> Option<(&[u8], &[u8])> {
    loop {
        let (mask, is_literal) = match block.first()? {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        let index = integer(&mut block, mask)?;
        if is_literal {
            let found = index == 1 || (index == 0 && AUTHORITY.contains(&string(&mut block)?));
            let value = string(&mut block)?;
            if found {
                return Some((value, block));
            }
        }
    }
}

fn integer(block: &mut &[u8], mask: u8) -> Option<u64> {
    let prefix = block.split_off_first()? & mask;
    let rest = if prefix == mask { prost::encoding::decode_varint(block).ok()? } else { 0 };
    rest.checked_add(prefix.into())
}

/// Includes the encoded length.
fn string<'a>(block: &mut &'a [u8]) -> Option<&'a [u8]> {
    let whole = *block;
    let length = usize::try_from(integer(block, 0x7f)?).ok()?;
    *block = block.get(length..)?;
    Some(&whole[..whole.len() - block.len()])
}

#[cfg(test)]
mod fuzz;
