//! `skiff snapshot`: the whole cluster in one verified file, and a new cluster from it.
//!
//! Beside the store's snapshot the file has all of the server's `<data-dir>/tls`, so that a
//! restored cluster is known by the same authorities and old certificates go on to work. So
//! the file opens the cluster to whoever reads it: it is written with mode 0600, and encrypted if there is a passphrase.

mod encryption_keys;
mod sealed;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use skiff_cli::out::print;
use skiff_cluster::encryption::files::KeyDirectory;
use skiff_cluster::restore;
use skiff_proto::Timestamp;
use skiff_store::remote::{Saved, save};
use skiff_store::snapshot::{Kept, backup::is_bare};
use skiff_store::{Config, InitialMember, SnapshotStatus, Store};

use crate::store_client::StoreClientArgs;

const DATA_DIR: &str = "/var/lib/skiff";
/// Of all that a server keeps beside its store; certificates are a few KiB.
const MAX_KEPT_BYTES: u64 = 1 << 20;
const STALE: &str = "quorum is lost, so the snapshot may be stale: it contains this server's data, and other servers may have newer \
     writes";

#[derive(Debug, Args)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Save a running store and the cluster's CAs and keys to a file
    Save(SaveArgs),
    /// Create the data directory of a new cluster from a snapshot
    Restore(RestoreArgs),
    /// Verify a snapshot and summarize its contents
    Status(StatusArgs),
}

