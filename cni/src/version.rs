//! The versions of the CNI specification.

/// Versions of the specification this plugin answers in, the oldest first.
pub const SUPPORTED_VERSIONS: [&str; 7] =
    ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// Whether a version has the old result, of one address a family.
pub fn before_0_3(version: &str) -> bool {
    matches!(version, "" | "0.1.0" | "0.2.0")
}
