//! `skiff backup`: the cluster and its local volumes, in a directory or a bucket.

#![allow(clippy::result_large_err)]

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use skiff_backup::sealed::Passphrase;
use skiff_backup::snapshot::Source;
use skiff_backup::status;
use skiff_backup::target::Target;
use skiff_backup::volumes::{
    self, BackupError, Cluster, CreateRequest, HostRequest, Listed, Progress, Repository, Summary,
    format_bytes,
};
use skiff_cli::out::{print, tell};
use skiff_cli::table;
use skiff_cluster::directories::DATA_DIR;
use skiff_cluster::node_name;
use skiff_proto::Timestamp;
use skiff_proto::names::is_subdomain;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;

use crate::s3::{S3Args, ServerFile};
use crate::store_client::StoreClientArgs;

const TERMINAL_REFRESH: Duration = Duration::from_millis(200);
/// Between progress lines if standard error is not a terminal.
const LOG_REFRESH: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Box<BackupCommand>,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Back up the cluster and the skiff-local volumes of all nodes
    Create(CreateArgs),
    /// List the finished backups, with the newest last
    #[command(alias = "ls")]
    List(PlaceArgs),
    /// Read and check every part of a backup, without restoring it
    Verify(VerifyArgs),
    /// Restore a backup on a new server, or one claim in a running cluster
    Restore(RestoreArgs),
    /// Delete backups, also unfinished ones
    Delete(DeleteArgs),
}

#[derive(Debug, Args)]
struct PlaceArgs {
    /// Directory of the backups
    #[arg(long, value_name = "DIR", conflicts_with_all = ["s3", "s3_bucket"])]
    dir: Option<PathBuf>,
    #[command(flatten)]
    s3: S3Args,
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// Name of the backup [default: the node name and the time]
    name: Option<String>,
    /// Skip the volumes that cannot be read, such as those of a node that is down, instead of failing
    #[arg(long)]
    allow_incomplete: bool,
    /// Encrypt the backup with the passphrase in this file [default: with --s3, the server's]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    store: StoreClientArgs,
    #[command(flatten)]
    place: PlaceArgs,
}

#[derive(Debug, Args)]
struct VerifyArgs {
    /// A name that `skiff backup list` shows
    name: String,
    /// Decrypt the backup with the passphrase in this file [default: with --s3, the server's]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    place: PlaceArgs,
}

#[derive(Debug, Args)]
struct RestoreArgs {
    /// A name that `skiff backup list` shows
    name: String,
    /// Replace only the data of this claim, and create the claim if it was deleted
    #[arg(long, value_name = "NAMESPACE/NAME")]
    claim: Option<String>,
    /// Node name of the new server, or the node for a claim that was deleted [default: as in the
    /// backup]
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    /// Keep the volumes that this host already has, instead of failing
    #[arg(long, conflicts_with = "claim")]
    keep_volumes: bool,
    /// Decrypt the backup with the passphrase in this file [default: with --s3, the server's]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Data directory of the server
    #[arg(long, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    place: PlaceArgs,
}

#[derive(Debug, Args)]
struct DeleteArgs {
    /// Names that `skiff backup list` shows
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Data directory of the server, whose record of the last backup is updated
    #[arg(long, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    place: PlaceArgs,
}

pub async fn run(args: BackupArgs, server: ServerFile) -> anyhow::Result<i32> {
    match *args.command {
        BackupCommand::Create(args) => create(args, server).await?,
        BackupCommand::List(place) => spawn_blocking(move || list(&place, server)).await??,
        BackupCommand::Verify(args) => verify(args, server).await?,
        BackupCommand::Restore(args) => restore(args, server).await?,
        BackupCommand::Delete(args) => delete(args, server).await?,
    }
    Ok(0)
}

impl PlaceArgs {
    fn target(&self, data_dir: &Path, server: ServerFile) -> anyhow::Result<Target> {
        let target = self.s3.target(server)?.or_else(|| self.dir.clone().map(Target::Directory));
        let target =
            target.context("set --dir, --s3 or --s3-bucket to the place of the backups")?;
        Ok(target.absolute().check_mounted(data_dir)?)
    }

    fn repository(
        &self,
        passphrase_file: Option<PathBuf>,
        data_dir: &Path,
        server: ServerFile,
    ) -> anyhow::Result<Repository> {
        let passphrase = self.s3.passphrase_file(passphrase_file, server)?;
        let passphrase = passphrase.as_deref().map(Passphrase::read).transpose()?;
        Ok(Repository { target: self.target(data_dir, server)?, passphrase })
    }
}

async fn create(args: CreateArgs, server: ServerFile) -> anyhow::Result<()> {
    let (repository, data_dir) = (
        args.place.repository(args.passphrase_file, &args.store.data_dir, server)?,
        &args.store.data_dir,
    );
    let hint = || {
        format!(
            "{} is not a server's data directory: run this as root on a server, or set --data-dir",
            data_dir.display()
        )
    };
    let (store, node) =
        (args.store.options().with_context(hint)?, node_name::stored(data_dir).with_context(hint)?);
    let time = Timestamp::seconds(SystemTime::now()).to_string().replace(':', "");
    let name = args.name.unwrap_or_else(|| format!("{node:.180}_{time}"));
    let source = Source { data_dir: data_dir.clone(), store, store_only: false };
    let request =
        CreateRequest { name: name.clone(), source, node, allow_incomplete: args.allow_incomplete };
    let place = repository.target.to_string();
    let summary =
        with_progress(move |progress| volumes::create(&repository, &request, progress)).await?;
    print(format_args!("Backup {name} saved in {place}. Volumes: {}\n", count_volumes(&summary)));
    Ok(())
}

