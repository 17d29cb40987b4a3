//! The cluster on which a `skiff cluster` command acts, compared with kubectl's global flags.

use std::path::Path;

use anyhow::bail;
use serde_json::Value;
use skiff_cli::kubeconfig::selection::{self, Flag};
use skiff_cli::kubeconfig::{Files, entry};
use skiff_cli::manifest::text;
use skiff_cli::out::tell;
use skiff_cli::{CommandLine, Global};

use super::args::{DEFAULT_NAME, Name};
use super::context;
use super::state::{Cluster, directory};

pub struct Selection<'a> {
    pub global: &'a Global,
    pub line: &'a CommandLine,
}

/// Where the name of the cluster comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Argument,
    /// The context, if that is a local cluster's.
    Context,
    /// The command takes no name from the context.
    Default,
}

impl Selection<'_> {
    /// The named cluster, otherwise that of the context, otherwise the default one.
    pub fn open(&self, name: Option<String>) -> anyhow::Result<Cluster> {
        if let Some(name) = name {
            self.check(&name, Source::Argument)?;
            return Cluster::open(&name);
        }
        if let Some(cluster) = Cluster::current(self.global) {
            self.check(&cluster.name, Source::Context)?;
            return Ok(cluster);
        }
        self.check(DEFAULT_NAME, Source::Context)?;
        let cluster = Cluster::open(DEFAULT_NAME)?;
        if self.line.usage.changes || selection::is_explicit(self.global) {
            tell(format_args!("Using the local cluster {DEFAULT_NAME}\n"));
        }
        Ok(cluster)
    }

    /// Deleting the wrong cluster loses data, so the context is no substitute for a name.
    pub fn name(&self, name: Name) -> anyhow::Result<String> {
        if let Some(name) = name.given() {
            self.check(&name, Source::Argument)?;
            return Ok(name);
        }
        self.check(DEFAULT_NAME, Source::Default)?;
        if let Some(Cluster { name, .. }) = Cluster::current(self.global)
            && name != DEFAULT_NAME
        {
            // With `-n default`, the user does not mean the cluster of the context.
            let command = self.command_for(&name).filter(|_| self.global.namespace.is_none());
            let command = command.map(|command| format!(": run `{command}`"));
            bail!(
                "add the cluster's name; that of the context is {name}{}",
                command.unwrap_or_default()
            );
        }
        Ok(DEFAULT_NAME.to_owned())
    }

    /// For a cluster that is about to be created. `--kubeconfig` is the file for its context.
    pub fn check_new(&self, name: &str, is_named: bool) -> anyhow::Result<()> {
        let flags = Global { kubeconfig: None, ..self.compared_flags(name, is_named) };
        let Some(flag) = conflict(&flags, &Value::Null, name, None) else { return Ok(()) };
        let problem =
            format!("{flag} does not set the name of the new cluster, which would be {name}");
        let wanted = flag.value.strip_prefix("skiff-").unwrap_or(&flag.value);
        let mut advice = format!("Remove {}", flag.name);
        if !is_named && flag.name != "--user" && directory(wanted).is_ok() {
            advice += &format!(". {}", self.advice_for(&flag, wanted));
        }
        self.line.report_other_target(&problem, &advice)
    }

    /// The flags that may name another cluster. Beside a name, `-n` is only an unused flag.
    fn compared_flags(&self, name: &str, is_named: bool) -> Global {
        let mut flags = self.global.clone();
        if flags.namespace.take_if(|namespace| is_named && namespace != name).is_some() {
            tell(format_args!("Warning: --namespace has no effect: the cluster is {name}\n"));
        }
        flags
    }

    fn check(&self, name: &str, source: Source) -> anyhow::Result<()> {
        let is_named = source == Source::Argument;
        let global = &self.compared_flags(name, is_named);
        let config = if selection::is_explicit(global) {
            Files::load(global)?.merged()
        } else {
            Value::Null
        };
        let cluster = Cluster::open(name).ok();
        let flag = conflict(global, &config, name, cluster.as_ref())
            .or_else(|| other_kubeconfig(global, &config, cluster.as_ref(), is_named));
        let Some(flag) = flag else { return Ok(()) };
        let remove = removal(global, &flag, name, source);
        let Some(meant) = meant_cluster(global, &flag, name) else {
            let problem = format!("{flag} is not a local cluster");
            let advice = format!("{remove}, or see `{}`", skiff_command::cluster("list"));
            if flag.name == "--context" && !is_named {
                bail!("{problem}. {advice}");
            }
            return self.line.report_other_target(&problem, &advice);
        };
        let problem = format!("{flag} does not select the cluster, which would be {name}");
        let advice = if is_named {
            format!("Remove {}, or change the name to {meant}", flag.name)
        } else {
            format!("{remove}. {}", self.advice_for(&flag, &meant))
        };
        self.line.report_other_target(&problem, &advice)
    }

    /// How a command line without a name acts on the cluster that `flag` seems to mean.
    fn advice_for(&self, flag: &Flag, name: &str) -> String {
        match self.command_for(name) {
            Some(command) => format!("For the cluster {name}, run `{command}`"),
            None => format!("For the cluster {name}, replace {} with `--name {name}`", flag.name),
        }
    }

    /// The whole command for another cluster, if the name is its only argument.
    fn command_for(&self, name: &str) -> Option<skiff_command::Command> {
        let same = |path: &Path| Ok(path.to_owned());
        let others = self.line.arguments(&["name", "name_flag"], &same).ok()?;
        if !others.is_empty() {
            return None;
        }
        let cluster = skiff_command::host("cluster").with(&skiff_command::local_clusters());
        let command =
            self.line.path.split(' ').skip(1).fold(cluster, |command, word| command.arg(word));
        match self.line.path.as_str() {
            "cluster create" if self.global.kubeconfig.is_some() => None,
            "cluster create" | "cluster start" | "cluster stop" | "cluster delete" => {
                Some(command.arg(name))
            }
            _ => Some(command.flag("--name", name)),
        }
    }
}

