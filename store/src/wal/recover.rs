//! Opening the log: reads every segment, in order, up to the last whole frame.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::disk::Disk;
use super::end_marker::EndMarker;
use super::frame::{self, End, HEADER_BYTES, Item, Parsed};
use super::slots::{Location, Slots};
use super::{WalError, WalOptions};

/// Where writing goes on.
pub(super) struct Tail {
    /// Number, offset and size of the last segment, if there is one.
    pub segment: Option<(u64, u64, u64)>,
    pub sequence: u64,
}

pub(super) struct Recovered {
    pub slots: Slots,
    pub tail: Tail,
}

pub(super) fn segment_path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number:016x}.log"))
}

pub(super) fn spare_path(folder: &Path) -> PathBuf {
    folder.join("spare")
}

pub(super) fn segment_number(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?.strip_suffix(".log")?;
    u64::from_str_radix(name, 16).ok()
}

pub(super) fn recover(
    folder: &Path,
    disk: &dyn Disk,
    _options: &WalOptions,
) -> Result<Recovered, WalError> {
    let io = |operation, path: &Path| {
        let path = path.to_owned();
        move |source| WalError::Io { operation, path, source }
    };
    let paths = disk.list(folder).map_err(io("list", folder))?;
    let mut segments: Vec<_> =
        paths.iter().filter_map(|p| Some((segment_number(p)?, p.clone()))).collect();
    segments.sort();
    let marker = paths.iter().filter_map(|path| EndMarker::parse(path)).max();
    let numbers: Vec<u64> = segments.iter().map(|(number, _)| *number).collect();
    if let Some(number) = first_missing(&numbers, marker) {
        return Err(WalError::Missing { path: segment_path(folder, number) });
    }
    let mut recovery = Recovery { slots: Slots::default(), sequence: None };
    let mut tail = None;
    // The first segment with a frame, and that frame's sequence.
    let mut start = None;
    let last = segments.len().saturating_sub(1);
    for (at, (number, path)) in segments.iter().enumerate() {
        let file = disk.open(path).map_err(io("open", path))?;
        let bytes = read_all(&*file).map_err(io("read", path))?;
        if let Parsed::Frame(first) = frame::parse(&bytes) {
            start.get_or_insert((*number, first.sequence));
            if recovery.sequence.is_some_and(|expected| first.sequence > expected) {
                return Err(WalError::Truncated { path: segment_path(folder, number - 1) });
            }
        }
        let marker = marker.filter(|marker| marker.segment == *number);
        let end = recovery.segment(*number, path, &bytes)?;
        recovery.check_end(path, &bytes, end, at == last, marker)?;
        recovery.slots.files.insert(*number, file);
        tail = Some((*number, end as u64, bytes.len() as u64));
    }
    if let Some((number, sequence)) = start
        && recovery.has_lost_start(sequence)
    {
        let path = segment_path(folder, number.saturating_sub(1));
        return Err(match disk.exists(&path) {
            true => WalError::Truncated { path },
            false => WalError::Missing { path },
        });
    }
    Ok(Recovered {
        slots: recovery.slots,
        tail: Tail { segment: tail, sequence: recovery.sequence.unwrap_or(1) },
    })
}

/// Segments have consecutive numbers, up to at least the marked one.
fn first_missing(numbers: &[u64], marker: Option<EndMarker>) -> Option<u64> {
    let gap = numbers.windows(2).find(|pair| pair[0] + 1 != pair[1]).map(|pair| pair[0] + 1);
    gap.or(marker.map(|marker| marker.segment).filter(|marked| numbers.last() < Some(marked)))
}

fn read_all(file: &dyn super::DiskFile) -> io::Result<Bytes> {
    let mut bytes = vec![0; file.len()? as usize];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(bytes.into())
}

struct Recovery {
    slots: Slots,
    /// Of the next frame; unknown before the first one.
    sequence: Option<u64>,
}

impl Recovery {
    /// Returns where the frames end.
    fn segment(&mut self, number: u64, path: &Path, bytes: &Bytes) -> Result<usize, WalError> {
        let mut at = 0;
        while at < bytes.len() {
            let Parsed::Frame(frame) = frame::parse(&bytes.slice(at..)) else { break };
            let expected = self.sequence.unwrap_or(frame.sequence);
            if frame.sequence != expected {
                break;
            }
            self.sequence = Some(expected + 1);
            for (item, body) in frame.items {
                let location = body.map(|body| Location {
                    segment: number,
                    offset: (at + body.offset) as u64,
                    len: body.len,
                    crc: body.crc,
                });
                self.item(path, item, location)?;
            }
            at += frame.len;
        }
        Ok(at)
    }

    fn check_end(
        &self,
        path: &Path,
        bytes: &Bytes,
        at: usize,
        last: bool,
        marker: Option<EndMarker>,
    ) -> Result<(), WalError> {
        let expected = self.sequence.unwrap_or(1);
        let end = frame::judge_end(bytes, at, expected);
        // A crash never shortens a marked segment. One that was cut after its last frame has lost nothing.
        let is_cut = marker.is_some_and(|marker| (bytes.len() as u64) < marker.size_bytes);
        let shows_its_end = end == End::Clean && bytes.len() >= at + HEADER_BYTES;
        let is_blank = marker.is_some() && at == 0 && !matches!(end, End::Damaged { .. });
        if is_blank || (is_cut && !shows_its_end) {
            return Err(WalError::Truncated { path: path.to_owned() });
        }
        match end {
            End::Clean => Ok(()),
            // The next segment has to begin with this very frame; that is checked there.
            End::Torn if !last => Ok(()),
            End::Torn => {
                tracing::warn!(
                    segment = %path.display(), offset = at, frame = expected,
                    "the last write to the log was torn by a crash; it was never acknowledged and is dropped"
                );
                Ok(())
            }
            End::Damaged { next_sequence } => Err(WalError::Damaged {
                path: path.to_owned(),
                offset: at as u64,
                expected,
                found: next_sequence,
            }),
        }
    }

    /// Only purged entries may precede the first frame, which has this sequence.
    fn has_lost_start(&self, sequence: u64) -> bool {
        match self.slots.purged {
            Some((purged, _)) => self.slots.first().is_some_and(|first| first > purged + 1),
            None => sequence > 1,
        }
    }

    fn item(
        &mut self,
        path: &Path,
        item: Item,
        location: Option<Location>,
    ) -> Result<(), WalError> {
        match item {
            Item::Entry(entry) => {
                let expected = self.slots.next_index().unwrap_or(entry.index);
                // Segments before the first one that is left were purged; a later item says so.
                let first = self.slots.first().is_none() && entry.index > expected;
                if entry.index != expected && !first {
                    return Err(WalError::Order {
                        path: path.to_owned(),
                        expected,
                        found: entry.index,
                    });
                }
                if let Some(location) = location {
                    self.slots.push_recovered(&entry, location);
                }
            }
            Item::State(state) => self.slots.state = Some(Bytes::copy_from_slice(&state)),
            Item::Cut { after } => self.slots.cut(after),
            Item::Purge { index, term } => self.slots.purge(index, term),
        }
        Ok(())
    }
}
