//! `skiff backup`: the cluster and its local volumes, in a directory or a bucket.

mod restore;

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use serde_json::json;
use skiff_backup::schedule::backups::{self, Run};
use skiff_backup::sealed::Passphrase;
use skiff_backup::snapshot::Source;
use skiff_backup::status;
use skiff_backup::target::Target;
use skiff_backup::volumes::{
    self, BackupError, Cluster, CreateRequest, Exclusion, Listed, Place, Progress, Pruned, Risk,
    Summary, Timeouts, format_bytes,
};
use skiff_cli::out::{print, tell};
use skiff_cli::table;
use skiff_cluster::directories::DATA_DIR;
use skiff_cluster::node_name;
use skiff_proto::Timestamp;
use skiff_proto::go_duration::GoDuration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;

use self::restore::RestoreArgs;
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
    #[command(visible_alias = "save")]
    Create(CreateArgs),
    /// List the finished backups, with the newest last
    #[command(alias = "ls")]
    List(ListArgs),
    /// Read and check every part of a backup, without restoring it
    #[command(alias = "status")]
    Verify(VerifyArgs),
    /// Restore a backup on a new server, or lost claims, a namespace, an object or a claim in a running cluster
    Restore(RestoreArgs),
    /// Delete backups, also unfinished ones
    #[command(aliases = ["rm", "remove"])]
    Delete(DeleteArgs),
    /// Free the space of the data that no backup uses
    Prune(PruneArgs),
    /// For the server's schedule, which provides the settings on standard input
    #[command(name = backups::COMMAND, hide = true)]
    RunScheduled,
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
    /// Succeed even if volumes are skipped, such as those of a node that is down
    #[arg(long)]
    allow_incomplete: bool,
    /// Time after which a volume is skipped, including its hooks [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    volume_timeout: Option<Duration>,
    /// Time after which the remaining volumes of a namespace are skipped [default: twice the
    /// volume timeout]
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout)]
    namespace_timeout: Option<Duration>,
    /// Leave out the data of this namespace or claim. Repeatable
    #[arg(long, value_name = "NAMESPACE[/CLAIM]", value_delimiter = ',')]
    exclude: Vec<Exclusion>,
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
struct ListArgs {
    /// Output format
    #[arg(long, short, value_parser = ["json"])]
    output: Option<String>,
    /// Check that the data of the backups with the passphrase in this file exists [default: with
    /// --s3, the server's]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    place: PlaceArgs,
}

#[derive(Debug, Args)]
struct PruneArgs {
    /// Also free the data that is encrypted with the passphrase in this file [default: with --s3,
    /// the server's]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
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
    prune: PruneArgs,
}

/// `namespace` is the value of the global flag.
pub async fn run(
    args: BackupArgs,
    namespace: Option<&str>,
    server: ServerFile,
) -> anyhow::Result<i32> {
    match *args.command {
        BackupCommand::Create(args) => create(args, server).await?,
        BackupCommand::List(args) => spawn_blocking(move || list(args, server)).await??,
        BackupCommand::Verify(args) => verify(args, server).await?,
        BackupCommand::Restore(args) => restore::run(args, namespace, server).await?,
        BackupCommand::Delete(args) => delete(args, server).await?,
        BackupCommand::Prune(args) => {
            prune(Arc::new(args.place.open(args.passphrase_file, DATA_DIR.as_ref(), server)?))
                .await?;
        }
        BackupCommand::RunScheduled => run_scheduled().await?,
    }
    Ok(0)
}

pub fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    let timeout = text.parse().ok().and_then(GoDuration::positive);
    timeout.filter(|time| !time.is_zero()).ok_or("expected a positive duration, such as 30m or 4h")
}

impl PlaceArgs {
    fn target(&self, data_dir: &Path, server: ServerFile) -> anyhow::Result<Target> {
        skiff_command::set_backups(self.s3.flags().path("--dir", self.dir.as_ref()));
        let target = self.s3.target(server)?.or_else(|| self.dir.clone().map(Target::Directory));
        let target =
            target.context("set --dir, --s3 or --s3-bucket to the place of the backups")?;
        Ok(target.absolute().check_mounted(data_dir)?)
    }

    fn is_set(&self) -> bool {
        self.dir.is_some() || self.s3.is_set()
    }

