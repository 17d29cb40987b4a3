//! Orders the clusters that restores and recoveries make from one original. See "Epochs" in README.md.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use ring::hmac;

/// The start of 2026. Revisions counted from here stay exact as floating-point numbers for 285 years.
const ORIGIN: Duration = Duration::from_secs(1_767_225_600);
/// More revisions than a cluster writes between two snapshots.
pub const STEP: u64 = 1_000_000_000;

/// The epoch of a cluster that replaces all clusters with the `known` epochs or revisions.
pub fn next(now: SystemTime, known: impl IntoIterator<Item = u64>) -> u64 {
    let elapsed = now.duration_since(UNIX_EPOCH + ORIGIN).unwrap_or_default();
    let by_clock = u64::try_from(elapsed.as_micros()).unwrap_or(0);
    // A step beyond a correct clock would outrank the next restore on another host.
    let known = known.into_iter().max().unwrap_or(0);
    if by_clock > known.max(STEP) { by_clock } else { known.saturating_add(STEP) }
}

/// A cluster ID that no earlier cluster had.
pub fn random_cluster_id() -> anyhow::Result<u64> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    let bytes = random.map_err(|_| anyhow::anyhow!("the system random number generator failed"))?;
    Ok(u64::from_be_bytes(bytes.expose()).max(1))
}

/// Proves that an epoch comes from a server.
#[derive(Clone)]
pub struct Signer(hmac::Key);

impl Signer {
    /// `secret` is shared by all servers, and survives a restore.
    pub fn new(secret: &str) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()))
    }

    pub fn sign(&self, epoch: u64) -> Bytes {
        Bytes::copy_from_slice(hmac::sign(&self.0, message(epoch).as_bytes()).as_ref())
    }

    pub fn verify(&self, epoch: u64, proof: &[u8]) -> bool {
        hmac::verify(&self.0, message(epoch).as_bytes(), proof).is_ok()
    }
}

fn message(epoch: u64) -> String {
    format!("skiff cluster epoch {epoch}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_restore_of_the_same_snapshot_has_a_higher_epoch() {
        let now = UNIX_EPOCH + ORIGIN + Duration::from_secs(86_400);
        let first = next(now, [500]);
        assert_eq!(first, 86_400_000_000);
        let on_the_same_host = next(now + Duration::from_secs(1), [500, first]);
        assert!(on_the_same_host > first);
        assert!(next(now + Duration::from_secs(2), [500]) > on_the_same_host);
    }

    #[test]
    fn a_clock_that_is_behind_does_not_lower_the_epoch() {
        assert_eq!(next(UNIX_EPOCH, [500, 7 * STEP]), 8 * STEP);
    }

    #[test]
    fn a_proof_holds_for_one_epoch_and_one_key() {
        let (signer, other) = (Signer::new("a"), Signer::new("b"));
        assert!(signer.verify(7, &signer.sign(7)));
        assert!(!signer.verify(8, &signer.sign(7)));
        assert!(!signer.verify(7, &other.sign(7)));
        assert!(!signer.verify(7, b""));
    }
}
