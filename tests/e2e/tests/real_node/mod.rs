//! Compares a node with the recording of a real kubelet. See `README.md`.

use std::process::Command;

use skiff_e2e::cluster::{binary, root};

#[test]
fn every_difference_from_a_real_node_has_a_reason() {
    let mut command = Command::new("python3");
    command.args(["-Bm", "tests.e2e.tests.real_node"]).current_dir(root());
    assert!(command.env("SKIFF_BIN", binary()).status().expect("python3 starts").success());
}
