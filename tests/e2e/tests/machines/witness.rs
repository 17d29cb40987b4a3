//! Two servers and a witness: either of the servers, or the witness, may be lost.

use std::fs::File;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use skiff_e2e::cluster::{Cluster, binary, folder};
use skiff_e2e::eventually;
use skiff_e2e::host::Host;
use skiff_e2e::machines::Machines;
use skiff_e2e::store::lan::Lan;

use super::recovery::{join_control_plane, start_control_plane};
use super::servers::join;

const SOON: Duration = Duration::from_secs(120);

pub struct Witness {
    pub host: Host,
    pub dir: tempfile::TempDir,
    pub process: Option<Child>,
}

impl Witness {
    pub fn start(&mut self, server: &str, token: &str) {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log"));
        let mut command = self.host.command(&binary().display().to_string());
        command.args(["store", "--witness", "--name", "witness", "--server", server]);
        command.arg("--data-dir").arg(self.dir.path().join("data"));
        if !token.is_empty() {
            command.args(["--token", token]);
        }
        command.stdout(Stdio::null()).stderr(log.expect("a log"));
        self.process = Some(command.spawn().expect("starts"));
    }

    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().expect("kills");
            process.wait().expect("ends");
        }
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// A member that is not ready to vote says so.
    pub fn wait_for_its_vote(&self) {
        let url = "http://127.0.0.1:2379/readyz";
        eventually("the witness to vote", SOON, || {
            let done = self.host.run("timeout", &["5", "busybox", "wget", "-qO-", url]);
            let said = [done.stdout, done.stderr].concat();
            match done.status.success() {
                true => Ok(()),
                false => Err(String::from_utf8_lossy(&said).into_owned() + &self.log()),
            }
        });
    }

    fn resident_kib(&self) -> u64 {
        let pid = self.process.as_ref().expect("runs").id();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("its status");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("VmRSS");
        line.trim().trim_end_matches(" kB").parse().expect("a number")
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- the witness\n{}", self.log());
        }
        self.kill();
    }
}

fn writes(server: &Cluster, name: &str) {
    let begin = Instant::now();
    eventually(&format!("a write, {name}"), SOON, || {
        let done = server.try_skiff(&["create", "configmap", name]);
        let error = String::from_utf8_lossy(&done.stderr).into_owned();
        // An earlier attempt may have timed out and still have been committed.
        if done.status.success() || error.contains("already exists") { Ok(()) } else { Err(error) }
    });
    eprintln!("{name}: a write after {:?}", begin.elapsed());
}

pub fn members(server: &Cluster, wanted: usize) {
    let data = server.path("data").display().to_string();
    eventually(&format!("{wanted} members"), SOON, || {
        let listed = server.try_skiff(&["member", "list", "--data-dir", &data]);
        let said = String::from_utf8_lossy(&[listed.stdout, listed.stderr].concat()).into_owned();
        let found = said.matches(" leader ").count() + said.matches(" follower ").count();
        if found == wanted { Ok(()) } else { Err(said) }
    });
}

#[test]
fn two_servers_and_a_witness_survive_the_loss_of_any_one() {
    let mut machines = Machines::start_on(Lan::new(3), 0, &[]);
    let token =
        |role: &str| machines.server.skiff(&["token", "create", "--role", role]).trim().to_owned();
    let (for_server, for_witness) = (token("server"), token("witness"));
    let command = ["token", "create", "--role", "witness", "--print-join-command"];
    let command = machines.server.skiff(&command);
    assert!(command.starts_with("skiff store --witness --name witness-"), "{command}");
    let mut second = join(&machines, 1, &for_server);
    members(&machines.server, 2);
    let all = [0, 1].map(|at| format!("https://{}:6443", machines.lan.address(at))).join(",");
    let host = Host::on(&machines.lan, 2);
    let mut witness = Witness { host, dir: folder(), process: None };
    witness.start(&all, &for_witness);
    witness.wait_for_its_vote();
    members(&machines.server, 3);
    let keys = std::fs::read_dir(witness.dir.path().join("data/tls")).expect("a folder");
    let keys: Vec<_> = keys.flatten().map(|entry| entry.file_name()).collect();
    assert!(keys.iter().all(|name| !name.to_string_lossy().contains("-ca")), "{keys:?}");

    witness.kill();
    writes(&machines.server, "without-the-witness");
    witness.start(&all, "");
    witness.wait_for_its_vote();
    // With the one that leads goes what only the witness has besides it.
    machines.server.kill_server();
    writes(&second, "without-the-first");
    machines.server.start_server();
    machines.server.wait_ready();
    members(&machines.server, 3);
    second.kill_server();
    writes(&machines.server, "without-the-second");
    second.start_server();
    second.wait_ready();
    let kept = second.skiff(&["get", "configmaps", "-o", "name"]);
    assert_eq!(kept.matches("/without-").count(), 3, "{kept}");

    // It gets certificates of another authority, too.
    let said = machines.server.skiff(&["cert", "rotate-ca"]);
    assert!(said.contains("all servers and nodes have new certificates"), "{said}");
    machines.server.skiff(&["cert", "rotate-ca", "--finish"]);
    second.kill_server();
    writes(&machines.server, "after-the-exchange");
    eprintln!("the witness has {} KiB resident", witness.resident_kib());
    second.start_server();
    second.wait_ready();
    assert!(second.clean_up().status.success());
}

#[test]
fn a_witness_without_its_log_or_membership_rejoins_only_with_a_token() {
    let lan = Lan::new(3);
    let first = start_control_plane(&lan, 0, &[]);
    let _second = join_control_plane(&first, &lan, 1);
    members(&first, 2);
    let url = format!("https://{}:6443", first.host.address);
    let token = first.skiff(&["token", "create", "--role", "witness"]).trim().to_owned();
    let mut witness = Witness { host: Host::on(&lan, 2), dir: folder(), process: None };
    witness.start(&url, &token);
    for file in ["store/member", "tls/seat.json"] {
        witness.wait_for_its_vote();
        members(&first, 3);
        witness.kill();
        std::fs::remove_file(witness.dir.path().join("data").join(file)).expect("removes");
        witness.start(&url, "");
        assert!(!witness.process.take().expect("started").wait().expect("ends").success());
        let log = witness.log();
        let error = log.lines().last().unwrap_or_default();
        assert!(error.contains(file) && error.contains("skiff token create"), "{log}");
        witness.start(&url, &token);
    }
    witness.wait_for_its_vote();
}
