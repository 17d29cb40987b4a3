//! Writes out the programs from `build.rs`. The pause program's directory is named by its digest, so that
//! running sandboxes keep theirs. The shim is replaced in place, because containerd remembers its path.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use skiff_host::file::{self, Survives};
use skiff_registry::manifest::sha256;

static PAUSE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/pause"));
pub(super) static PROBE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/probe"));
static SHIM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/shim"));
pub(super) const SHIM_NAME: &str = "containerd-shim-skiff-v2";

pub(super) struct Programs {
    /// The root of every sandbox: `/pause`, `/probe` for the health check, and mount points for the kernel's file systems.
    pub pause_rootfs: PathBuf,
    /// Also the logger of containers that have another shim.
    pub shim: PathBuf,
}

impl Programs {
    pub fn write(dir: &Path) -> io::Result<Programs> {
        // The root user of a pod in a user namespace must reach the sandbox's files.
        crate::host::private_dir::create(dir, 0o711)?;
        let pause_rootfs = dir.join(named("pause", PAUSE));
        for folder in ["proc", "dev", "sys"] {
            std::fs::create_dir_all(pause_rootfs.join(folder))?;
            make_accessible(&pause_rootfs.join(folder))?;
        }
        make_accessible(&pause_rootfs)?;
        let shim = std::path::absolute(dir.join(SHIM_NAME))?;
        write_program(&pause_rootfs.join("pause"), PAUSE)?;
        write_program(&pause_rootfs.join("probe"), PROBE)?;
        write_program(&shim, SHIM)?;
        // runc rejects a root filesystem whose path contains a symbolic link.
        Ok(Programs { pause_rootfs: pause_rootfs.canonicalize()?, shim })
    }
}

/// A starting containerd drops the running containers whose shim is not at the recorded path, as after a
/// move of the data directory. This points their bundles to a copy in containerd's `root`.
pub(super) fn restore_shim(root: &Path, bundles: impl Iterator<Item = PathBuf>) -> io::Result<()> {
    let copy = std::path::absolute(root.join(SHIM_NAME))?;
    for record in bundles.map(|bundle| bundle.join("shim-binary-path")) {
        let path = PathBuf::from(std::fs::read_to_string(&record).unwrap_or_default());
        if path.ends_with(SHIM_NAME) && !path.exists() {
            write_program(&copy, SHIM)?;
            std::fs::write(record, copy.as_os_str().as_encoded_bytes())?;
        }
    }
    Ok(())
}

fn named(name: &str, program: &[u8]) -> String {
    let digest = sha256(program);
    format!("{name}-{}", &digest["sha256:".len()..][..12])
}

/// Whole or not at all: a power cut must not leave half a program behind.
fn write_program(path: &Path, program: &[u8]) -> io::Result<()> {
    if !std::fs::read(path).is_ok_and(|there| there == program) {
        file::replace(path, program, 0o755, Survives::PowerCut)?;
    }
    make_accessible(path)
}

/// The pause program does not run as root, and the umask may exclude other users.
fn make_accessible(path: &Path) -> io::Result<()> {
    if path.metadata()?.permissions().mode() & 0o777 != 0o755 {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// The log address of a container: its shim starts the logger with these arguments. In `taps` the
/// logger finds the pipes of clients that are attached.
pub(super) fn log_uri(
    logger: &Path,
    log: &Path,
    taps: &Path,
    max_bytes: u64,
    max_files: u32,
) -> String {
    format!(
        "binary://{}?log={}&taps={}&max-bytes={max_bytes}&max-files={max_files}",
        utf8_percent_encode(&logger.to_string_lossy(), IN_PATH),
        utf8_percent_encode(&log.to_string_lossy(), IN_QUERY),
        utf8_percent_encode(&taps.to_string_lossy(), IN_QUERY)
    )
}

/// Everything but the unreserved characters of RFC 3986.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_path_may_hold_anything() {
        let (logger, log) = (Path::new("/a b/logger"), Path::new("/var/log/x&y=z/0.log"));
        let uri = log_uri(logger, log, Path::new("/run/c"), 10, 2);
        assert_eq!(
            uri,
            "binary:///a%20b/logger?log=%2Fvar%2Flog%2Fx%26y%3Dz%2F0.log&taps=%2Frun%2Fc&max-bytes=10&max-files=2"
        );
    }

    #[test]
    fn the_programs_are_small_executables() {
        for (program, max_bytes) in [(PAUSE, 64 << 10), (SHIM, 1 << 20)] {
            assert_eq!(&program[..4], b"\x7fELF");
            assert!(program.len() < max_bytes, "{} bytes", program.len());
        }
    }
}
