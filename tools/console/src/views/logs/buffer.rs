//! Splits logs into lines, and holds a bounded number of them for the page. Pure.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::SystemTime;

use serde::Serialize;
use skiff_proto::Timestamp;

/// Of one message to the page. Older lines are skipped.
pub const MAX_LINES: usize = 2000;
const MAX_BYTES: usize = 1 << 20;
/// The rest of a longer line is cut off.
const MAX_LINE_BYTES: usize = 16 << 10;

#[derive(Debug, PartialEq, Serialize)]
pub struct Line {
    /// Microseconds since the Unix epoch.
    pub time: u64,
    /// `pod/container`
    pub source: Arc<str>,
    pub text: String,
}

#[derive(Default, Serialize)]
pub struct Batch {
    pub lines: VecDeque<Line>,
    pub skipped: usize,
    #[serde(skip)]
    bytes: usize,
}

impl Batch {
    pub fn push(&mut self, line: Line) {
        self.bytes += line.text.len();
        self.lines.push_back(line);
        while self.lines.len() > MAX_LINES || self.bytes > MAX_BYTES {
            self.bytes -= self.lines.pop_front().map_or(0, |oldest| oldest.text.len());
            self.skipped += 1;
        }
    }
}

/// Splits one container's log, which was requested with timestamps.
pub struct Splitter {
    source: Arc<str>,
    pending: Vec<u8>,
    is_cut: bool,
}

impl Splitter {
    pub fn new(source: Arc<str>) -> Self {
        Self { source, pending: Vec::new(), is_cut: false }
    }

    pub fn push(&mut self, chunk: &[u8], mut emit: impl FnMut(Line)) {
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            let capacity = MAX_LINE_BYTES - self.pending.len();
            self.is_cut |= piece.len() > capacity;
            self.pending.extend_from_slice(&piece[..piece.len().min(capacity)]);
            if piece.ends_with(b"\n") {
                self.finish().into_iter().for_each(&mut emit);
            }
        }
    }

    /// The line that has been read so far.
    pub fn finish(&mut self) -> Option<Line> {
        let (bytes, is_cut) = (std::mem::take(&mut self.pending), std::mem::take(&mut self.is_cut));
        let whole = Some(String::from_utf8_lossy(&bytes)).filter(|whole| !whole.is_empty())?;
        let stamped =
            whole.split_once(' ').and_then(|(time, text)| Some((Timestamp::parse(time)?, text)));
        let since_epoch = stamped
            .and_then(|(time, _)| time.system_time().duration_since(SystemTime::UNIX_EPOCH).ok());
        let text = stamped.map_or(&*whole, |(_, text)| text).trim_end_matches(['\n', '\r']);
        Some(Line {
            time: since_epoch.and_then(|time| time.as_micros().try_into().ok()).unwrap_or(0),
            source: self.source.clone(),
            text: if is_cut { format!("{text} [line truncated]") } else { text.to_owned() },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_whole_for_any_chunk_size_and_long_ones_are_cut() {
        let log = format!(
            "1970-01-01T00:00:01.5Z one\r\n1970-01-01T00:00:02Z {}\nno time",
            "x".repeat(1 << 20)
        );
        for chunk_bytes in [1, 7, 4096, log.len()] {
            let (mut splitter, mut lines) = (Splitter::new("web/web".into()), Vec::new());
            log.as_bytes()
                .chunks(chunk_bytes)
                .for_each(|chunk| splitter.push(chunk, |line| lines.push(line)));
            lines.extend(splitter.finish());
            let [first, long, last] = &lines[..] else { panic!("{} lines", lines.len()) };
            assert_eq!(
                (first.time, &*first.text, last.time, &*last.text),
                (1_500_000, "one", 0, "no time")
            );
            assert!(long.text.len() < MAX_LINE_BYTES && long.text.ends_with("x [line truncated]"));
        }
    }

    #[test]
    fn a_batch_keeps_the_latest_lines_and_counts_the_others() {
        for (line_bytes, kept) in [(1, MAX_LINES), (MAX_BYTES / 64, 64)] {
            let mut batch = Batch::default();
            (0..5000).for_each(|time| {
                batch.push(Line { time, source: "".into(), text: "x".repeat(line_bytes) })
            });
            assert_eq!((batch.lines.len(), batch.skipped), (kept, 5000 - kept));
            assert_eq!(batch.lines.back().map(|line| line.time), Some(4999));
        }
    }
}
