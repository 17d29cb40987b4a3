//! The Vagrant lab without Vagrant: the machines that the Vagrantfile describes, provisioned by what it runs on them, on
//! hosts with systemd. And what skiff is as a service.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use skiff_e2e::booted::Booted;
use skiff_e2e::cluster::{binary, folder, root};
use skiff_e2e::store::lan::Lan;
use skiff_e2e::{eventually, images};

const SOON: Duration = Duration::from_secs(120);
const LAB: [(&str, &str); 5] = [
    ("SKIFF_NETWORK", "198.19.77"),
    ("SKIFF_SERVERS", "1"),
    ("SKIFF_AGENTS", "1"),
    ("SKIFF_WAIT", "120"),
    ("SKIFF_DEMO", "0"),
];

const POD: &str = "
apiVersion: v1
kind: Pod
metadata: {name: local}
spec:
  nodeName: server-1
  tolerations: [{operator: Exists}]
  terminationGracePeriodSeconds: 0
  containers:
  - {name: main, image: 'skiff.local/demo-web:1', imagePullPolicy: Never, command: [sleep, '1000']}
";

fn output(command: &mut Command) -> String {
    let done = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let (said, complained) =
        (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    assert!(done.status.success(), "{command:?}: {said}{complained}");
    said.into_owned()
}

/// As rsync copies a folder to a machine.
fn copy(folder: &Value, disk: &Path) {
    let text = |key: &str| folder[key].as_str().expect("a path").to_owned();
    let (from, to) = (text("from"), disk.join(text("to").trim_start_matches('/')));
    std::fs::create_dir_all(&to).expect("a folder");
    let only = folder["args"].as_array().and_then(|args| {
        args.iter().find_map(|arg| arg.as_str()?.strip_prefix("--include=/").map(str::to_owned))
    });
    let from = only.map_or(format!("{from}/."), |name| format!("{from}/{name}"));
    output(Command::new("cp").arg("-a").arg(from).arg(to));
}

/// What `vagrant up` and `vagrant provision` run.
fn provisioner(machine: &Value, host: &Booted) -> Command {
    let env = machine["env"].as_object().expect("an environment").iter();
    let env = env.map(|(name, value)| (name, value.as_str().expect("a text")));
    let mut command = host.command("bash").expect("runs");
    command.args(["-c", machine["inline"].as_str().expect("a script")]).envs(env);
    command
}

fn provision(machine: &Value, host: &Booted) -> String {
    output(&mut provisioner(machine, host))
}

/// Sets the threshold outside the service's flags and /etc, both of which the tests check.
fn tolerate_a_full_disk(host: &Booted) {
    host.sh(&format!(
        "cd /usr/local && mkdir -p lib/systemd/system/skiff.service.d && \
         echo 'eviction-hard: {}' >test.yaml && \
         printf '[Service]\\nEnvironment=SKIFF_CONFIG_FILE=/usr/local/test.yaml\\n' \
           >lib/systemd/system/skiff.service.d/disk.conf && systemctl daemon-reload",
        skiff_e2e::EVICTION_HARD
    ));
}

/// A copy of `deploy`, because the lab keeps its secrets beside the Vagrantfile.
struct Lab {
    dir: PathBuf,
}

impl Lab {
    fn new(dir: &Path) -> Self {
        output(Command::new("cp").arg("-a").arg(root().join("deploy")).arg(dir));
        let _ = std::fs::remove_dir_all(dir.join("deploy/.vagrant"));
        Self { dir: dir.to_owned() }
    }

    fn command(&self, program: &str, settings: &[(&str, &str)]) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.dir.join("deploy")).env("VAGRANT_HOME", self.dir.join("home"));
        command.env("VAGRANT_CHECKPOINT_DISABLE", "1").env("SKIFF_BINARY", binary());
        command.envs(LAB).envs(settings.iter().copied());
        command
    }

    /// The Vagrantfile as a Vagrant command sees it.
    fn describe(&self, verb: &str, settings: &[(&str, &str)]) -> Value {
        let mut ruby = self.command("ruby", settings);
        ruby.arg(root().join("tests/e2e/vagrant.rb")).args(["Vagrantfile", verb]);
        serde_json::from_str(&output(&mut ruby)).expect("JSON")
    }

    /// Boots a host for each machine. The network has one more host, for the client.
    fn boot(&self, described: &Value) -> (Lan, Vec<Booted>) {
        let machines = described["machines"].as_array().expect("machines");
        let lan = Lan::new(machines.len() + 1);
        lan.add_gateway();
        let mut hosts = Vec::new();
        for (machine, netns) in machines.iter().zip(&lan.hosts) {
            let (name, address) = (machine["name"].as_str(), machine["address"].as_str());
            let (name, address) = (name.expect("a name"), address.expect("an address"));
            let added = format!("-n {netns} addr add {address}/24 dev eth0");
            output(Command::new("ip").args(added.split(' ')));
            let disk = self.dir.join(name);
            for folder in described["folders"].as_array().expect("folders") {
                copy(folder, &disk);
            }
            let host = Booted::on(netns, &disk, name);
            tolerate_a_full_disk(&host);
            hosts.push(host);
        }
        (lan, hosts)
    }

    fn client(&self, lan: &Lan, args: &[&str]) -> Output {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", lan.hosts.last().expect("a client host")]).arg(binary());
        command.arg("--kubeconfig").arg(self.dir.join("deploy/.vagrant/skiff/kubeconfig"));
        command.args(args).output().expect("skiff starts")
    }

    fn wait_ready(&self, lan: &Lan, nodes: usize) {
        eventually("all nodes to be Ready", SOON, || {
            let done = self.client(lan, &["get", "nodes", "--no-headers"]);
            let text = String::from_utf8_lossy(&done.stdout).into_owned();
            if text.matches(" Ready ").count() == nodes { Ok(()) } else { Err(text) }
        });
    }

    /// Writes a file that has the header of a Debian package to `target/dist`.
    fn add_package(&self, architecture: &str) -> String {
        let dist = self.dir.join("target/dist");
        std::fs::create_dir_all(&dist).expect("a directory");
        let path = dist.join(format!("skiff_1.0.0_{architecture}.deb"));
        std::fs::write(&path, "!<arch>\ndebian-binary   ").expect("writes");
        path.display().to_string()
    }
}

