//! The fuzz target for the archive that a container sends to `cp`.

use std::fs;

use super::archive::unpack;

/// The destination is this many directories below the temporary one.
const DEPTH: usize = 4;

/// Nothing is written outside of the destination. The input is a description for
/// [`skiff_fuzz::tar`].
#[test]
fn fuzz_cp_archive() {
    let seeds = [
        "5 ./d/|0 d/a hello|2 d/link ..|0 d/link/b x|1 d/c d/a|6 d/pipe|",
        "0 ../a x|0 /b x|L - d/../../c|0 - x|x - 12 path=d/e\n|0 - x|",
    ];
    skiff_fuzz::check(300, &seeds, |input| {
        let root = tempfile::tempdir().expect("a directory");
        let destination = root.path().join("in/".repeat(DEPTH));
        fs::create_dir_all(&destination).expect("a destination");
        // Even if `unpack` is broken, it must not reach beyond the temporary directory.
        let inside = format!("{}/", root.path().display());
        let text = String::from_utf8_lossy(input).replace("=/", "= /");
        let text = text.replace(" /", &format!(" {inside}"));
        if text.matches("..").count() > DEPTH {
            return false;
        }
        let unpacked = unpack(&skiff_fuzz::tar(text.as_bytes())[..], ".", &destination, drop);
        for parent in destination.ancestors().skip(1).take(DEPTH) {
            assert_eq!(fs::read_dir(parent).expect("it exists").count(), 1, "{parent:?}");
        }
        unpacked.is_ok()
    });
}
