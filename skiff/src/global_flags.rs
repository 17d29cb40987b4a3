//! The global flags of each command that is not the client's.

use skiff_cli::global_flags::{
    Group, IMPERSONATION, KUBECONFIG, NAMESPACE, SELECTION, TIMEOUT, TLS, TOKENS, Usage,
};

const CONTEXT: Group = &["kubeconfig", "context"];
/// These commands have flags of their own with the same names.
const JOINING: Group = &["server", "token"];

const NO_SERVER: (&str, &str) = ("server", "for the number of servers, use --servers");
const TEMPORARY: &str =
    "it creates a temporary cluster. Remove the flag, or copy a cluster with --from";
const SHARED_CACHE: &str = "all local clusters share the cache, so remove the flag";
const WHOLE_CLUSTER: &[(&str, &str)] =
    &[("namespace", "it acts on all namespaces, so remove --namespace")];

pub const USAGES: &[Usage] = &[
    // Processes. A flag that an installed service has always had must not keep it from starting.
    Usage::changes(&["server", "agent", "store"])
        .using(&[JOINING])
        .tolerating(&[SELECTION, NAMESPACE]),
    Usage::changes(&["apiserver"]).tolerating(&[SELECTION, NAMESPACE]),
    Usage::changes(&["controllers", "scheduler", "kubelet", "proxy", "ingress", "dns"])
        .using(&[SELECTION, TLS])
        .advising(WHOLE_CLUSTER),
    Usage::changes(&["envtest"]).tolerating(&[SELECTION, NAMESPACE]),
    // Local clusters. `skiff_local` compares the flags with the name of the cluster.
    Usage::changes(&["cluster create", "cluster clone"])
        .using(&[KUBECONFIG])
        .comparing(&[&["context", "cluster", "user"], NAMESPACE])
        .advising(&[NO_SERVER]),
    Usage::changes(&["cluster run"]).advising(&[
        NO_SERVER,
        ("context", TEMPORARY),
        ("cluster", TEMPORARY),
        ("namespace", TEMPORARY),
    ]),
    Usage::changes(&["cluster start", "cluster stop", "cluster delete"])
        .comparing(&[SELECTION, NAMESPACE]),
    Usage::changes(&[
        "cluster shell",
        "cluster kill",
        "cluster partition",
        "cluster heal",
        "cluster port add",
        "cluster port remove",
        "cluster prune-registry",
    ])
    .using(&[CONTEXT])
    .comparing(&[SELECTION, NAMESPACE]),
    Usage::reads(&["cluster nodes", "cluster kubeconfig", "cluster port list", "cluster port get"])
        .using(&[CONTEXT])
        .comparing(&[SELECTION, NAMESPACE]),
    Usage::reads(&["cluster list", "cluster cache show"]),
    Usage::changes(&["cluster cache prune"]).advising(&[
        ("context", SHARED_CACHE),
        ("cluster", SHARED_CACHE),
        ("namespace", SHARED_CACHE),
    ]),
    Usage::changes(&["cluster internal *", "backup run-scheduled", "host-shutdown"]),
    // Commands that call the API.
    Usage::reads(&["status", "token list"]).using(&[SELECTION, TLS, TOKENS, IMPERSONATION]),
    Usage::changes(&["token create", "token delete"])
        .using(&[SELECTION, TLS, TOKENS, IMPERSONATION])
        .tolerating(&[NAMESPACE]),
    Usage::reads(&["volume trash", "volume copies"]).using(&[
        SELECTION,
        NAMESPACE,
        TLS,
        TOKENS,
        IMPERSONATION,
    ]),
    Usage::changes(&["volume move", "volume undelete", "volume purge"]).using(&[
        SELECTION,
        NAMESPACE,
        TLS,
        TOKENS,
        IMPERSONATION,
    ]),
    Usage::changes(&["demo"])
        .using(&[SELECTION, TLS, TOKENS, IMPERSONATION, TIMEOUT])
        .comparing(&[NAMESPACE]),
    Usage::changes(&["simulate"])
        .using(&[SELECTION, TLS, TOKENS, IMPERSONATION])
        .comparing(&[TIMEOUT])
        .advising(WHOLE_CLUSTER),
    // These calls are authenticated by the client certificate alone.
    Usage::changes(&["cert revoke", "cert rotate-ca"])
        .using(&[SELECTION, TLS])
        .advising(WHOLE_CLUSTER),
    // Commands for a node's directories. `target` compares the flags with that node.
    Usage::reads(&[
        "snapshot list",
        "snapshot status",
        "backup list",
        "backup verify",
        "member list",
        "cert list",
        "secrets-encrypt status",
    ])
    .using(&[SELECTION]),
    Usage::changes(&["snapshot save", "image pull", "image pin", "image unpin"])
        .using(&[SELECTION])
        .tolerating(&[NAMESPACE]),
    Usage::changes(&["backup create"])
        .using(&[SELECTION])
        .tolerating(&[NAMESPACE])
        .advising(&[("namespace", "a backup has all namespaces, except those in --exclude")]),
    Usage::changes(&["backup restore", "kubeconfig"]).using(&[SELECTION, NAMESPACE]),
    Usage::changes(&[
        "snapshot delete",
        "snapshot prune",
        "backup delete",
        "backup prune",
        "member remove",
        "cert rotate",
        "secrets-encrypt enable",
        "secrets-encrypt rotate-keys",
        "secrets-encrypt disable",
        "image prune",
    ])
    .using(&[SELECTION])
    .advising(WHOLE_CLUSTER),
    Usage::changes(&["snapshot restore"]).comparing(&[SELECTION]).advising(&[(
        "namespace",
        "it restores the whole cluster. Remove --namespace, or use `skiff backup restore`",
    )]),
    Usage::changes(&["cleanup"]).using(&[JOINING]).comparing(&[SELECTION]).advising(WHOLE_CLUSTER),
    // Commands for a node's directories that can also call the API.
    Usage::reads(&["check"]).using(&[SELECTION, TLS, TOKENS, IMPERSONATION]),
    Usage::reads(&["image list"]).using(&[SELECTION, TLS, TOKENS, IMPERSONATION, TIMEOUT]),
    Usage::changes(&["image import", "image remove"])
        .using(&[SELECTION, TLS, TOKENS, IMPERSONATION, TIMEOUT])
        .tolerating(&[NAMESPACE]),
];

