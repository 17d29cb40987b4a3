//! Chooses between a node of this host and a local cluster, for the commands that administer a node.
//!
//! A flag such as `--data-dir` decides. Without one, the context does. A flag that chooses any other
//! cluster is rejected or reported, because these commands cannot reach it.

mod access;
mod host;
mod issuer;
mod scope;

use std::path::PathBuf;

use anyhow::bail;
use skiff_admin::node_dirs;
use skiff_cli::global_flags::{IMPERSONATION, TIMEOUT, TLS, TOKENS, Verdict};
use skiff_cli::kubeconfig::selection::{self, Flag};
use skiff_cli::kubeconfig::{Files, entry};
use skiff_cli::manifest::text;
use skiff_cli::out::tell;
use skiff_cli::{CommandLine, Global};
use skiff_command::quote;
use skiff_local::local_cluster::{Cluster, Nodes, record_administered_node};

pub use self::access::Denied;
use self::scope::{Alternative, InLocalCluster, Scope};
use crate::command::Command;

pub enum Target {
    /// The command runs as it was typed.
    Given,
    /// The command runs in this process, for this cluster.
    Local(Cluster),
    /// The command runs on nodes of this cluster.
    Nodes(Cluster, Nodes),
}

pub fn choose(line: &CommandLine, global: &Global, command: &Command) -> anyhow::Result<Target> {
    let Some(scope) = scope::of(line) else { return Ok(Target::Given) };
    record_administered_node();
    let flags = selection_flags(line, global);
    let has_location = scope::has_location(line);
    let local = if has_location { None } else { Cluster::current(&flags) };
    let is_issuing = line.path == "kubeconfig";
    if is_issuing {
        issuer::check_context(line, global, &flags, local.as_ref())?;
    }
    match (scope, local) {
        (Scope::Api, _) => check_directories(line, &flags, command).map(|()| Target::Given),
        (Scope::HostAndApi, None) => Ok(Target::Given),
        (Scope::HostAndApi | Scope::Node(InLocalCluster::ThroughApi), Some(cluster)) => {
            Ok(Target::Local(cluster))
        }
        (Scope::Files, Some(_)) => check_without_api(line).map(|()| Target::Given),
        (Scope::Node(how), Some(cluster)) => {
            check_without_api(line)?;
            in_local_cluster(line, &flags, cluster, how)
        }
        (Scope::Files | Scope::Node(_), None) => {
            check_without_api(line)?;
            check_selection(line, &flags, command, scope)?;
            if is_issuing && global.context.is_some() {
                let data_dir = data_dir(line, command)?;
                tell(format_args!("Using the cluster of the server in {}\n", data_dir.display()));
            }
            Ok(Target::Given)
        }
    }
}

/// Rejects or reports an unused `-n` that names another local cluster, as it would for kind.
pub fn check_namespace(line: &CommandLine, global: &Global) -> anyhow::Result<()> {
    // Scripts pass `-n default` as a namespace.
    let Some(name) = global.namespace.as_deref().filter(|name| *name != "default") else {
        return Ok(());
    };
    let is_used = match line.path.as_str() {
        "kubeconfig" => line.has("merge"),
        "demo" => name == skiff_local::demo::NAMESPACE,
        _ => line.usage.verdict("namespace") == Verdict::Accept,
    };
    let has_cluster =
        line.usage.verdict("context") == Verdict::Accept && !line.path.starts_with("config ");
    if is_used || !has_cluster || skiff_cli::program() == "kubectl" {
        return Ok(());
    }
    let Some(meant) = Cluster::named(name) else { return Ok(()) };
    let flags = selection_flags(line, global);
    let is_for_host = matches!(scope::of(line), Some(Scope::Node(_))) && scope::has_location(line);
    if !is_for_host && Cluster::current(&flags).is_some_and(|target| target.name == name) {
        return Ok(());
    }
    let problem = format!("--namespace {name} does not select the local cluster {name}");
    let selector = meant.selector(&flags, "--context");
    let advice = format!("Remove --namespace, and for that cluster use {selector}");
    line.report_other_target(&problem, &advice)
}

