//! The Vagrant lab without Vagrant: the machines that the Vagrantfile describes, provisioned by what it runs on them, on
//! hosts with systemd. And what skiff is as a service.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use skiff_e2e::booted::Booted;
use skiff_e2e::cluster::{binary, folder, root};
use skiff_e2e::store::lan::Lan;
use skiff_e2e::{eventually, images};

const SOON: Duration = Duration::from_secs(120);
const LAB: [(&str, &str); 3] =
    [("SKIFF_NETWORK", "198.19.77"), ("SKIFF_SERVERS", "1"), ("SKIFF_AGENTS", "1")];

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
fn provision(machine: &Value, host: &Booted) {
    let env = machine["env"].as_object().expect("an environment").iter();
    let env = env.map(|(name, value)| (name, value.as_str().expect("a text")));
    let mut command = host.command("bash").expect("runs");
    output(command.args(["-c", machine["inline"].as_str().expect("a script")]).envs(env));
}

#[test]
fn the_vagrant_lab_and_skiff_as_a_service() {
    let dir = folder();
    // The lab's secrets lie beside the Vagrantfile: these are not the user's.
    let deploy = dir.path().join("deploy");
    output(Command::new("cp").arg("-a").arg(root().join("deploy")).arg(&deploy));
    let _ = std::fs::remove_dir_all(deploy.join(".vagrant"));
    let home = dir.path().join("home");
    let mut vagrant = Command::new("vagrant");
    vagrant.current_dir(&deploy).env("VAGRANT_HOME", home).envs(LAB);
    let said = output(vagrant.args(["validate", "--ignore-provider"]));
    assert!(said.contains("validated successfully"), "{said}");

    let mut ruby = Command::new("ruby");
    ruby.arg(root().join("e2e/vagrant.rb")).arg(deploy.join("Vagrantfile"));
    let described = output(ruby.envs(LAB).env("SKIFF_BINARY", binary()));
    let described: Value = serde_json::from_str(&described).expect("JSON");
    let machines = described["machines"].as_array().expect("machines");

    let lan = Lan::new(machines.len() + 1);
    lan.add_gateway();
    let mut hosts = Vec::new();
    for (machine, netns) in machines.iter().zip(&lan.hosts) {
        let (name, address) = (machine["name"].as_str(), machine["address"].as_str());
        let (name, address) = (name.expect("a name"), address.expect("an address"));
        let added = format!("-n {netns} addr add {address}/24 dev eth0");
        output(Command::new("ip").args(added.split(' ')));
        let disk = dir.path().join(name);
        for folder in described["folders"].as_array().expect("folders") {
            copy(folder, &disk);
        }
        hosts.push(Booted::on(netns, &disk, name));
    }
    // No registry is needed for what lies there at the start.
    for host in ["server-1", "agent-1"] {
        images::build(&dir.path().join(host).join("var/lib/skiff/images"));
    }

    std::thread::scope(|scope| {
        for (machine, host) in machines.iter().zip(&hosts) {
            scope.spawn(|| provision(machine, host));
        }
    });
    // From a machine that is none of the lab's.
    let kubeconfig = deploy.join(".vagrant/skiff/kubeconfig");
    let client = |args: &[&str]| {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &lan.hosts[machines.len()]]).arg(binary());
        command.arg("--kubeconfig").arg(&kubeconfig).args(args).output().expect("skiff starts")
    };
    let ready = |nodes: usize| {
        eventually("all nodes to be Ready", SOON, || {
            let said = client(&["get", "nodes", "--no-headers"]);
            let text = String::from_utf8_lossy(&said.stdout).into_owned();
            if text.matches(" Ready ").count() == nodes { Ok(()) } else { Err(text) }
        });
    };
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