#[derive(Debug, Args)]
struct SaveArgs {
    /// Snapshot file to write
    file: PathBuf,
    #[command(flatten)]
    store: StoreClientArgs,
    /// Leave out the CAs and keys. Use it for a standalone `skiff store`, or if keys must not leave
    /// the host
    #[arg(long)]
    store_only: bool,
    /// Encrypt the snapshot with the passphrase in this file
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct RestoreArgs {
    /// Snapshot file to read
    file: PathBuf,
    /// Data directory of the new server, or of `skiff store` with --store-only
    #[arg(long, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// Name of this store member
    #[arg(long, default_value = "default")]
    name: String,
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
    /// Advance the revision by this much, past any that clients saw after the snapshot [default:
    /// past those of all earlier restores and at least 1000000000, or 0 with --store-only]
    #[arg(long, value_name = "NUMBER")]
    bump_revision: Option<u64>,
    /// With --store-only, mark earlier revisions as compacted so that watchers list again. A full
    /// restore always does this
    #[arg(long)]
    mark_compacted: bool,
    /// Restore only the store, directly into --data-dir
    #[arg(long)]
    store_only: bool,
    /// Decrypt the snapshot with the passphrase in this file
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct StatusArgs {
    /// Snapshot file to read
    file: PathBuf,
    /// Set to `json` for JSON output
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<String>,
    /// Decrypt the snapshot with the passphrase in this file
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

pub async fn run(args: SnapshotArgs) -> anyhow::Result<i32> {
    match args.command {
        SnapshotCommand::Save(args) => run_save(args).await?,
        SnapshotCommand::Restore(args) => tokio::task::spawn_blocking(|| restore(args)).await??,
        SnapshotCommand::Status(args) => status(&args)?,
    }
    Ok(0)
}

async fn run_save(args: SaveArgs) -> anyhow::Result<()> {
    let (file, warnings) = (args.file.clone(), omitted_keys_warnings(&args));
    let Saved { status, may_be_stale } = save_as(args).await?;
    for warning in warnings {
        eprintln!("Warning: {warning}");
    }
    if may_be_stale {
        eprintln!("Warning: {STALE}");
    }
    print(format_args!("Snapshot saved at {}\n", file.display()));
    print(format_args!("{}\n", summary(&status)));
    Ok(())
}

/// All of the server with this folder, whose store answers there.
pub async fn save_server(
    data_dir: &Path,
    store: String,
    file: &Path,
    passphrase_file: Option<PathBuf>,
) -> anyhow::Result<()> {
    let args = SaveArgs {
        file: file.to_owned(),
        store: StoreClientArgs {
            data_dir: data_dir.to_owned(),
            endpoints: vec![store],
            ..Default::default()
        },
        store_only: false,
        passphrase_file,
    };
    for warning in omitted_keys_warnings(&args) {
        tracing::warn!(file = %file.display(), "{warning}");
    }
    if save_as(args).await?.may_be_stale {
        tracing::warn!(file = %file.display(), "{STALE}");
    }
    Ok(())
}

/// Tells the user about the Secrets encryption keys that the snapshot will not contain.
fn omitted_keys_warnings(args: &SaveArgs) -> Vec<String> {
    let directory = KeyDirectory::new(&args.store.data_dir);
    encryption_keys::warnings(&directory, !args.store_only && args.passphrase_file.is_some())
}

async fn save_as(args: SaveArgs) -> anyhow::Result<Saved> {
    let (data_dir, mut kept) = (&args.store.data_dir, Vec::new());
    if !args.store_only {
        kept = keep(&data_dir.join("tls"))?;
    }
    let options = args.store.options()?;
    let created = Timestamp::seconds(SystemTime::now()).to_string();
    let Some(passphrase) = &args.passphrase_file else {
        return Ok(save(&options, &args.file, created, &kept).await?);
    };
    let passphrase = sealed::passphrase(passphrase)?;
    // Beside the store's own data there is nothing to hide from.
    let beside = args.file.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = if data_dir.is_dir() { data_dir } else { beside.unwrap_or(Path::new(".")) };
    let plain = Removed(dir.join(format!(".snapshot-{}", std::process::id())));
    let keys = KeyDirectory::new(data_dir);
    let key_ids = keys.ids();
    if !args.store_only && !key_ids.is_empty() {
        let (keys, passphrase) = (KeyDirectory::new(data_dir), passphrase.clone());
        let pack = move || encryption_keys::pack(&keys, &passphrase);
        kept.push(tokio::task::spawn_blocking(pack).await??);
    }
    let saved = save(&options, &plain.0, created, &kept).await?;
    if keys.ids() != key_ids {
        bail!("the Secrets encryption key changed during the snapshot: save it again");
    }
    let file = args.file.clone();
    tokio::task::spawn_blocking(move || sealed::close(&plain.0, &file, &passphrase)).await??;
    Ok(saved)
}

/// A file that goes again.
struct Removed(PathBuf);

impl Drop for Removed {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Where there is room for a backup that has to be decrypted.
fn room(dir: &Path) -> &Path {
    dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."))
}

/// The server's certificates and keys.
fn keep(dir: &Path) -> anyhow::Result<Vec<Kept>> {
    let say = || {
        format!(
            "read {}: set --data-dir to the server's data directory, or use --store-only",
            dir.display()
        )
    };
    let mut kept = Vec::new();
    for entry in std::fs::read_dir(dir).with_context(say)? {
        let entry = entry.with_context(say)?;
        let metadata = entry.metadata().with_context(say)?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        if !metadata.is_file() || !is_bare(&name) {
            continue;
        }
        if metadata.len() > MAX_KEPT_BYTES {
            bail!(
                "{} is too large for a certificate or key ({} bytes): move it out of that directory",
                entry.path().display(),
                metadata.len()
            );
        }
        let content = std::fs::read(entry.path()).with_context(say)?;
        kept.push(Kept { name, content });
    }
    kept.sort_by(|a, b| a.name.cmp(&b.name));
    if kept.is_empty() {
        bail!(
            "no certificates found in {}: set --data-dir to the server's data directory, or use --store-only",
            dir.display()
        );
    }
    Ok(kept)
}

fn restore(args: RestoreArgs) -> anyhow::Result<()> {
    let file = sealed::open(&args.file, args.passphrase_file.as_deref(), room(&args.data_dir))?;
    // Read to its end first: nothing is touched for a file that is not whole.
    let status = Store::snapshot_status(&file.path)?;
    let store_dir = match args.store_only {
        true => args.data_dir.clone(),
        false => args.data_dir.join("store"),
    };
    let mut config = Config::new(&args.name, &store_dir);
    config.peer_urls = args.initial_advertise_peer_urls;
    config.cluster_token = args.initial_cluster_token;
    config.initial_cluster = members(&args.initial_cluster)?;
    config.validate()?;
    let tls = args.data_dir.join("tls");
    if !args.store_only {
        if status.files.is_empty() {
            bail!(
                "{} contains only the store, without the cluster's certificates: restore it with --store-only, or \
                 copy the old cluster's certificates to {} and restore with --store-only --data-dir {}",
                args.file.display(),
                tls.display(),
                store_dir.display()
            );
        }
        restore::check_target(&args.data_dir)?;
    }
    if let (false, Some(passphrase)) = (args.store_only, &args.passphrase_file) {
        let keys = KeyDirectory::new(&args.data_dir);
        encryption_keys::unpack(&status.files, &sealed::passphrase(passphrase)?, &keys)?;
    }
    let mut tls_files = status.files.clone();
    tls_files.retain(|file| file.name != encryption_keys::FILE);
    let identity = restore::restore(restore::Request {
        snapshot: &file.path,
        status: &status,
        store: config,
        tls_files: (!args.store_only).then_some(&tls_files),
        bump_revision: args.bump_revision,
        mark_compacted: args.mark_compacted,
    })?;
    print(format_args!(
        "Restored revision {} to {} as member {:x} of cluster {:x}\n",
        status.revision,
        args.data_dir.display(),
        identity.member_id,
        identity.cluster_id
    ));
    Ok(())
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

fn status(args: &StatusArgs) -> anyhow::Result<()> {
    let room = std::env::temp_dir();
    let file = sealed::open(&args.file, args.passphrase_file.as_deref(), &room)?;
    let status = Store::snapshot_status(&file.path)?;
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
