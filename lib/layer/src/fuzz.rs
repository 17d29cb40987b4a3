use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use crate::tests::{archive, unpack_in};

/// Links and paths lead at most to a directory next to the layer, which must not change.
#[test]
fn fuzz_layer() {
    let seeds = [
        "5 a|0 a/f text|1 a/g a/f|2 l ../outside|2 m ../outside/f|0 l_/f x|0 m_ x|",
        "0 d/e/f x|0 .wh.f|5 b|0 b/.wh..wh..opq|6 p|5 l|0 l/.wh.f|0 ._./outside/f|",
        "x - 12 path=a/b\n13 mtime=1.5\n|0 c x|L - long|K - ../outside|2 d e|5 long_|",
    ];
    let root = tempfile::tempdir().expect("a directory");
    let base = root.path().join("a/b/c/d/e/f");
    let [outside, lower, layer] = ["outside", "lower", "layer"].map(|name| base.join(name));
    for dir in [&outside, &lower] {
        fs::create_dir_all(dir.join("d")).expect("a directory");
        fs::write(dir.join("f"), "").expect("a file");
    }
    symlink("../outside", lower.join("l")).expect("a link");
    let changed = |path: &Path| path.metadata().map(|m| (m.ctime(), m.ctime_nsec(), m.len())).ok();
    let state =
        || [&outside, &lower].map(|dir| ["", "d", "f"].map(|name| changed(&dir.join(name))));
    let before = state();
    skiff_fuzz::check(300, &seeds, |input| {
        // Even a broken unpacker must stay in the temporary directory.
        let is_absolute = input.windows(2).any(|pair| matches!(pair, b" /" | b"=/"));
        if is_absolute || input.windows(2).filter(|pair| pair == b"..").count() > 5 {
            return false;
        }
        // A seed must be valid, so the entries that use its links are appended here.
        let probe = ["0 l/new x|", "0 m x|", "1 h l/f|", "5 l|"][input.len() % 4];
        let [is_accepted, _] = ["", probe].map(|last| {
            let tar = archive(&[input, last.as_bytes()].concat());
            let unpacked = unpack_in(&layer, &tar, std::slice::from_ref(&lower));
            assert_eq!((state(), base.read_dir().expect("a directory").count()), (before, 3));
            skiff_host::tree::remove(&layer).expect("removed");
            unpacked.is_ok()
        });
        is_accepted
    });
}
