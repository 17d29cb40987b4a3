//! `skiff snapshot`: saves, lists, deletes and restores snapshots, in a directory or a bucket.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use skiff_backup::identity;
use skiff_backup::sealed::Passphrase;
use skiff_backup::snapshot::name::{Name, Reason};
use skiff_backup::snapshot::retention::Owner;
use skiff_backup::snapshot::{self, RestoreRequest, SnapshotError, Source, retention};
use skiff_backup::status::{self, Entry, Kind};
use skiff_backup::target::{self, Target};
use skiff_backup::volumes::backup_of;
use skiff_cli::out::print;
use skiff_cli::table;
use skiff_cluster::directories::{DATA_DIR, is_data_dir};
use skiff_cluster::node_name;
use skiff_proto::{Timestamp, duration};
use skiff_store::{Config, Identity, InitialMember, SnapshotStatus};
use tokio::task::spawn_blocking;

use crate::output::{OutputArgs, print_items};
use crate::restored_settings;
use crate::s3::{S3Args, ServerFile, ServerKeys};
use crate::store_client::{StoreClientArgs, data_dir_flag};

#[derive(Debug, Args)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    command: Box<SnapshotCommand>,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Save a running store and the cluster's CAs and keys to a file or a bucket
    #[command(visible_alias = "create")]
    Save(SaveArgs),
    /// Create the data directory of a new cluster from a snapshot
    Restore(RestoreArgs),
    /// Verify a snapshot and summarize its contents
    #[command(visible_alias = "verify")]
    Status(StatusArgs),
    /// List the snapshots in the snapshot directory or a bucket
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        place: PlaceArgs,
    },
    /// Delete all but the newest snapshots of each server of this cluster
    Prune(PruneArgs),
    /// Delete snapshots from the snapshot directory or a bucket
    #[command(aliases = ["rm", "remove"])]
    Delete(DeleteArgs),
}

#[derive(Debug, Args)]
struct SaveArgs {
    /// Snapshot file to write, or its name in the bucket [default: a new name in the snapshot
    /// directory or the bucket]
    file: Option<PathBuf>,
    #[command(flatten)]
    store: StoreClientArgs,
    /// Leave out the CAs and keys. Use it for a standalone `skiff store`, or if keys must not leave
    /// the host
    #[arg(long)]
    store_only: bool,
    /// Encrypt the snapshot with the passphrase in this file [default: with --s3 or without FILE,
    /// the server's]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    s3: S3Args,
}

#[derive(Debug, Args)]
struct RestoreArgs {
    /// Data directory of the new server, or of `skiff store` with --store-only
    #[arg(long, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// Name of this store member [default: the node name in the data directory, otherwise default]
    #[arg(long)]
    name: Option<String>,
    /// Comma-separated members of the new cluster [default: only this member]
    #[arg(long, value_delimiter = ',', value_name = "NAME=URL")]
    initial_cluster: Vec<String>,
    /// With several members, a token that no earlier cluster has used. A single member gets a random
    /// cluster ID
    #[arg(long, default_value = "skiff", value_name = "TOKEN")]
    initial_cluster_token: String,
    /// Comma-separated URLs at which other members reach this one
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "http://127.0.0.1:2380",
        value_name = "URL"
    )]
    initial_advertise_peer_urls: Vec<String>,
    /// Advance the revision by this much [default: past those of all earlier restores, or 0 for
    /// a standalone store]
    #[arg(long, value_name = "NUMBER")]
    bump_revision: Option<u64>,
    /// With --store-only, mark earlier revisions as compacted so that watchers list again. A full
    /// restore always does this
    #[arg(long)]
    mark_compacted: bool,
    /// Restore only the store, directly into --data-dir
    #[arg(long)]
    store_only: bool,
    #[command(flatten)]
    input: InputArgs,
}

#[derive(Debug, Args)]
struct StatusArgs {
    /// Set to `json` for JSON output
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<String>,
    /// Data directory of the server, for a snapshot that is given by its name
    #[arg(long, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    input: InputArgs,
}

#[derive(Debug, Args)]
struct InputArgs {
    /// Snapshot file to read, or a name that `skiff snapshot list` shows
    file: PathBuf,
    /// Decrypt the snapshot with the passphrase in this file [default: the server's]
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    s3: S3Args,
}

