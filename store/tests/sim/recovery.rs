//! Members that are reverted, cannot write, have different data, or are forced into a new epoch.

use std::path::{Path, PathBuf};

use skiff_store::kv::*;
use skiff_store::testing::bugs::Bug;
use skiff_store::testing::network::At;
use skiff_store::{Agreement, MemberReport, Problem, Status};

use super::cluster::Cluster;
use super::engine::forget_the_newest;
use super::faults::Fault;
use super::history::Told;
use super::host::Speed;
use super::members::Stage;
use super::run::wait;
use super::scenarios::{cluster, must_write, read, sound, until_led, with_witness, write};

const DIRECTORIES: [&str; 4] =
    ["/data/store", "/data/store/log", "/data/store/snapshots", "/data/store/engine"];

type DiskImage = [Vec<(PathBuf, Vec<u8>)>; 4];

fn image(cluster: &Cluster, at: At) -> DiskImage {
    DIRECTORIES.map(|directory| cluster.hosts[at].disk.state().copy(Path::new(directory)))
}

/// Leaves the member stopped. Like a VM snapshot, this leaves no trace on the disk.
fn revert(cluster: &mut Cluster, at: At, image: DiskImage) {
    cluster.end(at, false);
    for (directory, files) in DIRECTORIES.into_iter().zip(image) {
        cluster.hosts[at].disk.state().replace(Path::new(directory), files);
    }
    cluster.network.wire().granted_terms[at] = 0;
}

fn isolate(cluster: &mut Cluster, member: At, blocked: bool) {
    for other in (0..3).filter(|other| *other != member) {
        cluster.network.wire().links[member][other].blocked = blocked;
        cluster.network.wire().links[other][member].blocked = blocked;
    }
}

fn check(cluster: &mut Cluster, at: At) -> Vec<MemberReport> {
    let endpoint = cluster.endpoints.get(at).unwrap();
    let checking = endpoint.handle.spawn(async move { endpoint.store.check_members().await });
    let until = cluster.now_ms + 7_000;
    wait(cluster, checking, until).unwrap()
}

/// The members with a problem, by name.
fn problems(cluster: &mut Cluster, at: At) -> Vec<(String, Problem)> {
    let reports = check(cluster, at).into_iter();
    reports.filter_map(|report| Some((report.member.node.name, report.problem?))).collect()
}

fn status(cluster: &Cluster, at: At) -> Status {
    cluster.hosts[at].store().unwrap().status()
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Follower,
    Leader,
    Witness,
}

fn a_reverted_member_catches_up(seed: u64, role: Role) {
    let mut cluster = if role == Role::Witness { with_witness(seed) } else { cluster(seed, 3).0 };
    let witness = (role == Role::Witness).then_some(2);
    must_write(&mut cluster, witness, "a/1", "before");
    let leader = until_led(&mut cluster, witness);
    let reverted = witness.unwrap_or(if role == Role::Leader { leader } else { (leader + 1) % 3 });
    let earlier = image(&cluster, reverted);
    if seed > 1 {
        cluster.traffic(2, 1);
    }
    must_write(&mut cluster, witness, "a/1", "forgotten");
    cluster.run_for(500);
    revert(&mut cluster, reverted, earlier);
    cluster.start(reverted);
    cluster.run_for(2_000);
    let other = (reverted + 1) % 3;
    assert_eq!(problems(&mut cluster, other), []);
    // It counts toward the quorum again.
    cluster.end(other, true);
    must_write(&mut cluster, witness, "a/2", "with one down");
    sound(cluster);
}

cases!(a_reverted_member_catches_up:
    idle_follower(1, Role::Follower), busy_follower(2, Role::Follower),
    idle_leader(1, Role::Leader), busy_leader(2, Role::Leader),
    idle_witness(1, Role::Witness), busy_witness(2, Role::Witness),
);

#[derive(Clone, Copy, PartialEq)]
enum Evidence {
    CopiedDirectory,
    Heartbeat,
    /// The former leader responds, but cannot win an election yet.
    NewerLog,
}

