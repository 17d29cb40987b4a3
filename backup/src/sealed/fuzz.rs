//! The fuzz target for encrypted snapshots.

use super::tests::{HEADER_BYTES, decrypt, encrypt};
use super::{MAGIC, MAX_ROUNDS, PIECE_BYTES, TAG_BYTES};

const PASSPHRASE: &str = "secret";

/// Only the original file decrypts, and a changed one yields nothing but original bytes.
///
/// Each byte of the input selects a block to append to the file: the header, one of the three
/// encrypted pieces, or else that byte itself. So mutations reorder, repeat and drop pieces.
#[test]
fn fuzz_encrypted_snapshot() {
    let plain: Vec<u8> = (0..2 * PIECE_BYTES + 5).map(|at| (at % 251) as u8).collect();
    let original = encrypt(&plain, PASSPHRASE);
    let (header, pieces) = original.split_at(HEADER_BYTES);
    let blocks: Vec<_> = [&header[MAGIC.len()..]]
        .into_iter()
        .chain(pieces.chunks(PIECE_BYTES + TAG_BYTES))
        .collect();
    skiff_fuzz::check(1_500, &[b"\0\x01\x02\x03"], |input| {
        let mut file = MAGIC.to_vec();
        for byte in input.iter().take(32) {
            let block = blocks.get(usize::from(*byte)).copied();
            file.extend_from_slice(block.unwrap_or(std::slice::from_ref(byte)));
        }
        // A header may ask for many seconds of key derivation.
        let rounds =
            file[MAGIC.len()..].first_chunk().map_or(0, |rounds| u32::from_le_bytes(*rounds));
        if (100..=MAX_ROUNDS).contains(&rounds) {
            return false;
        }
        let mut out = Vec::new();
        let result = decrypt(&file, PASSPHRASE, &mut out);
        assert_eq!(result.is_ok(), file == original);
        assert!(plain.starts_with(&out) && (result.is_err() || out == plain));
        !out.is_empty()
    });
}
