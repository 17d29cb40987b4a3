//! Adds what months of pods would have written, because a run has too few pods to reach the bounds.

use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;

use crate::soak::lab::Lab;
use crate::soak::measure::files::{CONTAINERD_LOG, CONTAINERD_LOG_BYTES, LAST_LOGS};

/// Just below the bound of 8 MiB, in blocks of 4 KiB.
const LAST_LOG_FILES: usize = 2000;

pub fn add(lab: &Lab, _size: usize) {
    let line = "level=info msg=\"a container has exited\"\n";
    let lines = line.repeat(CONTAINERD_LOG_BYTES as usize / line.len() + 1);
    let log = File::options().append(true).open(lab.server.path(CONTAINERD_LOG));
    log.and_then(|mut log| log.write_all(lines.as_bytes())).expect("extends containerd's log");

    let dir = lab.agent.path(LAST_LOGS);
    DirBuilder::new().recursive(true).mode(0o700).create(&dir).expect("a directory");
    let existing = std::fs::read_dir(&dir).expect("the last logs").count();
    for _ in existing..LAST_LOG_FILES {
        let number = lab.new_number();
        let mut file = File::create(dir.join(format!("0-{number:x}-{number:x}"))).expect("a file");
        file.write_all(b"done\n").expect("writes a log");
        file.set_modified(lab.clock.now()).expect("dates a log");
    }
}
