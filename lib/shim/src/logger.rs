//! Copies a container's output to its log and to attached clients. This code blocks. It runs on a
//! thread of the shim, or as a process beside another shim.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, UNIX_EPOCH};

use crate::error::{Code, Context, Result};
use crate::log_file::LogFile;
use crate::sys::{self, POLLIN, POLLOUT, PollFd};

/// Longer lines become partial entries, as with containerd's CRI plugin.
const MAX_LINE_BYTES: usize = 16 << 10;
/// Reads after a stop. They empty the largest pipe, and end even if a process keeps writing.
const FINAL_READS: u32 = 1024;
const MAX_CLIENTS: usize = 4;
/// A client that reads nothing blocks the container for this long, and then misses output.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Logger {
    log: LogFile,
    /// Has the clients' named pipes: `stdout.0`, `stderr.0`, `stdout.1` and so on.
    clients_dir: String,
}

struct Stream {
    name: &'static str,
    file: Option<File>,
    /// The start of a line.
    pending: Vec<u8>,
    /// For each client, true from a timeout until it takes a whole write.
    stalled: [bool; MAX_CLIENTS],
}

impl Logger {
    /// `args` has the keys `log`, `taps`, `max-bytes` and `max-files`, each followed by its value.
    pub fn open(args: &[String]) -> Result<Self> {
        let invalid = |key| Code::InvalidArgument.error(format!("the logger needs a valid {key}"));
        let find = |key| args.as_chunks::<2>().0.iter().find(|pair| pair[0] == key);
        let text = |key| find(key).map(|pair| pair[1].clone()).ok_or_else(|| invalid(key));
        let number = |key| text(key)?.parse().map_err(|_| invalid(key));
        let log = LogFile::open(text("log")?, number("max-bytes")?, number("max-files")?);
        Ok(Self { log: log.context("open the container's log")?, clients_dir: text("taps")? })
    }

    /// Takes the arguments from the query of a `binary://` URI.
    pub fn from_uri(uri: &str) -> Result<Self> {
        let query = uri.split_once('?').unwrap_or_default().1;
        Self::open(&query.split(['&', '=']).map(percent_decode).collect::<Vec<_>>())
    }

    /// Returns when both streams have ended, or when they are empty after `stop` became readable.
    pub fn run(mut self, [stdout, stderr]: [Option<File>; 2], stop: &UnixStream) {
        let mut streams = [("stdout", stdout), ("stderr", stderr)].map(|(name, file)| Stream {
            name,
            file,
            pending: Vec::new(),
            stalled: [false; MAX_CLIENTS],
        });
        let mut final_reads = 0;
        while final_reads < FINAL_READS && streams.iter().any(|stream| stream.file.is_some()) {
            let fd = |index: usize| streams[index].file.as_ref().map_or(-1, File::as_raw_fd);
            // The stop is checked first, so that all output from before it is seen.
            let mut fds = [stop.as_raw_fd(), fd(0), fd(1)].map(|fd| PollFd::new(fd, POLLIN));
            sys::poll(&mut fds, None);
            let [is_stopped, ready @ ..] = fds.map(|fd| fd.is_ready());
            if is_stopped && ready == [false; 2] {
                break;
            }
            final_reads += u32::from(is_stopped);
            for (stream, _) in streams.iter_mut().zip(ready).filter(|(_, is_ready)| *is_ready) {
                self.read(stream);
            }
        }
        for stream in &mut streams {
            self.write(stream, stream.pending.len());
        }
    }

    fn read(&mut self, stream: &mut Stream) {
        let (Some(file), before) = (&stream.file, stream.pending.len()) else { return };
        // The buffer grows with the output, so that a quiet container needs little memory.
        match file.take((MAX_LINE_BYTES - before) as u64).read_to_end(&mut stream.pending) {
            _ if stream.pending.len() > before => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => return,
            _ => return stream.file = None,
        }
        self.send_to_clients(stream.name, &stream.pending[before..], &mut stream.stalled);
        match stream.pending[before..].iter().rposition(|byte| *byte == b'\n') {
            Some(last) => self.write(stream, before + last + 1),
            None if stream.pending.len() == MAX_LINE_BYTES => self.write(stream, MAX_LINE_BYTES),
            None => {}
        }
    }

    fn write(&mut self, stream: &mut Stream, length: usize) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        self.log.append(now, stream.name, stream.pending.drain(..length).as_slice());
    }

    /// The pipes are numbered without gaps, and opening one fails unless it has a reader.
    fn send_to_clients(&self, stream: &str, bytes: &[u8], stalled: &mut [bool]) {
        for (number, is_stalled) in stalled.iter_mut().enumerate() {
            let timeout = if *is_stalled { Duration::ZERO } else { CLIENT_TIMEOUT };
            let path = format!("{}/{stream}.{number}", self.clients_dir);
            match sys::nonblocking().write(true).open(path) {
                Ok(pipe) => *is_stalled = !send(&pipe, bytes, timeout),
                Err(error) if error.kind() == ErrorKind::NotFound => return,
                Err(_) => {}
            }
        }
    }
}

/// Returns true if all was written.
fn send(mut pipe: &File, mut bytes: &[u8], timeout: Duration) -> bool {
    let mut fds = [PollFd::new(pipe.as_raw_fd(), POLLOUT)];
    while !bytes.is_empty() && sys::poll(&mut fds, Some(timeout)) {
        match pipe.write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => break,
        }
    }
    bytes.is_empty()
}

fn percent_decode(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(2)) {
        bytes.extend(u8::from_str_radix(digits, 16).into_iter().chain(rest.bytes()));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
