//! Authenticated encryption of a stream with a passphrase.
//!
//! ```text
//! "SKIFFEN1" | rounds u32 | salt, 16 bytes | pieces of 64 KiB, each followed by a tag of 16 bytes
//! ```
//!
//! The cipher is ChaCha20-Poly1305, with a key derived by PBKDF2-HMAC-SHA256. A piece's nonce is its number and whether
//! it is the last, so pieces cannot be dropped, reordered or cut off. The last piece is the only short one.

#[cfg(test)]
mod fuzz;

use std::io::{self, Read, Write};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::pbkdf2::{PBKDF2_HMAC_SHA256, derive};
use ring::rand::{SecureRandom, SystemRandom};
use skiff_store::snapshot::format::{SnapshotError, reject_newer};

pub const MAGIC: &[u8; 8] = b"SKIFFEN1";
const PIECE_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
/// OWASP's recommendation for PBKDF2 with SHA-256.
const ROUNDS: u32 = 600_000;
/// Limits the time that a damaged header can cost.
const MAX_ROUNDS: u32 = 100 * ROUNDS;

#[derive(Debug, thiserror::Error)]
pub enum SealedError {
    #[error("read the passphrase in {}: {cause}", path.display())]
    ReadPassphrase { path: PathBuf, cause: io::Error },
    #[error("the passphrase in {} is empty", .0.display())]
    EmptyPassphrase(PathBuf),
    #[error("the file is not encrypted")]
    NotEncrypted,
    #[error(transparent)]
    Newer(#[from] SnapshotError),
    #[error("the file is truncated")]
    Truncated,
    #[error("the file header is corrupt")]
    Header,
    #[error(
        "wrong passphrase, or the file is corrupt. Spaces and tabs in the passphrase file count"
    )]
    WrongPassphrase,
    #[error("the file is corrupt after {kib} KiB, or truncated")]
    Corrupt { kib: u64 },
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub struct Passphrase(String);

impl Passphrase {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The file's text without the final line break.
    pub fn read(path: &Path) -> Result<Self, SealedError> {
        let text = skiff_kit::text::read(path, skiff_kit::text::Format::Verbatim)
            .map_err(|cause| SealedError::ReadPassphrase { path: path.to_owned(), cause })?;
        match text.trim_end_matches(['\r', '\n']) {
            "" => Err(SealedError::EmptyPassphrase(path.to_owned())),
            text => Ok(Self::new(text)),
        }
    }

    /// Without white space at either end, which is how restic reads a password file.
    pub(crate) fn trimmed(&self) -> &str {
        Some(self.0.trim()).filter(|text| !text.is_empty()).unwrap_or(&self.0)
    }
}

impl std::fmt::Debug for Passphrase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Passphrase")
    }
}

/// Encrypts what is written to it. The output is incomplete without [`Encryptor::finish`].
pub struct Encryptor<W> {
    out: W,
    key: LessSafeKey,
    piece: Vec<u8>,
    number: u64,
}

impl<W: Write> Encryptor<W> {
    /// Deriving the key takes some tenths of a second.
    pub fn new(out: W, passphrase: &Passphrase) -> io::Result<Self> {
        Self::with_rounds(out, passphrase, ROUNDS)
    }

    fn with_rounds(mut out: W, passphrase: &Passphrase, rounds: u32) -> io::Result<Self> {
        let mut salt = [0; 16];
        let random = SystemRandom::new().fill(&mut salt);
        random.map_err(|_| io::Error::other("cannot generate a random salt"))?;
        let key = key(&passphrase.0, &salt, rounds).map_err(io::Error::other)?;
        out.write_all(&[&MAGIC[..], &rounds.to_le_bytes(), &salt].concat())?;
        Ok(Self { out, key, piece: Vec::with_capacity(PIECE_BYTES + TAG_BYTES), number: 0 })
    }

    pub fn finish(mut self) -> io::Result<W> {
        if self.piece.len() == PIECE_BYTES {
            self.write_piece()?;
        }
        self.write_piece()?;
        self.out.flush()?;
        Ok(self.out)
    }

    fn write_piece(&mut self) -> io::Result<()> {
        let mut piece = std::mem::take(&mut self.piece);
        let nonce = nonce(self.number, piece.len() < PIECE_BYTES);
        // Also after a failed write: a nonce must never be used twice.
        self.number += 1;
        let sealed = self.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut piece);
        sealed.map_err(|_| io::Error::other("encryption failed"))?;
        self.out.write_all(&piece)?;
        piece.clear();
        self.piece = piece;
        Ok(())
    }
}

