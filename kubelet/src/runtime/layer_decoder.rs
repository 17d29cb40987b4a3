//! Decompresses gzip layers for skiff's own containerd, as its stream processor.
//!
//! containerd's decoder takes most of a pull's time. This one is faster, and runs on another core
//! while containerd writes the files. containerd still computes the digest of the result.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use std::os::fd::AsFd;
use std::process::ExitCode;

use flate2::bufread::MultiGzDecoder;
use nix::fcntl::{FcntlArg, fcntl};

use super::images::manifest::Descriptor;

/// The argument with which containerd runs the skiff binary.
pub const ARGUMENT: &str = "--decode-image-layer";
/// Not a standard type, so that containerd's decoder remains available as the fallback.
pub(super) const MEDIA_TYPE: &str = "application/vnd.skiff.layer.v1.tar+gzip";
/// A smaller layer is not worth starting a process for.
const MIN_LAYER_BYTES: i64 = 512 << 10;
const BUFFER_BYTES: usize = 256 << 10;
/// The default of `fs.pipe-max-size`.
const PIPE_BYTES: i32 = 1 << 20;

pub(super) fn accepts(layer: &Descriptor) -> bool {
    layer.size >= MIN_LAYER_BYTES && layer.media_type.ends_with("gzip")
}

/// Decompresses standard input to standard output.
pub fn run() -> ExitCode {
    match decode() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cannot decompress the layer: {error}");
            ExitCode::FAILURE
        }
    }
}

fn decode() -> io::Result<()> {
    let input = BufReader::with_capacity(BUFFER_BYTES, open_pipe(io::stdin())?);
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, open_pipe(io::stdout())?);
    io::copy(&mut MultiGzDecoder::new(input), &mut output)?;
    output.flush()
}

/// Bypasses the standard library's line buffer.
fn open_pipe(stream: impl AsFd) -> io::Result<File> {
    // With a small pipe, the two processes only wait for each other more often.
    let _ = fcntl(&stream, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES));
    Ok(stream.as_fd().try_clone_to_owned()?.into())
}
