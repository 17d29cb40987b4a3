//! What the driver does to the machine.

use std::path::Path;
use std::process::Command;

use tonic::Status;

pub fn run(program: &str, args: &[&str]) -> Result<String, Status> {
    let done = Command::new(program).args(args).output();
    let done = done.map_err(|why| Status::internal(format!("{program}: {why}")))?;
    match done.status.success() {
        true => Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned()),
        false => {
            let why = String::from_utf8_lossy(&done.stderr).into_owned();
            Err(Status::internal(format!("{program} {}: {why}", args.join(" "))))
        }
    }
}

pub fn is_mounted(path: &Path) -> bool {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("reads");
    let path = path.display().to_string();
    mounts.lines().any(|line| line.split(' ').nth(4) == Some(&*path))
}

/// Once, however often it is asked for.
pub fn bind(from: &Path, to: &Path, read_only: bool) -> Result<(), Status> {
    if is_mounted(to) {
        return Ok(());
    }
    let (from, to) = (from.display().to_string(), to.display().to_string());
    run("mount", &["--bind", &from, &to])?;
    if read_only {
        run("mount", &["-o", "remount,bind,ro", &to])?;
    }
    Ok(())
}

pub fn unmount(path: &Path) -> Result<(), Status> {
    while is_mounted(path) {
        run("umount", &[&path.display().to_string()])?;
    }
    Ok(())
}

/// The loop device of a file.
pub fn device(file: &Path) -> Result<String, Status> {
    let file = file.display().to_string();
    let known = run("losetup", &["-j", &file, "-O", "NAME", "-n"])?;
    match known.lines().next() {
        Some(device) => Ok(device.trim().to_owned()),
        None => run("losetup", &["-f", "--show", &file]),
    }
}

pub fn free_device(file: &Path) -> Result<(), Status> {
    let known = run("losetup", &["-j", &file.display().to_string(), "-O", "NAME", "-n"])?;
    known.lines().try_for_each(|device| run("losetup", &["-d", device.trim()]).map(drop))
}
