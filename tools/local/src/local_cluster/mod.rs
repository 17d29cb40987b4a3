//! `skiff cluster`: local clusters, whose nodes are namespaces of this machine.
//!
//! Each running cluster has one `supervisor` process, which owns its user namespace, its network and
//! its nodes. The commands send it requests over a Unix socket in the cluster's directory.

mod args;
mod context;
mod control;
mod lifecycle;
mod namespaces;
mod nodes;
pub mod requirements;
mod spec;
mod state;
mod supervisor;

use anyhow::{anyhow, ensure};
use skiff_admin::check::{Finding, report};
use skiff_cli::Global;

pub use self::args::ClusterArgs;
use self::args::{DEFAULT_NAME, Internal, Verb};
use self::control::Request;
pub use self::state::Cluster;

/// `skiff check --rootless`. Returns the exit code.
pub async fn check() -> anyhow::Result<i32> {
    let problems = lifecycle::probe().await?;
    let works = problems.iter().all(|problem| !problem.is_fatal);
    let good =
        works.then(|| Finding::Good("a test cluster became Ready and ran a container".into()));
    let found =
        problems.into_iter().map(|p| Finding::Missing(p.what, p.fix).required_if(p.is_fatal));
    Ok(report(&good.into_iter().chain(found).collect::<Vec<_>>()))
}

pub async fn run(global: &Global, args: ClusterArgs) -> anyhow::Result<i32> {
    let current = || match Cluster::current(global) {
        Some(cluster) => Ok(cluster.name),
        None if global.context.is_some() => Err(anyhow!("--context is not a local cluster")),
        None => Ok(DEFAULT_NAME.to_owned()),
    };
    let select = |target: args::Target| Cluster::open(&target.name.map_or_else(current, Ok)?);
    // Deleting the wrong cluster loses data, so these commands do not guess.
    let named = |cluster: args::Name| {
        cluster.name.map(Ok).unwrap_or_else(|| {
            let name = current()?;
            ensure!(name == DEFAULT_NAME, "add the cluster's name; that of the context is {name}");
            Ok(name)
        })
    };
    match args.verb {
        Verb::Create { cluster_name, no_context, create } => {
            let kubeconfig = (!no_context).then(|| context::file(global)).transpose()?;
            lifecycle::create(
                global,
                cluster_name.name.as_deref().unwrap_or(DEFAULT_NAME),
                *create,
                kubeconfig,
            )
            .await?;
        }
        Verb::Run { create, command } => return lifecycle::run(*create, &command).await,
        Verb::List => lifecycle::list()?,
        Verb::Start { cluster_name, node, boot } => {
            lifecycle::start(global, &named(cluster_name)?, node, &boot).await?;
        }
        Verb::Stop(cluster) => lifecycle::stop(&named(cluster)?)?,
        Verb::Delete { cluster_name, node: None } => lifecycle::delete(&named(cluster_name)?)?,
        Verb::Delete { cluster_name, node: Some(node) } => {
            nodes::delete(&Cluster::open(&named(cluster_name)?)?, node).await?;
        }
        Verb::Nodes(target) => nodes::list(&select(target)?)?,
        Verb::Shell { target, node, command } => {
            return nodes::shell(&select(target)?, node, &command);
        }
        Verb::Kill { target, node, signal } => nodes::kill(&select(target)?, node, signal).await?,
        Verb::Partition { target, node, others, one_way } => {
            select(target)?.request(&Request::Partition { node, others, one_way })?;
            skiff_cli::out::print(format_args!("Partitioned {node}\n"));
        }
        Verb::Heal { target, node, network_only, boot } => {
            nodes::heal(&select(target)?, node, (!network_only).then_some(&boot)).await?;
        }
        Verb::Internal(Internal::Supervise { .. }) => supervisor::run().await?,
        Verb::Internal(Internal::Init { node, own_cgroups }) => {
            supervisor::init(node, own_cgroups)?
        }
        Verb::Internal(Internal::Remove { name }) => {
            let dir = state::directory(&name)?;
            namespaces::become_root()?;
            state::remove_tree(&dir)?;
            if let Err(error) = state::collect_layers(&dir) {
                skiff_cli::out::tell(format_args!("warning: {error:#}\n"));
            }
        }
    }
    Ok(0)
}