fn count_volumes(summary: &Summary) -> String {
    match summary.skipped_volumes {
        0 => summary.volumes.to_string(),
        skipped => format!("{} ({skipped} skipped)", summary.volumes),
    }
}

fn list(place: &PlaceArgs, server: ServerFile) -> anyhow::Result<()> {
    let repository =
        Repository { target: place.target(DATA_DIR.as_ref(), server)?, passphrase: None };
    let listing = repository.list()?;
    listing.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    let row = |Listed { name, summary, bytes, missing_parts }| {
        let status = match missing_parts {
            0 => "Complete".to_owned(),
            missing => format!("Damaged ({missing} of {} parts missing)", summary.parts),
        };
        let (volumes, encrypted) = (count_volumes(&summary), summary.encrypted.to_string());
        let cells =
            [name, summary.created, summary.node, volumes, format_bytes(bytes), encrypted, status];
        cells.map(|cell| cell.replace(char::is_control, " ")).to_vec()
    };
    let rows: Vec<_> = listing.finished.into_iter().map(row).collect();
    let header = ["NAME", "CREATED", "NODE", "VOLUMES", "SIZE", "ENCRYPTED", "STATUS"];
    match rows.is_empty() {
        true => eprintln!("No backups found in {}", repository.target),
        false => print(format_args!("{}", table::layout(&header, &rows, true))),
    }
    Ok(())
}

async fn verify(args: VerifyArgs, server: ServerFile) -> anyhow::Result<()> {
    let (repository, name) = (
        args.place.repository(args.passphrase_file, DATA_DIR.as_ref(), server)?,
        args.name.clone(),
    );
    with_progress(move |progress| volumes::verify(&repository, &name, progress)).await?;
    print(format_args!("Backup {} verified: all checksums match\n", args.name));
    Ok(())
}

async fn restore(args: RestoreArgs, server: ServerFile) -> anyhow::Result<()> {
    let RestoreArgs { name, claim, node_name, keep_volumes, passphrase_file, data_dir, place } =
        args;
    let repository = place.repository(passphrase_file, &data_dir, server)?;
    if let Some(node) = &node_name {
        ensure!(is_subdomain(node), "--node-name {node} is not a lowercase DNS name");
    }
    let Some(key) = claim else {
        let request = HostRequest { data_dir: data_dir.clone(), node_name, keep_volumes };
        let node = with_progress(move |progress| {
            volumes::restore_host(&repository, &name, &request, progress)
        })
        .await?;
        print(format_args!(
            "Restored the cluster to {} as node {node}. Start the server now.\n",
            data_dir.display()
        ));
        return Ok(());
    };
    let (namespace, claim) =
        key.split_once('/').context("--claim must have the form NAMESPACE/NAME")?;
    let (namespace, claim) = (namespace.to_owned(), claim.to_owned());
    let node = with_progress(move |progress| {
        let cluster = Cluster::connect(&data_dir, progress.interrupt.clone())?;
        volumes::restore_claim(
            &repository,
            &name,
            &cluster,
            (&namespace, &claim),
            node_name.as_deref(),
            progress,
        )
    })
    .await?;
    print(format_args!("Restored claim {key} on node {node}\n"));
    Ok(())
}

async fn delete(args: DeleteArgs, server: ServerFile) -> anyhow::Result<()> {
    let target = args.place.target(&args.data_dir, server)?;
    for name in args.names {
        let (repository, deleted) =
            (Repository { target: target.clone(), passphrase: None }, name.clone());
        let locations = spawn_blocking(move || repository.delete(&deleted)).await??;
        print(format_args!("Deleted backup {name}\n"));
        forget(&args.data_dir, &locations).await;
    }
    Ok(())
}

/// The command also works on a host without a server.
async fn forget(data_dir: &Path, locations: &[String]) {
    if let Some(node) = node_name::stored(data_dir)
        && let Ok(api) = status::local_api(data_dir).await
        && let Err(error) = status::forget(&*api, &node, locations).await
    {
        eprintln!("Warning: `skiff status` may still show the deleted backup: {error}");
    }
}

/// Runs `work` on a thread and shows its progress. The first signal lets it clean up, and a second ends the command.
pub async fn with_progress<T: Send + 'static>(
    work: impl FnOnce(&Progress) -> Result<T, BackupError> + Send + 'static,
) -> anyhow::Result<T> {
    let progress = Arc::new(Progress::new(|line| show(line, "\n")));
    let (mut interrupt, mut terminate) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let shared = progress.clone();
    let mut task = spawn_blocking(move || work(&shared));
    let (period, end) =
        if io::stderr().is_terminal() { (TERMINAL_REFRESH, "") } else { (LOG_REFRESH, "\n") };
    loop {
        tokio::select! {
            result = &mut task => {
                show("", "");
                return Ok(result??);
            }
            () = tokio::time::sleep(period) => {
                show(&progress.line(), end);
                continue;
            }
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        ensure!(!progress.interrupt.is_cancelled(), "interrupted");
        progress.interrupt.cancel();
    }
}

/// On a terminal, it replaces the current line.
pub fn show(line: &str, end: &str) {
    let clear = if io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    tell(format_args!("{clear}{line}{end}"));
}
