//! A limit on the headers of a tar entry. The tar crate holds long names and PAX records in memory,
//! whatever their size.

use std::cell::Cell;
use std::io::{self, Read};

/// The most that the headers of one entry may take.
pub const HEADERS_MAX_BYTES: u64 = 1 << 20;

/// The bytes that its reader may still read.
pub struct HeaderLimit(Cell<u64>);

impl Default for HeaderLimit {
    fn default() -> Self {
        Self(Cell::new(HEADERS_MAX_BYTES))
    }
}

impl HeaderLimit {
    /// Wraps `input` in a reader that fails once it exceeds the limit.
    pub fn reader<R: Read>(&self, input: R) -> impl Read {
        Limited { input, left_bytes: &self.0 }
    }

    /// Allows this much content, and the headers of the next entry.
    pub fn allow_content(&self, bytes: u64) {
        self.0.set(bytes.saturating_add(HEADERS_MAX_BYTES));
    }
}

struct Limited<'a, R> {
    input: R,
    left_bytes: &'a Cell<u64>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        let too_large = || io::Error::other(format!("a header exceeds {HEADERS_MAX_BYTES} bytes"));
        self.left_bytes.set(self.left_bytes.get().checked_sub(count as u64).ok_or_else(too_large)?);
        Ok(count)
    }
}
