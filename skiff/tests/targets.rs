//! A command with a flag that names another target: rejected if it changes something, and
//! otherwise reported. The local clusters here are directories that have never been started.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use skiff_kit::pki::Ca;

/// A home directory with the local clusters `default` and `blue`, and a server's data in `data`.
/// The context `here` refers to that server, and `remote` to another cluster.
struct Home {
    dir: tempfile::TempDir,
}

/// A port that closes every connection.
fn port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || listener.incoming().for_each(drop));
    port
}

impl Home {
    fn new(current: &str) -> Self {
        let home = Self { dir: tempfile::tempdir().expect("a directory") };
        let mut clusters = Vec::new();
        for name in ["default", "blue"] {
            let port = port();
            let spec = json!({"servers": 1, "options": {}, "api_port": port, "is_temporary": false,
                "registries_file": home.path("registries.yaml")});
            home.write(&format!("skiff/clusters/{name}/cluster.json"), &spec.to_string());
            let tls = home.path(&format!("skiff/clusters/{name}/nodes/server-1/data/tls"));
            Ca::load_or_create(&tls, "cluster-ca").expect("a CA");
            let url = format!("https://127.0.0.1:{port}");
            clusters.push(json!({"name": format!("skiff-{name}"), "cluster": {"server": url}}));
        }
        for (name, dir) in [("here", "data/tls"), ("remote", "other/tls")] {
            Ca::load_or_create(&home.path(dir), "cluster-ca").expect("a CA");
            let url = format!("https://127.0.0.1:{}", port());
            let ca = home.path(dir).join("cluster-ca.crt");
            clusters.push(
                json!({"name": name, "cluster": {"server": url, "certificate-authority": ca}}),
            );
        }
        let names = || clusters.iter().map(|cluster| &cluster["name"]);
        let contexts: Vec<_> = names()
            .map(|name| json!({"name": name, "context": {"cluster": name, "user": name}}))
            .collect();
        let users: Vec<_> = names().map(|name| json!({"name": name, "user": {}})).collect();
        let config = json!({"current-context": current, "clusters": clusters, "contexts": contexts, "users": users});
        home.write("config", &config.to_string());
        let foreign = json!({"current-context": "remote", "clusters": [clusters[3]], "contexts": [contexts[3]]});
        home.write("foreign", &foreign.to_string());
        let blue = json!({"current-context": "skiff-blue", "clusters": [clusters[1]], "contexts": [contexts[1]]});
        home.write("blue", &blue.to_string());
        home
    }

    fn edit(&self, name: &str, change: impl Fn(&mut Value)) {
        let mut json = serde_json::from_str(&self.read(name)).expect("JSON");
        change(&mut json);
        self.write(name, &json.to_string());
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect("reads")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(path, text).expect("writes");
    }

    /// Returns stdout and stderr. `~` is the home directory.
    #[track_caller]
    fn run(&self, line: &str, succeeds: bool) -> (String, String) {
        let words = line.replace('~', &self.dir.path().to_string_lossy());
        let mut command = Command::new("setpriv");
        // File modes must also apply to root.
        if nix::unistd::geteuid().is_root() {
            command.args(["--bounding-set=-all", "--inh-caps=-all"]);
        }
        command.arg(env!("CARGO_BIN_EXE_skiff"));
        command.args(words.split(' ')).env_clear().current_dir(self.dir.path());
        command.env("HOME", self.dir.path()).env("XDG_STATE_HOME", self.dir.path());
        command.env("KUBECONFIG", self.path("config"));
        if self.path("server.yaml").exists() {
            command.env("SKIFF_CONFIG_FILE", self.path("server.yaml"));
        }
        let output = command.output().expect("skiff starts");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.success(), succeeds, "{line}: {stderr}");
        (String::from_utf8_lossy(&output.stdout).into_owned(), stderr)
    }

    #[track_caller]
    fn fails(&self, line: &str, expected: &str) {
        let (_, stderr) = self.run(line, false);
        assert!(stderr.contains(expected), "{line}: {stderr}");
    }

    #[track_caller]
    fn warns(&self, line: &str, expected: &str) {
        let (_, stderr) = self.run(line, true);
        assert!(stderr.contains("Warning: ") && stderr.contains(expected), "{line}: {stderr}");
    }

    fn has_cluster(&self, name: &str) -> bool {
        self.path("skiff/clusters").join(name).exists()
    }
}

