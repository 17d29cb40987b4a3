//! The one binary: cluster parts, client, and CNI plugin, by how it is called.

mod command;
mod config;
mod global_flags;
mod help;
mod kubelet_tools;
mod parent;
mod privacy;
#[cfg(test)]
mod released;
mod run;
mod systemd;
mod target;

use std::process::ExitCode;

use skiff_admin as admin;
use skiff_cli::CommandLine;
use skiff_host::limits::allow_many_files;
use skiff_local::{demo, envtest, hints, local_cluster};

use crate::command::{Cli, Command};
use crate::config::ServerArgs;
use crate::config::envtest::Asset;
use crate::target::{Denied, Target};

#[global_allocator]
static ALLOCATOR: skiff_kit::memory::Allocator = skiff_kit::memory::Allocator;

/// All that the program does; the result is its exit code.
pub fn main() -> ExitCode {
    // A kubelet calls network plugins by their own names, with the command in the environment.
    if std::env::var_os("CNI_COMMAND").is_some() {
        privacy::create_private_files();
        return skiff_cni::run_from_env();
    }
    let outcome = if skiff_cli::program() == "kubectl" {
        let (skiff_cli::Kubectl { global, verb }, line) = skiff_cli::parse(&Default::default());
        run(Cli { global, command: Command::Verb(verb.into()) }, &line)
    } else if let Some(asset) = Asset::parse() {
        run_asset(asset)
    } else {
        let (cli, line) = skiff_cli::parse(&help::LAYOUT);
        run(cli, &line)
    };
    match outcome {
        Ok(code) => ExitCode::from(u8::try_from(code).unwrap_or(1)),
        Err(error) => ExitCode::from(systemd::report_failure(&error)),
    }
}

fn run(cli: Cli, line: &CommandLine) -> anyhow::Result<i32> {
    target::check_namespace(line, &cli.global)?;
    line.check()?;
    keep_private(&cli.command);
    block_on(runtime(&cli.command)?, dispatch(cli, line))
}

fn keep_private(command: &Command) {
    if let Err(error) = privacy::hide_credentials() {
        eprintln!(
            "Warning: other users of this host can read the credentials in this command line: {error}"
        );
    }
    match command {
        Command::Server(_) | Command::Agent(_) | Command::Role(_) | Command::Image(_) => {
            privacy::create_files_for_containers();
        }
        // These write the user's own files or run the user's own programs.
        Command::Verb(_) | Command::Cluster(_) | Command::Envtest(_) => {}
        _ => privacy::create_private_files(),
    }
}

/// The programs of envtest have the flags of etcd and kube-apiserver, and none of kubectl's.
fn run_asset(asset: Asset) -> anyhow::Result<i32> {
    privacy::create_private_files();
    allow_many_files();
    block_on(skiff_kit::memory::server_runtime()?, async {
        run::envtest::run(asset).await.map(|()| 0).map_err(run::address::restart_if_moved)
    })
}

fn block_on(
    runtime: tokio::runtime::Runtime,
    work: impl Future<Output = anyhow::Result<i32>>,
) -> anyhow::Result<i32> {
    skiff_kit::tls::install_provider();
    let outcome = runtime.block_on(work);
    // A blocked thread, such as one that reads stdin, must not hold the process.
    runtime.shutdown_background();
    outcome
}

/// Long-running commands get several worker threads, and the others run on one thread.
fn runtime(command: &Command) -> std::io::Result<tokio::runtime::Runtime> {
    match command {
        Command::Server(_) | Command::Agent(_) | Command::Store(_) | Command::Role(_) => {
            allow_many_files();
            systemd::adopt();
            if keeps_serving(command) {
                parent::fork()?;
            }
            skiff_kit::memory::server_runtime()
        }
        _ => tokio::runtime::Builder::new_current_thread().enable_all().build(),
    }
}

/// The command reports a configuration file that cannot be read.
fn keeps_serving(command: &Command) -> bool {
    let flag = match command {
        Command::Server(args) => {
            let with_node = args.clone().load().ok().filter(|args| !args.disable_agent);
            with_node.map(|args| args.restart.keep_serving)
        }
        Command::Agent(args) => args.clone().load().ok().map(|args| args.restart.keep_serving),
        _ => None,
    };
    flag.is_some_and(|flag| flag.unwrap_or_else(systemd::is_present))
}

async fn dispatch(mut cli: Cli, line: &CommandLine) -> anyhow::Result<i32> {
    let local = match target::choose(line, &cli.global, &cli.command)? {
        Target::Given => None,
        Target::Local(cluster) => Some(cluster),
        Target::Nodes(cluster, nodes) => {
            return cluster.administer(nodes, line, cli.global.namespace.as_deref());
        }
    };
    let denied = if local.is_none() { Denied::find(line, &cli.command) } else { None };
    if cli.command.gives_advice() {
        cli.global.local = hints::describe(&cli.global);
    }
    let client = cli.command.is_client().then(|| cli.global.clone());
    let outcome = match cli.command {
        Command::Server(args) => run::server::run(*args).await.map(|()| 0),
        Command::Agent(args) => run::agent::run(*args).await.map(|()| 0),
        Command::Cluster(args) => local_cluster::run(&cli.global, line, args).await,
        Command::Token(args) => admin::token::run(&cli.global, args).await,
        Command::Store(args) => run::store::run(args, Default::default()).await.map(|()| 0),
        Command::Role(role) => run::standalone::run(&cli.global, role).await.map(|()| 0),
        Command::Snapshot(args) => admin::snapshot::run(args, ServerArgs::server_keys).await,
        Command::Backup(args) => {
            admin::backup::run(args, cli.global.namespace.as_deref(), ServerArgs::server_keys).await
        }
        Command::Volume(args) => admin::volume::run(&cli.global, args).await,
        Command::Status(args) => admin::status::run(&cli.global, &args).await,
        Command::Member(args) => admin::member::run(args).await,
        Command::Cert(args) => admin::cert::run(&cli.global, args).await,
        Command::SecretsEncrypt(args) => admin::secrets_encrypt::run(args).await,
        Command::Image(args) => {
            admin::image::run(&cli.global, args, local.is_some(), &kubelet_tools::NodeRuntime).await
        }
        Command::Check(args) if args.rootless => local_cluster::check(args.output).await,
        Command::Check(args) if local.is_some() => {
            Ok(admin::check::run_pods(&cli.global, args.node_name(), args.output).await)
        }
        Command::Check(args) => {
            let output = args.output;
            Ok(admin::check::run(&cli.global, args.request()?, output).await)
        }
        Command::Cleanup(args) => {
            skiff_kit::telemetry::init("warn");
            admin::cleanup::run(args.node()?, args.data).await
        }
        Command::HostShutdown => run::host_shutdown::run().await,
        Command::Kubeconfig(mut args) => {
            if let Some(cluster) = local {
                let url = cluster.spec.api_url();
                args = args.for_cluster(cluster.data_dir(), url, &cluster.context_name());
            }
            admin::user::run(&cli.global, args)
        }
        Command::Demo(args) => demo::run(&cli.global, args).await,
        Command::Simulate(args) => run::simulate::run(&cli.global, args).await,
        Command::Envtest(args) => envtest::install(&args),
        Command::Verb(verb) => skiff_cli::run(cli.global, verb).await,
    };
    outcome.map_err(|error| match (&denied, &client) {
        (Some(denied), _) => denied.explain(error),
        (None, Some(global)) => hints::explain_failure(global, error),
        (None, None) => run::address::restart_if_moved(error),
    })
}