#[derive(Debug, Args)]
struct PlaceArgs {
    /// Data directory of the server
    #[arg(long, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// Directory of the snapshots [default: that in the server's configuration file, otherwise
    /// <data-dir>/snapshots]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["s3", "s3_bucket"])]
    snapshot_dir: Option<PathBuf>,
    #[command(flatten)]
    s3: S3Args,
}

#[derive(Debug, Args)]
struct PruneArgs {
    /// Number of scheduled, manual and upgrade snapshots to keep, each
    #[arg(long, value_name = "NUMBER")]
    snapshot_retention: NonZeroUsize,
    /// Prune the snapshots of this cluster, whose ID is the third part of their names [default: the
    /// cluster of this host's server]
    #[arg(long, value_name = "ID", value_parser = |text: &str| u64::from_str_radix(text, 16))]
    cluster_id: Option<u64>,
    #[command(flatten)]
    place: PlaceArgs,
}

#[derive(Debug, Args)]
struct DeleteArgs {
    /// Names that `skiff snapshot list` shows
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    place: PlaceArgs,
}

pub async fn run(args: SnapshotArgs, server: ServerFile) -> anyhow::Result<i32> {
    match *args.command {
        SnapshotCommand::Save(args) => save(args, server).await?,
        SnapshotCommand::Restore(args) => spawn_blocking(move || restore(args, server)).await??,
        SnapshotCommand::Status(args) => {
            spawn_blocking(move || show_status(args, server)).await??
        }
        SnapshotCommand::List { output, place } => {
            spawn_blocking(move || list(&place, output, server)).await??
        }
        SnapshotCommand::Prune(PruneArgs { snapshot_retention, cluster_id, place }) => {
            let owner = cluster_id.map_or_else(|| owner(&place.data_dir), Owner::Cluster);
            delete(place, server, move |stored| {
                let names = stored.iter().filter_map(|name| Name::parse(name)).collect();
                let (names, others) = retention::split(names, &owner)?;
                if !others.is_empty() {
                    eprintln!(
                        "Snapshots of other clusters kept: {}. To prune those, set --cluster-id",
                        others.len()
                    );
                }
                Ok(retention::pruned(names, snapshot_retention.get())
                    .iter()
                    .map(Name::to_string)
                    .collect())
            })
            .await?;
        }
        SnapshotCommand::Delete(DeleteArgs { names, place }) => {
            names.iter().try_for_each(|name| reject_backup_part(name))?;
            let flags = data_dir_flag(&place.data_dir)
                .path("--snapshot-dir", place.snapshot_dir.as_ref())
                .and(&place.s3.flags());
            let list = skiff_command::host("snapshot list").with(&flags);
            delete(place, server, move |stored| {
                match names.iter().find(|name| !stored.contains(name)) {
                    Some(name) => {
                        bail!("there is no snapshot {name}: `{list}` shows the names")
                    }
                    None => Ok(stored.into_iter().filter(|name| names.contains(name)).collect()),
                }
            })
            .await?;
        }
    }
    Ok(0)
}

fn owner(data_dir: &Path) -> Owner {
    let member = std::fs::read(data_dir.join("store/member")).unwrap_or_default();
    serde_json::from_slice::<Identity>(&member).map_or(Owner::Unknown, |member| Owner::Server {
        cluster_id: identity::of(data_dir, member.cluster_id),
        node: node_name::stored(data_dir).unwrap_or(member.name),
    })
}

/// The files of a target, except the parts of volume backups.
fn stored_snapshots(target: &Target) -> anyhow::Result<impl Iterator<Item = target::Entry>> {
    Ok(target.list()?.into_iter().filter(|entry| backup_of(&entry.name).is_none()))
}

fn reject_backup_part(name: &str) -> anyhow::Result<()> {
    match backup_of(name) {
        Some(backup) => bail!(
            "the name {name} is reserved for a part of backup {backup}: use `skiff backup` to manage it"
        ),
        None => Ok(()),
    }
}

/// The directory of scheduled snapshots.
pub fn directory(flag: Option<PathBuf>, data_dir: &Path) -> PathBuf {
    flag.unwrap_or_else(|| data_dir.join("snapshots"))
}