#[test]
fn a_local_cluster_is_not_changed_if_a_flag_names_another() {
    let home = Home::new("remote");
    for flag in [
        "-n blue",
        "--cluster blue",
        "--cluster skiff-blue",
        "--context skiff-blue",
        "--user skiff-blue",
    ] {
        home.fails(&format!("cluster delete {flag}"), "skiff cluster delete blue`");
    }
    for (line, expected) in [
        ("cluster stop --context skiff-blue", "skiff cluster stop blue`"),
        ("cluster delete -n blue", "Remove --namespace to act on the cluster default. For"),
        ("cluster delete default --context skiff-blue", "Remove --context, or change the name"),
        ("cluster stop default --kubeconfig blue", "Remove --kubeconfig, or change the name"),
        ("cluster create green --context skiff-blue", "changed. Remove --context\n"),
        ("cluster delete -n blue --node agent-1", "replace --namespace with `--name blue`"),
        ("cluster delete blue --context remote", "--context remote is not a local cluster"),
        ("cluster delete --kubeconfig foreign", "--kubeconfig foreign is not a local cluster"),
        ("cluster delete -s https://a;b", "--server 'https://a;b' is not"),
        ("cluster delete --as jane", "cannot act as another user"),
        ("cluster kill agent-1 -n blue", "`--name blue`"),
        ("cluster heal --cluster remote", "is not a local cluster"),
        ("cluster heal -n blue", "skiff cluster heal --name blue`"),
        ("cluster create -n green", "skiff cluster create green`"),
        ("cluster create --server 3", "use --servers"),
        ("cluster cache prune --context skiff-blue", "share the cache"),
    ] {
        home.fails(line, expected);
    }
    assert!(home.has_cluster("default") && home.has_cluster("blue"));
}

#[test]
fn a_flag_that_names_the_target_is_accepted() {
    for flags in [
        "--name blue",
        "blue -n blue",
        "blue --context skiff-blue --user skiff-blue",
        "blue --kubeconfig config",
    ] {
        let home = Home::new("remote");
        let (_, stderr) = home.run(&format!("cluster delete {flags}"), true);
        assert_eq!(stderr, "");
        assert!(home.has_cluster("default") && !home.has_cluster("blue"), "{flags}");
    }
}

#[test]
fn other_unused_flags_get_a_warning_and_no_tip() {
    let home = Home::new("remote");
    home.warns("cluster list -n shop", "--namespace has no effect on `skiff cluster list`");
    home.warns("cluster port list --cluster blue", "skiff cluster port list --name blue`");
    home.warns("cluster stop blue --request-timeout 5s", "--request-timeout has no effect");
    home.warns("completion bash --context remote", "--context has no effect");
    let (_, stderr) = home.run("cluster list --name blue", false);
    assert!(stderr.contains("'--name'") && !stderr.contains("--namespace"), "{stderr}");
    home.fails("get pods --name blue", "'--namespace'");
}

#[test]
fn a_node_of_this_host_is_not_changed_for_another_cluster() {
    let home = Home::new("here");
    home.write("data/snapshots/old", "");
    let delete = "snapshot delete old --data-dir ~/data";
    for flag in [
        "--context remote",
        "--context skiff-blue",
        "--cluster remote",
        "--user remote",
        "--kubeconfig foreign",
        "--server https://remote.invalid",
    ] {
        home.fails(
            &format!("{flag} {delete}"),
            &format!("the cluster of {flag}, so nothing was changed"),
        );
    }
    home.fails(&format!("--context missing {delete}"), "--context missing does not exist in");
    home.fails(&format!("-n shop {delete}"), "remove --namespace");
    home.fails(&format!("--as jane {delete}"), "remove --as");
    home.fails("--context remote snapshot restore old --data-dir ~/new", "remove --context");
    home.fails("--as jane image import none.tar --run-dir ~/run", "remove --as");
    home.fails(
        "-n shop backup restore b --dir ~ --claim bank/a --data-dir ~/data",
        "not in the namespace",
    );
    home.warns("--context remote snapshot list --data-dir ~/data", "--context remote");
    assert!(home.path("data/snapshots/old").exists());

    let (_, stderr) = home.run(&format!("--context here --user here {delete}"), true);
    assert_eq!(stderr, "");
    assert!(!home.path("data/snapshots/old").exists());
}