fn check_without_api(line: &CommandLine) -> anyhow::Result<()> {
    // Its `--token` is that of an agent.
    if line.path == "cleanup" {
        return Ok(());
    }
    line.check_unused(&[TLS, TOKENS, IMPERSONATION, TIMEOUT])
}

/// The global flags, without the values that a command's own flags of the same name have set.
fn selection_flags(line: &CommandLine, global: &Global) -> Global {
    let mut flags = global.clone();
    // A script passes these for a variable that is not set.
    for name in [&mut flags.context, &mut flags.cluster, &mut flags.server, &mut flags.user] {
        name.take_if(|name| name.is_empty());
    }
    match line.path.as_str() {
        "check" => flags.server = None,
        "cleanup" => {
            let mut before = std::env::args_os().take_while(|word| word != "cleanup");
            let is_server = |word: &str| word.starts_with("--server") || word.starts_with("-s");
            if !before.any(|word| is_server(&word.to_string_lossy())) {
                flags.server = None;
            }
        }
        "kubeconfig" => issuer::keep_selection(line, &mut flags),
        _ => {}
    }
    flags
}

/// The data directory of the node on this host that the command acts on.
fn data_dir(line: &CommandLine, command: &Command) -> anyhow::Result<PathBuf> {
    match command {
        Command::Cleanup(args) => Ok(args.node()?.usage.dirs.data_dir),
        _ => Ok(node_dirs::data_dir(line.file("data_dir"), line.file("run_dir"))),
    }
}

/// For a command that acts on this host.
fn check_selection(
    line: &CommandLine,
    flags: &Global,
    command: &Command,
    scope: Scope,
) -> anyhow::Result<()> {
    if !selection::is_explicit(flags) {
        return Ok(());
    }
    let data_dir = data_dir(line, command)?;
    let Some(flag) = host::conflict(flags, &data_dir)? else { return Ok(()) };
    let Flag { name, .. } = &flag;
    let path = &line.path;
    if let Some((problem, for_local)) = missing_entry(flags, &flag)? {
        let advice = match scope {
            Scope::Files => format!("Remove {name}"),
            _ => format!("{for_local}For this host, remove {name}"),
        };
        return line.report_other_target(&problem, &advice);
    }
    if scope == Scope::Files {
        let problem = format!("`skiff {path}` acts on its arguments, not on the cluster of {flag}");
        return line.report_other_target(&problem, &format!("Remove {name}"));
    }
    let problem = format!(
        "`skiff {path}` acts on {} of this host, which is not known to belong to the cluster of {flag}",
        data_dir.display()
    );
    let other = match Cluster::current(flags) {
        Some(_) => "remove the flags that name a node of this host, such as --data-dir",
        None if scope == Scope::Node(InLocalCluster::ThroughApi) => "add --all-nodes or --node",
        None => "run the command on one of its machines",
    };
    line.report_other_target(
        &problem,
        &format!("For this host, remove {name}. For that cluster, {other}"),
    )
}

/// If the kubeconfig does not have what `flag` names: that problem, and a sentence about the local
/// cluster that it may mean, or an empty one.
fn missing_entry(flags: &Global, flag: &Flag) -> anyhow::Result<Option<(String, String)>> {
    let list = match flag.name {
        "--context" => "contexts",
        "--cluster" => "clusters",
        _ => return Ok(None),
    };
    let files = Files::load(flags)?;
    if entry(&files.merged(), list, &flag.value).is_some() {
        return Ok(None);
    }
    let problem = format!("{flag} does not exist in {}", files.shown());
    let for_local = Cluster::meant_by(&flag.value).map(|cluster| {
        let selector = cluster.selector(flags, "--context");
        format!("For the local cluster {}, use {selector}. ", cluster.name)
    });
    Ok(Some((problem, for_local.unwrap_or_default())))
}

