//! `skiff cluster`: local clusters, whose nodes are namespaces of this machine.
//!
//! Each running cluster has one `supervisor` process, which owns its user namespace, its network and
//! its nodes. The commands send it requests over a Unix socket in the cluster's directory.

mod administration;
mod args;
mod binary;
mod clone;
mod config;
mod context;
mod control;
mod create;
mod lifecycle;
mod listing;
mod lookup;
mod namespaces;
mod node_data;
mod node_id;
mod nodes;
mod pods;
mod port;
pub mod private_volumes;
mod requirements;
mod selection;
mod spec;
mod state;
pub mod subordinate;
mod supervisor;

use anyhow::ensure;
use skiff_admin::check::{Finding, report};
use skiff_cli::help::LocalNames;
use skiff_cli::{CommandLine, Global};

pub use self::administration::{Nodes, record_administered_node};
pub use self::args::ClusterArgs;
use self::args::{Create, DEFAULT_NAME, Internal, PortVerb, Verb};
use self::control::Request;
use self::create::Origin;
use self::port::Change;
pub use self::port::{Port, Protocol};
use self::selection::Selection;
pub use self::spec::{HOST_ADDRESS_VARIABLE, HOST_NAME, PODS_STOPPED};
pub use self::state::Cluster;
use crate::{cache, registry};

/// The names that a shell offers.
pub fn names(global: &Global, wanted: &LocalNames) -> Vec<String> {
    let cluster = match wanted {
        LocalNames::Clusters => {
            return state::base().map(|dir| state::entries(&dir)).unwrap_or_default();
        }
        LocalNames::Nodes(Some(name)) => Cluster::named(name),
        LocalNames::Nodes(None) => {
            Cluster::current(global).or_else(|| Cluster::named(DEFAULT_NAME))
        }
    };
    cluster.iter().flat_map(Cluster::nodes).map(|node| node.to_string()).collect()
}

/// `skiff check --rootless`. Returns the exit code.
pub async fn check(output: skiff_admin::output::OutputArgs) -> anyhow::Result<i32> {
    let problems = create::probe().await?;
    let works = problems.iter().all(|problem| !problem.is_fatal);
    let good =
        works.then(|| Finding::Good("a test cluster became Ready and ran a container".into()));
    let found =
        problems.into_iter().map(|p| Finding::Missing(p.what, p.fix).required_if(p.is_fatal));
    Ok(report(&good.into_iter().chain(found).collect::<Vec<_>>(), output))
}

pub async fn run(global: &Global, line: &CommandLine, args: ClusterArgs) -> anyhow::Result<i32> {
    let selection = Selection { global, line };
    let select = |target: args::Target| selection.open(target.name);
    let named = |name: args::Name| selection.name(name);
    let kubeconfig = |no_context: bool| (!no_context).then(|| context::file(global)).transpose();
    match args.verb {
        Verb::Create { cluster_name, no_context, create } => {
            let Create { config, shape, boot } = *create;
            let config = config::load(config.as_deref(), shape)?;
            let given = cluster_name.given().or(config.name.clone());
            let is_named = given.is_some();
            let name = given.unwrap_or(DEFAULT_NAME.into());
            selection.check_new(&name, is_named)?;
            create::create(
                global,
                &name,
                &Origin::Empty(config.into()),
                &boot,
                kubeconfig(no_context)?,
            )
            .await?;
        }
        Verb::Clone { source, name, ports, no_context, boot } => {
            selection.check_new(&name, true)?;
            let origin = Origin::Clone(Cluster::open(&source)?.into(), ports);
            create::create(global, &name, &origin, &boot, kubeconfig(no_context)?).await?;
        }
        Verb::Run { create, from, keep_on_failure, command } => {
            let Create { config, shape, boot } = *create;
            let origin = match from {
                Some(source) => Origin::Clone(Cluster::open(&source)?.into(), shape.options.ports),
                None => Origin::Empty(config::load(config.as_deref(), shape)?.into()),
            };
            return create::run(&origin, &boot, keep_on_failure, &command).await;
        }
        Verb::List(listing) => {
            lifecycle::remove_abandoned();
            listing::clusters(&listing)?;
        }
        Verb::Kubeconfig { name, name_flag } => {
            skiff_cli::out::print(format_args!(
                "{}",
                context::text(&selection.open(name.or(name_flag))?)?
            ));
        }
        Verb::Port(PortVerb::List { target, listing }) => {
            listing::ports(&select(target)?, &listing)?
        }
        Verb::Port(PortVerb::Get { target, port }) => {
            listing::print_address(&select(target)?, port)?
        }
        Verb::Port(PortVerb::Add { target, ports, host }) => {
            let (cluster, published) = (select(target)?, ports.into_iter().map(Change::Publish));
            let mut changes = published.chain(host.into_iter().map(Change::AllowHost));
            changes.try_for_each(|change| listing::change_port(&cluster, change))?;
        }
        Verb::Port(PortVerb::Remove { target, ports, host }) => {
            let (cluster, published) = (select(target)?, ports.into_iter().map(Change::Unpublish));
            let mut changes = published.chain(host.into_iter().map(Change::DenyHost));
            changes.try_for_each(|change| listing::change_port(&cluster, change))?;
        }
        Verb::Cache(args) => cache::run(args, &state::image_cache()?)?,
        Verb::PruneRegistry { target, prune } => {
            let cluster = select(target)?;
            ensure!(
                cluster.spec.registry_port().is_some(),
                "the cluster {} has no registry",
                cluster.name
            );
            registry::prune(&prune, &cluster.dir.join(state::REGISTRY_DIR))?;
        }
        Verb::Start { cluster_name, node, boot } => {
            lifecycle::start(global, &named(cluster_name)?, node, &boot).await?;
        }
        Verb::Stop { cluster_name, timeout } => {
            lifecycle::stop(&named(cluster_name)?, timeout.positive().unwrap_or_default()).await?;
        }
        Verb::Delete { cluster_name, node: None, .. } => lifecycle::delete(&named(cluster_name)?)?,
        Verb::Delete { cluster_name, node: Some(node), yes } => {
            nodes::delete(&Cluster::open(&named(cluster_name)?)?, node, yes).await?;
        }
        Verb::Nodes { target, listing } => listing::nodes(&select(target)?, &listing)?,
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
        Verb::Internal(Internal::Copy { source, name }) => clone::copy_files(&source, &name)?,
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
