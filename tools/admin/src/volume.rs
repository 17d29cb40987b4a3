//! `skiff volume`: moves `skiff-local` volumes, lists their copies, and manages the trash of deleted ones.

mod copies;

use std::collections::BTreeSet;
use std::time::SystemTime;

use anyhow::ensure;
use clap::{Args, Subcommand};
use skiff_backup::volumes::moves::{self, Request};
use skiff_backup::volumes::trash::{self, Choice, Destination, Trashed, Undeleted};
use skiff_backup::volumes::{BackupError, Cluster, Progress, format_bytes};
use skiff_cli::out::{print, tell};
use skiff_cli::{Global, connect, table};
use skiff_proto::node::volumes::VolumeDirectory;
use skiff_proto::{ObjectKey, duration};

use crate::backup::{confirm, with_progress};
use crate::output::{OutputArgs, print_json};

#[derive(Debug, Args)]
pub struct VolumeArgs {
    /// Look only at the trash of this node
    #[arg(long, global = true, value_name = "NAME")]
    node: Option<String>,
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Debug, Subcommand)]
enum VolumeCommand {
    /// List every copy of the data of claims, with the newest first: in volumes, trashes and backups
    Copies(copies::CopiesArgs),
    /// Move claims with their data to another node
    Move(MoveArgs),
    #[command(flatten)]
    InTrash(TrashCommand),
}

#[derive(Debug, Args)]
struct MoveArgs {
    /// The claims as [NAMESPACE/]NAME. Give all local claims of a pod together
    #[arg(required = true, value_name = "CLAIM")]
    names: Vec<String>,
    /// The node to move them to
    #[arg(long, value_name = "NODE")]
    to: String,
    /// If pods use a claim, stop them during the copy and replace them afterwards, instead of failing
    #[arg(long)]
    restart_pods: bool,
    /// Do not ask after a warning
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, Subcommand)]
enum TrashCommand {
    /// List the deleted volumes that can be brought back, in all namespaces unless one is set
    Trash(OutputArgs),
    /// Bring a deleted volume back, and create its claim if that does not exist
    Undelete(UndeleteArgs),
    /// Erase deleted volumes now
    Purge(PurgeArgs),
}

#[derive(Debug, Args)]
struct UndeleteArgs {
    /// The former claim as [NAMESPACE/]NAME, or an ID that `skiff volume trash` or `skiff volume copies` shows
    #[arg(required = true, value_name = "CLAIM")]
    names: Vec<String>,
    /// Give the data to this claim instead of the former one. The default namespace is the former one
    #[arg(long, value_name = "[NAMESPACE/]NAME")]
    to: Option<String>,
    /// If pods use the claim, restart their containers on the undeleted data instead of failing
    #[arg(long)]
    restart_pods: bool,
    /// Do not ask after a warning, and continue even if newer data could be erased
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, Args)]
struct PurgeArgs {
    /// The former claim as [NAMESPACE/]NAME, or an ID that `skiff volume trash` or `skiff volume copies` shows
    #[arg(required_unless_present = "all", conflicts_with = "all", value_name = "CLAIM")]
    names: Vec<String>,
    /// Erase everything that `skiff volume trash` lists
    #[arg(long)]
    all: bool,
}

pub async fn run(global: &Global, VolumeArgs { node, command }: VolumeArgs) -> anyhow::Result<i32> {
    match command {
        VolumeCommand::Move(args) => {
            ensure!(node.is_none(), "--node does not apply to move: set the target with --to");
            move_claims(global, args).await.map(|()| 0)
        }
        VolumeCommand::Copies(args) => {
            ensure!(
                node.is_none(),
                "--node does not apply to copies, which lists those of all nodes"
            );
            copies::run(global, args).await
        }
        VolumeCommand::InTrash(command) => in_trash(global, node, command).await,
    }
}

