//! The groups and examples of the commands that run and administer a cluster.

#[cfg(test)]
mod configuration_page;
#[cfg(test)]
mod tests;

use skiff_cli::help::{Example, Layout};

pub const LAYOUT: Layout = Layout {
    groups: &[
        (
            "Running a cluster",
            &["cluster", "server", "agent", "demo", "simulate", "envtest", "check", "cleanup"],
        ),
        (
            "Administering a cluster",
            &[
                "status",
                "token",
                "member",
                "snapshot",
                "backup",
                "volume",
                "cert",
                "secrets-encrypt",
                "kubeconfig",
                "image",
            ],
        ),
        (
            "Running a single component",
            &[
                "store",
                "apiserver",
                "controllers",
                "scheduler",
                "kubelet",
                "proxy",
                "ingress",
                "dns",
            ],
        ),
    ],
    examples: EXAMPLES,
    usages: crate::global_flags::USAGES,
    local_names: Some(skiff_local::local_cluster::names),
};

#[rustfmt::skip]
const EXAMPLES: &[Example] = &[
    ("cluster", "Create three nodes, with the ingress at localhost:8080", "create --agents 2 --port 8080:80"),
    ("cluster", "Run tests against a temporary cluster", "run -- make test"),
    ("cluster", "See what happens when a node fails", "kill agent-1"),
    ("server", "Start a single-node cluster", ""),
    ("server", "Read the flags from a file", "--config /etc/skiff/config.yaml"),
    ("server", "Add this machine to a cluster as another server", "--server https://192.0.2.10:6443 --token-file server.token"),
    ("agent", "Join with a token from `skiff token create`", "--server https://192.0.2.10:6443 --token-file agent.token"),
    ("agent", "Read the flags from a file", "--config /etc/skiff/config.yaml"),
    ("demo", "Deploy the demo, which needs no registry", ""),
    ("demo", "Remove it", "--delete"),
    ("simulate", "Add nodes for the pods that tolerate the taint skiff.io/simulated", "--nodes 100"),
    ("simulate", "Add nodes for all pods, in a test cluster", "--nodes 1000 --no-taint"),
    ("simulate", "Remove the nodes", "--delete"),
    ("envtest", "Create a directory to use as KUBEBUILDER_ASSETS", "bin/skiff-envtest"),
    ("check", "Check a host before it joins a cluster", "--server https://192.0.2.10:6443"),
    ("cleanup", "Remove the containers and network setup, but keep the data", ""),
    ("cleanup", "Remove the data as well", "--data"),
    ("cleanup", "Repeat the flags with which the server ran", "--data-dir /srv/skiff --node-name edge"),
    ("token", "Print the command that joins an agent", "create --print-join-command"),
    ("token", "Create a token for another server, valid for one hour", "create --role server --ttl 1h"),
    ("member", "Remove a server that will not come back", "remove server-3"),
    ("snapshot", "Save an encrypted backup", "save backup.skiff --passphrase-file passphrase.txt"),
    ("snapshot", "Restore it before the first start of a new server", "restore backup.skiff --passphrase-file passphrase.txt"),
    ("backup", "Back up the cluster and its volumes", "create nightly --dir /mnt/backup"),
    ("backup", "Restore both before the first start of a new server", "restore nightly --dir /mnt/backup"),
    ("backup", "Restore one claim in a running cluster", "restore nightly --dir /mnt/backup --claim shop/data-db-0"),
    ("volume", "Move a claim and its pods to another node", "move shop/data-db-0 --to node-2 --restart-pods"),
    ("volume", "List the deleted volumes that can be brought back", "trash"),
    ("volume", "Give a claim its data back, after its namespace was applied again", "undelete shop/data-db-0 --restart-pods"),
    ("volume", "Erase a deleted volume now", "purge shop/data-db-0"),
    ("cert", "Revoke the certificates of a user", "revoke jane"),
    ("cert", "Start replacing the CA", "rotate-ca"),
    ("cert", "Stop trusting the old CA", "rotate-ca --finish"),
    ("secrets-encrypt", "Encrypt the Secrets of a running cluster", "enable"),
    ("secrets-encrypt", "Replace the key on all servers", "rotate-keys"),
    ("kubeconfig", "Set up kubectl and Helm for yourself (run it with sudo)", "--merge"),
    ("kubeconfig", "Create credentials for a user on another machine", "--user jane --server https://192.0.2.10:6443 -o jane.yaml"),
    ("image", "Load an image without a registry", "import web.tar"),
    ("image", "Load it on every node of the cluster", "import web.tar --all-nodes"),
    ("image", "Remove the unused images of this node", "prune"),
];