/// A write is on the leader and one follower. That follower forgets it, and the leader goes down.
fn a_reverted_member_does_not_elect_a_leader_without_its_writes(evidence: Evidence) {
    let (mut cluster, _) = cluster(1, 3);
    must_write(&mut cluster, None, "a/1", "known to all");
    cluster.run_for(300);
    let leader = until_led(&mut cluster, None);
    let (reverted, lagging) = ((leader + 1) % 3, (leader + 2) % 3);
    let earlier = image(&cluster, reverted);
    isolate(&mut cluster, lagging, true);
    let acknowledged = write(&mut cluster, leader, "a/1", "known to two").unwrap();
    revert(&mut cluster, reverted, earlier);
    match evidence {
        Evidence::CopiedDirectory => cluster.hosts[reverted].disk.state().copies += 1,
        Evidence::Heartbeat => {
            // It is killed again before it has written the entry.
            let speed = Speed { log_min_us: 5_000_000, log_max_us: 5_000_001 };
            cluster.inflict(Fault::SlowDisk { member: reverted, speed, ms: 1_000 });
            cluster.start(reverted);
            cluster.run_for(1_100);
            cluster.end(reverted, true);
        }
        Evidence::NewerLog => {}
    }
    cluster.end(leader, true);
    if evidence == Evidence::NewerLog {
        let speed = Speed { log_min_us: 1_500_000, log_max_us: 1_500_001 };
        cluster.inflict(Fault::SlowDisk { member: leader, speed, ms: 1_000 });
        cluster.start(leader);
        cluster.run_for(100);
    }
    cluster.start(reverted);
    isolate(&mut cluster, lagging, false);
    if evidence != Evidence::NewerLog {
        cluster.run_for(5_000);
        assert_eq!(cluster.leader(), None);
        assert_eq!(problems(&mut cluster, lagging), [(format!("m{reverted}"), Problem::Reverted)]);
        cluster.start(leader);
    }
    must_write(&mut cluster, None, "a/2", "after");
    let Told::Range(found) = read(&mut cluster, lagging, "a/1") else { panic!("no response") };
    assert_eq!(found.kvs[0].mod_revision, acknowledged);
    sound(cluster);
}

cases!(a_reverted_member_does_not_elect_a_leader_without_its_writes:
    copied_directory(Evidence::CopiedDirectory),
    heartbeat(Evidence::Heartbeat),
    newer_log(Evidence::NewerLog),
);

#[test]
fn members_that_were_all_moved_to_new_disks_elect_a_leader() {
    let (mut cluster, _) = cluster(1, 3);
    must_write(&mut cluster, None, "a/1", "before");
    for at in 0..3 {
        cluster.end(at, false);
        cluster.hosts[at].disk.state().copies += 1;
    }
    sound(cluster);
}

fn a_leader_with_a_full_disk_hands_over(seed: u64) {
    let (mut cluster, _) = cluster(seed, 3);
    must_write(&mut cluster, None, "a/1", "before");
    cluster.run_for(1_500);
    let full = until_led(&mut cluster, None);
    cluster.inflict(Fault::FullDisk { member: full, ms: 60_000 });
    // The seed decides which member gets the first write.
    for offset in 0..3 {
        let at = (full + seed as At + offset) % 3;
        assert!(write(&mut cluster, at, "a/1", &format!("through {at}")).is_some());
    }
    let successor = until_led(&mut cluster, Some(full));
    assert_eq!(problems(&mut cluster, successor), [(format!("m{full}"), Problem::DiskFull)]);
    // It does not win the next election.
    cluster.end(successor, false);
    while cluster.leader().is_none() {
        assert!(cluster.now_ms < 30_000, "no leader");
        cluster.tick();
    }
    assert_ne!(cluster.leader(), Some(full));
    sound(cluster);
}

cases!(a_leader_with_a_full_disk_hands_over: seed_1(1), seed_2(2), seed_3(3));

#[test]
fn a_leader_with_a_stalled_disk_hands_over() {
    let (mut cluster, _) = cluster(1, 3);
    must_write(&mut cluster, None, "a/1", "before");
    cluster.run_for(1_500);
    let stalled = until_led(&mut cluster, None);
    let speed = Speed { log_min_us: 10_000_000, log_max_us: 10_000_001 };
    cluster.inflict(Fault::SlowDisk { member: stalled, speed, ms: 1_000 });
    write(&mut cluster, stalled, "a/1", "stalls");
    cluster.run_for(3_000);
    let successor = cluster.leader().unwrap();
    assert_ne!(successor, stalled);
    assert!(write(&mut cluster, successor, "a/1", "after").is_some());
    assert_eq!(problems(&mut cluster, successor), [(format!("m{stalled}"), Problem::DiskStalled)]);
    sound(cluster);
}

