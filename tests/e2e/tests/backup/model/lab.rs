//! A local cluster of three nodes, whose volumes are on small disks.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};
use skiff_e2e::cluster::{binary, folder};
use skiff_e2e::host::Host;
use skiff_e2e::{EVICTION_HARD, images};

use crate::backup::{SmallDisk, text};

pub const NAME: &str = "model";
pub const SERVER: &str = "server-1";
pub const VOLUMES: &str = "/var/lib/skiff/volumes";

pub struct Lab {
    pub nodes: Vec<String>,
    /// By the name of their node.
    pub disks: Vec<(String, SmallDisk)>,
    host: Host,
    dir: tempfile::TempDir,
}

impl Lab {
    pub fn start() -> Self {
        let nodes = [SERVER, "agent-1", "agent-2"].map(str::to_owned).to_vec();
        let disks = Vec::from_iter(nodes.iter().map(|node| (node.clone(), SmallDisk::new(64))));
        let lab = Self { nodes, disks, host: Host::new("model"), dir: folder() };
        let describe = |(node, disk): &(String, SmallDisk)| {
            let role = if node == SERVER { "control-plane" } else { "worker" };
            json!({"role": role, "extraMounts": [{"hostPath": disk.path(), "containerPath": VOLUMES}]})
        };
        let nodes = Vec::from_iter(lab.disks.iter().map(describe));
        let config =
            json!({"kind": "Cluster", "apiVersion": "kind.x-k8s.io/v1alpha4", "nodes": nodes});
        std::fs::write(lab.path("cluster.yaml"), config.to_string()).expect("writes");
        std::fs::create_dir(lab.path("bin")).expect("creates");
        std::os::unix::fs::symlink(binary(), lab.path("bin/skiff")).expect("links");
        let eviction = format!("--eviction-hard={EVICTION_HARD}");
        lab.sh(&format!(
            "skiff cluster create {NAME} --config cluster.yaml '--server-arg={eviction}' '--agent-arg={eviction}'
             skiff taint node {SERVER} node-role.kubernetes.io/control-plane-"
        ));
        images::build(&lab.path("images"));
        lab.import_image();
        lab
    }

    pub fn import_image(&self) {
        self.sh("skiff image import images/demo-web-1.tar");
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = self.host.command("sh");
        let path =
            format!("{}:{}", text(&self.path("bin")), std::env::var("PATH").expect("a PATH"));
        command.args(["-ec", &format!("exec 2>&1\n{script}")]).current_dir(self.dir.path());
        command.env("PATH", path).env("HOME", self.dir.path());
        for variable in
            ["KUBECONFIG", "XDG_STATE_HOME", "XDG_CACHE_HOME", "SKIFF_CONFIG_FILE", "SUDO_UID"]
        {
            command.env_remove(variable);
        }
        command
    }

    /// Everything that a script prints, as an error if it fails.
    pub fn try_sh(&self, script: &str) -> Result<String, String> {
        let done = self.shell(script).output().expect("sh starts");
        let output = String::from_utf8_lossy(&done.stdout).into_owned();
        if done.status.success() { Ok(output) } else { Err(output) }
    }

    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        self.try_sh(script).unwrap_or_else(|output| panic!("{script}\n{output}"))
    }

    /// Kills the script's processes after this time. Returns what they have printed.
    pub fn interrupt(&self, script: &str, after: Duration) -> String {
        let mut shell = self.shell(script);
        let child = shell.process_group(0).stdout(Stdio::piped()).spawn().expect("sh starts");
        std::thread::sleep(after);
        let _ = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
        String::from_utf8_lossy(&child.wait_with_output().expect("ends").stdout).into_owned()
    }

    /// The items that a command lists, also if it exits with 1 after a warning.
    pub fn items(&self, command: &str) -> Result<Vec<Value>, String> {
        let output = self.try_sh(&format!("{command} -o json 2>/dev/null || true"))?;
        let list: Value =
            serde_json::from_str(&output).map_err(|_| format!("{command}: {output}"))?;
        Ok(list["items"].as_array().cloned().unwrap_or_default())
    }

    /// Runs a script without single quotes in a node's directory of volumes.
    pub fn on_node(&self, node: &str, script: &str) -> String {
        self.sh(&format!(
            "skiff cluster shell --name {NAME} {node} -- sh -c 'cd {VOLUMES} 2>/dev/null || exit 0; {script}'"
        ))
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = self.try_sh("tail -n 25 .local/state/skiff/clusters/*/nodes/*/log");
            eprintln!("{}", logs.unwrap_or_default());
        }
        let _ =
            self.try_sh(&format!("skiff cluster delete copy || true; skiff cluster delete {NAME}"));
    }
}