async fn move_claims(global: &Global, args: MoveArgs) -> anyhow::Result<()> {
    let ((api, namespace), rest) = (connect::api(global).await?, connect::rest(global)?);
    let claims = args.names.iter().map(|name| trash::claim_key(name, &namespace));
    let claims = Vec::from_iter(claims.collect::<BTreeSet<_>>());
    claims.iter().try_for_each(|claim| check_namespace(global.namespace.as_deref(), claim))?;
    with_progress(move |progress| {
        let (cluster, node) = (Cluster::new(api, rest, progress.interrupt.clone()), &args.to);
        let request = Request { claims: &claims, node, restart_pods: args.restart_pods };
        let confirm = |risk| confirm(args.yes, risk, progress);
        moves::move_claims(&cluster, &request, &confirm, progress, |claim, source| match source {
            Some(source) => say(&format!("Moved claim {claim} from node {source} to node {node}")),
            None => say(&format!("Claim {claim} is already on node {node}")),
        })
    })
    .await
}

/// Returns 1 if the result may be incomplete, because a node's trash could not be read.
async fn in_trash(
    global: &Global,
    node: Option<String>,
    command: TrashCommand,
) -> anyhow::Result<i32> {
    if let TrashCommand::Undelete(UndeleteArgs { names, to: Some(_), .. }) = &command {
        ensure!(names.len() == 1, "--to needs exactly one volume");
    }
    let ((api, namespace), rest) = (connect::api(global).await?, connect::rest(global)?);
    let only_namespace = global.namespace.clone();
    with_progress(move |progress| {
        let cluster = Cluster::new(api, rest, progress.interrupt.clone());
        progress.begin("Reading the trash of the nodes".to_owned());
        let (mut all, errors) = trash::list(&cluster, node.as_deref())?;
        let names = match &command {
            TrashCommand::Trash(_) => &[][..],
            TrashCommand::Undelete(UndeleteArgs { names, .. })
            | TrashCommand::Purge(PurgeArgs { names, .. }) => names,
        };
        if names.iter().any(|name| VolumeDirectory::is_id(name)) {
            all.extend(trash::directories(&cluster, names)?);
        }
        errors.iter().for_each(|error| progress.warn(&format!("cannot read the trash of {error}")));
        let select = |names: &[String]| -> Result<Vec<_>, _> {
            let mut selected = names
                .iter()
                .map(|name| trash::select(&all, name, &namespace))
                .collect::<Result<Vec<_>, _>>()?;
            selected.sort_by_key(|trashed| &trashed.entry.id);
            selected.dedup_by_key(|trashed| &trashed.entry.id);
            Ok::<_, BackupError>(selected)
        };
        let is_listed = |trashed: &&Trashed| {
            let namespace = trashed.entry.claim().map(|claim| claim.namespace.to_string());
            only_namespace.is_none() || namespace == only_namespace
        };
        let listed: Vec<_> = all.iter().filter(is_listed).collect();
        let names = match &command {
            TrashCommand::Trash(_) => &[][..],
            TrashCommand::Purge(args) => &args.names,
            // The data may come from another namespace.
            TrashCommand::Undelete(UndeleteArgs { to: Some(to), .. })
                if to.split_once('/').is_some_and(|(own, _)| own == namespace) =>
            {
                &[]
            }
            TrashCommand::Undelete(args) => &args.names,
        };
        for claim in select(names)?.iter().filter_map(|trashed| trashed.entry.claim()) {
            if let Err(error) = check_namespace(only_namespace.as_deref(), &claim) {
                return Ok(Err(error));
            }
        }
        match command {
            TrashCommand::Trash(output) if output.is_json() => {
                crate::backup::show("", "");
                let items = Vec::from_iter(listed.iter().copied().map(describe));
                print_json(&serde_json::json!({"items": items, "complete": errors.is_empty()}));
            }
            TrashCommand::Trash(_) => show(&listed, errors.is_empty()),
            TrashCommand::Purge(PurgeArgs { all: true, .. }) => purge(&cluster, &listed, progress)?,
            TrashCommand::Purge(args) => {
                let selected = select(&args.names)?;
                purge(&cluster, &selected, progress)?;
                warn_of_remaining(&all, &selected, progress);
            }
            TrashCommand::Undelete(args) => {
                return undelete(&cluster, &select(&args.names)?, &args, progress).map(|()| Ok(0));
            }
        }
        Ok(Ok(i32::from(!errors.is_empty())))
    })
    .await?
}

