//! Recognizes an archive by its first bytes, whatever its name, and decompresses it.

use std::io::{self, BufReader, Cursor, Read};

use liblzma::bufread::XzDecoder;
use liblzma::stream::{CONCATENATED, Stream};

/// A symbolic link to this text and a digest stands for a blob that the node already has.
pub const STORED_BLOB_PREFIX: &str = "skiff-stored:";
/// Enough for every compression level of zstd and xz, and for `zstd --long`.
const MAX_WINDOW_BYTES: u64 = 128 << 20;
/// The zstd and xz decoders report a larger window only as text.
const WINDOW_ERRORS: [&str; 2] = ["too much memory", "memory limit"];
/// What the xz decoder needs in addition to its window.
const XZ_STATE_BYTES: u64 = 1 << 20;
const BUFFER_BYTES: usize = 128 << 10;
const MAGIC_BYTES: u64 = 6;
const TAR_HEADER_BYTES: usize = 512;
/// tar pads an archive to a whole record, which has 10 KiB by default.
const MAX_PADDING_BYTES: u64 = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("the archive is empty")]
    Empty,
    #[error(
        "not a tar archive: expected the output of `docker save` or an OCI layout in a tar file, plain or compressed with gzip, zstd or xz"
    )]
    NotTar,
}

/// The uncompressed content of an archive that starts with a valid tar header.
pub struct TarStream<'a> {
    format: &'static str,
    content: Box<dyn Read + 'a>,
}

impl<'a> TarStream<'a> {
    /// Reads only as much of `input` as the first header needs.
    pub fn open(mut input: impl Read + 'a) -> Result<Self, FormatError> {
        let mut magic = Vec::new();
        input.by_ref().take(MAGIC_BYTES).read_to_end(&mut magic)?;
        let input = BufReader::with_capacity(BUFFER_BYTES, Cursor::new(magic.clone()).chain(input));
        let (format, content): (_, Box<dyn Read>) = match magic[..] {
            [0x1f, 0x8b, ..] => ("gzip", Box::new(flate2::bufread::MultiGzDecoder::new(input))),
            // pzstd starts with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                let mut decoder = zstd::Decoder::with_buffer(input)?;
                decoder.window_log_max(MAX_WINDOW_BYTES.ilog2())?;
                ("zstd", Box::new(decoder))
            }
            [0xfd, b'7', b'z', b'X', b'Z', 0] => {
                let stream =
                    Stream::new_stream_decoder(MAX_WINDOW_BYTES + XZ_STATE_BYTES, CONCATENATED);
                ("xz", Box::new(XzDecoder::new_stream(input, stream.map_err(io::Error::from)?)))
            }
            _ => ("tar", Box::new(input)),
        };
        let (mut stream, mut header) = (Self { format, content }, Vec::new());
        match stream.by_ref().take(TAR_HEADER_BYTES as u64).read_to_end(&mut header)? {
            0 => Err(FormatError::Empty),
            TAR_HEADER_BYTES if has_valid_checksum(tar::Header::from_byte_slice(&header)) => {
                Ok(Self { format, content: Box::new(Cursor::new(header).chain(stream.content)) })
            }
            _ => Err(FormatError::NotTar),
        }
    }

    /// Reads past the last entry, so that the decoder verifies its checksum. gzip is exempt, because
    /// earlier releases accept a gzip stream that other data follows.
    pub fn finish(self) -> io::Result<()> {
        if matches!(self.format, "zstd" | "xz") {
            io::copy(&mut self.take(MAX_PADDING_BYTES), &mut io::sink())?;
        }
        Ok(())
    }
}

impl Read for TarStream<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.content.read(buffer).map_err(|error| {
            let why = match error.to_string() {
                _ if error.kind() == io::ErrorKind::UnexpectedEof => {
                    "the archive is truncated".into()
                }
                why if WINDOW_ERRORS.iter().any(|phrase| why.contains(phrase)) => format!(
                    "the compression window exceeds {} MiB: decompress the archive first",
                    MAX_WINDOW_BYTES >> 20
                ),
                why => why,
            };
            io::Error::new(error.kind(), format!("{}: {why}", self.format))
        })
    }
}

fn has_valid_checksum(header: &tar::Header) -> bool {
    let mut expected = header.clone();
    expected.set_cksum();
    header.cksum().ok() == expected.cksum().ok()
}

const ENDINGS: [&str; 7] = [".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst", ".tar.xz", ".txz"];

pub fn is_archive(name: &str) -> bool {
    ENDINGS.iter().any(|ending| name.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zstd(data: &[u8]) -> Vec<u8> {
        zstd::encode_all(data, 1).expect("compresses")
    }

    fn xz(data: &[u8]) -> Vec<u8> {
        liblzma::encode_all(data, 0).expect("compresses")
    }

    fn rejection(input: impl Read) -> String {
        let read = TarStream::open(input).and_then(|stream| Ok(stream.finish()?));
        read.expect_err("rejected").to_string()
    }

    #[test]
    fn all_frames_are_read_and_the_last_must_be_complete() {
        let tar = skiff_fuzz::tar(b"0 a content|");
        let (start, end) = tar.split_at(700);
        let skippable = vec![0x50, 0x2a, 0x4d, 0x18, 1, 0, 0, 0, 7];
        for archive in [
            zstd(&tar),
            [skippable, zstd(start), zstd(end)].concat(),
            [xz(start), xz(end)].concat(),
        ] {
            let mut content = Vec::new();
            TarStream::open(&archive[..]).expect("valid").read_to_end(&mut content).expect("valid");
            assert_eq!(content, tar);
            let error = rejection(&archive[..archive.len() - 1]);
            assert!(error.ends_with("the archive is truncated"), "{error}");
        }
    }

    #[test]
    fn other_input_is_rejected_at_its_first_bytes() {
        assert_eq!(rejection(io::empty()), "the archive is empty");
        for start in [Vec::new(), b"BZh9".to_vec(), zstd(&[b'7'; 600]), xz(&[b'7'; 600])] {
            let mut input = Cursor::new([start, vec![0; 4 * BUFFER_BYTES]].concat());
            assert!(rejection(&mut input).starts_with("not a tar archive"));
            assert!(input.position() <= MAGIC_BYTES + BUFFER_BYTES as u64);
        }
    }

    #[test]
    fn a_window_of_256_mib_is_rejected() {
        let tar = skiff_fuzz::tar(b"0 a content|");
        // Only a frame of unknown size has a window descriptor.
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).expect("starts");
        io::copy(&mut &tar[..], &mut encoder).expect("compresses");
        let mut zstd = encoder.finish().expect("compresses");
        let mut xz = xz(&tar);
        // The frame's window descriptor, and the dictionary size in the first block's header.
        (zstd[5], xz[16]) = ((28 - 10) << 3, (28 - 12) * 2);
        let mut checksum = flate2::Crc::new();
        checksum.update(&xz[12..20]);
        xz[20..24].copy_from_slice(&checksum.sum().to_le_bytes());
        for error in [rejection(&zstd[..]), rejection(&xz[..])] {
            assert!(error.contains("window exceeds 128 MiB"), "{error}");
        }
    }
}
