//! Joining a cluster that runs: a member that starts for the first time asks the others who
//! it is. Its id was given when it was added.

use super::OpenError;
use super::others::ask;
use crate::config::{Config, InitialState};
use crate::raft::network::transport::{Target, Transport};
use crate::raft::types::{MemberId, MemberSet};
use crate::wal::disk::Disk;

/// Fills in the cluster's id and this member's own, if it is to join and has no data yet.
pub(super) async fn discover(
    mut config: Config,
    disk: &dyn Disk,
    transport: &dyn Transport,
) -> Result<Config, OpenError> {
    let known = config.member_id.is_some() && config.cluster_id.is_some();
    if config.initial_state == InitialState::New
        || known
        || disk.exists(&config.data_dir.join("member"))
    {
        return Ok(config);
    }
    let mut faults = Vec::new();
    for member in &config.initial_cluster {
        if member.peer_urls == config.peer_urls {
            continue;
        }
        let (name, urls) = (member.name.clone(), member.peer_urls.clone());
        let target = Target { id: 0, name, urls };
        match ask(transport, &target, None).await {
            Ok(said) => match find(&config, &said.members) {
                Ok(id) => {
                    (config.member_id, config.cluster_id) = (Some(id), Some(said.cluster_id));
                    return Ok(config);
                }
                Err(fault) => faults.push(fault),
            },
            Err(fault) => faults.push(fault),
        }
    }
    if faults.is_empty() {
        faults.push("the initial cluster lists no other member to contact".into());
    }
    Err(OpenError::Join(faults.join("; ")))
}

/// The member with this one's peer URLs.
fn find(config: &Config, members: &MemberSet) -> Result<MemberId, String> {
    let sorted = |urls: &[String]| {
        let mut urls = urls.to_vec();
        urls.sort();
        urls
    };
    let mine = sorted(&config.peer_urls);
    let found = members.nodes().find(|(_, node)| sorted(&node.peer_urls) == mine);
    found.map(|(id, _)| *id).ok_or_else(|| {
        let urls = config.peer_urls.join(",");
        format!(
            "no member with the peer URLs {urls} has been added to the cluster: first run \
             `etcdctl member add {} --peer-urls={urls}` against the cluster",
            config.name
        )
    })
}
