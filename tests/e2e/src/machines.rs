//! One server and agents, each on a host of its own, all on one link.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Output, Stdio};

use crate::cluster::{Cluster, binary, folder};
use crate::host::Host;
use crate::store::lan::Lan;
use crate::{TIMEOUT, eventually, images};

/// Dropped in this order: nodes before their server, all before the link.
pub struct Machines {
    pub agents: Vec<Agent>,
    pub server: Cluster,
    pub lan: Lan,
}

impl Machines {
    /// `node-1` is the server's; agents are `node-2` and on. All are Ready and have the demo's images. One more host
    /// is on the link.
    pub fn start(agents: usize, server_flags: &[&str]) -> Self {
        Self::start_on(Lan::new(agents + 2), agents, server_flags)
    }

    /// The same on a link that has room for more.
    pub fn start_on(lan: Lan, agents: usize, server_flags: &[&str]) -> Self {
        lan.add_gateway();
        let flags: Vec<String> = server_flags.iter().map(|flag| (*flag).to_owned()).collect();
        let server = Cluster::start_on(Host::on(&lan, 0), folder(), &flags);
        server.import_images();
        let mut machines = Self { agents: Vec::new(), server, lan };
        for at in 1..=agents {
            let token = machines.server.skiff(&["token", "create", "--description", "a test"]);
            let mut agent = machines.new_agent(at, token.trim());
            agent.start();
            machines.agents.push(agent);
        }
        for agent in &machines.agents {
            machines.wait_node(&agent.name, "True");
            agent.import_images();
        }
        machines
    }

    /// An agent on this host of the link, not started yet.
    pub fn new_agent(&self, at: usize, token: &str) -> Agent {
        Agent {
            host: Host::on(&self.lan, at),
            dir: folder(),
            name: format!("node-{}", at + 1),
            server: format!("https://{}:6443", self.server.host.address),
            token: token.to_owned(),
            env: Vec::new(),
            extra: Vec::new(),
            binary: binary(),
            process: None,
        }
    }

    /// Waits until the node's Ready condition has this status.
    pub fn wait_node(&self, name: &str, status: &str) {
        let path = "{.status.conditions[?(@.type==\"Ready\")].status}";
        self.server.wait_field(&["node", name], path, status, TIMEOUT);
    }
}

/// `skiff agent` on its host. Dropping it cleans the host.
pub struct Agent {
    pub host: Host,
    pub dir: tempfile::TempDir,
    /// If it is empty, the agent gets no `--node-name`.
    pub name: String,
    pub server: String,
    pub token: String,
    /// From its next start on.
    pub env: Vec<(String, String)>,
    /// Additional flags of `skiff agent`.
    pub extra: Vec<String>,
    /// The agent's program, from its next start on.
    pub binary: PathBuf,
    process: Option<Child>,
}

impl Agent {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.path("agent.log")).unwrap_or_default()
    }

    fn flags(&self) -> Vec<String> {
        let folders = [("--data-dir", "data"), ("--run-dir", "run"), ("--log-dir", "pods")];
        let mut flags = Vec::new();
        if !self.name.is_empty() {
            flags.extend(["--node-name".to_owned(), self.name.clone()]);
        }
        for (flag, name) in folders {
            flags.extend([flag.to_owned(), self.path(name).display().to_string()]);
        }
        flags
    }

    pub fn start(&mut self) {
        let log = File::options().create(true).append(true).open(self.path("agent.log"));
        let mut command = self.host.command(&self.binary.display().to_string());
        command.args(["agent", "--server", &self.server]).args(self.flags()).args(&self.extra);
        command.args(["--eviction-hard", crate::EVICTION_HARD]);
        if !self.token.is_empty() {
            command.args(["--token", &self.token]);
        }
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command.stdout(Stdio::null()).stderr(log.expect("a log file"));
        self.process = Some(command.spawn().expect("the agent starts"));
    }

    /// As a power loss would end it; containers go on.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().expect("kills");
            process.wait().expect("ends");
        }
    }

    /// As an administrator would stop it.
    pub fn stop(&mut self) {
        let mut process = self.process.take().expect("was started");
        let pid = nix::unistd::Pid::from_raw(process.id().cast_signed());
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).expect("signals");
        process.wait().expect("ends");
    }

    /// What it says before it gives up by itself; the next start has a log of its own.
    pub fn last_words(&mut self) -> String {
        let mut process = self.process.take().expect("was started");
        eventually("the agent to give up", TIMEOUT, || match process.try_wait() {
            Ok(Some(status)) if !status.success() => Ok(()),
            other => Err(format!("{other:?}")),
        });
        let log = self.log();
        std::fs::remove_file(self.path("agent.log")).expect("a log");
        log
    }

    pub fn import_images(&self) {
        let socket = self.path("run").join("containerd/containerd.sock").display().to_string();
        let (data, run) = (self.path("data"), self.path("run"));
        for archive in images::build(&self.path("images")) {
            let mut command = self.host.command(&self.binary.display().to_string());
            command.args(["image", "--containerd-address", &socket, "--data-dir"]).arg(&data);
            command.arg("--run-dir").arg(&run).arg("import").arg(archive);
            let done = command.output().expect("skiff starts");
            assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        }
    }

    /// Stops the agent and removes what it left; returns what the command said.
    pub fn clean_up(&mut self) -> Output {
        self.kill();
        let mut command = self.host.command(&binary().display().to_string());
        command.args(["cleanup", "--data"]).args(self.flags());
        command.arg("--write-kubeconfig").arg(self.path("kubeconfig"));
        command.output().expect("cleanup starts")
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<_> = log.lines().rev().take(30).collect();
            eprintln!("--- last words of {}", self.name);
            tail.iter().rev().for_each(|line| eprintln!("{line}"));
        }
        self.kill();
        if self.path("data").exists() {
            let done = self.clean_up();
            if !done.status.success() {
                eprintln!("cleanup: {}", String::from_utf8_lossy(&done.stdout));
            }
        }
    }
}