/// The advice to remove `flag`, with what the command does then. With the flag, its target is `name`.
fn removal(global: &Global, flag: &Flag, name: &str, source: Source) -> String {
    let mut rest = global.clone();
    match flag.name {
        "--kubeconfig" => rest.kubeconfig = None,
        "--context" => rest.context = None,
        "--cluster" => rest.cluster = None,
        "--server" => rest.server = None,
        _ => {}
    }
    let current = Cluster::current(&rest).map(|cluster| cluster.name);
    let current = current.as_deref().unwrap_or(DEFAULT_NAME);
    match source {
        Source::Context => format!("Remove {} to act on the cluster {current}", flag.name),
        Source::Default if current != name => {
            format!("Remove {}, and add the cluster's name", flag.name)
        }
        Source::Argument | Source::Default => {
            format!("Remove {} to act on the cluster {name}", flag.name)
        }
    }
}

/// The first flag other than `--kubeconfig` that does not refer to the cluster of this name.
fn conflict(
    global: &Global,
    config: &Value,
    name: &str,
    cluster: Option<&Cluster>,
) -> Option<Flag> {
    if let Some(namespace) = global.namespace.as_deref().filter(|given| *given != name) {
        return Some(Flag::new("--namespace", namespace));
    }
    let mut flags = Global { kubeconfig: None, ..global.clone() };
    // The cluster may have no context yet, or none any more.
    let named = [
        ("contexts", &mut flags.context),
        ("clusters", &mut flags.cluster),
        ("users", &mut flags.user),
    ];
    for (list, flag) in named {
        flag.take_if(|given| {
            let is_own = given.strip_prefix("skiff-") == Some(name) || given == name;
            is_own && entry(config, list, given).is_none()
        });
    }
    let is_target = |fields: &Value| cluster.is_some_and(|cluster| cluster.is_at(fields));
    selection::conflict(config, &flags, &is_target)
}

/// `--kubeconfig`, if that file has nothing to do with the cluster.
fn other_kubeconfig(
    global: &Global,
    config: &Value,
    cluster: Option<&Cluster>,
    is_named: bool,
) -> Option<Flag> {
    let path = global.kubeconfig.as_ref()?;
    let cluster = cluster?;
    let mut entries = config["clusters"].as_array().into_iter().flatten();
    let is_listed = entries.any(|entry| cluster.is_at(&entry["cluster"]));
    let is_own_file = context::file(global).is_ok_and(|file| cluster.spec.kubeconfig == Some(file));
    let selects_nothing = is_named && text(config, &["current-context"]).is_empty();
    if is_listed || is_own_file || selects_nothing {
        return None;
    }
    Some(Flag::new("--kubeconfig", &path.to_string_lossy()))
}

/// The local cluster, other than `target`, that the user probably means by a flag.
fn meant_cluster(global: &Global, flag: &Flag, target: &str) -> Option<String> {
    let spelled = [Some(flag.value.as_str()), flag.value.strip_prefix("skiff-")];
    let existing = spelled.into_iter().flatten().find(|name| Cluster::open(name).is_ok());
    let selected = || {
        let selects = !matches!(flag.name, "--namespace" | "--user");
        Cluster::current(global).filter(|_| selects).map(|cluster| cluster.name)
    };
    existing.map(str::to_owned).or_else(selected).filter(|name| name != target)
}