    fn open(
        &self,
        passphrase_file: Option<PathBuf>,
        data_dir: &Path,
        server: ServerFile,
    ) -> anyhow::Result<Place> {
        let passphrase = self.s3.passphrase_file(passphrase_file, server)?;
        let passphrase = passphrase.as_deref().map(Passphrase::read).transpose()?;
        Ok(Place::new(self.target(data_dir, server)?, passphrase))
    }

    /// For a command that also works without a passphrase, such as the server's if that is lost.
    fn open_anyway(
        &self,
        passphrase_file: Option<PathBuf>,
        data_dir: &Path,
        server: ServerFile,
    ) -> anyhow::Result<Place> {
        match (passphrase_file.is_none(), self.open(passphrase_file, data_dir, server)) {
            (true, Err(_)) => Ok(Place::new(self.target(data_dir, server)?, None)),
            (_, opened) => opened,
        }
    }
}

async fn create(args: CreateArgs, server: ServerFile) -> anyhow::Result<()> {
    let (place, data_dir) = (
        args.place.open(args.passphrase_file, &args.store.data_dir, server)?,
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
    let CreateArgs { allow_incomplete, exclude, .. } = args;
    let request = CreateRequest {
        name: name.clone(),
        source,
        node,
        allow_incomplete,
        exclude,
        timeouts: Timeouts { volume: args.volume_timeout, namespace: args.namespace_timeout },
        is_scheduled: false,
    };
    let target = place.target.to_string();
    let summary = with_progress(move |progress| volumes::create(&place, &request, progress)).await;
    let summary = summary.with_context(|| format!("backup {name} failed"))?;
    show(&format!("Added to the repository: {}", format_bytes(summary.added_bytes)), "\n");
    print(format_args!(
        "Backup {name} saved in {target}. Volumes: {}{}\n",
        count_volumes(&summary),
        count_warnings(summary.warnings)
    ));
    Ok(())
}

async fn run_scheduled() -> anyhow::Result<()> {
    // Under memory pressure, the kernel should end this process and not the server.
    let _ = std::fs::write("/proc/self/oom_score_adj", "500");
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let run: Run = serde_json::from_str(&line).context("read the settings")?;
    let (data_dir, endpoints) = (run.data_dir.clone(), vec![run.store_endpoint.clone()]);
    let store = StoreClientArgs { data_dir: data_dir.clone(), endpoints, ..Default::default() }
        .options()?;
    let outcome = with_progress(move |progress| {
        let interrupt = progress.interrupt.clone();
        std::thread::spawn(move || {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            interrupt.cancel();
        });
        Ok(run.execute(Source { data_dir, store, store_only: false }, progress))
    });
    print(format_args!("{}\n", json!(outcome.await?)));
    Ok(())
}

fn count_warnings(count: usize) -> String {
    if count == 0 { String::new() } else { format!(". Warnings: {count}") }
}

fn count_volumes(summary: &Summary) -> String {
    match summary.skipped_volumes {
        0 => summary.volumes.to_string(),
        skipped => format!("{} ({skipped} skipped)", summary.volumes),
    }
}

fn list(args: ListArgs, server: ServerFile) -> anyhow::Result<()> {
    let place = args.place.open_anyway(args.passphrase_file, DATA_DIR.as_ref(), server)?;
    let listing = place.list()?;
    listing.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    if args.output.is_some() {
        let items: Vec<_> =
            listing.finished.iter().map(|backup| describe(backup, &place.target)).collect();
        print(format_args!("{:#}\n", json!({"items": items})));
        return Ok(());
    }
    let row = |backup: Listed| {
        let status = match status_of(&backup) {
            (word, None) => word.to_owned(),
            (word, Some(detail)) => format!("{word} ({detail})"),
        };
        let Listed { name, summary, bytes, .. } = backup;
        let (volumes, encrypted) = (count_volumes(&summary), summary.encrypted.to_string());
        let cells =
            [name, summary.created, summary.node, volumes, format_bytes(bytes), encrypted, status];
        cells.map(|cell| cell.replace(char::is_control, " ")).to_vec()
    };
    let rows: Vec<_> = listing.finished.into_iter().map(row).collect();
    let header = ["NAME", "CREATED", "NODE", "VOLUMES", "SIZE", "ENCRYPTED", "STATUS"];
    match rows.is_empty() {
        true => eprintln!("No backups found in {}", place.target),
        false => print(format_args!("{}", table::layout(&header, &rows, true))),
    }
    Ok(())
}

fn status_of(Listed { summary, damage, .. }: &Listed) -> (&'static str, Option<String>) {
    match summary {
        _ if damage.is_some() => ("Damaged", damage.clone()),
        Summary { lacks_keys: true, .. } => {
            ("Incomplete", Some("needs the encryption keys".into()))
        }
        Summary { skipped_volumes: 1.., .. } => ("Incomplete", Some("volumes skipped".into())),
        Summary { warnings: count @ 1.., .. } => ("Complete", Some(format!("warnings: {count}"))),
        _ => ("Complete", None),
    }
}

fn describe(backup: &Listed, target: &Target) -> serde_json::Value {
    let (Listed { name, summary, bytes, .. }, (status, detail)) = (backup, status_of(backup));
    let restic = (!summary.repository.is_empty()).then(|| {
        json!({"repository": target.location(&summary.repository_dir()), "snapshot": summary.restic_snapshot})
    });
    json!({
        "name": name, "created": summary.created, "node": summary.node, "clusterID": summary.cluster,
        "scheduled": summary.scheduled, "encrypted": summary.encrypted, "status": status, "detail": detail,
        "volumes": summary.volumes, "skippedVolumes": summary.skipped_volumes, "warnings": summary.warnings,
        "bytes": bytes, "addedBytes": summary.added_bytes, "restic": restic,
    })
}

async fn verify(args: VerifyArgs, server: ServerFile) -> anyhow::Result<()> {
    let (place, name) =
        (args.place.open(args.passphrase_file, DATA_DIR.as_ref(), server)?, args.name.clone());
    let warnings = with_progress(move |progress| volumes::verify(&place, &name, progress)).await?;
    print(format_args!(
        "Backup {} verified: all checksums match{}\n",
        args.name,
        count_warnings(warnings)
    ));
    Ok(())
}

async fn delete(args: DeleteArgs, server: ServerFile) -> anyhow::Result<()> {
    let PruneArgs { passphrase_file, place } = args.prune;
    let place = Arc::new(place.open_anyway(passphrase_file, &args.data_dir, server)?);
    for name in args.names {
        let (place, deleted) = (place.clone(), name.clone());
        let locations = with_progress(move |progress| place.delete(&deleted, progress)).await?;
        print(format_args!("Deleted backup {name}\n"));
        forget(&args.data_dir, &locations).await;
    }
    update_catalog(place.clone(), args.data_dir).await;
    if let Err(error) = prune(place).await {
        eprintln!(
            "Warning: the data stays until `{}` succeeds: {error}",
            skiff_command::backup("prune")
        );
    }
    Ok(())
}

async fn prune(place: Arc<Place>) -> anyhow::Result<()> {
    let Pruned { freed_bytes, unopened } =
        with_progress(move |progress| place.prune(progress)).await?;
    eprintln!("Freed {}", format_bytes(freed_bytes));
    if unopened > 0 {
        eprintln!(
            "Warning: some data is encrypted with another passphrase: to free it, run `{}`",
            skiff_command::backup("prune").words("--passphrase-file FILE")
        );
    }
    Ok(())
}

/// Does nothing on a host without a running server.
async fn update_catalog(place: Arc<Place>, data_dir: PathBuf) {
    let updated = with_progress(move |progress| {
        let cluster = Cluster::connect(&data_dir, progress.interrupt.clone());
        match (cluster, node_name::stored(&data_dir)) {
            (Ok(cluster), Some(node)) => place.update_catalog(&cluster, &node, &data_dir),
            _ => Ok(()),
        }
    });
    if let Err(error) = updated.await {
        eprintln!(
            "Warning: the cluster may still list the deleted backup among a claim's copies: {error}"
        );
    }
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
                Some(progress.line()).filter(|line| !line.is_empty()).inspect(|line| show(line, end));
                continue;
            }
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        ensure!(!progress.interrupt.is_cancelled(), "interrupted");
        show("Stopping. A second signal ends the command at once", "\n");
        progress.interrupt.cancel();
    }
}

/// Asks unless the user has given `--yes`, and keeps the progress from overwriting the question.
pub fn confirm(yes: bool, risk: Risk, progress: &Progress) -> bool {
    progress.begin(String::new());
    yes || crate::confirm::confirm(risk)
}

/// On a terminal, it replaces the current line.
pub fn show(line: &str, end: &str) {
    let clear = if io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    tell(format_args!("{clear}{line}{end}"));
}