#[test]
fn the_vagrant_lab_rejects_bad_settings_and_can_still_be_stopped() {
    let dir = folder();
    let lab = Lab::new(dir.path());
    let arm64 = lab.add_package("arm64");
    let other = if cfg!(target_arch = "aarch64") { "amd64" } else { "arm64" };
    let (amd64_guests, no_binary) = (("SKIFF_ARCH", "amd64"), ("SKIFF_BINARY", ""));
    let cases: [(&[(&str, &str)], &str); 12] = [
        (&[("SKIFF_SERVERS", "2")], "SKIFF_SERVERS must be 1, 3 or 5, not 2"),
        (&[("SKIFF_AGENTS", "two")], "SKIFF_AGENTS must be a number"),
        (&[("SKIFF_NETWORK", "192.168.56.0/24")], "SKIFF_NETWORK must be the first three"),
        (&[("SKIFF_NETWORK", "127.0.0")], "this host already uses 127.0.0.0/24"),
        (&[("SKIFF_AGENT_FLAGS", "--node-ip=192.0.2.1")], "the lab sets --node-ip itself"),
        (&[no_binary, amd64_guests], "target/dist has no amd64 package"),
        (&[("SKIFF_BINARY", "missing")], "missing is not a file"),
        (&[("SKIFF_BINARY", "install.sh")], "is not a Linux binary"),
        (&[("SKIFF_ARCH", other)], "but the VMs are"),
        (&[("SKIFF_PACKAGE", &arm64)], "set only one of"),
        (&[no_binary, ("SKIFF_PACKAGE", "install.sh")], "is not a Debian package"),
        (&[no_binary, amd64_guests, ("SKIFF_PACKAGE", &arm64)], "is for arm64, but"),
    ];
    for (settings, expected) in cases {
        // No VM starts even if the check is missing, because this provider does not exist.
        let done = lab.command("vagrant", settings).args(["up", "--provider=none"]).output();
        let done = done.expect("vagrant starts");
        let error = String::from_utf8_lossy(&done.stderr);
        assert!(!done.status.success() && error.contains(expected), "{settings:?}: {error}");
        assert_eq!(error.matches("skiff lab:").count(), 1, "{error}");
        for verb in ["halt", "destroy", "status", "ssh"] {
            assert_eq!(lab.describe(verb, settings)["machines"][0]["name"], "server-1");
        }
    }
}

