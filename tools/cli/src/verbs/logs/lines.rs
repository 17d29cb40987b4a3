//! Chunks of a log as whole lines, with a prefix before each.

use std::borrow::Cow;

/// A longer line goes out in pieces; only its first has the prefix.
const MAX_LINE_BYTES: usize = 256 << 10;

pub struct Lines {
    prefix: String,
    /// Nobody else prints: nothing need be held back.
    alone: bool,
    /// The begin of a line whose end has not come.
    pending: Vec<u8>,
    /// A piece of the line is out already.
    is_inside: bool,
}

impl Lines {
    pub fn new(prefix: String, alone: bool) -> Self {
        Self { prefix, alone, pending: Vec::new(), is_inside: false }
    }

    /// What can be printed now that this came.
    pub fn push<'a>(&mut self, chunk: &'a [u8]) -> Cow<'a, [u8]> {
        if self.alone && self.prefix.is_empty() {
            return Cow::Borrowed(chunk);
        }
        let mut out = Vec::with_capacity(chunk.len());
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.pending.extend_from_slice(piece);
            let ended = piece.ends_with(b"\n");
            if ended || self.alone || self.pending.len() > MAX_LINE_BYTES {
                self.let_out(&mut out);
                self.is_inside = !ended;
            }
        }
        Cow::Owned(out)
    }

    /// What is left of a last line without its end.
    pub fn end(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        if !self.pending.is_empty() {
            self.let_out(&mut out);
        }
        out
    }

    fn let_out(&mut self, out: &mut Vec<u8>) {
        if !self.is_inside {
            out.extend_from_slice(self.prefix.as_bytes());
        }
        out.append(&mut self.pending);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What comes out in all, when a log comes in chunks of this size.
    fn printed(prefix: &str, alone: bool, log: &[u8], chunk_bytes: usize) -> Vec<u8> {
        let mut lines = Lines::new(prefix.to_owned(), alone);
        let mut out = Vec::new();
        for chunk in log.chunks(chunk_bytes) {
            out.extend_from_slice(&lines.push(chunk));
        }
        out.extend(lines.end());
        out
    }

    #[test]
    fn every_line_gets_the_prefix_once_however_it_comes() {
        let long = "x".repeat(3 * MAX_LINE_BYTES);
        let log = format!("one\n\n{long}\nlast");
        let expected = format!("P one\nP \nP {long}\nP last");
        for chunk_bytes in [1, 2, 3, 1000, 64 << 10, log.len()] {
            for alone in [true, false] {
                let out = printed("P ", alone, log.as_bytes(), chunk_bytes);
                assert!(out == expected.as_bytes(), "{chunk_bytes} {alone}");
            }
            assert!(printed("", true, log.as_bytes(), chunk_bytes) == log.as_bytes());
            assert!(printed("", false, log.as_bytes(), chunk_bytes) == log.as_bytes());
        }
        assert_eq!(printed("P ", true, b"", 1), b"");
    }

    #[test]
    fn beside_others_lines_go_out_whole_and_alone_at_once() {
        let mut beside = Lines::new(String::new(), false);
        assert_eq!(beside.push(b"one\ntw").as_ref(), b"one\n");
        assert_eq!(beside.push(b"o\n").as_ref(), b"two\n");
        let mut alone = Lines::new("P ".to_owned(), true);
        assert_eq!(alone.push(b"pass").as_ref(), b"P pass");
        assert_eq!(alone.push(b"word: \n").as_ref(), b"word: \n");
    }
}
