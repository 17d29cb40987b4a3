//! Runs the `skiffctl` binary. These tests need no cluster.

#[path = "skiffctl/servers.rs"]
mod servers;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

const SKIFFCTL: &str = env!("CARGO_BIN_EXE_skiffctl");

/// A directory that is the user's home and the whole `PATH`.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        let home = Self(tempfile::tempdir().expect("a directory"));
        // Without it, the client would use the kubeconfig of a server on this host.
        fs::create_dir(home.path().join(".kube")).expect("a directory");
        fs::write(home.path().join(".kube/config"), "").expect("a kubeconfig");
        home
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns the exit code, and standard output followed by standard error.
    fn run(&self, program: impl AsRef<Path>, arguments: &str) -> (Option<i32>, String) {
        let output = Command::new(program.as_ref())
            .args(arguments.split(' '))
            .current_dir(self.path())
            .env_clear()
            .envs([("HOME", self.path()), ("PATH", self.path())])
            .output()
            .expect("the binary starts");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        (output.status.code(), text)
    }

    #[track_caller]
    fn check(&self, program: impl AsRef<Path>, arguments: &str, code: i32, expected: &str) {
        let (actual, text) = self.run(program, arguments);
        assert!(actual == Some(code) && text.contains(expected), "{arguments}: {actual:?}: {text}");
    }
}

#[test]
fn skiffctl_uses_its_own_name() {
    let home = Home::new();
    for (arguments, expected) in [
        ("--help", "Run `skiffctl COMMAND --help`"),
        ("get --help", "\n  skiffctl get "),
        ("--version", concat!("skiffctl ", env!("CARGO_PKG_VERSION"))),
        ("completion bash", "complete -o default -F _skiffctl skiffctl"),
        ("completion powershell", "-CommandName 'skiffctl'"),
    ] {
        home.check(SKIFFCTL, arguments, 0, expected);
    }
}

#[test]
fn skiffctl_has_only_the_client_commands() {
    let home = Home::new();
    home.check(SKIFFCTL, "__complete -- tr", 0, "trace\n");
    home.check(SKIFFCTL, "proxy --help", 0, "--unix-socket");
    home.check(SKIFFCTL, "server", 2, "unrecognized subcommand 'server'");
}

#[test]
fn skiffctl_acts_as_kubectl_under_that_name() {
    let home = Home::new();
    for name in ["kubectl", "kubectl.exe"] {
        let link = home.path().join(name);
        symlink(SKIFFCTL, &link).expect("a link");
        home.check(&link, "completion bash", 0, "-F _kubectl kubectl");
        home.check(&link, "server", 1, "error: unknown command \"server\" for \"kubectl\"");
    }
}

#[test]
fn skiffctl_reads_and_writes_the_kubeconfig_in_the_home_directory() {
    let home = Home::new();
    home.check(SKIFFCTL, "config set-context lab --namespace shop", 0, "\"lab\" created");
    home.check(SKIFFCTL, "config get-contexts", 0, "shop");
    let saved = fs::read_to_string(home.path().join(".kube/config")).expect("a kubeconfig");
    assert!(saved.contains("namespace: shop"), "{saved}");
    home.check(SKIFFCTL, "--kubeconfig missing get pods", 1, "copy one from a server");
}

#[test]
fn skiffctl_exits_with_the_code_of_a_plugin() {
    let home = Home::new();
    symlink("/bin/sh", home.path().join("kubectl-hello")).expect("a plugin");
    fs::write(home.path().join("script"), "echo \"hello $1\"; exit 7").expect("a script");
    home.check(SKIFFCTL, "hello script world", 7, "hello world");
}

#[test]
fn tables_and_errors_cannot_control_the_terminal() {
    let (text, escaped) = ("a\x1b[2J\rb\x08\u{9b}2J", r"a^[[2J\rb\u{8}\u{9b}2J");
    let table = skiff_cli::table::layout(&[], &[vec![text.to_owned()]], false);
    assert_eq!(table, format!("{escaped}\n"));
    let error = skiff_cli::error_line(&anyhow::anyhow!("{text}\n\tcause"));
    assert_eq!(error, format!("error: {escaped}\n\tcause"));
}