#[test]
fn the_vagrant_lab_follows_its_settings() {
    let dir = folder();
    let lab = Lab::new(dir.path());
    let machine = |settings: &[(&str, &str)]| lab.describe("up", settings)["machines"][0].clone();

    // The guest gets the time of provisioning, not the time at which Vagrant started.
    let started = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_secs();
    let slow = machine(&[("DELAY_SECONDS", "86400")]);
    let now: u64 = slow["env"]["LAB_NOW"].as_str().expect("a text").parse().expect("a number");
    assert!(now >= started + 86400, "{now}");

    assert_eq!(machine(&[("SKIFF_VM_ACCEL", "kvm")])["libvirt"]["cpu_mode"], "host-passthrough");
    let emulated = &machine(&[("SKIFF_VM_ACCEL", "tcg")])["libvirt"];
    assert!(emulated["driver"] == "qemu" && emulated["cpu_mode"] == "custom", "{emulated}");

    let first = lab.describe("up", &[("SKIFF_BOX_URL", "file:///first.box")]);
    assert_eq!(first["box_url"], "file:///first.box");
    assert_ne!(first["box"], lab.describe("up", &[("SKIFF_BOX_URL", "file:///second.box")])["box"]);

    // Without a package the lab uses the release build, and otherwise the guests' package.
    let release = dir.path().join("target/release");
    std::fs::create_dir_all(&release).expect("a directory");
    std::os::unix::fs::symlink(binary(), release.join("skiff")).expect("links");
    assert_eq!(machine(&[("SKIFF_BINARY", "")])["env"]["SKIFF_BINARY"], "/opt/skiff/bin/skiff");
    lab.add_package("amd64");
    lab.add_package("arm64");
    for (architecture, image) in [("amd64", "debian/bookworm64"), ("arm64", "bento/debian-12")] {
        let described = lab.describe("up", &[("SKIFF_BINARY", ""), ("SKIFF_ARCH", architecture)]);
        let package = format!("/opt/skiff/bin/skiff_1.0.0_{architecture}.deb");
        assert_eq!(described["machines"][0]["env"]["SKIFF_PACKAGE"], package);
        assert_eq!(described["box"], image);
    }
}

#[test]
fn the_vagrant_lab_reports_a_port_in_use() {
    let dir = folder();
    let lab = Lab::new(dir.path());
    // The test runner's time limit ends the test if the provisioner waits this long.
    let described = lab.describe("up", &[("SKIFF_AGENTS", "0"), ("SKIFF_WAIT", "86400")]);
    let (_lan, hosts) = lab.boot(&described);
    hosts[0].sh("systemd-run --unit blocker -p DefaultDependencies=no \
         --socket-property DefaultDependencies=no --socket-property ListenStream=0.0.0.0:80 true");
    let done = provisioner(&described["machines"][0], &hosts[0]).output().expect("bash starts");
    let error = String::from_utf8_lossy(&done.stderr);
    assert!(!done.status.success() && error.contains("program is using port 80"), "{error}");
}

