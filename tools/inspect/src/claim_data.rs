//! The claims that have no data, or not their newest, for `skiff status` and the console.

use std::collections::BTreeSet;

use skiff_client::Api;
use skiff_proto::Status;
use skiff_proto::copies::{ClaimCopies, ClaimState};
use skiff_proto::model::ALL_NAMESPACES;

use crate::copies::{Restore, may_be_outdated, newer_copy};
use crate::snapshot;

const MAX_NAMED_CLAIMS: usize = 20;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub failures: Vec<String>,
    pub warnings: Vec<String>,
}

pub async fn check(api: &dyn Api, restore: Restore) -> Report {
    let mut report = Report::default();
    if let Err(status) = check_all(api, restore, &mut report).await {
        let why = if status.code == 403 { "forbidden" } else { &status.message };
        report.warnings.push(format!("Not checked: whether the claims have their data: {why}"));
    }
    for line in report.failures.iter_mut().chain(&mut report.warnings) {
        *line = line.replace(char::is_control, " ");
    }
    report
}

async fn check_all(api: &dyn Api, restore: Restore, report: &mut Report) -> Result<(), Status> {
    let Some(all) = snapshot::copies(api, ALL_NAMESPACES).await? else { return Ok(()) };
    let lost: Vec<_> = all.claims.iter().filter(|claim| claim.state.is_lost()).collect();
    report.failures.extend(describe_lost(&lost, restore));
    for claim in all.claims.iter().filter(|claim| claim.state == ClaimState::VolumeDeleted) {
        let list = skiff_command::admin("volume copies").arg(claim.key());
        report
            .failures
            .push(format!("Claim {} has lost its PersistentVolume: see `{list}`.", claim.key()));
    }
    let unknown = all.claims.iter().filter(|claim| claim.state == ClaimState::Unknown);
    let nodes: BTreeSet<&str> = unknown.map(|claim| &*claim.node).collect();
    for unchecked in all.unchecked.iter().filter(|unchecked| nodes.contains(&*unchecked.node)) {
        report.warnings.push(format!("Not checked: the data of the claims on {unchecked}"));
    }
    let uncertain = all.claims.iter().filter(|claim| may_be_outdated(claim));
    for namespace in uncertain.map(|claim| &claim.namespace).collect::<BTreeSet<_>>() {
        for claim in snapshot::copies(api, namespace).await?.unwrap_or_default().claims {
            if let Some(copy) = newer_copy(&claim) {
                let list = skiff_command::admin("volume copies").arg(claim.key());
                report.warnings.push(format!(
                    "Warning: claim {} may lack writes that are in {copy}: see `{list}`.",
                    claim.key()
                ));
            }
        }
    }
    Ok(())
}

fn describe_lost(lost: &[&ClaimCopies], restore: Restore) -> Vec<String> {
    let describe = |claim: &&ClaimCopies| {
        let cause = claim.cause().unwrap_or_default();
        format!("Claim {} has no data, because {cause}.", claim.key())
    };
    let mut lines: Vec<_> = lost.iter().take(MAX_NAMED_CLAIMS).map(describe).collect();
    if lost.len() > MAX_NAMED_CLAIMS {
        lines.push(format!("{} more claims have no data.", lost.len() - MAX_NAMED_CLAIMS));
    }
    if !lost.is_empty() {
        let command = restore.lost_claims(lost.iter().copied());
        lines.push(format!(
            "Pods wait for these claims. To restore their newest data, run {command}."
        ));
    }
    lines
}
