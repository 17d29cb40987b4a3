//! `skiff backup restore`: a whole server, the lost claims, a namespace, an object, a claim or files.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use skiff_backup::volumes::{
    self, BackupError, Confirm, HostRequest, LostRequest, ObjectsRequest, Place, Progress, Restore,
    RestoreOptions, format_bytes,
};
use skiff_cli::out::print;
use skiff_cluster::directories::DATA_DIR;
use skiff_command::Flags;
use skiff_proto::ObjectKey;
use skiff_proto::names::is_subdomain;

use super::{PlaceArgs, confirm, show, with_progress};
use crate::restored_settings;
use crate::s3::ServerFile;

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// A name that `skiff backup list` shows [default: the newest backup]
    name: Option<String>,
    /// Give each claim that has no data its newest copy, on the nodes that the cluster has now. With
    /// NAME, use only that backup. --namespace and --claim select some of the claims
    #[arg(long, conflicts_with_all = ["to_claim", "to_dir", "object", "overwrite", "node_name", "keep_volumes", "newest"])]
    lost_claims: bool,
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
    /// For a namespace, give a deleted claim the data that a node still has, such as in its trash, if
    /// that is newer than the backup's
    #[arg(long, conflicts_with = "claim")]
    newest: bool,
    /// Restore what is left of damaged files, and create an empty claim where the backup lacks the
    /// data, instead of failing
    #[arg(long)]
    allow_incomplete: bool,
    /// Show what would be restored, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask after a warning, and continue even if newer data could be erased
    #[arg(long, short)]
    yes: bool,
    /// Node name of the new server, or the node for a claim that was deleted [default: as in the
    /// backup]
    #[arg(long, value_name = "NAME")]
    node_name: Option<String>,
    /// Keep the volumes that this host already has, instead of failing
    #[arg(long, conflicts_with_all = ["claim", "object"])]
    keep_volumes: bool,
    /// For a new server, restore no volume, and leave all of them for --lost-claims
    #[arg(long, conflicts_with_all = ["claim", "object", "keep_volumes", "lost_claims"])]
    no_volumes: bool,
    /// Restore even if the data is larger than the free space, as on a disk that compresses
    #[arg(long, conflicts_with = "to_dir")]
    skip_space_check: bool,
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
    fn verb(&self) -> &'static str {
        if self.dry_run { "Would restore" } else { "Restored" }
    }

    fn options<'a>(&'a self, confirm: Confirm<'a>) -> RestoreOptions<'a> {
        RestoreOptions {
            data_dir: &self.data_dir,
            node: self.node_name.as_deref(),
            dry_run: self.dry_run,
            allow_incomplete: self.allow_incomplete,
            skip_space_check: self.skip_space_check,
            confirm,
            report: &say,
        }
    }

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
                ensure!(!self.newest, "--newest needs --namespace");
                Scope::Host
            }
            _ if self.keep_volumes => {
                bail!("--keep-volumes is for a whole server: remove it or --namespace")
            }
            _ if self.no_volumes => {
                bail!("--no-volumes is for a whole server: remove it or --namespace")
            }
            _ => {
                let object = self
                    .object
                    .as_ref()
                    .map(|text| pair(text).context("--object must have the form TYPE/NAME"));
                let namespace = namespace.unwrap_or("default").to_owned();
                Scope::Objects(ObjectsRequest {
                    namespace,
                    object: object.transpose()?,
                    overwrite,
                    newest: self.newest,
                })
            }
        })
    }
}

pub async fn run(
    args: RestoreArgs,
    namespace: Option<&str>,
    server: ServerFile,
) -> anyhow::Result<()> {
    if args.lost_claims {
        return lost_claims(args, namespace.map(str::to_owned), server).await;
    }
    let place = args.place.open(args.passphrase_file.clone(), &args.data_dir, server)?;
    if let Some(node) = &args.node_name {
        ensure!(is_subdomain(node), "--node-name {node} is not a lowercase DNS name");
    }
    let scope = args.scope(namespace)?;
    with_progress(move |progress| {
        let name = args.name.clone().map_or_else(|| place.newest(progress), Ok)?;
        let backup = (&place, name.as_str());
        let confirm = |risk| confirm(args.yes, risk, progress);
        let options = args.options(&confirm);
        match scope {
            Scope::Host => restore_host(&args, &place, &name, server, progress)?,
            Scope::Files(key, dir) => {
                let inner = args.path.as_deref().unwrap_or("".as_ref()).as_os_str().as_bytes();
                let bytes = volumes::restore_files(
                    backup,
                    (&key, inner),
                    &dir,
                    (args.dry_run, args.allow_incomplete),
                    progress,
                )?;
                say(&format!(
                    "{} {} of {key} to {}",
                    args.verb(),
                    format_bytes(bytes),
                    dir.display()
                ));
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

fn restore_host(
    args: &RestoreArgs,
    place: &Place,
    name: &str,
    server: ServerFile,
    progress: &Progress,
) -> Result<(), BackupError> {
    let data_dir = &args.data_dir;
    let request = HostRequest {
        data_dir: data_dir.clone(),
        node_name: args.node_name.clone(),
        keep_volumes: args.keep_volumes,
        no_volumes: args.no_volumes,
        skip_space_check: args.skip_space_check,
        dry_run: args.dry_run,
        allow_incomplete: args.allow_incomplete,
    };
    let restored = volumes::restore_host(place, name, &request, progress)?;
    for line in restored_settings::describe(&restored.settings, data_dir, server) {
        show(&line, "\n");
    }
    show(&restored.not_included, "\n");
    if restored.other_claims > 0 {
        let data_dir = Some(data_dir).filter(|dir| *dir != Path::new(DATA_DIR));
        let flags = Flags::default()
            .path("--passphrase-file", args.passphrase_file.as_ref())
            .path("--data-dir", data_dir);
        let command = skiff_command::backup("restore --lost-claims").with(&flags);
        let count = restored.other_claims;
        show(
            &format!(
                "Claims whose data is not on this host: {count}. A node that still runs keeps its current \
                 data. For the others, join your nodes, and then run `{command}`"
            ),
            "\n",
        );
    }
    let next = if args.dry_run { "" } else { " Start the server now." };
    let node = restored.node;
    say(&format!("{} the cluster to {} as node {node}.{next}", args.verb(), data_dir.display()));
    Ok(())
}

async fn lost_claims(
    args: RestoreArgs,
    namespace: Option<String>,
    server: ServerFile,
) -> anyhow::Result<()> {
    let needs_place = args.place.is_set() || args.name.is_some() || args.passphrase_file.is_some();
    let open = || args.place.open(args.passphrase_file.clone(), &args.data_dir, server);
    let place = needs_place.then(open).transpose()?;
    let claim = args.claim.as_ref().map(|text| {
        let (namespace, name) =
            text.split_once('/').context("--claim must have the form NAMESPACE/NAME")?;
        anyhow::Ok(ObjectKey::new(namespace, name))
    });
    let claim = claim.transpose()?;
    with_progress(move |progress| {
        let confirm = |risk| confirm(args.yes, risk, progress);
        let request = LostRequest {
            place: place.as_ref(),
            backup: args.name.as_deref(),
            namespace: namespace.as_deref(),
            claim,
        };
        volumes::restore_lost(&request, &args.options(&confirm), progress)
    })
    .await
}

fn say(line: &str) {
    show("", "");
    print(format_args!("{}\n", line.replace(char::is_control, " ")));
}
