//! The lab of namespace hosts, as `./dev lab netns` makes it: three servers and two agents, of which any one may die
//! (`faults`) or get another version (`upgrade`).

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use skiff_e2e::cluster::{binary, folder, root};
use skiff_e2e::eventually;
use skiff_e2e::load::Page;
use skiff_e2e::reservation::Reservation;

use super::{faults, upgrade};

pub const SOON: Duration = Duration::from_secs(120);
pub const SERVERS: [&str; 3] = ["server-1", "server-2", "server-3"];
/// With the ends of their addresses.
pub const HOSTS: [(&str, &str); 5] =
    [("server-1", "1"), ("server-2", "2"), ("server-3", "3"), ("agent-1", "11"), ("agent-2", "12")];

pub struct Lab {
    dir: tempfile::TempDir,
    name: String,
    network: String,
    _reservation: Reservation,
}

impl Lab {
    /// In a copy of `deploy`, so that a lab of this folder's user stays as it is.
    pub fn new() -> Self {
        let is_free = |number| {
            let network = format!("198.19.{number}.0/24");
            let routes = Command::new("ip").args(["route", "show", "root", &network]).output();
            routes.expect("ip starts").stdout.is_empty()
        };
        let reservation = Reservation::new("lab network", 121..250, is_free);
        let name = format!("sl{}-{}", std::process::id(), reservation.number);
        let network = format!("198.19.{}", reservation.number);
        let lab = Self { dir: folder(), name, network, _reservation: reservation };
        let copied =
            Command::new("cp").arg("-a").arg(root().join("deploy")).arg(lab.dir.path()).status();
        assert!(copied.expect("cp starts").success());
        lab
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Of all servers, for this machine.
    pub fn kubeconfig(&self) -> PathBuf {
        self.path(".dev/lab/kubeconfig")
    }

    fn try_run(&self, args: &[&str]) -> Result<String, String> {
        self.try_run_with(&[], args)
    }

    fn try_run_with(&self, env: &[(&str, String)], args: &[&str]) -> Result<String, String> {
        let mut command = Command::new(self.path("deploy/lab/netns.sh"));
        command.args(args).env("SKIFF", binary()).env("SKIFF_LAB_NAME", &self.name);
        command.envs(env.iter().map(|(name, value)| (name, value)));
        let done = command.env("SKIFF_LAB_NETWORK", &self.network).output().expect("starts");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match done.status.success() {
            true => Ok(text(&done.stdout)),
            false => Err(text(&done.stdout) + &text(&done.stderr)),
        }
    }

    pub fn run(&self, args: &[&str]) -> String {
        self.run_with(&[], args)
    }

    pub fn run_with(&self, env: &[(&str, String)], args: &[&str]) -> String {
        let done = self.try_run_with(env, args);
        done.unwrap_or_else(|why| panic!("netns.sh {}: {why}", args.join(" ")))
    }

    fn run_client(&self, args: &[&str]) -> std::process::Output {
        let mut command = Command::new("timeout");
        command.arg("30").arg(binary()).arg("--kubeconfig");
        command.arg(self.kubeconfig()).args(args).output().expect("skiff starts")
    }

    /// From this machine, to whichever server answers.
    pub fn client(&self, args: &[&str]) -> Result<String, String> {
        let done = self.run_client(args);
        match done.status.success() {
            true => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
            false => Err(String::from_utf8_lossy(&done.stderr).into_owned()),
        }
    }

    /// The server whose store leads.
    pub fn leader(&self) -> &'static str {
        eventually("a server to lead", SOON, || {
            let said = String::from_utf8_lossy(&self.run_client(&["status"]).stdout).into_owned();
            let leads = |server: &&&str| {
                said.lines()
                    .any(|line| line.starts_with(**server) && line.trim().ends_with("leader"))
            };
            SERVERS.iter().find(leads).copied().ok_or(said.clone())
        })
    }

    pub fn page(&self, machine: &str, address: &str, port: u16) -> Page {
        let ip = format!("{}.{address}", self.network);
        let place = format!("{ip}:{port}").parse().expect("an address");
        Page { machine: machine.to_owned(), place, host: ip }
    }

    pub fn is_whole(&self) {
        let servers =
            ["get", "endpointslice", "kubernetes", "-o", "jsonpath={.endpoints[*].addresses[0]}"];
        eventually("three servers and five nodes", SOON, || {
            let (servers, nodes) =
                (self.client(&servers)?, self.client(&["get", "nodes", "--no-headers"])?);
            match (servers.split_whitespace().count(), nodes.matches(" Ready ").count()) {
                (3, 5) => Ok(()),
                _ => Err(format!("{servers}\n{nodes}")),
            }
        });
    }

    fn print_logs(&self) {
        for (host, _) in HOSTS {
            let path = self.path(&format!(".dev/lab/hosts/{host}/log"));
            let Ok(log) = std::fs::read_to_string(path) else { continue };
            let lines: Vec<_> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(25)..].join("\n");
            eprintln!("--- the end of the log of {host}\n{last}");
        }
    }

    pub fn demo_answers(&self, address: &str) {
        let url = format!("http://{}.{address}:30080/", self.network);
        eventually(&url, SOON, || {
            let done =
                Command::new("timeout").args(["5", "busybox", "wget", "-qO-", &url]).output();
            let said = String::from_utf8_lossy(&done.expect("starts").stdout).into_owned();
            if said.contains("hello from") { Ok(()) } else { Err(said) }
        });
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        if let Err(why) = self.try_run(&["down"]) {
            eprintln!("the lab stays: {why}");
        }
    }
}