/// The bucket, or else the snapshot directory.
fn place(
    s3: &S3Args,
    dir: Option<PathBuf>,
    data_dir: &Path,
    server: ServerFile,
) -> anyhow::Result<Target> {
    if let Some(bucket) = s3.target(server)? {
        return Ok(bucket);
    }
    let configured = || {
        let ServerKeys { data_dir: own, snapshot_dir, .. } = server()?;
        let is_same_server = own.as_deref().unwrap_or(Path::new(DATA_DIR)) == data_dir;
        anyhow::Ok(snapshot_dir.filter(|_| is_same_server))
    };
    let dir = if dir.is_some() { dir } else { configured()? };
    Ok(Target::Directory(directory(dir, data_dir)))
}

impl PlaceArgs {
    /// A server has no snapshot directory before its first snapshot. Anywhere else, a missing one
    /// means that the command looks in the wrong place.
    fn existing(&self, server: ServerFile) -> anyhow::Result<Target> {
        let data_dir = &self.data_dir;
        let target = place(&self.s3, self.snapshot_dir.clone(), data_dir, server)?;
        if let Target::Directory(dir) = &target
            && self.snapshot_dir.is_none()
            && dir.try_exists().is_ok_and(|exists| !exists)
        {
            ensure!(
                is_data_dir(data_dir) && !data_dir.join("agent").exists(),
                "{} is not a server's data directory: run this on a server, or set --data-dir or \
                 --snapshot-dir",
                data_dir.display()
            );
        }
        Ok(target)
    }
}

/// Where a file is, and its name there. A file in the bucket may be given by its location, as `skiff status` shows it.
fn locate(file: &Path, s3: &S3Args, server: ServerFile) -> anyhow::Result<(Target, String)> {
    let text = file.to_string_lossy();
    let Some(bucket) = s3.target(server)? else {
        ensure!(
            !text.starts_with("s3://"),
            "{text} is in a bucket: set --s3, or --s3-bucket and the other S3 flags"
        );
        return Ok(Target::of_file(file)?);
    };
    let name = text.strip_prefix(&bucket.to_string()).unwrap_or(&text).to_owned();
    ensure!(
        !name.contains('/'),
        "{text} is not a name in {bucket}: set --s3-bucket and --s3-folder to its location"
    );
    Ok((bucket, name))
}

/// A bare name that is not in the working directory may be in the snapshot directory.
fn locate_existing(
    file: &Path,
    s3: &S3Args,
    data_dir: &Path,
    server: ServerFile,
) -> anyhow::Result<(Target, String)> {
    let (given, name) = locate(file, s3, server)?;
    if !s3.is_set() && file.as_os_str() == name.as_str() && !file.exists() {
        // The data directory of a restore need not be that of this host's server.
        for data_dir in [data_dir, Path::new(DATA_DIR)] {
            let target = place(s3, None, data_dir, server)?;
            if Path::new(&target.location(&name)).exists() {
                return Ok((target, name));
            }
        }
    }
    Ok((given, name))
}

fn read_passphrase(file: Option<PathBuf>) -> anyhow::Result<Option<Passphrase>> {
    Ok(file.as_deref().map(Passphrase::read).transpose()?)
}

async fn save(args: SaveArgs, server: ServerFile) -> anyhow::Result<()> {
    let SaveArgs { file, store, store_only, passphrase_file, s3 } = args;
    let (target, name) = match &file {
        Some(file) => locate(file, &s3, server).map(|(target, name)| (target, Some(name)))?,
        None => (place(&s3, None, &store.data_dir, server)?, None),
    };
    if let (Target::Bucket(_), Some(name)) = (&target, &name) {
        reject_backup_part(name)?;
    }
    let passphrase_file = match passphrase_file {
        None if file.is_none() => server()?.snapshot_passphrase_file,
        flag => s3.passphrase_file(flag, server)?,
    };
    let (data_dir, passphrase) = (store.data_dir.clone(), read_passphrase(passphrase_file)?);
    ensure!(
        store_only || data_dir.join("tls").is_dir(),
        "{} has no tls directory: set --data-dir to the server's data directory, or use --store-only",
        data_dir.display()
    );
    let source = Source { data_dir: data_dir.clone(), store: store.options()?, store_only };
    let node = node_name::stored(&data_dir).unwrap_or_else(|| "store".to_owned());
    let name = |status: &SnapshotStatus| {
        name.clone()
            .unwrap_or_else(|| Name::new(&node, Reason::Manual, status, &data_dir).to_string())
    };
    let saved = snapshot::save(&source, &target, &name, passphrase.as_ref()).await?;
    saved.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    // Without the keys, the file alone cannot restore the cluster.
    if !store_only && !saved.may_be_stale {
        let cluster_id = identity::of(&data_dir, saved.status.cluster_id);
        let entry = Entry::new(Kind::Manual, &node, Some(cluster_id), &target, &saved.name);
        let recorded = async { status::record(&*status::local_api(&data_dir).await?, entry).await };
        if let Err(error) = recorded.await {
            eprintln!("Warning: `skiff status` will not show this snapshot: {error}");
        }
    }
    print(format_args!("Snapshot saved at {}\n", target.location(&saved.name)));
    print(format_args!("{}\n", summary(&saved.status)));
    Ok(())
}

