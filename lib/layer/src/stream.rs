//! Decompresses, hashes and consumes a layer on three threads, with bounded queues between them.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};

use crate::{Error, SizeCheck};

const CHUNK_BYTES: usize = 256 << 10;
const QUEUED_CHUNKS: usize = 2;
/// 32 MiB, which is enough for level 20.
const ZSTD_WINDOW_MAX_BITS: u32 = 25;

/// The uncompressed archive.
pub struct Input {
    chunks: Receiver<Vec<u8>>,
    current: Cursor<Vec<u8>>,
}

impl BufRead for Input {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.current.fill_buf()?.is_empty() {
            self.current = Cursor::new(self.chunks.recv().unwrap_or_default());
        }
        self.current.fill_buf()
    }

    fn consume(&mut self, bytes: usize) {
        self.current.consume(bytes);
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.current.read(buffer)
    }
}

/// Returns the SHA-256 and the size of the archive, including what `consume` has left unread.
pub fn read(
    blob: &mut (dyn Read + Send),
    check: SizeCheck<'_>,
    consume: impl FnOnce(&mut Input) -> Result<(), Error>,
) -> Result<(String, u64), Error> {
    thread::scope(|scope| {
        let (to_hasher, decompressed) = sync_channel::<Vec<u8>>(QUEUED_CHUNKS);
        let (to_consumer, chunks) = sync_channel(QUEUED_CHUNKS);
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        let decoder = named("layer-decode")
            .spawn_scoped(scope, move || decompress(blob, check, &to_hasher))?;
        let hasher = named("layer-hash").spawn_scoped(scope, move || {
            let mut hash = Context::new(&SHA256);
            let mut hashed = decompressed.iter().inspect(|chunk| hash.update(chunk));
            // Sending fails only if the consumer has failed.
            let _ = hashed.try_for_each(|chunk| to_consumer.send(chunk));
            HEXLOWER.encode(hash.finish().as_ref())
        })?;
        let mut input = Input { chunks, current: Cursor::default() };
        let consumed = consume(&mut input).map(|()| input.chunks.iter().for_each(drop));
        drop(input);
        // The decoder's error comes first, because the consumer only sees a truncated archive.
        let size_bytes = join(decoder)?;
        consumed.map(|()| (join(hasher), size_bytes))
    })
}

fn join<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn decompress(
    blob: &mut dyn Read,
    check: SizeCheck<'_>,
    output: &SyncSender<Vec<u8>>,
) -> io::Result<u64> {
    let mut magic = Vec::new();
    blob.take(4).read_to_end(&mut magic)?;
    let blob = BufReader::with_capacity(CHUNK_BYTES, magic.as_slice().chain(blob));
    let mut archive: Box<dyn Read> = match magic[..] {
        [0x1f, 0x8b, 8, _] => Box::new(flate2::bufread::MultiGzDecoder::new(blob)),
        [0x28, 0xb5, 0x2f, 0xfd] => {
            let mut decoder = zstd::Decoder::with_buffer(blob)?;
            decoder.window_log_max(ZSTD_WINDOW_MAX_BITS)?;
            Box::new(decoder)
        }
        _ => Box::new(blob),
    };
    let mut size_bytes = 0;
    loop {
        let (mut chunk, mut length) = (vec![0; CHUNK_BYTES], 0);
        while length < CHUNK_BYTES
            && let read @ 1.. = archive.read(&mut chunk[length..])?
        {
            length += read;
        }
        chunk.truncate(length);
        size_bytes += length as u64;
        check(size_bytes)?;
        if length == 0 || output.send(chunk).is_err() {
            return Ok(size_bytes);
        }
    }
}
