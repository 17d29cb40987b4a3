//! Decides whether a server may start. Pure.

use std::net::SocketAddr;
use std::path::PathBuf;

use skiff_kit::version::{self, go_together, is_newer};

const REJOIN: &str = "To rejoin, move store and tls out of the data directory, then start this server with --server \
     and a token. If the cluster still lists this server, first run `skiff delete node` for it";

/// Everything that the decision depends on.
#[derive(Debug, Clone, Default)]
pub struct Observed {
    pub data_dir: PathBuf,
    pub version: String,
    pub flags: Flags,
    pub disk: Disk,
    /// The address at which another running server has this server's identity.
    pub duplicate: Option<SocketAddr>,
    /// `None` until the store is open.
    pub peers: Option<Peers>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Flags {
    pub server: bool,
    pub token: bool,
    pub force_new_cluster: bool,
    pub regenerate_missing_keys: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Disk {
    /// A server has completed a start in this directory.
    pub has_run: bool,
    /// That start used an external datastore.
    pub was_external: bool,
    pub has_unfinished_restore: bool,
    pub newest_epoch: u64,
    pub store: StoreState,
    /// Files that cannot be derived from others.
    pub damaged: Vec<Damage>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StoreState {
    #[default]
    Empty,
    /// The other servers have accepted this one, but its store has not started yet.
    Admitted,
    Member {
        cluster_id: u64,
        epoch: u64,
        /// It has `server.json`.
        joined: bool,
        /// `--force-new-cluster` has taken effect and was not removed since.
        forced: bool,
    },
    /// `None` until the datastore has been read.
    External { is_empty: Option<bool> },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    pub path: PathBuf,
    pub kind: FileKind,
    /// `None` if the file is missing.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// The same on all servers.
    SharedKey,
    /// This server's place in the store.
    Membership,
}

#[derive(Debug, Clone, Default)]
pub struct Peers {
    /// The server has already started. Only proof stops it then.
    pub is_serving: bool,
    pub has_quorum: bool,
    /// The other members of the store.
    pub members: Vec<Peer>,
}

#[derive(Debug, Clone)]
pub struct Peer {
    pub name: String,
    /// `None` if it did not respond.
    pub status: Option<PeerStatus>,
}

#[derive(Debug, Clone)]
pub struct PeerStatus {
    pub cluster_id: u64,
    pub epoch: u64,
    /// The epoch came with a valid proof.
    pub is_proven: bool,
    pub version: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Create a cluster.
    Create,
    /// Ask the servers in `--server` for a place in theirs.
    Join,
    Start,
    /// Wait for a quorum.
    Wait {
        unreachable: Vec<String>,
    },
    Stop(Stop),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    #[error(
        "{} is missing or empty, but a server has run in this data directory. Nothing was changed. If it is on \
         another disk, mount that. If the data is lost, start this server with --server and a token to rejoin the \
         other servers, or move tls out of the data directory and run `{}`. `{}` \
         starts over, and deletes all local volumes and snapshots",
        .0.display(),
        skiff_command::host("snapshot restore FILE").flag("--data-dir", skiff_host::file::parent(.0).display()),
        skiff_command::erase_node()
    )]
    StoreMissing(PathBuf),
    #[error(
        "the restore of a backup to {} has not finished. Run the same `skiff backup restore` command again. \
         To create an empty cluster instead, run `{}`",
        .0.display(),
        skiff_command::erase_node()
    )]
    UnfinishedRestore(PathBuf),
    #[error(
        "this server last ran with an external datastore, and has no embedded store. Nothing was changed. Set \
         --datastore-endpoint, or run `{}` to create an empty cluster",
        skiff_command::erase_node()
    )]
    DatastoreNotSet,
    #[error(
        "the datastore has no objects, but a server has run in {}. Nothing was changed. Check --datastore-endpoint, \
         or restore etcd from a backup. To create an empty cluster instead, run `{}`",
        .0.display(),
        skiff_command::erase_node()
    )]
    DatastoreEmpty(PathBuf),
    #[error("{}", describe(.0))]
    Damaged(Damage),
    #[error(
        "a restore or a recovery has replaced this server's cluster, so its store is out of date. {REJOIN}. To \
         discard the newer cluster instead, stop all servers and start this one with --force-new-cluster"
    )]
    Superseded { epoch: u64 },
    #[error(
        "server {0} now belongs to another cluster: it was started with --force-new-cluster or recreated. {REJOIN}"
    )]
    OtherCluster(String),
    #[error(
        "the server at {0} is running with this server's identity, so one data directory is a copy of the other. \
         To use this host as a further server, run `{erase}` on it and join it with a token",
        erase = skiff_command::erase_node()
    )]
    Duplicate(SocketAddr),
    #[error(
        "this server has been removed from the cluster: to rejoin, move store and tls out of the data directory and \
         start it with --server and a token"
    )]
    Removed,
    #[error("{0}")]
    VersionSkew(String),
    #[error(
        "{} already contains a cluster: run `{}` before joining another one, or start without --server",
        .0.display(),
        skiff_command::erase_node()
    )]
    AlreadyCreated(PathBuf),
    #[error(
        "--server requires the embedded store: with --datastore-endpoint, copy the first server's <data-dir>/tls to \
         this server instead"
    )]
    JoinWithDatastore,
    #[error(
        "a server token is required to join: run `skiff token create --role server` on an existing server"
    )]
    TokenRequired,
}