#[test]
fn any_machine_of_the_lab_may_die() {
    let lab = Lab::new();
    let begin = Instant::now();
    let picture = lab.run(&["up", "3", "2"]);
    eprintln!("up after {:?}\n{picture}", begin.elapsed());
    assert!(
        picture.contains("skiff is running, leader") && picture.contains("demo/web-"),
        "{picture}"
    );
    // Another checkout must neither use nor remove a lab of the same name.
    let mut other = Lab::new();
    other.name.clone_from(&lab.name);
    let error = other.try_run(&["up", "1", "0"]).expect_err("the name is taken");
    assert!(error.contains("SKIFF_LAB_NAME"), "{error}");
    other.run(&["down"]);
    faults::table(&lab);
    lab.is_whole();
    lab.run(&["down"]);
    let left = Command::new("ip").args(["-o", "link"]).output().expect("starts").stdout;
    let spaces = Command::new("ip").arg("netns").output().expect("starts").stdout;
    let left = String::from_utf8_lossy(&[left, spaces].concat()).into_owned();
    assert!(!left.contains(&lab.name) && !lab.dir.path().join(".dev/lab").exists(), "{left}");
}

#[test]
fn a_rolling_upgrade_loses_no_request() {
    let lab = Lab::new();
    lab.run(&["up", "3", "2"]);
    lab.is_whole();
    upgrade::every_machine_gets_another_version(&lab);
    lab.is_whole();
}

/// No server is left, and an agent loses its power: its pods start again from what it keeps, at the addresses that
/// Services know.
#[test]
fn pods_start_without_any_server() {
    let lab = Lab::new();
    lab.run(&["up", "1", "1"]);
    let run = [
        "run",
        "here",
        "--image=skiff.local/demo-web:1",
        r#"--overrides={"spec":{"nodeName":"agent-1"}}"#,
    ];
    lab.client(&run).expect("a pod");
    let address = eventually("its address", SOON, || {
        let address = lab.client(&["get", "pod", "here", "-o", "jsonpath={.status.podIP}"])?;
        if address.is_empty() { Err("none yet".into()) } else { Ok(address) }
    });
    // An agent writes its pods down at most five seconds after a change.
    std::thread::sleep(Duration::from_secs(7));
    lab.run(&["kill", "server-1"]);
    lab.run(&["reboot", "agent-1"]);
    let url = format!("http://{address}:8080/");
    eventually("the pod at its address, without a server", SOON, || {
        lab.try_run(&["shell", "agent-1", "curl", "-sSf", "--interface", "skiff0", "-m", "2", &url])
    });
    lab.run(&["start", "server-1"]);
    eventually("both nodes to be Ready", SOON, || {
        let nodes = lab.client(&["get", "nodes", "--no-headers"])?;
        if nodes.matches(" Ready ").count() == 2 { Ok(()) } else { Err(nodes) }
    });
    lab.demo_answers("11");
}

/// Pods that each take more than half of a machine.
const LARGE: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: large}
spec:
  replicas: 3
  selector: {matchLabels: {app: large}}
  template:
    metadata: {labels: {app: large}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {name: c, image: "skiff.local/demo-web:1", resources: {requests: {cpu: CPU}}}
"#;

/// The cluster autoscaler with real machines, as far as the lab's are: an agent joins for pods that find
/// no room, and goes when they have gone.
#[test]
fn agents_come_for_pods_without_room_and_go_with_them() {
    let lab = Lab::new();
    lab.run(&["up", "1", "1", "--autoscale", "3"]);
    let cores = lab.client(&["get", "node", "agent-1", "-o", "jsonpath={.status.allocatable.cpu}"]);
    let cores: u32 = cores.expect("a node").parse().expect("whole cores");
    let manifest = lab.dir.path().join("large.yaml");
    let large = LARGE.replace("CPU", &format!("{}m", cores * 600));
    std::fs::write(&manifest, large).expect("writes");
    lab.client(&["apply", "-f", &manifest.display().to_string()]).expect("applies");
    let ready = ["get", "deployment", "large", "-o", "jsonpath={.status.readyReplicas}"];
    eventually("all three run", 2 * SOON, || match lab.client(&ready)?.as_str() {
        "3" => Ok(()),
        other => Err(format!("{other:?}\n{}", lab.client(&["get", "nodes,pods,events"])?)),
    });
    let nodes = || lab.client(&["get", "nodes", "-o", "name"]);
    assert!(nodes().expect("nodes").contains("node/agent-2"));
    has_event(&lab, "pod triggered scale-up: [{agents 1->2 (max: 3)}]");

    lab.client(&["scale", "deployment", "large", "--replicas", "0"]).expect("scales");
    eventually("one agent is left", 2 * SOON, || {
        let left = nodes()?;
        if left.matches("node/agent-").count() == 1 { Ok(()) } else { Err(left) }
    });
    has_event(&lab, "node removed by cluster autoscaler");
}

/// Events are written in groups, a moment after the change that they tell of.
fn has_event(lab: &Lab, words: &str) {
    eventually(words, SOON, || {
        let events = lab.client(&["get", "events"])?;
        if events.contains(words) { Ok(()) } else { Err(events) }
    });
}

mod release_check {
    use super::*;

    #[test]
    #[ignore = "builds the last release"]
    fn a_rolling_upgrade_from_the_last_release_loses_no_request() {
        let release = crate::released::last_release_binary().display().to_string();
        let lab = Lab::new();
        // The release runs the nodes, and the lab finds this build to create them.
        std::fs::create_dir_all(lab.path("target/debug")).expect("a directory");
        std::os::unix::fs::symlink(binary(), lab.path("target/debug/skiff")).expect("a link");
        lab.run_with(&[("SKIFF", release)], &["up", "3", "2"]);
        lab.is_whole();
        upgrade::every_machine_restarts_with(&lab, &binary(), &[]);
        lab.is_whole();
    }
}
