//! The file system of a block device: mounted as it is, and made only where the device has nothing at all.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use skiff_host::program::{Program, ProgramError};

use super::csi::StagingLock;
use super::error::DiskError;

const DEFAULT: &str = "ext4";
/// File systems, partition tables, RAID and LVM all have something here, at the beginning or at the end.
const EDGE_BYTES: u64 = 1 << 20;
/// An interrupted `mkfs` leaves a disk that is neither blank nor usable, and `mount` may replay a journal.
const NO_TIMEOUT: Duration = Duration::MAX;

/// Without a type the one that is there, or ext4. Blocking.
pub fn mount(
    device: &Path,
    target: &Path,
    fs_type: &str,
    options: &[String],
) -> Result<(), DiskError> {
    // Of several pods with one disk, only the first formats it.
    let _lock = StagingLock::acquire(device.canonicalize().unwrap_or_else(|_| device.to_owned()));
    let mounted = || {
        let options = options.join(",");
        let flags =
            [["-t", fs_type], ["-o", &options]].into_iter().filter(|[_, value]| !value.is_empty());
        let args = flags.flatten().map(Path::new).chain([device, target]);
        run(Program::new("mount", args), NO_TIMEOUT).map(drop)
    };
    let Err(why) = mounted() else { return Ok(()) };
    let unreadable = |why| DiskError::Read { device: device.to_owned(), why };
    if !is_blank(device).map_err(unreadable)? {
        return Err(DiskError::NotBlank { device: device.to_owned(), why: Box::new(why) });
    }
    if options.join(",").split(',').any(|option| option == "ro") {
        return Err(DiskError::ReadOnly(device.to_owned()));
    }
    let fs_type = if fs_type.is_empty() { DEFAULT } else { fs_type };
    // Upstream's options. There is nobody to answer questions, and no room for root alone.
    let flags = match fs_type {
        "ext3" | "ext4" => &["-F", "-m0"][..],
        "xfs" => &["-f"],
        _ => &[],
    };
    let args = flags.iter().map(Path::new).chain([device]);
    run(Program::new(format!("mkfs.{fs_type}"), args), NO_TIMEOUT)?;
    tracing::info!("created a file system of type {fs_type} on {}", device.display());
    mounted()
}

/// Returns the standard output.
pub fn run(program: Program, timeout: Duration) -> Result<String, DiskError> {
    program.timeout(timeout).run().map_err(|error| match error {
        ProgramError::Run { program, source } => DiskError::Start { program, why: source },
        ProgramError::Timeout { program, timeout } => DiskError::Timeout { program, timeout },
        ProgramError::Failed { program, stderr, .. } => {
            DiskError::Program { program, said: stderr }
        }
    })
}

/// Whether both of its ends are zeros.
fn is_blank(device: &Path) -> io::Result<bool> {
    let mut device = File::open(device)?;
    let size = device.seek(SeekFrom::End(0))?;
    for at in [0, size.saturating_sub(EDGE_BYTES)] {
        device.seek(SeekFrom::Start(at))?;
        let mut edge = Vec::new();
        (&device).take(EDGE_BYTES).read_to_end(&mut edge)?;
        if edge.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_hangs_times_out() {
        let hung = run(Program::new("sleep", ["600"]), Duration::ZERO);
        assert!(matches!(hung, Err(DiskError::Timeout { .. })), "{hung:?}");
        assert_eq!(run(Program::new("echo", ["a"]), NO_TIMEOUT).expect("runs"), "a\n");
    }

    #[test]
    fn a_disk_is_blank_when_nothing_is_at_its_ends() {
        let check = |size: usize, written: Option<usize>, expected: bool| {
            let dir = tempfile::tempdir().expect("a folder");
            let (file, mut bytes) = (dir.path().join("disk"), vec![0; size]);
            if let Some(at) = written {
                bytes[at] = 1;
            }
            std::fs::write(&file, bytes).expect("writes");
            assert_eq!(is_blank(&file).expect("reads"), expected, "{size} {written:?}");
        };
        check(4 << 20, None, true);
        check(4 << 20, Some(1080), false);
        check(4 << 20, Some((4 << 20) - 4096), false);
        check(512, None, true);
        check(512, Some(510), false);
    }
}