/// For a command that calls the API.
fn check_directories(line: &CommandLine, flags: &Global, command: &Command) -> anyhow::Result<()> {
    let named = [("data_dir", "--data-dir"), ("run_dir", "--run-dir")];
    let Some((_, flag)) = named.into_iter().find(|(id, _)| line.has(id)) else { return Ok(()) };
    let data_dir = data_dir(line, command)?;
    if !host::connects_elsewhere(flags, &data_dir)? {
        return Ok(());
    }
    let problem = format!(
        "`skiff {}` acts on the cluster of the kubeconfig, to which {} is not known to belong",
        line.path,
        data_dir.display()
    );
    let advice = format!("Choose the cluster with --kubeconfig or --context, and remove {flag}");
    line.report_other_target(&problem, &advice)
}

fn in_local_cluster(
    line: &CommandLine,
    flags: &Global,
    cluster: Cluster,
    how: InLocalCluster,
) -> anyhow::Result<Target> {
    let name = &cluster.name;
    let config = Files::load(flags)?.merged();
    if let Some(flag) = selection::conflict(&config, flags, &|fields| cluster.is_at(fields)) {
        let problem = format!("{flag} does not belong to the local cluster {name}");
        line.report_other_target(&problem, &format!("Remove {}", flag.name))?;
    }
    let mut for_host = format!("For this host, add {}", host::data_dir_flag());
    // With `--merge`, `--kubeconfig` is also the file to which the host's cluster would be added.
    let kubeconfig = flags.kubeconfig.clone().filter(|_| !line.has("merge"));
    let is_explicit = selection::is_explicit(&Global { kubeconfig, ..flags.clone() });
    if is_explicit {
        for_host += ", and remove the flags that choose a cluster";
    }
    if let InLocalCluster::Unsupported(alternative) = how {
        bail!(
            "the context is the local cluster {name}, on which this command does not work. {}. {for_host}",
            describe(alternative, &cluster, flags)?
        );
    }
    if host::installation().is_some() && !is_explicit {
        if line.usage.changes {
            // The command may already have a `--context`, as the name of the new one.
            let selector = if line.path == "kubeconfig" {
                cluster.selector(flags, "--cluster")
            } else {
                format!("--context {}", quote(text(&config, &["current-context"])))
            };
            bail!(
                "the context is the local cluster {name}, and this host has a node of its own, so \
                 nothing was changed. For the local cluster, add {selector}. {for_host}"
            );
        }
        tell(format_args!("The context is the local cluster {name}. {for_host}\n"));
    }
    Ok(match how {
        InLocalCluster::OnServer => Target::Nodes(cluster, Nodes::OneServer),
        InLocalCluster::OnEveryNode => Target::Nodes(cluster, Nodes::All),
        _ => {
            tell(format_args!("Using the local cluster {name}\n"));
            Target::Local(cluster)
        }
    })
}