fn describe(Damage { path, kind, error }: &Damage) -> String {
    let state = error.as_ref().map_or("is missing".into(), |error| format!("is damaged ({error})"));
    let remedy = match kind {
        FileKind::SharedKey => {
            "Copy it from another server, or from a snapshot that you restore into a \
             temporary directory. If it is permanently lost, remove what is left of it, including both files of a CA, stop all servers, and start \
             one of them once with --regenerate-missing-keys and, unless it uses an external datastore, --force-new-cluster. \
             That invalidates the credentials that the key signed"
                .to_owned()
        }
        FileKind::Membership => format!("{REJOIN}. If it is the only server, restore a snapshot"),
    };
    format!("{} {state}. Nothing was changed. {remedy}", path.display())
}

pub fn decide(observed: &Observed) -> Decision {
    check(observed).unwrap_or_else(Decision::Stop)
}

fn check(observed: &Observed) -> Result<Decision, Stop> {
    let Observed { data_dir, flags, disk, .. } = observed;
    if let Some(address) = observed.duplicate {
        return Err(Stop::Duplicate(address));
    }
    let is_new = match disk.store {
        StoreState::Empty if flags.server && flags.token => return Ok(Decision::Join),
        StoreState::Empty if disk.has_unfinished_restore => {
            return Err(Stop::UnfinishedRestore(data_dir.clone()));
        }
        StoreState::Empty if disk.was_external => return Err(Stop::DatastoreNotSet),
        StoreState::Empty if disk.has_run => {
            return Err(Stop::StoreMissing(data_dir.join("store")));
        }
        StoreState::Empty if flags.server => return Err(Stop::TokenRequired),
        StoreState::Empty => true,
        StoreState::External { .. } if flags.server => return Err(Stop::JoinWithDatastore),
        StoreState::External { is_empty: Some(true) } if disk.was_external => {
            return Err(Stop::DatastoreEmpty(data_dir.clone()));
        }
        StoreState::External { .. } => !disk.has_run,
        StoreState::Admitted | StoreState::Member { .. } => false,
    };
    // Other servers would keep the old key, or generate different ones, so they must join again.
    let leaves_others = match disk.store {
        StoreState::Member { forced, .. } => flags.force_new_cluster && !forced,
        StoreState::External { .. } => true,
        StoreState::Empty | StoreState::Admitted => false,
    };
    let may_create = |damage: &Damage| {
        let is_wanted = is_new || flags.regenerate_missing_keys && leaves_others;
        is_wanted && damage.kind == FileKind::SharedKey && damage.error.is_none()
    };
    if let Some(damage) = disk.damaged.iter().find(|damage| !may_create(damage)) {
        return Err(Stop::Damaged(damage.clone()));
    }
    let StoreState::Member { cluster_id, epoch, joined, forced } = disk.store else {
        return Ok(if is_new { Decision::Create } else { Decision::Start });
    };
    // A restored server may still have the flags with which it once joined.
    if flags.server && !joined && epoch == 0 {
        return Err(Stop::AlreadyCreated(data_dir.clone()));
    }
    let recovers = flags.force_new_cluster && !forced;
    if disk.newest_epoch > epoch && !recovers {
        return Err(Stop::Superseded { epoch: disk.newest_epoch });
    }
    match &observed.peers {
        Some(peers) => check_peers(peers, cluster_id, epoch, &observed.version),
        None => Ok(Decision::Start),
    }
}

