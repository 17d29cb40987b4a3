//! Which versions of the program go together in one cluster: machines get a new one by one, so neighbours have to
//! understand each other, and nobody else.

/// Of machines that are too old to tell theirs.
const SILENT: &str = "0.1.0";

/// This program's: `0.3.1`. In debug builds `SKIFF_DRILL_VERSION` gives it another, for drills.
pub fn own() -> &'static str {
    #[cfg(debug_assertions)]
    {
        use std::sync::OnceLock;
        static DRILLED: OnceLock<Option<String>> = OnceLock::new();
        if let Some(version) = DRILLED.get_or_init(|| std::env::var("SKIFF_DRILL_VERSION").ok()) {
            return version;
        }
    }
    env!("CARGO_PKG_VERSION")
}

/// The Kubernetes that this program serves, major and minor.
pub const KUBERNETES: [&str; 2] = ["1", "36"];

/// As other clients read a version, `v1.36.0+skiff-v0.3.1`: what follows the plus sign does not count in comparisons.
pub fn of_kubernetes() -> String {
    let [major, minor] = KUBERNETES;
    format!("v{major}.{minor}.0+skiff-v{}", own())
}

/// This machine's architecture as Kubernetes and OCI images name it, such as `arm64`.
pub fn architecture() -> &'static str {
    go_architecture(std::env::consts::ARCH)
}

/// The platform in version reports, such as `linux/arm64`.
pub fn platform() -> String {
    let os = if cfg!(target_os = "macos") { "darwin" } else { std::env::consts::OS };
    format!("{os}/{}", architecture())
}

fn go_architecture(rust_name: &str) -> &str {
    match rust_name {
        "x86_64" => "amd64",
        "x86" => "386",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        same => same,
    }
}

/// What a version that may be empty stands for.
pub fn told(version: &str) -> &str {
    if version.is_empty() { SILENT } else { version }
}

/// Whether machines with these versions may be in one cluster: at most one minor version apart.
pub fn go_together(one: &str, other: &str) -> bool {
    match (minor(told(one)), minor(told(other))) {
        (Some(one), Some(other)) => one.0 == other.0 && one.1.abs_diff(other.1) <= 1,
        _ => false,
    }
}

pub fn is_newer(one: &str, other: &str) -> bool {
    minor(told(one)) > minor(told(other))
}

fn minor(version: &str) -> Option<(u64, u64)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Why a machine with the version `own` cannot be in one cluster with `whose`, which has that version.
pub fn refusal(own: &str, whose: &str, version: &str) -> Option<String> {
    let version = told(version);
    (!go_together(own, version)).then(|| {
        format!(
            "{whose} runs skiff {version}, and this machine runs {own}: versions in a cluster may differ by at most one minor version. Install an intermediate version here, or first upgrade the older machines, one minor version at a time"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn architectures_have_their_go_names() {
        let names = ["x86_64", "aarch64", "powerpc64", "riscv64"].map(go_architecture);
        assert_eq!(names, ["amd64", "arm64", "ppc64le", "riscv64"]);
    }

    #[test]
    fn neighbours_go_together() {
        for (one, other) in
            [("0.1.0", "0.1.9"), ("0.2.7", "0.1.0"), ("0.9.0", "0.10.1"), ("", "0.2.0")]
        {
            assert!(go_together(one, other) && go_together(other, one), "{one} {other}");
        }
        for (one, other) in
            [("0.1.0", "0.3.0"), ("1.1.0", "0.1.0"), ("", "0.3.0"), ("new", "0.1.0")]
        {
            assert!(!go_together(one, other) && !go_together(other, one), "{one} {other}");
        }
        assert_eq!(refusal("0.2.0", "the server", "0.1.0"), None);
        let why = refusal("0.1.0", "the server", "7.0.0").expect("too far");
        assert!(
            why.starts_with("the server runs skiff 7.0.0, and this machine runs 0.1.0"),
            "{why}"
        );
        assert!(is_newer("0.10.0", "0.9.9") && !is_newer("0.9.9", "0.9.0"));
    }
}