impl<W: Write> Write for Encryptor<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.piece.len() == PIECE_BYTES {
            self.write_piece()?;
        }
        let count = bytes.len().min(PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// Does not write an incomplete piece.
    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Yields only authenticated bytes. Read to the end to learn that the stream is complete.
pub struct Decryptor<R> {
    input: R,
    key: LessSafeKey,
    piece: Vec<u8>,
    /// What is left to read of the decrypted piece.
    unread: std::ops::Range<usize>,
    number: u64,
    is_finished: bool,
}

impl<R: Read> Decryptor<R> {
    /// Reads from the start of the stream, including [`MAGIC`]. A wrong passphrase fails here.
    pub fn new(mut input: R, passphrase: &Passphrase) -> Result<Self, SealedError> {
        let mut header = Vec::new();
        fill(&mut input, &mut header, MAGIC.len() + 20)?;
        let Some(header) = header.strip_prefix(MAGIC) else {
            reject_newer(&header, MAGIC)?;
            return Err(SealedError::NotEncrypted);
        };
        let (rounds, salt) = header.split_first_chunk().ok_or(SealedError::Truncated)?;
        let (rounds, mut first) = (u32::from_le_bytes(*rounds), Vec::new());
        fill(&mut input, &mut first, PIECE_BYTES + TAG_BYTES)?;
        if first.len() < TAG_BYTES {
            return Err(SealedError::Truncated);
        }
        // Earlier releases took the byte order mark of a passphrase file as part of the passphrase.
        // A space at the end of the file is invisible, whether it was there then or is there now.
        let (text, trimmed) = (&passphrase.0, passphrase.trimmed());
        let other = if text == trimmed { format!("{text} ") } else { trimmed.to_owned() };
        for candidate in [text.clone(), format!("\u{feff}{text}"), other] {
            let key = key(&candidate, salt, rounds)?;
            let mut piece = first.clone();
            if let Some(length) = open(&key, 0, &mut piece) {
                let is_finished = length < PIECE_BYTES;
                return Ok(Self { input, key, piece, unread: 0..length, number: 1, is_finished });
            }
        }
        Err(SealedError::WrongPassphrase)
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && !self.is_finished {
            fill(&mut self.input, &mut self.piece, PIECE_BYTES + TAG_BYTES)?;
            let length = open(&self.key, self.number, &mut self.piece).ok_or_else(|| {
                let kib = (self.number * PIECE_BYTES as u64) >> 10;
                io::Error::new(io::ErrorKind::InvalidData, SealedError::Corrupt { kib })
            })?;
            (self.unread, self.is_finished) = (0..length, length < PIECE_BYTES);
            self.number += 1;
        }
        let count = (&self.piece[self.unread.clone()]).read(into)?;
        self.unread.start += count;
        Ok(count)
    }
}

/// Returns whether the stream is encrypted, and the whole stream.
pub fn detect<R: Read>(mut input: R) -> Result<(bool, impl Read + use<R>), SealedError> {
    let mut start = Vec::new();
    fill(&mut input, &mut start, MAGIC.len())?;
    let is_encrypted = start == MAGIC;
    if !is_encrypted {
        reject_newer(&start, MAGIC)?;
    }
    Ok((is_encrypted, io::Cursor::new(start).chain(input)))
}

fn key(passphrase: &str, salt: &[u8], rounds: u32) -> Result<LessSafeKey, SealedError> {
    let rounds = NonZeroU32::new(rounds).filter(|rounds| rounds.get() <= MAX_ROUNDS);
    let (rounds, mut key) = (rounds.ok_or(SealedError::Header)?, [0; 32]);
    derive(PBKDF2_HMAC_SHA256, rounds, salt, passphrase.as_bytes(), &mut key);
    UnboundKey::new(&CHACHA20_POLY1305, &key).map(LessSafeKey::new).map_err(|_| SealedError::Header)
}

fn nonce(number: u64, is_last: bool) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&number.to_le_bytes());
    nonce[8] = is_last.into();
    Nonce::assume_unique_for_key(nonce)
}

/// Decrypts a piece in place, and returns the length of its plain text.
fn open(key: &LessSafeKey, number: u64, piece: &mut [u8]) -> Option<usize> {
    let nonce = nonce(number, piece.len() < PIECE_BYTES + TAG_BYTES);
    key.open_in_place(nonce, Aad::empty(), piece).ok().map(|plain| plain.len())
}

/// Reads `bytes` bytes, or fewer at the end of the input.
fn fill(input: &mut dyn Read, buffer: &mut Vec<u8>, bytes: usize) -> io::Result<()> {
    buffer.clear();
    buffer.reserve(bytes);
    input.take(bytes as u64).read_to_end(buffer).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    pub const HEADER_BYTES: usize = 28;

    pub fn encrypt(plain: &[u8], passphrase: &str) -> Vec<u8> {
        let encryptor = Encryptor::with_rounds(Vec::new(), &Passphrase::new(passphrase), 1);
        let mut encryptor = encryptor.expect("starts");
        encryptor.write_all(plain).expect("encrypts");
        encryptor.finish().expect("finishes")
    }

    pub fn decrypt(file: &[u8], passphrase: &str, out: &mut Vec<u8>) -> Result<(), SealedError> {
        Decryptor::new(file, &Passphrase::new(passphrase))?.read_to_end(out)?;
        Ok(())
    }

    #[test]
    fn only_a_complete_stream_decrypts_and_only_with_its_passphrase() {
        for length in [0, 1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 2 * PIECE_BYTES] {
            let (plain, mut out) = (vec![7; length], Vec::new());
            let file = encrypt(&plain, "right");
            assert_eq!(file.len(), HEADER_BYTES + length + (length / PIECE_BYTES + 1) * TAG_BYTES);
            decrypt(&file, "right", &mut out).expect("decrypts");
            assert!(out == plain, "{length}");
            assert!(matches!(decrypt(&file, "wrong", &mut out), Err(SealedError::WrongPassphrase)));
            for end in [3, 20, HEADER_BYTES, file.len() - TAG_BYTES, file.len() - 1] {
                assert!(decrypt(&file[..end], "right", &mut out).is_err(), "{end} of {length}");
            }
        }
    }

    #[test]
    fn a_space_at_the_end_of_the_passphrase_may_come_or_go() {
        for (then, now) in [("secret", "secret \t"), ("secret ", "secret")] {
            decrypt(&encrypt(b"content", then), now, &mut Vec::new()).expect("decrypts");
        }
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_passphrase_but_old_snapshots_open() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "\u{feff}secret\r\n").expect("writes");
        assert_eq!(Passphrase::read(file.path()).expect("reads").0, "secret");
        let mut out = Vec::new();
        decrypt(&encrypt(b"content", "\u{feff}secret"), "secret", &mut out).expect("decrypts");
        assert_eq!(out, b"content");
    }
}