fn open(
    input: InputArgs,
    data_dir: &Path,
    temporary_dir: &Path,
    server: ServerFile,
) -> anyhow::Result<snapshot::Opened> {
    let (target, name) = locate_existing(&input.file, &input.s3, data_dir, server)?;
    let passphrase = read_passphrase(input.s3.passphrase_file(input.passphrase_file, server)?)?;
    match snapshot::open(&target, &name, passphrase.as_ref(), temporary_dir) {
        // An unencrypted file must open even if the configuration or its passphrase is lost.
        Err(error @ SnapshotError::NoPassphrase(_)) => {
            let configured = server().ok().and_then(|file| file.snapshot_passphrase_file);
            let file = configured.ok_or(error)?;
            snapshot::open(&target, &name, Some(&Passphrase::read(&file)?), temporary_dir)
                .with_context(|| format!("use the server's passphrase in {}", file.display()))
        }
        opened => Ok(opened?),
    }
}

fn restore(args: RestoreArgs, server: ServerFile) -> anyhow::Result<()> {
    let RestoreArgs { data_dir, store_only, bump_revision, mark_compacted, .. } = args;
    let store_dir = if store_only { data_dir.clone() } else { data_dir.join("store") };
    let name = args.name.or_else(|| node_name::stored(&data_dir));
    let mut store = Config::new(name.as_deref().unwrap_or("default"), &store_dir);
    store.peer_urls = args.initial_advertise_peer_urls;
    store.cluster_token = args.initial_cluster_token;
    store.initial_cluster = members(&args.initial_cluster)?;
    let opened = open(args.input, &data_dir, &data_dir, server)?;
    let restored =
        opened.restore(RestoreRequest { store, store_only, bump_revision, mark_compacted })?;
    restored.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    if !store_only {
        let lines = restored_settings::describe(&opened.settings(&data_dir)?, &data_dir, server);
        lines.iter().for_each(|line| eprintln!("{line}"));
    }
    print(format_args!(
        "Restored revision {} to {} as member {:x} of cluster {:x}\n",
        opened.status.revision,
        data_dir.display(),
        restored.identity.member_id,
        restored.identity.cluster_id
    ));
    Ok(())
}

fn list(args: &PlaceArgs, output: OutputArgs, server: ServerFile) -> anyhow::Result<()> {
    let target = args.existing(server)?.check_mounted(&args.data_dir)?;
    let mut entries: Vec<_> =
        stored_snapshots(&target)?.map(|entry| (Name::parse(&entry.name), entry)).collect();
    // A restore raises the revision, so the newest snapshot is last, whatever the clocks showed.
    entries.sort_by_key(|(name, entry)| (name.as_ref().map(|name| name.revision), entry.modified));
    let created = |name: Option<Name>, entry: &target::Entry| {
        name.and_then(|name| Timestamp::from_unix(name.time))
            .unwrap_or(Timestamp::seconds(entry.modified))
    };
    if output.is_json() {
        print_items(entries.into_iter().map(|(name, entry)| {
            serde_json::json!({"name": entry.name, "location": target.location(&entry.name), "sizeBytes": entry.bytes, "created": created(name, &entry)})
        }));
        return Ok(());
    }
    let row = |(name, entry): (Option<Name>, target::Entry)| {
        let age = created(name, &entry).elapsed_at(SystemTime::now());
        vec![entry.name, format!("{}Ki", entry.bytes.div_ceil(1024)), duration::human(age)]
    };
    let rows: Vec<_> = entries.into_iter().map(row).collect();
    match rows.is_empty() {
        true => eprintln!("No snapshots found in {target}"),
        false => print(format_args!("{}", table::layout(&["NAME", "SIZE", "AGE"], &rows, true))),
    }
    Ok(())
}

