//! Programs written against a released `skiff-client` keep compiling. Each recorded file uses the whole
//! public API of one release, so a breaking change fails the build of this test.

use std::collections::BTreeSet;
use std::path::Path;

macro_rules! releases {
    ($($commit:literal),*) => {
        const COMPILED: &[&str] = &[$($commit),*];
        $(
            #[allow(warnings, unused, deprecated, clippy::all, clippy::restriction)]
            const _: () = {
                mod recorded {
                    include!(concat!("../../../tests/releases/", $commit, "/client_api.rs"));
                }
            };
        )*
    };
}

releases!("57af8fb", "51bcc70", "7d97b04", "212f12a8");

#[test]
fn the_api_of_every_recorded_release_compiles() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/releases");
    let recorded: BTreeSet<_> = std::fs::read_dir(releases)
        .expect("the releases directory")
        .flatten()
        .filter(|release| release.path().join("client_api.rs").is_file())
        .map(|release| release.file_name())
        .collect();
    let compiled: BTreeSet<_> = COMPILED.iter().map(Into::into).collect();
    assert_eq!(recorded, compiled, "add the release to `releases!` in {}", file!());
}
