//! What outlives a StatefulSet: the claims of its pods, with their data.

use skiff_client::{ListOptions, Target};
use skiff_proto::model::StatefulSet;
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS, STATEFUL_SETS};

use crate::connect::Session;
use crate::out::errln;

/// The names of the claims that stay when this set goes. Who cannot be told is not kept from deleting it.
pub async fn claims(session: &Session, target: &Target) -> Vec<String> {
    if target.resource != STATEFUL_SETS {
        return Vec::new();
    }
    let Ok(set) = session.api.get(target).await else { return Vec::new() };
    let Ok(set) = set.parse::<StatefulSet>() else { return Vec::new() };
    let policy = set.spec.persistent_volume_claim_retention_policy.as_ref();
    if policy.is_some_and(|policy| policy.when_deleted == "Delete") {
        return Vec::new();
    }
    let templates = set.spec.volume_claim_templates.iter();
    let beginnings: Vec<String> = templates
        .filter_map(|template| template["metadata"]["name"].as_str())
        .map(|template| format!("{template}-{}-", target.name))
        .collect();
    let all = Target::all(&PERSISTENT_VOLUME_CLAIMS, &target.namespace);
    let listed = match beginnings.is_empty() {
        true => return Vec::new(),
        false => session.api.list(&all, &ListOptions::default()).await,
    };
    let there = listed.map(|list| list.items).unwrap_or_default();
    let names = there.iter().filter(|claim| !claim.is_terminating()).map(|claim| claim.name());
    names.filter(|name| is_of_pod(name, &beginnings)).map(str::to_owned).collect()
}

fn is_of_pod(claim: &str, beginnings: &[String]) -> bool {
    let is_ordinal = |end: &str| !end.is_empty() && end.bytes().all(|byte| byte.is_ascii_digit());
    beginnings.iter().any(|begin| claim.strip_prefix(begin.as_str()).is_some_and(is_ordinal))
}

pub fn tell(namespace: &str, claims: &[String]) {
    if !claims.is_empty() {
        errln!(
            "Its PersistentVolumeClaims and their data are kept. To remove them: delete --namespace {namespace} pvc {}",
            claims.join(" ")
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_of_other_sets_are_not_meant() {
        let beginnings = ["data-db-".to_owned()];
        for claim in ["data-db-0", "data-db-12"] {
            assert!(is_of_pod(claim, &beginnings), "{claim}");
        }
        for claim in ["data-db-", "data-db-x-0", "data-web-0", "data"] {
            assert!(!is_of_pod(claim, &beginnings), "{claim}");
        }
    }
}