fn check_peers(peers: &Peers, cluster_id: u64, epoch: u64, own: &str) -> Result<Decision, Stop> {
    let (mut responding, mut unreachable) = (Vec::new(), Vec::new());
    let proven = peers.members.iter().filter_map(|peer| peer.status.as_ref());
    let newest = proven.filter(|status| status.is_proven && status.cluster_id != cluster_id);
    if let Some(newest) = newest.map(|status| status.epoch).max().filter(|newest| *newest > epoch) {
        return Err(Stop::Superseded { epoch: newest });
    }
    if peers.is_serving {
        return Ok(Decision::Start);
    }
    for Peer { name, status } in &peers.members {
        match status {
            Some(status) if status.cluster_id == cluster_id => responding.push((name, status)),
            Some(status) if status.epoch >= epoch => return Err(Stop::OtherCluster(name.clone())),
            // A server from before the restore may run at a member's address.
            _ => unreachable.push(name.clone()),
        }
    }
    // If versions are too far apart, the minority stops. In a tie, the newer ones stop.
    let far: Vec<_> = responding.iter().filter(|(_, s)| !go_together(own, &s.version)).collect();
    let near = responding.len() - far.len() + 1;
    if let Some((name, status)) = far.first()
        && (far.len() > near || far.len() == near && is_newer(own, &status.version))
        && let Some(message) = version::refusal(own, &format!("server {name}"), &status.version)
    {
        return Err(Stop::VersionSkew(message));
    }
    Ok(if peers.has_quorum { Decision::Start } else { Decision::Wait { unreachable } })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: StoreState =
        StoreState::Member { cluster_id: 7, epoch: 10, joined: false, forced: false };
    const JOINING: Flags = Flags {
        server: true,
        token: true,
        force_new_cluster: false,
        regenerate_missing_keys: false,
    };

    /// A server of cluster 7 and epoch 10 that has run before, with `change` applied.
    fn decided(change: impl FnOnce(&mut Observed)) -> Decision {
        let disk = Disk { has_run: true, newest_epoch: 10, store: MEMBER, ..Disk::default() };
        let mut observed = Observed { version: "0.1.0".into(), disk, ..Observed::default() };
        change(&mut observed);
        decide(&observed)
    }

    fn peer(name: &str, cluster_id: u64, epoch: u64, version: &str) -> Peer {
        let status = PeerStatus { cluster_id, epoch, is_proven: true, version: version.into() };
        Peer { name: name.into(), status: Some(status) }
    }

    fn among(members: Vec<Peer>) -> Option<Peers> {
        Some(Peers { is_serving: false, has_quorum: true, members })
    }

    #[test]
    fn an_empty_store_is_created_only_in_a_new_directory() {
        assert_eq!(decided(|o| o.disk = Disk::default()), Decision::Create);
        let missing = Decision::Stop(Stop::StoreMissing("store".into()));
        assert_eq!(decided(|o| o.disk.store = StoreState::Empty), missing);
        assert_eq!(
            decided(|o| (o.disk.store, o.flags.server) = (StoreState::Empty, true)),
            missing
        );
        assert_eq!(
            decided(|o| (o.disk.store, o.flags) = (StoreState::Empty, JOINING)),
            Decision::Join
        );
        let forgot_flag =
            decided(|o| (o.disk.store, o.disk.was_external) = (StoreState::Empty, true));
        assert_eq!(forgot_flag, Decision::Stop(Stop::DatastoreNotSet));
    }

    #[test]
    fn an_emptied_datastore_stops_the_server() {
        let with = |is_empty, was_external| {
            decided(|o| {
                o.disk.store = StoreState::External { is_empty: Some(is_empty) };
                o.disk.was_external = was_external;
            })
        };
        assert!(matches!(with(true, true), Decision::Stop(Stop::DatastoreEmpty(_))));
        assert_eq!(with(false, true), Decision::Start);
        assert_eq!(with(true, false), Decision::Start, "it moves from the embedded store");
    }

    #[test]
    fn a_missing_key_is_replaced_only_on_request_and_a_damaged_one_never() {
        let damage = |error: Option<&str>| Damage {
            path: "tls/cluster-ca.key".into(),
            kind: FileKind::SharedKey,
            error: error.map(Into::into),
        };
        let with = |error, flag| {
            decided(|o| {
                (o.disk.damaged, o.flags.regenerate_missing_keys) = (vec![damage(error)], flag);
                o.flags.force_new_cluster = true;
            })
        };
        let beside_other_servers = decided(|o| {
            (o.disk.damaged, o.flags.regenerate_missing_keys) = (vec![damage(None)], true)
        });
        assert_eq!(beside_other_servers, Decision::Stop(Stop::Damaged(damage(None))));
        assert_eq!(with(None, false), Decision::Stop(Stop::Damaged(damage(None))));
        assert_eq!(with(None, true), Decision::Start);
        assert_eq!(with(Some("cut"), true), Decision::Stop(Stop::Damaged(damage(Some("cut")))));
    }

    #[test]
    fn a_replaced_server_starts_only_for_a_new_recovery() {
        let superseded = Decision::Stop(Stop::Superseded { epoch: 11 });
        assert_eq!(decided(|o| o.disk.newest_epoch = 11), superseded);
        let forced = |forced| {
            decided(|o| {
                (o.disk.newest_epoch, o.flags.force_new_cluster) = (11, true);
                o.disk.store =
                    StoreState::Member { cluster_id: 7, epoch: 10, joined: false, forced };
            })
        };
        assert_eq!(forced(false), Decision::Start);
        assert_eq!(forced(true), superseded, "the flag is left over from an earlier recovery");
    }

    #[test]
    fn of_two_clusters_only_the_older_stops() {
        let meets = |epoch| decided(|o| o.peers = among(vec![peer("s1", 8, epoch, "0.1.0")]));
        assert_eq!(meets(11), Decision::Stop(Stop::Superseded { epoch: 11 }));
        assert_eq!(meets(10), Decision::Stop(Stop::OtherCluster("s1".into())));
        assert_eq!(meets(9), Decision::Start);
    }

    #[test]
    fn a_running_server_stops_only_for_a_proven_epoch() {
        let meets = |is_proven| {
            let mut newer = peer("w", 8, 11, "0.1.0");
            newer.status.iter_mut().for_each(|status| status.is_proven = is_proven);
            let peers = Peers { is_serving: true, has_quorum: true, members: vec![newer] };
            decided(|o| o.peers = Some(peers))
        };
        assert_eq!(meets(false), Decision::Start);
        assert_eq!(meets(true), Decision::Stop(Stop::Superseded { epoch: 11 }));
    }

    #[test]
    fn without_a_quorum_it_waits_and_names_the_missing_members() {
        let members = vec![Peer { name: "s2".into(), status: None }, peer("s3", 7, 10, "0.1.0")];
        let decision = decided(|o| o.peers = Some(Peers { members, ..Peers::default() }));
        assert_eq!(decision, Decision::Wait { unreachable: vec!["s2".into()] });
    }

    #[test]
    fn the_minority_or_the_newer_version_stops() {
        let stops = |own: &str, versions: &[&str]| {
            let members = versions.iter().map(|version| peer("s2", 7, 10, version)).collect();
            let decision = decided(|o| (o.version, o.peers) = (own.into(), among(members)));
            matches!(decision, Decision::Stop(Stop::VersionSkew(_)))
        };
        assert!(!stops("0.1.0", &["0.1.0", "0.2.0"]));
        assert!(!stops("0.1.0", &["0.1.0", "0.3.0"]));
        assert!(!stops("0.1.0", &["0.3.0"]));
        assert!(stops("0.3.0", &["0.1.0", "0.1.0"]));
        assert!(stops("0.3.0", &["0.1.0"]));
    }

    #[test]
    fn only_a_restored_or_joined_server_accepts_the_server_flag() {
        assert_eq!(decided(|o| o.flags = JOINING), Decision::Start);
        let original = StoreState::Member { cluster_id: 7, epoch: 0, joined: false, forced: false };
        let decision = decided(|o| (o.flags, o.disk.store) = (JOINING, original));
        assert!(matches!(decision, Decision::Stop(Stop::AlreadyCreated(_))));
    }
}
