//! Which of two version names is the better one: `v2`, `v1`, `v1beta2`, `v1alpha1`, then any
//! other by the alphabet.

use std::cmp::Ordering;

/// Greater is preferred.
pub fn compare(a: &str, b: &str) -> Ordering {
    match (rank(a), rank(b)) {
        (Some(a), Some(b)) => a.cmp(&b),
        (Some(_), None) => Ordering::Greater,
        (None, Some(_)) => Ordering::Less,
        (None, None) => b.cmp(a),
    }
}

/// Stability, major version, and minor version of alpha and beta.
fn rank(version: &str) -> Option<(u8, u64, u64)> {
    let rest = version.strip_prefix('v')?;
    let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    let number = |text: &str| if text.starts_with('0') { None } else { text.parse::<u64>().ok() };
    let major = number(&rest[..end])?;
    let stability = &rest[end..];
    if stability.is_empty() {
        return Some((2, major, 0));
    }
    let beta = stability.strip_prefix("beta").map(|minor| (1, minor));
    let (level, minor) = beta.or_else(|| Some((0, stability.strip_prefix("alpha")?)))?;
    Some((level, major, number(minor)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of upstream's documentation.
    #[test]
    fn orders_as_upstream_documents() {
        let expected = [
            "v10",
            "v2",
            "v1",
            "v11beta2",
            "v10beta3",
            "v3beta1",
            "v12alpha1",
            "v11alpha2",
            "foo1",
            "foo10",
        ];
        let mut versions = expected;
        versions.sort_unstable();
        versions.sort_by(|a, b| compare(b, a));
        assert_eq!(versions, expected);
    }
}
