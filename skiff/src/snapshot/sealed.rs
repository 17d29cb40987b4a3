//! A backup under a passphrase: who finds the file learns nothing of the cluster, and cannot change it unnoticed.
//!
//! ```text
//! "SKIFFEN1" | rounds u32 | salt, 16 bytes | pieces of 64 KiB, each sealed and 16 bytes longer
//! ```
//!
//! The key comes from passphrase and salt by PBKDF2 (HMAC-SHA256), the seal is ChaCha20-Poly1305. A piece's nonce is its
//! number and whether it is the last one, so that none can be left out, exchanged or cut off.

#[cfg(test)]
mod fuzz;

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::num::NonZeroU32;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::pbkdf2::{PBKDF2_HMAC_SHA256, derive};
use ring::rand::{SecureRandom, SystemRandom};

pub const MAGIC: &[u8; 8] = b"SKIFFEN1";
const PIECE_BYTES: usize = 64 << 10;
const SEAL_BYTES: usize = 16;
/// What OWASP advises for PBKDF2 with SHA-256: some tenths of a second for who knows the passphrase.
const ROUNDS: u32 = 600_000;
/// Of a file that somebody else may have made.
const MAX_ROUNDS: u32 = 100 * ROUNDS;

/// The passphrase in a file, without the line's end.
pub fn passphrase(path: &Path) -> anyhow::Result<String> {
    let text = skiff_kit::text::read(path, skiff_kit::text::Format::Verbatim)
        .with_context(|| format!("read the passphrase in {}", path.display()))?;
    let passphrase = text.trim_end_matches(['\r', '\n']).to_owned();
    ensure!(!passphrase.is_empty(), "the passphrase in {} is empty", path.display());
    Ok(passphrase)
}

/// A file that its last handle takes along. What is in it needs no passphrase, so it is nobody's but this process's.
struct Hidden(File);

impl Hidden {
    fn new(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(format!(".snapshot-{}", skiff_kit::tls::random_text(12)?));
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path);
        let file = file.with_context(|| format!("create a temporary file in {}", dir.display()))?;
        std::fs::remove_file(&path).with_context(|| format!("unlink {}", path.display()))?;
        Ok(Self(file))
    }

    /// Where this process finds it.
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

/// A backup that can be read, and what it needs as long as it is.
pub struct Readable {
    pub path: PathBuf,
    _held: Option<Hidden>,
}

/// The backup in `file`, opened with the passphrase if it is sealed; `dir` has room for it.
pub fn open(file: &Path, passphrase_file: Option<&Path>, dir: &Path) -> anyhow::Result<Readable> {
    let mut input = File::open(file).with_context(|| format!("open {}", file.display()))?;
    let mut start = [0; MAGIC.len()];
    let sealed = input.read_exact(&mut start).is_ok() && start == *MAGIC;
    if !sealed {
        skiff_store::snapshot::format::reject_newer(&start, MAGIC)?;
        return Ok(Readable { path: file.to_owned(), _held: None });
    }
    let Some(passphrase_file) = passphrase_file else {
        bail!("{} is encrypted: set --passphrase-file", file.display());
    };
    let passphrase = passphrase(passphrase_file)?;
    let decrypt = |passphrase: &str| -> anyhow::Result<Readable> {
        let hidden = Hidden::new(dir)?;
        io::Seek::seek(&mut &input, io::SeekFrom::Start(MAGIC.len() as u64))?;
        unseal(BufReader::new(&input), BufWriter::new(&hidden.0), passphrase)?;
        Ok(Readable { path: hidden.path(), _held: Some(hidden) })
    };
    decrypt(&passphrase)
        // Earlier releases took the byte order mark of a passphrase file as part of the passphrase.
        .or_else(|error| decrypt(&format!("\u{feff}{passphrase}")).map_err(|_| error))
        .with_context(|| format!("decrypt {}", file.display()))
}

/// Seals the backup in `plain`, and gives it its name when it is whole.
pub fn close(plain: &Path, file: &Path, passphrase: &str) -> anyhow::Result<()> {
    let mut part = file.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    let write = || -> anyhow::Result<()> {
        let options =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&part);
        let output = options.with_context(|| format!("write {}", part.display()))?;
        seal(BufReader::new(File::open(plain)?), BufWriter::new(&output), passphrase)?;
        output.sync_all()?;
        std::fs::rename(&part, file)?;
        let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
        Ok(File::open(dir.unwrap_or(Path::new(".")))?.sync_all()?)
    };
    write().inspect_err(|_| drop(std::fs::remove_file(&part)))
}

fn key(passphrase: &str, salt: &[u8], rounds: u32) -> anyhow::Result<LessSafeKey> {
    let rounds = NonZeroU32::new(rounds).filter(|rounds| rounds.get() <= MAX_ROUNDS);
    let rounds = rounds.context("the file header is corrupt")?;
    let mut key = [0; 32];
    derive(PBKDF2_HMAC_SHA256, rounds, salt, passphrase.as_bytes(), &mut key);
    let key = UnboundKey::new(&CHACHA20_POLY1305, &key);
    Ok(LessSafeKey::new(key.map_err(|_| anyhow::anyhow!("the key has the wrong length"))?))
}