/// `flag` is the value of `--namespace`.
fn check_namespace(flag: Option<&str>, claim: &ObjectKey) -> anyhow::Result<()> {
    ensure!(
        flag.is_none_or(|namespace| *claim.namespace == *namespace),
        "the claim {claim} is not in the namespace of --namespace, so nothing was changed: remove \
         that flag, or name another claim"
    );
    Ok(())
}

/// Text from a node may have control characters.
fn say(line: &str) {
    crate::backup::show("", "");
    print(format_args!("{}\n", line.replace(char::is_control, " ")));
}

fn reason(is_moved: bool, is_replaced: bool) -> &'static str {
    match (is_moved, is_replaced) {
        (true, _) => "Moved",
        (_, true) => "Replaced",
        _ => "Deleted",
    }
}

fn describe(Trashed { node, entry }: &Trashed) -> serde_json::Value {
    serde_json::json!({
        "id": entry.id, "claim": entry.claim().map(|claim| claim.to_string()), "node": node, "sizeBytes": entry.bytes,
        "reason": reason(entry.moved, entry.replaced), "time": entry.deleted, "expires": (!entry.pinned).then_some(entry.expires),
    })
}

fn show(listed: &[&Trashed], is_complete: bool) {
    let now = SystemTime::now();
    let row = |Trashed { node, entry }: &&Trashed| {
        let left = entry.expires.system_time().duration_since(now).unwrap_or_default();
        let reason = reason(entry.moved, entry.replaced);
        let cells = [
            entry.id.clone(),
            entry.claim().map_or("<unknown>".to_owned(), |claim| claim.to_string()),
            node.clone(),
            format_bytes(entry.bytes),
            reason.to_owned(),
            entry.deleted.to_string(),
            if entry.pinned { "<never>".to_owned() } else { duration::human(left) },
        ];
        cells.map(|cell| cell.replace(char::is_control, " ")).to_vec()
    };
    let rows: Vec<_> = listed.iter().map(row).collect();
    let header = ["ID", "CLAIM", "NODE", "SIZE", "REASON", "TIME", "EXPIRES-IN"];
    match rows.is_empty() {
        true if is_complete => {
            crate::backup::show("", "");
            tell(format_args!("No volumes found in the trash\n"));
        }
        true => {}
        false => table::layout(&header, &rows, true).lines().for_each(say),
    }
}

fn purge(cluster: &Cluster, selected: &[&Trashed], progress: &Progress) -> Result<(), BackupError> {
    selected.iter().try_for_each(|trashed| {
        progress.begin(format!("Erasing {}", format_bytes(trashed.entry.bytes)));
        trash::purge(cluster, &trash::in_trash(cluster, trashed)?)?;
        say(&format!("Erased {} on node {}", trashed.entry, trashed.node));
        Ok(())
    })
}

/// The name of a claim does not select the files that a restore, an undelete or a move has left.
fn warn_of_remaining(all: &[Trashed], purged: &[&Trashed], progress: &Progress) {
    for Trashed { entry, .. } in all {
        let is_related =
            |purged: &&Trashed| entry.claim().is_some() && purged.entry.claim() == entry.claim();
        if purged.iter().any(is_related) && purged.iter().all(|purged| purged.entry.id != entry.id)
        {
            let purge = skiff_command::admin("volume purge").arg(&entry.id);
            progress.warn(&format!("the trash still has {entry}: to erase it too, run `{purge}`"));
        }
    }
}

fn undelete(
    cluster: &Cluster,
    selected: &[&Trashed],
    args: &UndeleteArgs,
    progress: &Progress,
) -> Result<(), BackupError> {
    let choices = selected.iter().map(|trashed| Choice::new(trashed, args.to.as_deref()));
    let choices = choices.collect::<Result<Vec<_>, _>>()?;
    trash::review(cluster, &choices, &|risk| confirm(args.yes, risk, progress), progress)?;
    for (trashed, choice) in selected.iter().zip(choices) {
        let destination =
            Destination { key: choice.to, template: None, restart_pods: args.restart_pods };
        let source = trash::in_trash(cluster, trashed)?;
        let Undeleted { claim, node, replaced } =
            trash::undelete(cluster, &source, &destination, progress)?;
        say(&format!("Undeleted claim {claim} on node {node}"));
        if let Some(id) = replaced {
            say(&format!("The files that it had until now are in the trash, with the ID {id}"));
        }
    }
    Ok(())
}
