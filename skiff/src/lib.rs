//! The one binary: cluster parts, client, and CNI plugin, by how it is called.

mod agent;
mod backup;
mod cert;
mod check;
mod claims;
mod cleanup;
mod command;
mod config;
mod demo;
mod directories;
mod envtest;
mod health;
mod help;
mod image;
mod image_pull;
mod kubeconfig;
mod local_cluster;
mod member;
mod port;
#[cfg(test)]
mod released;
mod roles;
mod secrets_encrypt;
mod server;
mod simulate;
mod snapshot;
mod status;
mod store;
mod store_client;
mod systemd;
mod token;
mod user;
mod volume;

use std::process::ExitCode;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use skiff_kubelet::runtime::layer_decoder;

use crate::command::{Cli, Command};

#[global_allocator]
static ALLOCATOR: skiff_kit::memory::Allocator = skiff_kit::memory::Allocator;

/// All that the program does; the result is its exit code.
pub fn main() -> ExitCode {
    // A kubelet calls network plugins by their own names, with the command in the environment.
    if std::env::var_os("CNI_COMMAND").is_some() {
        return skiff_cni::run_from_env();
    }
    if std::env::args_os().nth(1).is_some_and(|argument| argument == layer_decoder::ARGUMENT) {
        return layer_decoder::run();
    }
    let cli = match skiff_cli::program() {
        "kubectl" => {
            let skiff_cli::Kubectl { global, verb } = skiff_cli::parse(&Default::default());
            Cli { global, command: Command::Verb(verb.into()) }
        }
        _ => match envtest::Asset::parse() {
            Some(asset) => Cli { global: Default::default(), command: Command::Asset(asset) },
            None => skiff_cli::parse(&help::LAYOUT),
        },
    };
    match run(cli) {
        Ok(code) => ExitCode::from(u8::try_from(code).unwrap_or(1)),
        Err(error) => {
            eprintln!("{}", skiff_cli::error_line(&error));
            ExitCode::from(systemd::report_failure(&error))
        }
    }
}

fn run(cli: Cli) -> anyhow::Result<i32> {
    skiff_kit::tls::install_provider();
    let runtime = runtime(&cli.command)?;
    let outcome = runtime.block_on(dispatch(cli));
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
            skiff_kit::memory::server_runtime()
        }
        Command::Asset(_) => {
            allow_many_files();
            skiff_kit::memory::server_runtime()
        }
        _ => tokio::runtime::Builder::new_current_thread().enable_all().build(),
    }
}

/// A shell allows 1,024 open files unless more are asked for. That would be some 300 clients of the
/// ingress.
fn allow_many_files() {
    // As in the service's unit. Containers inherit it, and some programs go through every number.
    const ENOUGH: u64 = 1 << 20;
    if let Ok((now, most)) = getrlimit(Resource::RLIMIT_NOFILE) {
        // With fewer it runs all the same, and the ingress tells how many clients it serves.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, most.min(ENOUGH).max(now), most);
    }
}

async fn dispatch(cli: Cli) -> anyhow::Result<i32> {
    let outcome = match cli.command {
        Command::Server(args) => server::run(*args).await.map(|()| 0),
        Command::Agent(args) => agent::run(*args).await.map(|()| 0),
        Command::Cluster(args) => local_cluster::run(&cli.global, args).await,
        Command::Token(args) => token::run(&cli.global, args).await,
        Command::Store(args) => store::run(args, Default::default()).await.map(|()| 0),
        Command::Role(role) => roles::run(&cli.global, role).await.map(|()| 0),
        Command::Snapshot(args) => snapshot::run(args).await,
        Command::Backup(args) => backup::run(args).await,
        Command::Volume(args) => volume::run(&cli.global, args).await,
        Command::Status(args) => status::run(&cli.global, &args).await,
        Command::Member(args) => member::run(args).await,
        Command::Cert(args) => cert::run(&cli.global, args).await,
        Command::SecretsEncrypt(args) => secrets_encrypt::run(args).await,
        Command::Image(args) => image::run(&cli.global, args).await,
        Command::Check(args) => check::run(&cli.global, &args).await,
        Command::Cleanup(args) => cleanup::run(&args).await,
        Command::Kubeconfig(args) => user::run(&cli.global, args),
        Command::Demo(args) => demo::run(&cli.global, args).await,
        Command::Simulate(args) => simulate::run(&cli.global, args).await,
        Command::Envtest(args) => envtest::install(&args),
        Command::Asset(asset) => asset.run().await.map(|()| 0),
        Command::Verb(verb) => skiff_cli::run(cli.global, verb).await,
    };
    outcome.map_err(server::address::restart_if_moved)
}
