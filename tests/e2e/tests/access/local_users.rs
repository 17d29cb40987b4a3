//! What an ordinary user of a node's host can read, write and lock.

use std::fs;
use std::io::Read;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::sys::stat::{Mode, umask};
use nix::unistd::Pid;
use skiff_e2e::cluster::{Cluster, binary, folder};
use skiff_e2e::machines::Machines;
use skiff_e2e::{TIMEOUT, eventually, images};

/// The paths that such a user may read, by their beginnings. Nothing may be writable.
const READABLE: [&str; 2] = [
    // The sandbox's root file system and the shim, which are copies from skiff's binary.
    "data/runtime/pause-",
    "data/runtime/containerd-shim-skiff-v2",
];

/// Root lists the paths, because a user can guess the names in a directory that they cannot list.
const SEARCH: &str = r#"find "$@" ! -type l -print0 2>/dev/null |
    setpriv --reuid 54321 --regid 54321 --clear-groups xargs -0 sh -c '
    for path; do
        [ ! -r "$path" ] || echo "$path"
        [ ! -w "$path" ] || echo "writable: $path"
    done' sh"#;
/// What the tests themselves put into a machine's directory.
const TEST_FILES: [&str; 4] = ["server.log", "agent.log", "images", "manifest.yaml"];

fn exposed_paths(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).expect("lists").map(|entry| entry.expect("lists").file_name());
    let mut search = Command::new("sh");
    search.args(["-c", SEARCH, "sh"]).current_dir(dir);
    search.args(names.filter(|name| !TEST_FILES.iter().any(|own| name == own)));
    let output = search.output().expect("runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let found = String::from_utf8_lossy(&output.stdout);
    assert!(found.contains(READABLE[0]), "the search finds nothing at all");
    let exposed = found.lines().filter(|path| !READABLE.iter().any(|ok| path.starts_with(ok)));
    exposed.map(str::to_owned).collect()
}

/// A pod for each node, and one in a user namespace. None of them runs as root.
fn workloads() -> String {
    let mut manifest = String::from(
        "{apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: hidden}}\n",
    );
    for (name, node, host_users) in
        [("one", "node-1", true), ("two", "node-2", true), ("mapped", "node-1", false)]
    {
        manifest += &format!(
            r#"---
{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}}},
  spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  nodeSelector: {{kubernetes.io/hostname: {node}}}
  hostUsers: {host_users}
  terminationGracePeriodSeconds: 1
  securityContext: {{runAsUser: 1000}}
  volumes:
    - {{name: data, persistentVolumeClaim: {{claimName: {name}}}}}
    - {{name: secret, secret: {{secretName: db}}}}
    - {{name: scratch, emptyDir: {{}}}}
  containers:
    - name: main
      image: {image}
      command: [sh, -ec, 'cat /secret/password /etc/hosts | tee /data/file /scratch/file; touch /scratch/done; sleep 9999']
      readinessProbe: {{exec: {{command: [cat, /scratch/done]}}, periodSeconds: 1}}
      volumeMounts:
        - {{name: data, mountPath: /data}}
        - {{name: secret, mountPath: /secret}}
        - {{name: scratch, mountPath: /scratch}}
"#,
            image = images::WEB_1
        );
    }
    manifest
}

fn command_lines() -> String {
    let processes = fs::read_dir("/proc").expect("lists").flatten();
    let lines = processes.filter_map(|process| fs::read(process.path().join("cmdline")).ok());
    String::from_utf8_lossy(&lines.flatten().collect::<Vec<u8>>()).into_owned()
}