#[test]
fn a_command_for_the_api_does_not_ignore_a_directory_or_an_identity() {
    let home = Home::new("remote");
    home.fails("cert revoke jane --data-dir ~/data", "remove --data-dir");
    home.fails("image remove a --all-nodes --data-dir ~/data", "remove --data-dir");
    home.fails("cert revoke jane --as bob", "cannot act as another user");
    home.fails("cert rotate-ca --as-group team", "cannot act as another user");
    home.edit("config", |config| config["users"][3]["user"]["as"] = json!("bob"));
    home.fails("cert revoke jane", "cannot act as another user");
    home.fails("cert rotate-ca", "cannot act as another user");
}

#[test]
fn a_kubeconfig_entry_is_not_changed_if_a_flag_names_another() {
    let home = Home::new("here");
    let before = fs::read(home.path("config")).expect("reads");
    home.fails("--context remote config set-context --current -n shop", "give remote as the name");
    home.fails("config delete-user here --user remote", "give remote as the name");
    assert_eq!(fs::read(home.path("config")).expect("reads"), before);
    home.run("--context here config set-context --current -n shop", true);
}

#[test]
fn the_run_directory_selects_a_node() {
    let home = Home::new("remote");
    home.write("run/server.lock", &format!("data-dir={}\n", home.path("data").display()));
    let socket = home.path("run/containerd/containerd.sock");
    home.fails("image list --run-dir ~/run", &socket.to_string_lossy());
    home.fails("image prune --run-dir ~/run --data-dir ~/other", "belongs to the node in");
    assert_eq!(
        home.run("cert list --run-dir ~/run", true),
        home.run("cert list --data-dir ~/data", true)
    );
    home.fails("cert list --run-dir ~/none", "no node has used");
}

#[test]
fn a_directory_without_a_server_has_no_list_of_snapshots() {
    let home = Home::new("remote");
    home.fails("snapshot list --data-dir ~/none", "not a server's data directory");
    home.run("snapshot list --data-dir ~/data", true);
}

#[test]
fn the_context_of_a_local_cluster_counts_unless_a_flag_names_a_node() {
    let home = Home::new("skiff-blue");
    home.fails("snapshot list", "skiff cluster start blue`");
    home.fails("--context skiff-default cert list", "skiff cluster start default`");
    home.run("cert list --data-dir ~/data", true);
    home.run("backup list --dir ~/other", true);

    // This host also has a server.
    home.write("server.yaml", &format!("data-dir: {}\n", home.path("data").display()));
    home.fails("snapshot delete none", "For the local cluster, add --context skiff-blue");
    home.fails("snapshot delete none --context skiff-blue", "skiff cluster start blue`");
}

#[test]
fn beside_the_name_of_a_cluster_a_namespace_is_only_unused() {
    for namespace in ["default", "shop"] {
        let home = Home::new("remote");
        home.warns(&format!("cluster stop blue -n {namespace}"), "--namespace has no effect");
        home.warns(&format!("cluster delete blue -n {namespace}"), "--namespace has no effect");
        assert!(home.has_cluster("default") && !home.has_cluster("blue"));
    }
}

#[test]
fn advice_names_the_cluster_that_is_used_without_the_flag() {
    let home = Home::new("skiff-blue");
    for (line, expected) in [
        ("cluster port add 0:90 --kubeconfig foreign", "--kubeconfig to act on the cluster blue"),
        ("cluster heal --context typo", "Remove --context to act on the cluster blue"),
        ("cluster delete --context typo", "Remove --context, and add the cluster's name"),
        ("cluster delete -n default", "that of the context is blue\n"),
    ] {
        home.fails(line, expected);
    }
    let (_, stderr) = Home::new("remote").run("cluster port add --host 8080", true);
    assert_eq!(stderr, "Using the local cluster default\n");
}

