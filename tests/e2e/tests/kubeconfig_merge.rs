//! `skiff kubeconfig --merge`, checked with the real kubectl.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use skiff_e2e::cluster::{Cluster, binary};

const UID: u32 = 54321;
const OTHER_CLUSTER: &str = "
apiVersion: v1
kind: Config
future-field: kept
current-context: skiff
clusters: [{name: skiff, cluster: {server: 'https://other.test'}}]
users: [{name: skiff, user: {token: '0123'}}]
contexts: [{name: skiff, context: {cluster: skiff, user: skiff}}]
";

/// A server, and a user who exists only in the mount namespace of the commands.
struct Setup {
    cluster: Cluster,
    home: PathBuf,
    config: PathBuf,
}

impl Setup {
    fn new(purpose: &str) -> Self {
        let cluster = Cluster::start_with(purpose, &["--disable-agent"]);
        let home = cluster.path("home");
        fs::create_dir(&home).expect("creates");
        chown(&home, Some(UID), Some(UID)).expect("sets the owner");
        fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o755)).expect("a mode");
        let passwd = format!("jane:x:{UID}:{UID}::{}:/bin/sh\n", home.display());
        fs::write(cluster.path("passwd"), passwd).expect("writes");
        Self { config: home.join(".kube/config"), home, cluster }
    }

    /// Runs the command as sudo would. Returns its output, as an error if it fails.
    fn merge(&self, flags: &[&str]) -> Result<String, String> {
        run(self.merge_command().args(flags))
    }

    fn merge_command(&self) -> Command {
        let mut command = self.cluster.host.command("unshare");
        command.args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/passwd && exec "$@""#]);
        command.arg(self.cluster.path("passwd")).arg(binary());
        command.args(["kubeconfig", "--merge", "--data-dir"]).arg(self.cluster.path("data"));
        command.env("SUDO_UID", UID.to_string()).env("HOME", self.cluster.path("root"));
        command.env_remove("KUBECONFIG");
        command
    }

    fn kubectl(&self, line: &str) -> String {
        let program = skiff_e2e::programs::path("kubectl").display().to_string();
        let mut command = self.cluster.host.command(&program);
        command.args(line.split(' ')).env("HOME", &self.home).env_remove("KUBECONFIG");
        run(command.env("KUBECACHEDIR", self.cluster.path("cache"))).expect(line)
    }

    fn user(&self) -> String {
        self.kubectl("auth whoami -o jsonpath={.status.userInfo.username}")
    }
}

fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().expect("the command starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn owner_and_mode(path: &Path) -> (u32, u32, u32) {
    let metadata = fs::metadata(path).expect("exists");
    (metadata.uid(), metadata.gid(), metadata.mode() & 0o777)
}

#[test]
fn kubectl_works_for_the_user_of_sudo_and_keeps_other_clusters() {
    let setup = Setup::new("merge");
    setup.merge(&[]).expect("creates the file");
    assert_eq!(owner_and_mode(&setup.home.join(".kube")), (UID, UID, 0o700));
    assert_eq!(owner_and_mode(&setup.config), (UID, UID, 0o600));
    assert!(setup.kubectl("get namespaces").contains("kube-system"));
    assert_eq!(setup.user(), "skiff-admin");

    fs::write(&setup.config, OTHER_CLUSTER).expect("writes");
    fs::set_permissions(&setup.config, Permissions::from_mode(0o644)).expect("a mode");
    let error = setup.merge(&["--context", "skiff"]).expect_err("the name is taken");
    assert!(error.contains("--overwrite"), "{error}");
    for _ in 0..2 {
        assert!(setup.merge(&[]).expect("merges").contains("\"skiff-2\""));
    }
    assert_eq!(owner_and_mode(&setup.config), (UID, UID, 0o600));
    assert_eq!(setup.user(), "skiff-admin");
    setup.merge(&["--user", "bob"]).expect("merges");
    assert_eq!(setup.user(), "bob");
    assert_eq!(setup.kubectl("config get-contexts -o name"), "bob@skiff\nskiff\nskiff-2\n");
    let other = "config view --raw --minify --context skiff -o jsonpath={..server},{..token}";
    assert_eq!(setup.kubectl(other), "https://other.test,0123");
    assert!(fs::read_to_string(&setup.config).expect("reads").contains("future-field: kept"));
    setup.merge(&["--overwrite"]).expect("replaces the other cluster");
    assert_eq!(setup.kubectl("config current-context"), "skiff\n");
    assert_eq!(setup.user(), "skiff-admin");

    // The first file is written, and names in the second are avoided.
    let (first, second) = (setup.home.join("first"), setup.home.join("second"));
    fs::write(&second, OTHER_CLUSTER).expect("writes");
    let list = std::env::join_paths([&first, &second]).expect("a list");
    run(setup.merge_command().env("KUBECONFIG", list)).expect("merges");
    assert!(fs::read_to_string(first).expect("reads").contains("current-context: skiff-2"));

    run(setup.merge_command().env_remove("SUDO_UID")).expect("merges for root");
    assert_eq!(owner_and_mode(&setup.cluster.path("root/.kube/config")), (0, 0, 0o600));
}

#[test]
fn invalid_files_and_files_of_other_users_are_not_changed() {
    let setup = Setup::new("merge-bad");
    setup.merge(&[]).expect("creates the file");
    let two_documents = format!("{OTHER_CLUSTER}---\n{OTHER_CLUSTER}");
    for invalid in ["clusters: [", "clusters: 5", "a list of errands", &two_documents] {
        fs::write(&setup.config, invalid).expect("writes");
        let error = setup.merge(&[]).expect_err(invalid);
        assert!(error.contains("was not changed"), "{error}");
        assert_eq!(fs::read_to_string(&setup.config).expect("reads"), invalid);
    }

    let protected = setup.cluster.path("protected");
    fs::write(&protected, OTHER_CLUSTER).expect("writes");
    fs::remove_file(&setup.config).expect("removes");
    symlink(&protected, &setup.config).expect("links");
    let error = setup.merge(&[]).expect_err("only root may write the file");
    assert!(error.contains("Permission denied"), "{error}");
    assert_eq!(fs::read_to_string(&protected).expect("reads"), OTHER_CLUSTER);

    // The user may not be able to reach the build directory, so run the binary from a descriptor.
    let mut command = setup.cluster.host.command("setpriv");
    command.args([&format!("--reuid={UID}"), &format!("--regid={UID}"), "--clear-groups"]);
    command.args(["/proc/self/fd/0", "kubeconfig", "--merge", "--data-dir"]);
    command.arg(setup.cluster.path("data")).env("HOME", &setup.home).env_remove("KUBECONFIG");
    command.stdin(fs::File::open(binary()).expect("opens"));
    let error = run(&mut command).expect_err("only root may read the CA key");
    assert!(error.contains("run this with sudo"), "{error}");
}