fn nonce(number: u64, last: bool) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&number.to_le_bytes());
    nonce[8] = last.into();
    Nonce::assume_unique_for_key(nonce)
}

/// As much as there is, up to all of it.
fn fill(input: &mut impl Read, piece: &mut Vec<u8>, bytes: usize) -> io::Result<()> {
    piece.clear();
    input.by_ref().take(bytes as u64).read_to_end(piece).map(drop)
}

pub fn seal(mut plain: impl Read, mut out: impl Write, passphrase: &str) -> anyhow::Result<()> {
    let mut salt = [0; 16];
    let random = SystemRandom::new().fill(&mut salt);
    random.map_err(|_| anyhow::anyhow!("cannot generate a random salt"))?;
    let key = key(passphrase, &salt, ROUNDS)?;
    out.write_all(MAGIC)?;
    out.write_all(&ROUNDS.to_le_bytes())?;
    out.write_all(&salt)?;
    let mut piece = Vec::with_capacity(PIECE_BYTES + SEAL_BYTES);
    for number in 0.. {
        fill(&mut plain, &mut piece, PIECE_BYTES)?;
        let last = piece.len() < PIECE_BYTES;
        let sealed = key.seal_in_place_append_tag(nonce(number, last), Aad::empty(), &mut piece);
        sealed.map_err(|_| anyhow::anyhow!("cannot encrypt the snapshot"))?;
        out.write_all(&piece)?;
        if last {
            break;
        }
    }
    Ok(out.flush()?)
}

pub fn unseal(mut sealed: impl Read, mut out: impl Write, passphrase: &str) -> anyhow::Result<()> {
    let mut head = [0; 20];
    let read = sealed.read_exact(&mut head);
    read.map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => anyhow::anyhow!("the file is truncated"),
        _ => error.into(),
    })?;
    let (rounds, salt) = head.split_at(4);
    let rounds = u32::from_le_bytes(rounds.try_into()?);
    let key = key(passphrase, salt, rounds)?;
    let mut piece = Vec::with_capacity(PIECE_BYTES + SEAL_BYTES);
    for number in 0.. {
        fill(&mut sealed, &mut piece, PIECE_BYTES + SEAL_BYTES)?;
        let last = piece.len() < PIECE_BYTES + SEAL_BYTES;
        let Ok(plain) = key.open_in_place(nonce(number, last), Aad::empty(), &mut piece) else {
            match number {
                0 => bail!("wrong passphrase, or the file is corrupt"),
                _ => bail!("the file is corrupt after {} KiB", (number * PIECE_BYTES as u64) >> 10),
            }
        };
        out.write_all(plain)?;
        if last {
            break;
        }
    }
    Ok(out.flush()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(plain: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        seal(plain, &mut out, "correct horse").expect("seals");
        out
    }

    fn opened(sealed: &[u8], passphrase: &str) -> Result<Vec<u8>, String> {
        let mut out = Vec::new();
        let done = unseal(&sealed[MAGIC.len()..], &mut out, passphrase);
        done.map(|()| out).map_err(|error| error.to_string())
    }

    #[test]
    fn what_was_sealed_comes_back_and_nothing_else_does() {
        let plain: Vec<u8> = (0..2 * PIECE_BYTES as u32).map(|at| (at % 251) as u8).collect();
        let whole = sealed(&plain);
        assert_eq!(opened(&whole, "correct horse").as_ref(), Ok(&plain));
        assert!(!whole.windows(16).any(|bytes| bytes == &plain[..16]));
        let why = opened(&whole, "battery staple").expect_err("another passphrase");
        assert!(why.contains("wrong passphrase"), "{why}");
        // Cut between two pieces, and two pieces exchanged.
        let (head, piece) = (28, PIECE_BYTES + SEAL_BYTES);
        assert!(opened(&whole[..head + piece], "correct horse").is_err());
        let exchanged =
            [&whole[..head], &whole[head + piece..head + 2 * piece], &whole[head..head + piece]];
        assert!(opened(&exchanged.concat(), "correct horse").is_err());
        assert_eq!(opened(&sealed(b""), "correct horse"), Ok(Vec::new()));
    }

    #[test]
    fn a_byte_order_mark_is_no_part_of_the_passphrase_but_old_snapshots_open() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        std::fs::write(path("plain"), "content").expect("writes");
        std::fs::write(path("passphrase"), "\u{feff}secret\r\n").expect("writes");
        assert_eq!(passphrase(&path("passphrase")).expect("reads"), "secret");
        close(&path("plain"), &path("old"), "\u{feff}secret").expect("encrypts");
        let opened = open(&path("old"), Some(&path("passphrase")), dir.path()).expect("opens");
        assert_eq!(std::fs::read(&opened.path).expect("reads"), b"content");
    }
}
