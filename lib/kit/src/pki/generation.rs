//! A number in a certificate's serial number that orders it against revocations without a clock.

use std::time::{SystemTime, UNIX_EPOCH};

use rcgen::{PublicKeyData, SerialNumber};
use sha2::{Digest, Sha256};

/// Followed by the generation and by eight bytes that make the serial number unique.
const PREFIX: &[u8] = b"sgen";

pub(super) fn serial_number(generation: u64, key: &impl PublicKeyData) -> SerialNumber {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let unique = Sha256::digest([key.der_bytes(), &now.as_nanos().to_be_bytes()].concat());
    [PREFIX, &generation.to_be_bytes(), &unique[..8]].concat().into()
}

pub(super) fn of_serial_number(serial: &[u8]) -> Option<u64> {
    let (generation, unique) = serial.strip_prefix(PREFIX)?.split_first_chunk()?;
    (unique.len() == 8).then(|| u64::from_be_bytes(*generation))
}
