//! Ranges of addresses are for good: the Services and nodes that are there have theirs from them, and pods were told
//! where their name server is.

use std::net::IpAddr;

use anyhow::ensure;
use skiff_client::{Api, Target};
use skiff_kit::cidr::Ranges;
use skiff_proto::model::{Node, Service};
use skiff_proto::{Model, resource};

use crate::saved_settings::SavedSettings;
use crate::settings::ServerSettings;

/// Refuses ranges that this cluster was not made with. What cannot be read now says nothing, and neither do other nodes:
/// whoever may write them could keep the server from starting.
/// `cluster_cidr` is `None` unless this server assigns the pod CIDR of its own node.
/// Settings that pass are saved for the next start and for snapshots.
pub async fn check(
    api: &dyn Api,
    settings: &ServerSettings,
    service_cidr: Ranges,
    cluster_cidr: Option<Ranges>,
) -> anyhow::Result<()> {
    let ServerSettings { node_name, data_dir, .. } = settings;
    let previous = SavedSettings::load(data_dir).unwrap_or_default().cluster;
    let with_original = |key: &str, why: String| match previous.get(key) {
        Some(original) => format!("{why}, {original}"),
        None => why,
    };
    let (service, node) = tokio::join!(
        read::<Service>(api, Target::one(&resource::SERVICES, "default", "kubernetes")),
        read::<Node>(api, Target::one(&resource::NODES, "", node_name)),
    );
    let services = service.spec.cluster_ips;
    let why = outside("--service-cidr", &service_cidr, &services, "Service default/kubernetes has")
        .map(|why| with_original("service-cidr", why))
        .or_else(|| {
            outside(
                "--cluster-cidr",
                &cluster_cidr?,
                &node.spec.pod_cidrs,
                "this node has the pod CIDR",
            )
            .map(|why| with_original("cluster-cidr", why))
        });
    ensure!(why.is_none(), why.unwrap_or_default());
    if !settings.external_datastore
        && let Err(error) = settings.saved.save(data_dir)
    {
        tracing::warn!(
            "snapshots lack this server's current settings until its next start: {error}"
        );
    }
    Ok(())
}

async fn read<T: Model + Default>(api: &dyn Api, target: Target) -> T {
    let object = api.get(&target).await.ok();
    object.and_then(|object| object.parse().ok()).unwrap_or_default()
}

/// The first address, or prefix, that is in none of the ranges.
fn outside(flag: &str, ranges: &Ranges, taken: &[String], whose: &str) -> Option<String> {
    let is_strange = |text: &&String| {
        let address = text.split('/').next().and_then(|address| address.parse::<IpAddr>().ok());
        address.is_some_and(|address| ranges.with(address).is_none())
    };
    let address = taken.iter().find(is_strange)?;
    Some(format!(
        "cannot change {flag} to {ranges} in an existing cluster: {whose} {address}. Start the server with the \
         original value"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_given_out_must_be_in_a_range() {
        let check = |ranges: &str, taken: &str| {
            let ranges = ranges.parse().expect("ranges");
            outside(
                "--service-cidr",
                &ranges,
                &[taken.to_owned()],
                "Service default/kubernetes has",
            )
        };
        assert_eq!(check("10.43.0.0/16", "10.43.0.1"), None);
        assert_eq!(check("10.43.0.0/16,fd00:43::/112", "10.43.0.1"), None, "a second family");
        assert_eq!(check("10.40.0.0/13", "10.42.3.0/24"), None, "a wider one");
        assert_eq!(
            check("10.44.0.0/16", "10.43.0.1").as_deref(),
            Some(
                "cannot change --service-cidr to 10.44.0.0/16 in an existing cluster: Service default/kubernetes has \
                 10.43.0.1. Start the server with the original value"
            )
        );
    }
}