#[test]
fn the_vagrant_lab_and_skiff_as_a_service() {
    let dir = folder();
    let lab = Lab::new(dir.path());
    let said = output(lab.command("vagrant", &[]).args(["validate", "--ignore-provider"]));
    assert!(said.contains("validated successfully"), "{said}");

    let described = lab.describe("up", &[]);
    let machines = described["machines"].as_array().expect("machines");
    let (lan, mut hosts) = lab.boot(&described);
    // No registry is needed for what lies there at the start.
    for host in ["server-1", "agent-1"] {
        images::build(&dir.path().join(host).join("var/lib/skiff/images"));
    }

    std::thread::scope(|scope| {
        for (machine, host) in machines.iter().zip(&hosts) {
            scope.spawn(|| provision(machine, host));
        }
    });
    let client = |args: &[&str]| lab.client(&lan, args);
    let ready = |nodes: usize| lab.wait_ready(&lan, nodes);
    ready(2);
    let manifest = dir.path().join("pod.yaml");
    std::fs::write(&manifest, POD).expect("writes");
    assert!(client(&["apply", "-f", &manifest.display().to_string()]).status.success());
    let running = || {
        eventually("the pod to run", SOON, || {
            let said = client(&["get", "pod", "local", "--no-headers"]);
            let text = String::from_utf8_lossy(&said.stdout).into_owned();
            if text.contains(" Running ") { Ok(()) } else { Err(text) }
        });
    };
    running();

    let [server, agent] = hosts.as_mut_slice() else { panic!("two machines") };
    a_service_comes_back(server);
    ready(2);
    running();

    std::fs::write(
        &manifest,
        POD.replace("name: local", "name: leaving").replace("server-1", "agent-1"),
    )
    .expect("writes");
    assert!(client(&["apply", "-f", &manifest.display().to_string()]).status.success());
    pods_end_before_their_host(agent, &|args| {
        let done = client(args);
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
    });
    agent.lose_power();
    agent.boot();
    agent.sh("systemctl start skiff");
    let pid = agent.sh("systemctl show -P MainPID skiff");
    provision(&machines[1], agent);
    assert_eq!(agent.sh("systemctl show -P MainPID skiff"), pid, "nothing had changed");
    ready(2);
    flags_are_kept_until_the_setting_replaces_them(&lab, agent);
    stored_flags_can_be_passed_again(agent);
    it_is_taken_away(agent);
    a_control_plane_is_confined(agent);
}

/// After kill -9, and when it hangs.
fn a_service_comes_back(host: &Booted) {
    let pid = || host.sh("systemctl show -P MainPID skiff").trim().to_owned();
    let first = pid();
    host.sh("kill -9 $(systemctl show -P MainPID skiff)");
    let another = |before: &str| {
        eventually("systemd to start it again", SOON, || {
            let active = host.sh("systemctl is-active skiff || true");
            match pid() {
                now if now != before && now != "0" && active.trim() == "active" => Ok(now),
                now => Err(format!("{active} {now}")),
            }
        })
    };
    let second = another(&first);
    host.sh(
        "mkdir -p /run/systemd/system/skiff.service.d && cd /run/systemd/system/skiff.service.d && \
         printf '[Service]\\nWatchdogSec=3\\nTimeoutAbortSec=1\\n' >impatient.conf && \
         systemctl daemon-reload && systemctl restart skiff",
    );
    let third = another(&second);
    // It says that it works as often as it should.
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(pid(), third);
    host.sh("kill -STOP $(systemctl show -P MainPID skiff)");
    another(&third);
}

/// The service manager is told to end everything, and skiff has a time for pods.
fn pods_end_before_their_host(host: &Booted, client: &dyn Fn(&[&str]) -> String) {
    let shows = |object: [&str; 2], path: &str, wanted: &str| {
        eventually(wanted, SOON, || {
            let said = client(&["get", object[0], object[1], "-o", &format!("jsonpath={path}")]);
            if said == wanted { Ok(()) } else { Err(said) }
        });
    };
    host.sh(
        "mkdir -p /run/systemd/system/skiff.service.d && cd /run/systemd/system/skiff.service.d && \
         printf '[Service]\\nExecStart=\\nExecStart=/usr/local/bin/skiff $SKIFF_ARGS --shutdown-grace-period 20s\\n' >grace.conf && \
         systemctl daemon-reload && systemctl restart skiff",
    );
    shows(["pod", "leaving"], "{.status.phase}", "Running");
    host.sh("systemctl --no-block poweroff");
    let message = "Pod was terminated in response to imminent node shutdown.";
    shows(["pod", "leaving"], "{.status.message}", message);
    shows(["pod", "leaving"], "{.status.phase} {.status.reason}", "Failed Terminated");
    let ready = "{.status.conditions[?(@.type==\"Ready\")].message}";
    shows(["node", "agent-1"], ready, "node is shutting down");
    client(&["delete", "pod", "leaving", "--wait=false"]);
}