#[test]
fn a_member_that_gets_no_entries_is_behind() {
    let (mut cluster, _) = cluster(1, 3);
    must_write(&mut cluster, None, "a/1", "before");
    cluster.run_for(1_500);
    let leader = until_led(&mut cluster, None);
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.network.wire().links[leader][behind].blocked = true;
    must_write(&mut cluster, None, "a/1", "after");
    cluster.run_for(200);
    assert_eq!(problems(&mut cluster, other), [(format!("m{behind}"), Problem::Behind)]);
}

#[test]
fn different_data_is_found_without_a_request_and_without_writes() {
    let (mut cluster, _) = cluster(1, 3);
    for n in 0..8 {
        must_write(&mut cluster, None, &format!("a/{n}"), "value");
    }
    cluster.run_for(1_500);
    let leader = until_led(&mut cluster, None);
    assert!(check(&mut cluster, leader).iter().all(|report| report.agreement == Agreement::Agrees));
    let wrong = (leader + 1) % 3;
    cluster.bug = Some(Bug::AppliedWithoutData);
    cluster.endpoints.set(wrong, None);
    cluster.hosts[wrong].shut_down(&cluster.network);
    forget_the_newest(&cluster.hosts[wrong].disk);
    cluster.start(wrong);
    cluster.run_for(1_000);
    let operations = |cluster: &Cluster| -> u64 {
        cluster.hosts.iter().map(|host| host.disk.state().operations).sum()
    };
    let before = operations(&cluster);
    cluster.run_for(6_000);
    assert_eq!(operations(&cluster), before);
    for (at, host) in cluster.hosts.iter().enumerate().take(3) {
        let store = host.store().unwrap();
        assert_eq!((store.data_differs(), store.is_data_trusted()), (at == wrong, at != wrong));
    }
    assert_eq!(problems(&mut cluster, leader), [(format!("m{wrong}"), Problem::DataDiffers)]);
}

/// The power fails at each disk operation of the recovery in turn, and once more afterwards.
fn a_recovery_raises_the_revision(epoch: u64, first_operation: u64) {
    for operation in (first_operation..60).step_by(4) {
        let mut cluster = Cluster::with_spares(operation, 3, 1, None);
        let acknowledged = must_write(&mut cluster, None, "a/1", "known to all");
        cluster.run_for(200);
        for at in 0..3 {
            cluster.end(at, false);
        }
        cluster.hosts[1..3].iter_mut().for_each(|host| host.stage = Stage::Gone);
        (cluster.hosts[0].config.force_new_cluster, cluster.hosts[0].config.epoch) = (true, epoch);
        cluster.hosts[0].disk.state().crash_in = Some(operation);
        cluster.start(0);
        until_led(&mut cluster, None);
        let raised = status(&cluster, 0);
        let least = (epoch as Revision).max(acknowledged + 1_000_000_000);
        assert!(raised.revision >= least, "operation {operation}: {raised:?}");
        assert_eq!(raised.compacted, raised.revision);
        cluster.end(0, true);
        cluster.hosts[0].config.force_new_cluster = false;
        cluster.start(0);
        until_led(&mut cluster, None);
        assert_eq!(status(&cluster, 0).revision, raised.revision, "operation {operation}");
        let Told::Range(found) = read(&mut cluster, 0, "a/1") else { panic!("no response") };
        assert_eq!(found.kvs[0].mod_revision, acknowledged);
        if operation > 50 {
            cluster.inflict(Fault::AddMember { learner: false });
            cluster.run_for(2_000);
            assert_eq!(status(&cluster, 3).revision, raised.revision);
        }
    }
}

cases!(a_recovery_raises_the_revision:
    to_the_epoch_1(30_000_000_000_000, 1), to_the_epoch_2(30_000_000_000_000, 2),
    by_a_billion_3(5, 3), by_a_billion_4(5, 4),
);
