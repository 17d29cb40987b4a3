//! Decides which flags the commands that skiff prints need, to reach the cluster of this command.

use std::path::{Path, PathBuf};

use skiff_command::{ClusterTarget, Flags};
use skiff_inspect::fields::items;

use crate::kubeconfig::Files;
use crate::manifest::text;
use crate::{Global, platform, program};

const KUBECONFIG: &str = "KUBECONFIG";

/// What selects the cluster besides the flags.
struct Defaults {
    /// The kubeconfig files that are in use.
    paths: Vec<PathBuf>,
    has_file: bool,
    /// The user's shell may choose other files: a variable can be set for one command, and sudo
    /// changes the user.
    is_from_environment: bool,
    /// Empty if there is none.
    current_context: String,
    context_count: usize,
}

impl Defaults {
    fn observe(files: &Files) -> Self {
        let config = files.merged();
        let is_set = |name: &str| std::env::var_os(name).is_some();
        Self {
            paths: files.paths().map(Path::to_owned).collect(),
            has_file: files.found(),
            is_from_environment: is_set(KUBECONFIG) || is_set("SUDO_USER"),
            current_context: text(&config, &["current-context"]).to_owned(),
            context_count: items(&config["contexts"]).len(),
        }
    }

    /// A server rewrites its own kubeconfig, so that never gets a second context.
    fn is_servers_own(&self) -> bool {
        platform::SERVER_KUBECONFIG.is_some_and(|own| self.paths == [Path::new(own)])
    }
}

/// The target of a command with these flags. A command that connects need not call this, because
/// [`crate::connect::who`] records it for the functions of [`skiff_command`].
pub fn target(global: &Global) -> anyhow::Result<ClusterTarget> {
    Ok(target_in(global, &Files::load(global)?))
}

pub(crate) fn target_in(global: &Global, files: &Files) -> ClusterTarget {
    plan(global, &Defaults::observe(files))
}

/// Only the kubeconfig, for a command that edits it.
pub(crate) fn kubeconfig(global: &Global, files: &Files) -> Flags {
    chosen_files(global, &Defaults::observe(files))
}

fn plan(global: &Global, defaults: &Defaults) -> ClusterTarget {
    let current = Some(defaults.current_context.as_str()).filter(|name| !name.is_empty());
    let flags = |files: Flags, names_current: bool| {
        let context = global.context.as_deref().or(current.filter(|_| names_current));
        files.value("--context", context).and(&overrides(global))
    };
    let chosen = chosen_files(global, defaults);
    let has_choice = defaults.context_count > 1;
    ClusterTarget {
        program: program(),
        short: flags(chosen.clone(), has_choice),
        deferred: flags(chosen, has_choice || !defaults.is_servers_own()),
        complete: flags(all_files(defaults), true),
    }
}

fn chosen_files(global: &Global, defaults: &Defaults) -> Flags {
    if global.kubeconfig.is_some() || defaults.is_from_environment {
        all_files(defaults)
    } else {
        Flags::default()
    }
}

/// The flag takes only one file, and keeps a client in a pod from using its service account.
fn all_files(defaults: &Defaults) -> Flags {
    if let [path] = &defaults.paths[..]
        && defaults.has_file
    {
        return Flags::default().path("--kubeconfig", Some(path));
    }
    let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
    // Only a directory with the separator in its name fails, and the relative paths have none.
    let list = std::env::join_paths(defaults.paths.iter().map(absolute))
        .or_else(|_| std::env::join_paths(&defaults.paths))
        .unwrap_or_default();
    Flags::default().variable(KUBECONFIG, Some(list.to_string_lossy()))
}

/// The flags that replace a part of the context.
fn overrides(global: &Global) -> Flags {
    let flags = Flags::default()
        .value("--cluster", global.cluster.as_ref())
        .value("--server", global.server.as_deref().map(without_password))
        .value("--tls-server-name", global.tls_server_name.as_ref())
        .path("--certificate-authority", global.certificate_authority.as_ref())
        .switch("--insecure-skip-tls-verify", global.insecure_skip_tls_verify == Some(true))
        .value("--user", global.user.as_ref())
        .path("--client-certificate", global.client_certificate.as_ref())
        .path("--client-key", global.client_key.as_ref())
        .secret("--token", "KUBE_TOKEN", global.token.is_some())
        .value("--username", global.username.as_ref())
        .secret("--password", "KUBE_PASSWORD", global.password.is_some())
        .value("--as", global.as_user.as_ref())
        .value("--as-uid", global.as_uid.as_ref());
    global.as_group.iter().fold(flags, |flags, group| flags.value("--as-group", Some(group)))
}