fn flags_are_kept_until_the_setting_replaces_them(lab: &Lab, agent: &Booted) {
    let run =
        |settings: &[(&str, &str)]| provision(&lab.describe("up", settings)["machines"][1], agent);
    let stored = || agent.sh("cat /etc/skiff/service.env");
    let plain = stored();
    agent.sh(
        "/opt/skiff/deploy/install.sh --$(sed s/SKIFF_ARGS=// /etc/skiff/service.env) --max-pods 50",
    );
    run(&[]);
    assert!(stored().contains(" --max-pods 50"), "{}", stored());

    let log = run(&[("SKIFF_AGENT_FLAGS", "--max-pods 60"), ("SKIFF_SERVER_FLAGS", "--unknown")]);
    assert!(log.contains("replaces the flags '--max-pods 50' with '--max-pods 60'"), "{log}");
    assert_eq!(stored().replace(" --max-pods 60", ""), plain);
    run(&[("SKIFF_AGENT_FLAGS", "")]);
    assert_eq!(stored(), plain);
}

/// The manual's upgrade procedure copies the flags from service.env.
fn stored_flags_can_be_passed_again(host: &Booted) {
    let before = host.sh("cat /etc/skiff/service.env");
    host.sh("/opt/skiff/deploy/install.sh --$(sed s/SKIFF_ARGS=// /etc/skiff/service.env)");
    assert_eq!(host.sh("cat /etc/skiff/service.env"), before);
}

fn it_is_taken_away(host: &Booted) {
    host.sh("/opt/skiff/deploy/install.sh --uninstall --data");
    let left = host.sh(
        "ls -d /etc/skiff /var/lib/skiff /run/skiff /usr/local/bin/skiff /etc/systemd/system/skiff* 2>/dev/null || true; \
         ip -o link | grep -E 'skiff|veth' || true; pgrep -a containerd || true",
    );
    assert_eq!(left, "");
}

fn a_control_plane_is_confined(host: &Booted) {
    host.sh(
        "cd /opt/skiff && echo 'node-ip: 198.19.77.21' >relative.yaml && \
         SKIFF_BINARY=$(ls /opt/skiff/bin/*) deploy/install.sh --server --disable-agent --config=relative.yaml",
    );
    eventually("the API", SOON, || {
        let said = host.sh("skiff get namespaces 2>&1 || true");
        if said.contains("kube-system") { Ok(()) } else { Err(said) }
    });
    let rights = host.sh("grep CapEff /proc/$(systemctl show -P MainPID skiff)/status");
    // CAP_NET_BIND_SERVICE alone.
    assert!(rights.trim().ends_with("0000000000000400"), "{rights}");
    host.sh("/opt/skiff/deploy/install.sh --uninstall");
    let error = host.sh("! /opt/skiff/deploy/install.sh --uninstall --data 2>&1");
    assert!(error.contains("nothing was deleted"), "{error}");
}

mod release_check {
    use super::*;

    /// VirtualBox boots the next machine only when the provisioner of the previous one has ended.
    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn the_vagrant_lab_restarts_three_servers_one_at_a_time() {
        let dir = folder();
        let lab = Lab::new(dir.path());
        let described = lab.describe("up", &[("SKIFF_SERVERS", "3"), ("SKIFF_AGENTS", "0")]);
        let machines = described["machines"].as_array().expect("machines");
        let (lan, mut hosts) = lab.boot(&described);
        for (machine, host) in machines.iter().zip(&hosts) {
            provision(machine, host);
        }
        lab.wait_ready(&lan, 3);
        eventually("three voters", SOON, || {
            let status = hosts[0].sh("skiff status 2>&1 || true");
            if status.contains("can tolerate 1 server failure") { Ok(()) } else { Err(status) }
        });

        hosts.iter_mut().for_each(Booted::lose_power);
        let waited = machines.iter().zip(&mut hosts).map(|(machine, host)| {
            host.boot();
            provision(machine, host).contains("skiff server is running")
        });
        assert_eq!(waited.collect::<Vec<_>>(), [false, true, true]);
        lab.wait_ready(&lan, 3);
    }
}