fn describe(alternative: Alternative, cluster: &Cluster, flags: &Global) -> anyhow::Result<String> {
    Ok(match alternative {
        Alternative::Delete => {
            let delete = skiff_command::cluster("delete").arg(&cluster.name);
            format!("To delete that cluster with its data, run `{delete}`")
        }
        Alternative::PartialRestore => "To restore a part of a backup there, use `skiff backup \
            restore` with --namespace or --claim. To keep a copy of a whole local cluster, use \
            `skiff cluster clone`"
            .to_owned(),
        Alternative::Status => {
            let status = skiff_cli::printed::target(flags)?.admin("status");
            format!(
                "To test that cluster, add --pods or run `{status}`. For the requirements of local \
                 clusters, run `skiff check --rootless`"
            )
        }
        Alternative::UseContext => {
            let print = skiff_command::cluster("kubeconfig").arg(&cluster.name);
            format!("To add a user there, add --user NAME. For its administrator, run `{print}`")
        }
    })
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;
    use std::path::Path;

    use clap::CommandFactory;

    use super::*;
    use crate::command::{Cli, runnable};
    use crate::help::LAYOUT;

    fn read(words: &str) -> CommandLine {
        let words: Vec<OsString> =
            ["skiff"].into_iter().chain(words.split(' ')).map(Into::into).collect();
        skiff_cli::try_parse::<Cli>(&LAYOUT, &words).expect("a valid command line").1
    }

    #[test]
    fn every_command_with_a_directory_of_a_node_has_a_scope() {
        let processes = ["server", "agent", "store", "apiserver", "kubelet", "proxy", "dns"];
        let mut line = read("status");
        for (path, command) in runnable(Cli::command()) {
            let has_directory = command
                .get_arguments()
                .any(|arg| matches!(arg.get_long(), Some("data-dir" | "run-dir")));
            line.path = path;
            if has_directory && !processes.contains(&line.path.as_str()) {
                assert!(scope::of(&line).is_some(), "give `{}` a scope", line.path);
            }
        }
    }

    #[test]
    fn the_flags_decide_what_a_command_acts_on() {
        let on_server = Scope::Node(InLocalCluster::OnServer);
        let whole = Scope::Node(InLocalCluster::Unsupported(Alternative::PartialRestore));
        for (words, expected) in [
            ("snapshot ls", on_server),
            ("snapshot ls --snapshot-dir d", Scope::Files),
            ("snapshot ls --s3-bucket b", Scope::Files),
            ("snapshot ls --s3-bucket b --s3", on_server),
            ("snapshot prune --snapshot-retention 1 --snapshot-dir d", on_server),
            ("snapshot prune --snapshot-retention 1 --snapshot-dir d --cluster-id a", Scope::Files),
            ("snapshot status a-listed-name", on_server),
            ("snapshot status dir/file", Scope::Files),
            ("backup verify b --dir d", Scope::Files),
            ("backup restore b --dir d", whole),
            ("-n shop backup restore b --dir d", on_server),
            ("backup restore b --dir d --object cm/a", on_server),
            ("backup restore b --dir d --claim a/b", on_server),
            ("backup restore b --dir d --claim a/b --to-dir e", Scope::Files),
            ("image ls --all-nodes", Scope::Api),
            ("image ls --node a", Scope::Api),
            ("image ls -l a=b", Scope::Api),
            ("image ls --all-nodes=false", Scope::Node(InLocalCluster::ThroughApi)),
            ("check --pods", Scope::HostAndApi),
            ("check --rootless", Scope::Files),
        ] {
            assert_eq!(scope::of(&read(words)), Some(expected), "{words}");
        }
    }

    #[test]
    fn only_a_flag_that_was_typed_names_a_node() {
        assert!(!scope::has_location(&read("member list")));
        for words in [
            "member --data-dir /var/lib/skiff list",
            "member list --endpoint https://a",
            "snapshot save --endpoints https://a",
            "snapshot save --cacert a",
            "snapshot save --cert a",
            "snapshot save --key a",
            "image --run-dir /a prune",
            "image prune --containerd-address /a",
            "cleanup --config a",
        ] {
            assert!(scope::has_location(&read(words)), "{words}");
        }
    }

    #[test]
    fn a_command_is_passed_on_with_its_own_arguments() {
        let line =
            read("--context c backup create --dir /d --allow-incomplete=true --exclude a,b -- -x");
        let convert = |path: &Path| Ok(PathBuf::from(format!("/host{}", path.display())));
        assert_eq!(
            line.arguments(&[], &convert).expect("arguments"),
            ["--allow-incomplete", "--exclude=a", "--exclude=b", "--dir=/host/d", "--", "-x"]
        );
    }
}
