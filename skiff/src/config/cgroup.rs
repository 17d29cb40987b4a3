//! The cgroup under which a node runs its pods.

use std::path::Path;

/// Clusters of one machine share its control groups: each has a tree of its own, so that none
/// cleans up another's pods. The usual data folder has the plain name; others are told apart by a
/// digest of their path (FNV-1a, which no release of a library changes).
pub fn cgroup_root(data_dir: &Path) -> String {
    let path = data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned());
    if path == Path::new(super::DATA_DIR) {
        return "/skiff".to_owned();
    }
    let bytes = path.as_os_str().as_encoded_bytes();
    let digest = bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |digest, byte| {
        (digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("/skiff-{digest:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_data_folder_has_its_own_control_groups() {
        assert_eq!(cgroup_root(Path::new("/var/lib/skiff")), "/skiff");
        let (one, other) = (cgroup_root(Path::new("/none/a")), cgroup_root(Path::new("/none/b")));
        assert_ne!(one, other);
        assert_eq!(one, cgroup_root(Path::new("/none/a")));
        assert!(one.starts_with("/skiff-") && one.len() == "/skiff-".len() + 16, "{one}");
    }
}
