//! Hosts with an init system of their own, made from this machine's Debian by `boot.sh`: for what is installed as a
//! service.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use crate::cluster::root;
use crate::{TIMEOUT, eventually};

/// Dropping it is a power loss; the disk stays.
pub struct Booted {
    pub name: String,
    netns: String,
    disk: PathBuf,
    process: Option<Child>,
}

impl Booted {
    /// With this network namespace's network, and a disk that may be new.
    pub fn on(netns: &str, disk: &Path, name: &str) -> Self {
        let (netns, disk) = (netns.to_owned(), disk.to_owned());
        let mut booted = Self { name: name.to_owned(), netns, disk, process: None };
        booted.boot();
        booted
    }

    fn group(&self) -> String {
        format!("skiff-e2e-{}-{}", self.netns, self.name)
    }

    pub fn boot(&mut self) {
        let mut command = Command::new(root().join("tests/e2e/boot.sh"));
        command.arg(&self.netns).arg(&self.disk).args([&self.name, &self.group()]);
        self.process = Some(command.stdin(Stdio::null()).spawn().expect("boot.sh starts"));
        eventually("systemd to answer", TIMEOUT, || {
            let done = self.run("systemctl", &["is-active", "multi-user.target"])?;
            let said = String::from_utf8_lossy(&done.stdout).into_owned();
            if said.trim() == "active" { Ok(()) } else { Err(said) }
        });
    }

    /// Has systemd power the host off, and waits for that.
    pub fn shut_down(&mut self, timeout: Duration) {
        // The command may be killed before it returns.
        self.run("systemctl", &["--no-block", "poweroff"]).expect("the host runs");
        let process = self.process.as_ref().expect("the host runs").id();
        eventually("the host to power off", timeout, || match first_child(process) {
            Some(_) => Err("systemd is still running".to_owned()),
            None => Ok(()),
        });
        self.lose_power();
    }

    pub fn lose_power(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        if let Some(init) = first_child(process.id()) {
            let _ = Command::new("kill").args(["-9", &init]).status();
        }
        let _ = process.wait();
        let group = self.group();
        let trees =
            format!("find /sys/fs/cgroup -depth -type d -path '*/{group}*' -exec rmdir {{}} +");
        for _ in 0..100 {
            // What was killed leaves its group a moment later.
            if Command::new("sh")
                .args(["-c", &trees])
                .stderr(Stdio::null())
                .status()
                .is_ok_and(|s| s.success())
            {
                break;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// A command on the host.
    pub fn command(&self, program: &str) -> Option<Command> {
        let init = first_child(self.process.as_ref()?.id())?;
        // Until then, it has this machine's root directory, and a command would reach this machine's systemd.
        if std::fs::read_to_string(format!("/proc/{init}/comm")).ok()? != "systemd\n" {
            return None;
        }
        let mut command = Command::new("nsenter");
        command.args(["-t", &init, "-m", "-p", "-u", "-i", "-C", "-n", "-r", "-w", "--", program]);
        command.stdin(Stdio::null());
        Some(command)
    }

    fn run(&self, program: &str, args: &[&str]) -> Result<Output, String> {
        let mut command = self.command(program).ok_or("has not begun yet")?;
        command.args(args).output().map_err(|error| error.to_string())
    }

    /// What a command says that must succeed.
    pub fn sh(&self, script: &str) -> String {
        let done = self.run("bash", &["-c", script]).expect("the host runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if !done.status.success() {
            let journal = self.run("journalctl", &["-u", "skiff", "-n", "40", "--no-pager"]);
            let journal = journal.map(|done| text(&done.stdout)).unwrap_or_default();
            panic!(
                "{}: {script}: {}{}\n{journal}",
                self.name,
                text(&done.stdout),
                text(&done.stderr)
            );
        }
        text(&done.stdout)
    }
}

impl Drop for Booted {
    fn drop(&mut self) {
        self.lose_power();
    }
}

/// The first process of the namespace that `unshare` has made.
fn first_child(pid: u32) -> Option<String> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    children.split_whitespace().next().map(str::to_owned)
}