/// As in a connection, an address without a scheme uses HTTP.
fn without_password(server: &str) -> String {
    let scheme = if server.contains("://") { "" } else { "http://" };
    skiff_kit::redact::urls(&format!("{scheme}{}", server.trim()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        global: Global,
    }

    fn global(flags: &str) -> Global {
        Line::parse_from(["test"].into_iter().chain(flags.split_whitespace())).global
    }

    fn one_context(path: &str) -> Defaults {
        Defaults {
            paths: vec![path.into()],
            has_file: true,
            is_from_environment: false,
            current_context: "dev".into(),
            context_count: 1,
        }
    }

    fn planned(flags: &str, defaults: &Defaults) -> ClusterTarget {
        ClusterTarget { program: "skiff", ..plan(&global(flags), defaults) }
    }

    fn short(flags: &str, defaults: &Defaults) -> String {
        planned(flags, defaults).client("", "get").to_string()
    }

    #[test]
    fn the_current_context_is_named_if_it_may_change() {
        let one = one_context("/home/a/config");
        assert_eq!(short("", &one), "skiff get");
        let deferred = planned("", &one).deferred("shop", "get");
        assert_eq!(deferred.to_string(), "skiff --context dev -n shop get");
        let several = Defaults { context_count: 2, ..one };
        assert_eq!(short("", &several), "skiff --context dev get");
        assert_eq!(short("--context prod", &several), "skiff --context prod get");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_servers_own_kubeconfig_needs_no_flags() {
        let target = planned("", &one_context("/etc/skiff/skiff.yaml"));
        assert_eq!(target.deferred("", "get").to_string(), "skiff get");
    }

    #[test]
    fn a_kubeconfig_that_was_chosen_is_kept() {
        let file = || one_context("/a b");
        assert_eq!(short("--kubeconfig x", &file()), "skiff --kubeconfig '/a b' get");
        let variable = || Defaults { is_from_environment: true, ..file() };
        assert_eq!(short("", &variable()), "skiff --kubeconfig '/a b' get");
        let list = Defaults { paths: vec!["/a".into(), "/b".into()], ..variable() };
        assert_eq!(short("", &list), "KUBECONFIG=/a:/b skiff get");
        let missing = Defaults { has_file: false, ..variable() };
        assert_eq!(short("", &missing), "KUBECONFIG='/a b' skiff get");
    }

    #[test]
    fn another_program_or_shell_gets_the_defaults_too() {
        let target = planned("", &one_context("/config"));
        assert_eq!(target.admin("status").to_string(), "skiff status");
        let other = ClusterTarget { program: "skiffctl", ..target.clone() };
        assert_eq!(other.client("", "get").to_string(), "skiffctl get");
        let complete = "skiff --kubeconfig /config --context dev status";
        assert_eq!(other.admin("status").to_string(), complete);
        assert_eq!(target.without_defaults().admin("status").to_string(), complete);
    }

    #[test]
    fn the_server_and_the_identity_are_kept() {
        let flags = "--cluster c --server https://a:1 --tls-server-name t --certificate-authority /ca \
            --insecure-skip-tls-verify --user u --client-certificate /crt --client-key /key \
            --username name --as jane --as-uid 7 --as-group x --as-group y";
        assert_eq!(short(flags, &one_context("/config")), format!("skiff {flags} get"));
    }

    #[test]
    fn no_credential_is_printed() {
        for flags in [
            "--token sesame",
            "--password sesame",
            "--server https://jane:sesame@a:1",
            "--server jane:sesame@a:1",
        ] {
            let command = short(flags, &one_context("/config"));
            let name = flags.split(' ').next().unwrap_or_default();
            assert!(command.contains(name) && !command.contains("sesame"), "{command}");
        }
    }
}