/// Deletes the files that `choose` selects from the names of all.
async fn delete(
    args: PlaceArgs,
    server: ServerFile,
    choose: impl FnOnce(Vec<String>) -> anyhow::Result<Vec<String>> + Send + 'static,
) -> anyhow::Result<()> {
    let target = args.existing(server)?.absolute().check_mounted(&args.data_dir)?;
    let work = move || {
        let names = choose(stored_snapshots(&target)?.map(|entry| entry.name).collect())?;
        let mut deleted = Vec::new();
        let result = names.iter().try_for_each(|name| {
            target.delete(name)?;
            print(format_args!("Deleted {}\n", target.location(name)));
            deleted.push(target.location(name));
            anyhow::Ok(())
        });
        anyhow::Ok((deleted, result))
    };
    let (deleted, result) = spawn_blocking(work).await??;
    // The command also works on a host without a server.
    if !deleted.is_empty()
        && let Some(node) = node_name::stored(&args.data_dir)
        && let Ok(api) = status::local_api(&args.data_dir).await
        && let Err(error) = status::forget(&*api, &node, &deleted).await
    {
        eprintln!("Warning: `skiff status` may still show a deleted snapshot: {error}");
    }
    result
}

/// `NAME=URL` each; a name that comes again has another URL.
fn members(given: &[String]) -> anyhow::Result<Vec<InitialMember>> {
    let mut members: Vec<InitialMember> = Vec::new();
    for text in given {
        let (name, url) = text
            .split_once('=')
            .filter(|(name, url)| !name.is_empty() && !url.is_empty())
            .with_context(|| format!("--initial-cluster {text} must have the form NAME=URL"))?;
        match members.iter_mut().find(|member| member.name == name) {
            Some(member) => member.peer_urls.push(url.to_owned()),
            None => members
                .push(InitialMember { name: name.to_owned(), peer_urls: vec![url.to_owned()] }),
        }
    }
    Ok(members)
}

fn show_status(args: StatusArgs, server: ServerFile) -> anyhow::Result<()> {
    let opened = open(args.input, &args.data_dir, &std::env::temp_dir(), server)?;
    opened.key_warnings()?.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    let status = opened.status;
    match args.output.as_deref() {
        None => print(format_args!("{}\n", summary(&status))),
        Some("json") => {
            let files: Vec<_> = status.files.iter().map(|file| &file.name).collect();
            let json = serde_json::json!({
                "clusterID": format!("{:x}", status.cluster_id),
                "revision": status.revision,
                "compactRevision": status.compacted,
                "records": status.records,
                "totalSize": status.bytes,
                "created": status.manifest.as_ref().map(|manifest| &manifest.created),
                "version": status.manifest.as_ref().map(|manifest| &manifest.version),
                "files": files,
            });
            print(format_args!("{json:#}\n"));
        }
        Some(other) => bail!("unsupported --output {other}: the only format is json"),
    }
    Ok(())
}

fn summary(status: &SnapshotStatus) -> String {
    let created = match &status.manifest {
        Some(manifest) => format!("{} by skiff {}", manifest.created, manifest.version),
        None => "unknown (saved through the etcd API)".to_owned(),
    };
    let files: Vec<_> = status.files.iter().map(|file| file.name.as_str()).collect();
    let files = if files.is_empty() { "none (store only)".to_owned() } else { files.join(" ") };
    format!(
        "verified:    checksums match\ncreated:     {created}\ncluster:     {:x}\nrevision:    {} (history from \
         {})\nrecords:     {}\nsize:        {} bytes\nfiles:       {files}",
        status.cluster_id, status.revision, status.compacted, status.records, status.bytes
    )
}

#[cfg(test)]
mod tests {
    use super::members;

    #[test]
    fn members_of_a_new_cluster() {
        let given = ["a=http://a:1", "b=http://b:1", "a=http://a:2"].map(str::to_owned);
        let members = members(&given).expect("reads");
        assert_eq!(members.len(), 2);
        assert_eq!(members[0].peer_urls, ["http://a:1", "http://a:2"]);
        let text = super::members(&["a".to_owned()]).expect_err("no URL").to_string();
        assert_eq!(text, "--initial-cluster a must have the form NAME=URL");
    }
}
