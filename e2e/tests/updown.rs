//! `./dev up` and `./dev down` on the machine's own network. The script compares the whole
//! machine before and after, so no other test may run at the same time.

use std::process::{Command, Stdio};

use skiff_e2e::cluster::{binary, root};

#[test]
fn up_and_down_leave_nothing_behind() {
    let mut script = Command::new(root().join("e2e/updown.sh"));
    let status = script.env("SKIFF_BIN", binary()).stdin(Stdio::null()).status();
    assert!(status.expect("updown.sh starts").success(), "updown.sh failed");
}