#[cfg(test)]
mod tests {
    use clap::{Command, CommandFactory};
    use skiff_cli::Kubectl;
    use skiff_cli::help::Layout;

    use crate::command::{Cli, runnable};
    use crate::help::LAYOUT;

    fn programs() -> [(Layout, Command); 2] {
        [(LAYOUT, Cli::command()), (Layout::default(), Kubectl::command())]
    }

    #[test]
    fn every_command_declares_its_global_flags_once() {
        for (layout, root) in programs() {
            for (path, _) in runnable(root) {
                assert!(layout.usage_of(&path).is_some(), "declare the global flags of `{path}`");
                let own = layout.usages.iter().filter(|usage| usage.covers(&path));
                assert!(own.count() <= 1, "`{path}` is declared twice");
            }
        }
    }

    #[test]
    fn declarations_name_only_commands_and_flags_that_exist() {
        let paths: Vec<_> = programs().into_iter().flat_map(|(_, root)| runnable(root)).collect();
        let root = Cli::command();
        for usage in LAYOUT.all_usages() {
            for command in usage.commands {
                let exists = |path: &str| match command.strip_suffix(" *") {
                    Some(parent) => path.starts_with(parent),
                    None => path == *command,
                };
                assert!(paths.iter().any(|(path, _)| exists(path)), "no command `{command}`");
            }
            for flag in usage.flags() {
                assert!(root.get_arguments().any(|arg| arg.get_long() == Some(flag)), "--{flag}");
            }
        }
    }

    /// clap gives the value of such a flag to the global one too.
    #[test]
    fn a_flag_of_a_command_with_a_global_name_is_declared_as_used() {
        let root = Cli::command();
        for (path, command) in runnable(Cli::command()) {
            let usage = LAYOUT.usage_of(&path).expect("a declaration");
            for own in command.get_arguments().filter(|arg| !arg.is_global_set()) {
                if let Some(global) = root.get_arguments().find(|arg| arg.get_id() == own.get_id())
                {
                    let flag = global.get_long().expect("a long name");
                    assert!(usage.uses(flag), "`{path}` has its own --{flag}");
                }
            }
        }
    }

    #[test]
    fn help_lists_a_global_flag_only_if_the_command_uses_it() {
        for (layout, root) in programs() {
            for (path, command) in runnable(layout.apply(root)) {
                let usage = layout.usage_of(&path).expect("a declaration");
                for flag in ["kubeconfig", "context", "namespace"] {
                    let arg = command.get_arguments().find(|arg| arg.get_long() == Some(flag));
                    let is_listed = arg.is_some_and(|arg| !arg.is_hide_set());
                    assert_eq!(is_listed, usage.uses(flag), "--{flag} of `{path}`");
                }
            }
        }
    }
}
