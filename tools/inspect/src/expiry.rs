//! The certificates of the servers and of the caller's kubeconfig that expire soon or have expired.

use std::time::SystemTime;

use serde_json::json;
use skiff_client::grpc::Server;
use skiff_client::{Api, Target};
use skiff_kit::pki::Validity;
use skiff_proto::expiry::{
    CONFIG_MAP, Expiring, MIN_CLIENT_LIFETIME, NAMESPACE, Remedy, ServerEntry,
};
use skiff_proto::model::{ConfigMap, Endpoints};
use skiff_proto::resource::{CONFIG_MAPS, ENDPOINTS};
use skiff_proto::{Status, Timestamp};

use crate::checks::expiry::finding;
use crate::finding::Finding;
use crate::local::LocalCluster;

#[derive(Debug, Default)]
pub struct Report {
    pub failures: Vec<Finding>,
    pub warnings: Vec<Finding>,
    /// Why the servers' record could not be read.
    pub error: Option<Status>,
}

pub async fn check(api: &dyn Api, kubeconfig: &Server, local: Option<&LocalCluster>) -> Report {
    let mut report = Report::default();
    let mut all = of_servers(api).await.unwrap_or_else(|status| {
        report.error = Some(status);
        Vec::new()
    });
    all.extend(of_kubeconfig(kubeconfig, &all, SystemTime::now()));
    let name = local.map_or("", |local| &local.name);
    let cluster = json!({"kind": "Cluster", "metadata": {"name": name}});
    for expiring in all {
        let mut found = finding(&cluster, &expiring);
        if local.is_some() && expiring.remedy == Remedy::ReplaceKubeconfig {
            let start = skiff_command::cluster("start").arg(name);
            found = found.fix(format!("Run `{start}`, which updates the cluster's context."));
        }
        if expiring.is_failure() {
            report.failures.push(found);
        } else {
            report.warnings.push(found);
        }
    }
    report
}

/// A CA occurs once, although every server reports it. Servers that no longer run do not count.
async fn of_servers(api: &dyn Api) -> Result<Vec<Expiring>, Status> {
    let record: ConfigMap = match api.get(&Target::one(&CONFIG_MAPS, NAMESPACE, CONFIG_MAP)).await {
        Err(status) if status.is_not_found() => return Ok(Vec::new()),
        object => object?.parse().map_err(Status::internal)?,
    };
    let endpoints = api.get(&Target::one(&ENDPOINTS, "default", "kubernetes")).await.ok();
    let endpoints: Endpoints = endpoints.and_then(|object| object.parse().ok()).unwrap_or_default();
    let addresses = endpoints.subsets.iter().flat_map(|subset| &subset.addresses);
    let running: Vec<_> = addresses.map(|address| address.ip.parse()).collect();
    let mut all = Vec::new();
    for (server, text) in &record.data {
        let entry: ServerEntry = serde_json::from_str(text).map_err(Status::internal)?;
        if !running.is_empty() && !running.contains(&Ok(entry.address.ip())) {
            continue;
        }
        for mut expiring in entry.certificates {
            if expiring.remedy == Remedy::ReplaceFile {
                expiring.subject = format!("{} on server {server}", expiring.subject);
            }
            if !all.contains(&expiring) {
                all.push(expiring);
            }
        }
    }
    Ok(all)
}

/// The CA is checked here too, because the caller may not be allowed to read the servers' record,
/// and because kubectl rejects an expired CA that skiff's own client accepts.
fn of_kubeconfig(kubeconfig: &Server, reported: &[Expiring], now: SystemTime) -> Vec<Expiring> {
    let expiring = |subject: &str, validity: Validity, remedy| {
        (now >= validity.warn_from()).then(|| Expiring {
            subject: subject.to_owned(),
            expires: Timestamp::seconds(validity.not_after),
            has_expired: now >= validity.not_after,
            remedy,
        })
    };
    let mut found = Vec::new();
    if let Some(ca) = Validity::of_each(&kubeconfig.ca_pem).max_by_key(|ca| ca.not_after) {
        let is_reported = |remedy| {
            let end = Timestamp::seconds(ca.not_after);
            reported.iter().any(|known| known.remedy == remedy && known.expires == end)
        };
        let subject = "The CA in your kubeconfig";
        if is_reported(Remedy::FinishRotation) {
            found.extend(expiring(subject, ca, Remedy::ReplaceKubeconfig));
        } else if !is_reported(Remedy::RotateCa) {
            found.extend(expiring(subject, ca, Remedy::RotateCa));
        }
    }
    if let Ok(client) = Validity::of(&kubeconfig.cert_pem)
        && client.lifetime() >= MIN_CLIENT_LIFETIME
    {
        let subject = "The client certificate in your kubeconfig";
        found.extend(expiring(subject, client, Remedy::ReplaceKubeconfig));
    }
    found
}
