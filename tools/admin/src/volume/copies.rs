//! `skiff volume copies`: where the data of claims is.

use std::collections::BTreeSet;
use std::time::SystemTime;

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::json;
use skiff_backup::volumes::{BackupError, Cluster, format_bytes, trash};
use skiff_cli::out::{print, tell};
use skiff_cli::{Global, connect, table};
use skiff_inspect::copies::Restore;
use skiff_proto::copies::{ClaimCopies, Copies, CopyKind, DataCopy};
use skiff_proto::model::ALL_NAMESPACES;
use skiff_proto::{ObjectKey, Timestamp, duration};

use super::{check_namespace, say};
use crate::backup::with_progress;

#[derive(Debug, Args)]
pub struct CopiesArgs {
    /// The claims as [NAMESPACE/]NAME, which may have been deleted [default: all in the namespace]
    #[arg(value_name = "CLAIM")]
    names: Vec<String>,
    /// List the claims of all namespaces
    #[arg(short = 'A', long, conflicts_with = "names")]
    all_namespaces: bool,
    /// Output format
    #[arg(long, short, value_parser = ["json"])]
    output: Option<String>,
}

/// Returns 1 if the list may be incomplete.
pub async fn run(global: &Global, args: CopiesArgs) -> anyhow::Result<i32> {
    let (api, namespace) = connect::api(global).await?;
    let rest = connect::rest(global)?;
    let keys: Vec<ObjectKey> =
        args.names.iter().map(|name| trash::claim_key(name, &namespace)).collect();
    keys.iter().try_for_each(|key| check_namespace(global.namespace.as_deref(), key))?;
    let mut namespaces: BTreeSet<String> = keys.iter().map(|key| key.namespace.clone()).collect();
    if keys.is_empty() {
        namespaces.insert(namespace);
    }
    let all_namespaces = args.all_namespaces;
    let mut copies = with_progress(move |progress| {
        progress.begin("Measuring the volumes on the nodes".to_owned());
        let cluster = Cluster::new(api, rest, progress.interrupt.clone());
        let mut all = cluster.copies_in(ALL_NAMESPACES)?.ok_or(BackupError::NoCopies)?;
        if all_namespaces {
            namespaces = all.claims.iter().map(|claim| claim.namespace.clone()).collect();
        }
        all.claims.retain(|claim| namespaces.contains(&claim.namespace));
        cluster.measure(&mut all, &namespaces)?;
        Ok(all)
    })
    .await?;
    copies.claims.retain(|claim| keys.is_empty() || keys.contains(&claim.key()));
    for unchecked in &copies.unchecked {
        tell(format_args!("Warning: there may be further copies on {unchecked}\n"));
    }
    for node in &copies.silent_nodes {
        tell(format_args!(
            "Warning: node {node} has not reported since the restore, and may have further copies\n"
        ));
    }
    if args.output.is_some() {
        print(format_args!("{:#}\n", json!({"items": copies.claims})));
    } else {
        let restore = Restore { is_local: global.local.is_some() };
        show(&copies, restore, keys.len() == 1);
    }
    for key in &keys {
        let claim = copies.of(key).with_context(|| format!("no data of claim {key} was found"))?;
        ensure!(!claim.copies.is_empty(), "no copy of the data of claim {key} was found");
    }
    Ok(i32::from(!copies.unchecked.is_empty() || !copies.silent_nodes.is_empty()))
}

fn show(copies: &Copies, restore: Restore, is_one_claim: bool) {
    let rows =
        copies.claims.iter().flat_map(|claim| claim.copies.iter().map(|copy| row(claim, copy)));
    let rows: Vec<_> = rows.collect();
    let header = ["CLAIM", "COPY", "ID", "NODE", "SIZE", "LAST-WRITE", "TAKEN", "EXPIRES-IN"];
    if !rows.is_empty() {
        table::layout(&header, &rows, true).lines().for_each(say);
    } else if !is_one_claim {
        tell(format_args!("No copies found. -A lists those of all namespaces\n"));
    }
    for claim in &copies.claims {
        if let Some(cause) = claim.cause() {
            say(&format!("Claim {} has no data, because {cause}.", claim.key()));
        }
    }
    let lost: Vec<_> = copies.claims.iter().filter(|claim| claim.state.is_lost()).collect();
    if !lost.is_empty() {
        say(&format!("To restore the newest data, run {}.", restore.lost_claims(lost)));
    } else if let ([claim], true) = (&copies.claims[..], is_one_claim) {
        let mut others = claim.copies.iter().filter(|copy| copy.kind != CopyKind::Live);
        if let Some((copy, command)) =
            others.find_map(|copy| Some((copy, restore.copy(&claim.key(), copy)?)))
        {
            say(&format!("To give the claim {copy}, run {command}."));
        }
    }
}

fn row(claim: &ClaimCopies, copy: &DataCopy) -> Vec<String> {
    let or = |text: Option<String>, none: &str| text.unwrap_or_else(|| none.to_owned());
    let time = |time: Timestamp| Timestamp::seconds(time.system_time()).to_string();
    let left = |expires: Timestamp| {
        duration::human(expires.system_time().duration_since(SystemTime::now()).unwrap_or_default())
    };
    let kind = if copy.is_in_trash() {
        format!("Trash ({:?})", copy.kind)
    } else {
        format!("{:?}", copy.kind)
    };
    let cells = [
        claim.key().to_string(),
        kind,
        copy.id.clone(),
        or(Some(copy.node.clone()).filter(|node| !node.is_empty()), "-"),
        or(copy.bytes.map(format_bytes), "<unknown>"),
        or(copy.modified.map(time), "<unknown>"),
        or(copy.taken.map(time), "-"),
        or(copy.expires.map(left), "-"),
    ];
    cells.map(|cell| cell.replace(char::is_control, " ")).to_vec()
}
