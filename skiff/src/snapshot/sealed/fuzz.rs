//! The fuzz target for encrypted snapshots.

use ring::aead::Aad;

use super::{PIECE_BYTES, SEAL_BYTES, key, nonce, unseal};

const PASSPHRASE: &str = "secret";
const HEADER_BYTES: usize = 20;

/// What `seal` writes after the magic number, but with one round of PBKDF2.
fn seal_quickly(plain: &[u8]) -> Vec<u8> {
    let salt = [7; 16];
    let key = key(PASSPHRASE, &salt, 1).expect("a key");
    let mut file = [&1u32.to_le_bytes()[..], &salt].concat();
    let mut pieces = plain.chunks(PIECE_BYTES);
    let last = plain.len() / PIECE_BYTES;
    for number in 0..=last {
        let mut piece = pieces.next().unwrap_or_default().to_vec();
        let nonce = nonce(number as u64, number == last);
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut piece).expect("it encrypts");
        file.extend(piece);
    }
    file
}

/// Only the original file decrypts, and a changed one yields nothing but original bytes.
///
/// Each byte of the input selects a block to append to the file: the header, one of the three
/// encrypted pieces, or else that byte itself. So mutations reorder, repeat and drop pieces.
#[test]
fn fuzz_encrypted_snapshot() {
    let plain: Vec<u8> = (0..2 * PIECE_BYTES + 5).map(|at| (at % 251) as u8).collect();
    let original = seal_quickly(&plain);
    let (header, pieces) = original.split_at(HEADER_BYTES);
    let blocks: Vec<_> =
        std::iter::once(header).chain(pieces.chunks(PIECE_BYTES + SEAL_BYTES)).collect();
    skiff_fuzz::check(1_500, &[b"\0\x01\x02\x03"], |input| {
        let mut file = Vec::new();
        for byte in input.iter().take(32) {
            let block = blocks.get(usize::from(*byte)).copied();
            file.extend_from_slice(block.unwrap_or(std::slice::from_ref(byte)));
        }
        // A header may ask for many seconds of key derivation.
        let rounds = file.first_chunk().map_or(0, |rounds| u32::from_le_bytes(*rounds));
        if (100..=super::MAX_ROUNDS).contains(&rounds) {
            return false;
        }
        let mut out = Vec::new();
        let result = unseal(&file[..], &mut out, PASSPHRASE);
        assert_eq!(result.is_ok(), file == original);
        assert!(plain.starts_with(&out) && (result.is_err() || out == plain));
        !out.is_empty()
    });
}