#[test]
fn a_namespace_that_is_another_local_cluster_does_not_select_it() {
    let home = Home::new("skiff-default");
    let advice = "for that cluster use --context skiff-blue";
    for line in [
        "image remove a",
        "secrets-encrypt enable",
        "cert rotate",
        "token create",
        "cordon agent-1",
        "demo --delete",
        "kubeconfig --user jane",
    ] {
        let expected = format!("nothing was changed. Remove --namespace, and {advice}");
        home.fails(&format!("{line} -n blue"), &expected);
    }
    home.warns("cert list --data-dir ~/data -n blue", advice);
    for flags in ["-n blue", "-n default", "-n k8s.io"] {
        home.warns(&format!("kubeconfig --user jane --context skiff-blue {flags}"), "no effect");
    }
}

#[test]
fn a_certificate_is_not_issued_for_another_cluster_than_the_one_named() {
    let home = Home::new("skiff-default");
    let issues = |flags: &str, issuer: &str| {
        let (_, stderr) = home.run(&format!("kubeconfig --user jane {flags}"), true);
        assert!(stderr.starts_with("Using ") && stderr.contains(issuer), "{flags}: {stderr}");
    };
    home.fails("kubeconfig --user jane --context blue", "that cluster, add --cluster skiff-blue");
    issues("--context blue --cluster skiff-blue", "local cluster blue");
    issues("--context default", "local cluster default");
    issues("--context laptop", "local cluster default");
    issues("--context blue --data-dir ~/data", "/data\n");
    issues("--merge --kubeconfig new", "local cluster default");
    issues("--merge --kubeconfig blue", "local cluster blue");
    issues("--merge --context skiff-blue --overwrite", "local cluster blue");

    // This host also has a server, whose cluster could be added to that file.
    home.write("server.yaml", &format!("data-dir: {}\n", home.path("data").display()));
    home.fails("kubeconfig --user jane --merge --kubeconfig blue", "add --cluster skiff-blue");
}

#[test]
fn a_new_user_does_not_replace_the_administrator_of_a_local_cluster() {
    let home = Home::new("remote");
    let administrator = || home.run("config view --raw --minify --context skiff-blue", true).0;
    let before = administrator();
    home.run("--context skiff-blue kubeconfig --merge --user jane", true);
    assert_eq!(home.run("config current-context", true).0, "jane@skiff\n");
    assert_eq!(administrator(), before);
}

#[test]
fn a_missing_context_or_cluster_is_reported_with_the_name_that_works() {
    let home = Home::new("remote");
    home.fails("snapshot save --context blue", "cluster blue, use --context skiff-blue.");
    home.fails("token list --context blue", "cluster blue, use --context skiff-blue");
    home.fails("cluster stop skiff-blue", "is the context of the cluster blue");
    let (_, stderr) = home.run("cluster delete skiff-blue", true);
    assert!(stderr.contains("is the context of the cluster blue"), "{stderr}");

    // Another kubeconfig hides the one with the context, as a server's does.
    let hidden = home.path("blue");
    home.edit("skiff/clusters/blue/cluster.json", |spec| spec["kubeconfig"] = json!(hidden));
    home.write("config", &home.read("foreign"));
    let file = format!("--kubeconfig {}", hidden.display());
    home.fails("snapshot save --context skiff-blue", &format!("use {file} --context skiff-blue"));
    home.fails("kubeconfig --user jane --context skiff-blue", &format!("add {file} --cluster"));
    home.run(
        &format!("kubeconfig --user jane --context skiff-blue {file} --cluster skiff-blue"),
        true,
    );
}

#[test]
fn a_user_who_cannot_read_the_nodes_files_is_told_to_use_sudo() {
    let home = Home::new("remote");
    home.write("data/snapshots/old", "");
    home.write("run/containerd/containerd.sock", "");
    let set_modes = |mode| {
        for dir in ["data/tls", "data/snapshots", "run/containerd"] {
            fs::set_permissions(home.path(dir), PermissionsExt::from_mode(mode)).expect("a mode");
        }
    };
    set_modes(0);
    for line in [
        "cert list",
        "cert rotate --run-dir ~/run",
        "member list",
        "image list --run-dir ~/run",
        "snapshot list",
        "snapshot save",
        "secrets-encrypt status",
    ] {
        home.fails(&format!("{line} --data-dir ~/data"), "run this with sudo");
    }
    set_modes(0o700);
    home.fails("cert list --data-dir ~/none", "no certificates found");
}