#[test]
fn nothing_is_exposed_whatever_the_umask_is() {
    umask(Mode::empty());
    let shared = folder();
    let file = |name: &str| shared.path().join(name).display().to_string();
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}";
    fs::write(file("policy"), policy).expect("writes");
    let mut machines = Machines::start(1, &["--secrets-encryption"]);
    let path = |name: &str| machines.server.path(name).display().to_string();
    let data = path("data");
    let backups = path("backups");
    let restored = path("restored");
    let audit = [format!("--audit-log-path={}", path("audit/log")), "--audit-policy-file".into()];

    machines.server.apply(&workloads());
    let ready = ["wait", "--for", "condition=Ready", "--timeout", "5m", "pod", "--all"];
    machines.server.skiff(&ready);
    machines.server.stop_server();
    machines.server.extra.extend(audit.into_iter().chain([file("policy")]));
    machines.server.start_server();
    machines.server.wait_ready();
    machines.wait_node("node-2", "True");

    let cluster = &machines.server;
    let manifest = "{apiVersion: v1, kind: ConfigMap, metadata: {name: from-file}}";
    fs::write(cluster.path("data/manifests/settings.yaml"), manifest).expect("writes");
    cluster.wait_field(&["configmap", "from-file"], "{.metadata.name}", "from-file", TIMEOUT);
    eventually("the nodes to accept commands", TIMEOUT, || {
        let accepts = |pod| cluster.try_skiff(&["exec", pod, "--", "true"]).status.success();
        if ["one", "two"].into_iter().all(accepts) { Ok(()) } else { Err(String::new()) }
    });
    cluster.skiff(&["token", "create", "--role", "server"]);
    cluster.skiff(&["snapshot", "save", "--data-dir", &data]);
    let place = ["--data-dir", &data, "--dir", &backups];
    cluster.skiff(&[&["backup", "create", "all"], &place[..]].concat());
    let files = ["--claim", "default/two", "--to-dir", &restored];
    cluster.skiff(&[&["backup", "restore", "all"], &place[..], &files].concat());
    assert!(fs::read_to_string(format!("{restored}/file")).expect("reads").starts_with("hidden"));
    cluster.skiff(&["delete", "pod/one", "pvc/one"]);
    eventually("the volume in the trash", TIMEOUT, || {
        let trash = cluster.skiff(&["volume", "trash"]);
        if trash.contains("default/one") { Ok(()) } else { Err(trash) }
    });

    let agent = &machines.agents[0];
    assert_eq!(exposed_paths(cluster.dir.path()), [""; 0], "on the server");
    assert_eq!(exposed_paths(agent.dir.path()), [""; 0], "on the agent");
    assert!(!command_lines().contains(&agent.token), "the join token is on a command line");
}

#[test]
fn the_browser_gets_the_consoles_link_in_a_private_file() {
    let cluster = Cluster::start_with("browser", &["--disable-agent"]);
    let home = cluster.path("home");
    fs::create_dir(&home).expect("creates");
    let browser = home.join("xdg-open");
    let script = "#!/bin/sh\nprintf %s \"$*\" >\"$HOME/.arguments\"; mv \"$HOME/.arguments\" \"$HOME/arguments\"";
    fs::write(&browser, script).expect("writes");
    fs::set_permissions(&browser, fs::Permissions::from_mode(0o755)).expect("changes the mode");
    // The console starts no browser for root.
    let mut console = cluster.host.command("unshare");
    console.args(["--map-user=1000", "--map-group=1000"]).arg(binary());
    console.args(["console", "--port", "0"]).env("KUBECONFIG", cluster.path("kubeconfig"));
    console.env("HOME", &home).env("TMPDIR", &home).env("DISPLAY", ":0");
    console.env("PATH", format!("{}:/usr/bin:/bin", home.display()));
    let mut console = console.stdout(Stdio::piped()).spawn().expect("starts");

    let argument = eventually("the browser", TIMEOUT, || {
        fs::read_to_string(home.join("arguments")).map_err(|error| error.to_string())
    });
    let page = fs::read_to_string(&argument);
    let mode = fs::metadata(&argument).map(|found| found.mode() & 0o777);
    kill(Pid::from_raw(console.id().cast_signed()), Signal::SIGINT).expect("signals");
    let mut output = String::new();
    console.stdout.take().expect("is piped").read_to_string(&mut output).expect("reads");
    console.wait().expect("ends");

    let link = output.split_whitespace().find(|word| word.contains("#token=")).expect("a link");
    let (_, token) = link.split_once("#token=").expect("a token");
    assert!(!argument.contains(token), "{argument}");
    assert!(page.expect("a page").contains(&format!("url={link}\"")));
    assert_eq!(mode.expect("a page"), 0o600);
    assert!(!Path::new(&argument).exists(), "the page stays after Ctrl+C");
}
