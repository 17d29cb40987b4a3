//! `skiff backup restore`: a whole server, a namespace, an object, a claim or files.

use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use clap::Args;
use skiff_backup::volumes::{
    self, HostRequest, ObjectsRequest, Restore, RestoreOptions, format_bytes,
};
use skiff_cli::out::print;
use skiff_cluster::directories::DATA_DIR;
use skiff_proto::ObjectKey;
use skiff_proto::names::is_subdomain;

use super::{PlaceArgs, show, with_progress, without_progress};
use crate::s3::ServerFile;

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// A name that `skiff backup list` shows
    name: String,
    /// Replace only the data of this claim, and create the claim if it was deleted. A volume without
    /// a claim can also be given by its own name
    #[arg(long, value_name = "NAMESPACE/NAME")]
    claim: Option<String>,
    /// Restore the claim under this name
    #[arg(long, value_name = "NAMESPACE/NAME", requires = "claim", conflicts_with = "to_dir")]
    to_claim: Option<String>,
    /// Write the claim's files to this new or empty directory, and change nothing in the cluster
    #[arg(long, value_name = "DIR", requires = "claim", conflicts_with = "node_name")]
    to_dir: Option<PathBuf>,
    /// With --to-dir, restore only this file or directory of the volume
    #[arg(long, value_name = "PATH", requires = "to_dir")]
    path: Option<PathBuf>,
    /// Restore only this object. With --namespace alone, all objects and volumes of that namespace
    /// are restored
    #[arg(long, value_name = "TYPE/NAME", conflicts_with = "claim")]
    object: Option<String>,
    /// For a namespace or an object, replace the objects that differ and the data of existing claims
    #[arg(long, conflicts_with = "claim")]
    overwrite: bool,
    /// Restore what is left of damaged files, and create an empty claim where the backup lacks the
    /// data, instead of failing
    #[arg(long)]
    allow_incomplete: bool,
    /// Show what would be restored, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before replacing data with that of another cluster
    #[arg(long, short)]
    yes: bool,
    /// Node name of the new server, or the node for a claim that was deleted [default: as in the
    /// backup]
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    /// Keep the volumes that this host already has, instead of failing
    #[arg(long, conflicts_with_all = ["claim", "object"])]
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

enum Scope {
    Host,
    Files(String, PathBuf),
    Claim(String, Option<ObjectKey>),
    Objects(ObjectsRequest),
}

impl RestoreArgs {
    fn scope(&self, namespace: Option<&str>) -> anyhow::Result<Scope> {
        let pair = |text: &String| text.split_once('/').map(|(a, b)| (a.to_owned(), b.to_owned()));
        let overwrite = self.overwrite;
        if let Some((namespace, claim)) = namespace.zip(self.claim.as_ref()) {
            let is_in_it = |key: &String| pair(key).is_some_and(|(own, _)| own == namespace);
            ensure!(
                is_in_it(self.to_claim.as_ref().unwrap_or(claim)),
                "the claim to restore is not in the namespace of --namespace: remove that flag, and \
                 write the claim as NAMESPACE/NAME"
            );
        }
        Ok(match (&self.claim, &self.to_dir) {
            (Some(key), Some(dir)) => Scope::Files(key.clone(), dir.clone()),
            (Some(key), None) => {
                let destination = self.to_claim.as_ref().map(|text| {
                    let key = pair(text).filter(|(a, b)| is_subdomain(a) && is_subdomain(b));
                    key.context("--to-claim must have the form NAMESPACE/NAME")
                });
                Scope::Claim(
                    key.clone(),
                    destination.transpose()?.map(|(a, b)| ObjectKey::new(a, b)),
                )
            }
            _ if self.object.is_none() && namespace.is_none() => {
                ensure!(!overwrite, "--overwrite needs --namespace or --object");
                Scope::Host
            }
            _ if self.keep_volumes => {
                bail!("--keep-volumes is for a whole server: remove it or --namespace")
            }
            _ => {
                let object = self
                    .object
                    .as_ref()
                    .map(|text| pair(text).context("--object must have the form TYPE/NAME"));
                let namespace = namespace.unwrap_or("default").to_owned();
                Scope::Objects(ObjectsRequest { namespace, object: object.transpose()?, overwrite })
            }
        })
    }
}

pub async fn run(
    args: RestoreArgs,
    namespace: Option<&str>,
    server: ServerFile,
) -> anyhow::Result<()> {
    let place = args.place.open(args.passphrase_file.clone(), &args.data_dir, server)?;
    if let Some(node) = &args.node_name {
        ensure!(is_subdomain(node), "--node-name {node} is not a lowercase DNS name");
    }
    let scope = args.scope(namespace)?;
    let RestoreArgs {
        name,
        path,
        dry_run,
        allow_incomplete,
        yes,
        node_name,
        keep_volumes,
        data_dir,
        ..
    } = args;
    with_progress(move |progress| {
        let (backup, verb) =
            ((&place, name.as_str()), if dry_run { "Would restore" } else { "Restored" });
        let (node, confirm) = (node_name.as_deref(), || yes || without_progress(progress, confirm));
        let options = RestoreOptions {
            data_dir: &data_dir,
            node,
            dry_run,
            allow_incomplete,
            confirm: &confirm,
            report: &say,
        };
        match scope {
            Scope::Host => {
                let request = HostRequest {
                    data_dir: data_dir.clone(),
                    node_name: node_name.clone(),
                    keep_volumes,
                    dry_run,
                    allow_incomplete,
                };
                let node = volumes::restore_host(&place, &name, &request, progress)?;
                let next = if dry_run { "" } else { " Start the server now." };
                say(&format!("{verb} the cluster to {} as node {node}.{next}", data_dir.display()));
            }
            Scope::Files(key, dir) => {
                let inner = path.as_deref().unwrap_or("".as_ref()).as_os_str().as_bytes();
                let bytes = volumes::restore_files(
                    backup,
                    (&key, inner),
                    &dir,
                    (dry_run, allow_incomplete),
                    progress,
                )?;
                say(&format!("{verb} {} of {key} to {}", format_bytes(bytes), dir.display()));
            }
            Scope::Claim(key, destination) => {
                Restore::new(backup, &options, progress)?.claim(&key, destination)?
            }
            Scope::Objects(request) => {
                say(&Restore::new(backup, &options, progress)?.objects(&request)?.to_string())
            }
        }
        Ok(())
    })
    .await
}

fn say(line: &str) {
    show("", "");
    print(format_args!("{line}\n"));
}

/// A script gets only the warning.
fn confirm() -> bool {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return true;
    }
    show("Continue? [y/N] ", "");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).is_ok()
        && matches!(&*answer.trim().to_lowercase(), "y" | "yes")
}
