//! What nodes exchange with the tools and the other components.

pub mod conditions;
pub mod trace;
pub mod volumes;

/// True if a node last wrote its Lease, at the revision `written`, before the restore or recovery with this epoch.
///
/// A recovery raises the revision to its epoch, and by at least a billion. After two recoveries in a
/// few minutes, the revision is therefore ahead of the next epoch.
pub fn predates_restore(written: u64, current: u64, epoch: u64) -> bool {
    current >= epoch && (written < epoch || current.saturating_sub(written) >= 1_000_000_000)
}
