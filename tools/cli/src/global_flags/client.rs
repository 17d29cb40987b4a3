//! The global flags of each client command.

use super::{
    Group, IMPERSONATION, KUBECONFIG, KUBECTL, NAMESPACE, SELECTION, TIMEOUT, TLS, TOKENS, Usage,
};

const ALL: &[Group] = &[SELECTION, NAMESPACE, TLS, TOKENS, IMPERSONATION, TIMEOUT, KUBECTL];
const WITHOUT_NAMESPACE: &[Group] = &[SELECTION, TLS, TOKENS, IMPERSONATION, TIMEOUT, KUBECTL];

/// The entry to change is an argument, so flags for other kinds of entries cannot mislead.
const fn edits_kubeconfig(commands: &'static [&'static str]) -> Usage {
    Usage::changes(commands).using(&[KUBECONFIG, KUBECTL]).tolerating(&[SELECTION, NAMESPACE])
}

pub const CLIENT: &[Usage] = &[
    Usage::reads(&[
        "get",
        "describe",
        "diff",
        "logs",
        "events",
        "wait",
        "top pods",
        "top workloads",
        "top pvc",
        "auth can-i",
        "cluster-info *",
        "port-forward",
        "trace",
        "why",
        "history",
        "__complete",
    ])
    .using(ALL),
    Usage::changes(&[
        "apply *",
        "create *",
        "set *",
        "rollout *",
        "edit",
        "replace",
        "patch",
        "label",
        "annotate",
        "delete",
        "run",
        "expose",
        "scale",
        "autoscale",
        "auth reconcile",
        "debug",
        "exec",
        "attach",
        "cp",
        "console",
    ])
    .using(ALL),
    Usage::reads(&[
        "version",
        "api-versions",
        "api-resources",
        "explain",
        "top nodes",
        "auth whoami",
        "api-proxy",
        "proxy",
    ])
    .using(WITHOUT_NAMESPACE),
    // Their objects have no namespace, and kubectl accepts the flag.
    Usage::changes(&["cordon", "uncordon", "drain", "taint", "certificate *"])
        .using(WITHOUT_NAMESPACE)
        .tolerating(&[NAMESPACE]),
    Usage::changes(&["migrate"]).using(WITHOUT_NAMESPACE).advising(&[(
        "namespace",
        "it copies all namespaces, so use --exclude namespaces/NAME instead of --namespace",
    )]),
    Usage::reads(&["kustomize", "completion", "options", "plugin list", "api-proto"])
        .using(&[KUBECTL]),
    Usage::reads(&["config view"]).using(&[KUBECONFIG, &["context"], KUBECTL]),
    Usage::reads(&[
        "config get-contexts",
        "config get-clusters",
        "config get-users",
        "config current-context",
    ])
    .using(&[KUBECONFIG, KUBECTL]),
    edits_kubeconfig(&["config use-context", "config set", "config unset"]),
    edits_kubeconfig(&["config rename-context", "config delete-context"])
        .comparing(&[&["context"]]),
    edits_kubeconfig(&["config delete-cluster"]).comparing(&[&["cluster"]]),
    edits_kubeconfig(&["config delete-user"]).comparing(&[&["user"]]),
    edits_kubeconfig(&["config set-context"])
        .using(&[KUBECONFIG, NAMESPACE, &["cluster", "user"], KUBECTL])
        .comparing(&[&["context"]]),
    edits_kubeconfig(&["config set-cluster"])
        .using(&[
            KUBECONFIG,
            &["server", "certificate-authority", "tls-server-name", "insecure-skip-tls-verify"],
            KUBECTL,
        ])
        .comparing(&[&["cluster"]]),
    edits_kubeconfig(&["config set-credentials"])
        .using(&[KUBECONFIG, TOKENS, &["client-certificate", "client-key"], KUBECTL])
        .comparing(&[&["user"]]),
];
