//! Drills: what other stores have got wrong, each played on purpose.

use skiff_store::kv::*;
use skiff_store::testing::network::At;
use skiff_store::wal::disk::Disk as _;

use super::cluster::Cluster;
use super::faults::Fault;
use super::history::{Asked, Told};
use super::members::Stage;
use super::run::{ask, finish, wait};
use super::traffic::{delete, put};

/// A cluster that has a leader.
pub fn cluster(seed: u64, members: usize) -> (Cluster, At) {
    let mut cluster = Cluster::new(seed, members, None);
    while cluster.leader().is_none() {
        cluster.run_for(50);
        assert!(cluster.now_ms < 10_000, "no leader in ten seconds");
    }
    let leader = cluster.leader().unwrap();
    (cluster, leader)
}

pub fn sound(cluster: Cluster) {
    let outcome = finish(cluster, true);
    if let Some(fault) = outcome.fault {
        panic!("{}\n\n{fault}", outcome.story.join("\n"));
    }
}

fn tell(cluster: &mut Cluster, at: At, asked: Asked) -> Told {
    let until = cluster.now_ms + 3_000;
    ask(cluster, at, asked, until)
}

fn txn(success: Vec<Op>) -> Asked {
    Asked::Txn(TxnRequest { success, ..Default::default() })
}

pub fn write(cluster: &mut Cluster, at: At, key: &str, value: &str) -> Option<Revision> {
    let op = put(key.to_owned().into(), value.to_owned().into(), 0);
    match tell(cluster, at, txn(vec![op])) {
        Told::Txn(response) => Some(response.revision),
        _ => None,
    }
}

/// Whoever leads takes it, sooner or later.
pub fn must_write(cluster: &mut Cluster, not_by: Option<At>, key: &str, value: &str) -> Revision {
    for attempt in 0..100 {
        let leader = until_led(cluster, not_by);
        if let Some(revision) = write(cluster, leader, key, &format!("{value} {attempt}")) {
            return revision;
        }
        cluster.run_for(50);
    }
    panic!("{value:?} was never acknowledged\n{:?}", cluster.story)
}

pub fn read(cluster: &mut Cluster, at: At, key: &str) -> Told {
    let range = KeyRange::One(key.to_owned().into());
    tell(cluster, at, Asked::Range(RangeRequest::new(range)))
}

pub fn until_led(cluster: &mut Cluster, not_by: Option<At>) -> At {
    let patience = cluster.now_ms + 10_000;
    loop {
        let others = (0..cluster.hosts.len()).filter(|at| Some(*at) != not_by);
        for at in others.collect::<Vec<_>>() {
            let led = cluster.hosts[at].store().is_some_and(|store| {
                let status = store.status();
                status.leader == status.member_id
            });
            if led {
                return at;
            }
        }
        assert!(cluster.now_ms < patience, "no leader in ten seconds");
        cluster.run_for(20);
    }
}

/// Everything a member does to its disk, in a little life of its own.
fn little_life(cluster: &mut Cluster, at: At) {
    for n in 0..4 {
        write(cluster, at, &format!("a/{n}"), &format!("one {n}"));
    }
    tell(cluster, at, txn(vec![delete("a/1".into())]));
    tell(cluster, at, Asked::LeaseGrant { id: 7, ttl_seconds: 60 });
    let newest = cluster.history.record().highest_seen;
    tell(cluster, at, Asked::Compact(newest.max(2)));
    cluster.inflict(Fault::Snapshot { member: at });
    write(cluster, at, "a/2", "two");
    cluster.run_for(50);
    write(cluster, at, "b/2", "three");
}

/// etcd #14370, #13766, #14685, #17780: an answer comes after the sync, data and applied index
/// come back together, and a crash inside of a compaction neither replays nor goes back. The
/// power goes at every single operation of the disk.
fn crash_at_every_operation(members: usize, step: usize, shard: usize, shards: usize) {
    let operations = {
        let (mut cluster, leader) = cluster(1, members);
        let before = cluster.hosts[leader].disk.state().operations;
        little_life(&mut cluster, leader);
        let after = cluster.hosts[leader].disk.state().operations;
        if shard == 0 {
            sound(cluster);
        }
        after - before
    };
    assert!(operations > 20, "only {operations} operations");
    for operation in (1..=operations).step_by(step).skip(shard).step_by(shards) {
        println!("the power fails at operation {operation}");
        let (mut cluster, leader) = cluster(operation, members);
        cluster.inflict(Fault::CrashAtOperation { member: leader, operations: operation });
        little_life(&mut cluster, leader);
        sound(cluster);
    }
}

fn one_node_loses_nothing_wherever_the_power_goes(shard: usize, shards: usize) {
    crash_at_every_operation(1, 1, shard, shards);
}

cases!(one_node_loses_nothing_wherever_the_power_goes:
    shard_0(0, 4), shard_1(1, 4), shard_2(2, 4), shard_3(3, 4),
);

fn three_nodes_lose_nothing_wherever_the_leaders_power_goes(shard: usize, shards: usize) {
    crash_at_every_operation(3, 3, shard, shards);
}

cases!(three_nodes_lose_nothing_wherever_the_leaders_power_goes:
    shard_0(0, 6), shard_1(1, 6), shard_2(2, 6), shard_3(3, 6), shard_4(4, 6), shard_5(5, 6),
);

/// Also when the power goes while it starts.
fn a_start_can_be_cut_off_anywhere(operation: u64) {
    let (mut cluster, _) = cluster(operation, 1);
    little_life(&mut cluster, 0);
    cluster.end(0, true);
    cluster.hosts[0].disk.state().crash_in = Some(operation);
    cluster.start(0);
    cluster.run_for(300);
    sound(cluster);
}

cases!(a_start_can_be_cut_off_anywhere:
    operation_1(1), operation_2(2), operation_3(3), operation_4(4), operation_5(5), operation_6(6),
    operation_7(7), operation_8(8), operation_9(9), operation_10(10), operation_11(11),
    operation_12(12),
);

/// etcd #15271: who was cut off shows nothing older than what was acknowledged since.
fn no_member_goes_back_in_time_after_a_partition(seed: u64) {
    let (mut cluster, _) = cluster(seed, 3);
    must_write(&mut cluster, None, "a/1", "before");
    let leader = until_led(&mut cluster, None);
    let cut = (0..3).filter(|at| *at != leader).flat_map(|at| [(at, leader), (leader, at)]);
    cluster.inflict(Fault::Block { pairs: cut.collect(), ms: 4_000 });
    let acknowledged = must_write(&mut cluster, Some(leader), "a/1", "after");
    let answer = read(&mut cluster, leader, "a/1");
    assert!(!matches!(answer, Told::Range(_)), "a member without a majority said {answer:?}");
    cluster.run_for(5_000);
    for at in 0..3 {
        if let Told::Range(response) = read(&mut cluster, at, "a/1") {
            assert!(response.revision >= acknowledged);
        }
    }
    sound(cluster);
}

cases!(no_member_goes_back_in_time_after_a_partition: seed_1(1), seed_2(2), seed_3(3));

/// etcd #20418: a leader that slept does not answer from what it dreamt.
fn no_stale_read_after_a_process_pause(seed: u64) {
    let (mut cluster, _) = cluster(seed, 3);
    must_write(&mut cluster, None, "a/1", "before");
    let leader = until_led(&mut cluster, None);
    cluster.inflict(Fault::Pause { member: leader, ms: 3_000 });
    let acknowledged = must_write(&mut cluster, Some(leader), "a/1", "after");
    // Asked while it sleeps, answered as soon as it wakes.
    for _ in 0..20 {
        cluster.run_for(100);
        if let Told::Range(response) = read(&mut cluster, leader, "a/1") {
            assert!(response.revision >= acknowledged, "stale: {response:?}");
        }
    }
    sound(cluster);
}

cases!(no_stale_read_after_a_process_pause: seed_1(1), seed_2(2), seed_3(3));

/// etcd #17529, #15220: who reads slowly loses no event, and progress never overtakes one.
fn no_event_is_lost_under_starvation_and_progress_is_in_order(seed: u64) {
    let (mut cluster, _) = cluster(seed, 3);
    cluster.traffic(6, 12);
    cluster.run_for(2_500);
    sound(cluster);
}

cases!(no_event_is_lost_under_starvation_and_progress_is_in_order: seed_1(1), seed_2(2));

/// etcd #18089, #19179: a delete at the very revision of a compaction is still told, on every
/// member, whatever it was rebuilt from.
fn a_delete_at_the_compaction_boundary_is_told(seed: u64) {
    let (mut cluster, _) = cluster(seed, 3);
    must_write(&mut cluster, None, "a/1", "1");
    let leader = until_led(&mut cluster, None);
    let Told::Txn(deleted) = tell(&mut cluster, leader, txn(vec![delete("a/1".into())])) else {
        panic!("the delete was not acknowledged")
    };
    must_write(&mut cluster, None, "a/2", "2");
    let compacted = tell(&mut cluster, leader, Asked::Compact(deleted.revision));
    assert!(matches!(compacted, Told::Compacted(_)), "{compacted:?}");
    cluster.run_for(300);
    cluster.inflict(Fault::PowerLossEverywhere);
    cluster.run_for(2_500);
    for at in 0..3 {
        let first = first_event(&mut cluster, at, deleted.revision);
        assert_eq!(first.kind, EventType::Delete, "member {at}: {first:?}");
        assert_eq!(first.kv.mod_revision, deleted.revision, "member {at}");
    }
    sound(cluster);
}

cases!(a_delete_at_the_compaction_boundary_is_told: seed_1(1), seed_2(2), seed_3(3), seed_4(4));

fn first_event(cluster: &mut Cluster, at: At, from: Revision) -> Event {
    let endpoint = cluster.endpoints.get(at).expect("all members are back");
    let request =
        WatchRequest { range: KeyRange::Prefix("a/".into()), start_revision: from, prev_kv: false };
    let watching = endpoint.handle.spawn(async move {
        let mut watch = endpoint.store.watch(request).await?;
        match watch.messages.recv().await {
            Some(WatchMessage::Events { events, .. }) => Ok(events[0].clone()),
            other => Err(KvError::Internal(format!("{other:?}"))),
        }
    });
    let until = cluster.now_ms + 5_000;
    wait(cluster, watching, until).expect("the watch answers").expect("an event")
}

/// etcd #20221: a watch from a revision that is still to come starts there, not before.
#[test]
fn a_watch_on_a_future_revision_gets_nothing_before_it() {
    let (mut cluster, _) = cluster(1, 3);
    let now = must_write(&mut cluster, None, "a/0", "now");
    let future = now + 4;
    let leader = until_led(&mut cluster, None);
    let endpoint = cluster.endpoints.get(leader).unwrap();
    let request = WatchRequest {
        range: KeyRange::Prefix("a/".into()),
        start_revision: future,
        prev_kv: false,
    };
    let watching = endpoint.handle.spawn(async move {
        let mut watch = endpoint.store.watch(request).await.ok()?;
        match watch.messages.recv().await {
            Some(WatchMessage::Events { events, .. }) => Some(events[0].kv.mod_revision),
            _ => None,
        }
    });
    for n in 1..=6 {
        must_write(&mut cluster, None, "a/0", &format!("{n}"));
    }
    let until = cluster.now_ms + 5_000;
    assert_eq!(wait(&mut cluster, watching, until), Some(Some(future)));
    sound(cluster);
}

/// All power goes in the very moment in which a member has promised its vote, again and again.
#[test]
fn a_vote_that_was_promised_is_not_forgotten() {
    let mut cluster = Cluster::new(1, 3, None);
    for _ in 0..8 {
        let promised = cluster.network.wire().granted_terms.clone();
        let until = cluster.now_ms + 5_000;
        while cluster.network.wire().granted_terms == promised && cluster.now_ms < until {
            cluster.tick();
        }
        cluster.inflict(Fault::PowerLossEverywhere);
        cluster.run_for(1_300);
        assert_eq!(cluster.violation, None);
    }
}

/// With one of three away, dead or cut off, the others' logs are compacted all the same; one
/// that was dead comes back from a snapshot.
fn the_log_stays_small_while_a_member_is_away(dead: bool) {
    const WRITES: usize = 400;
    let (mut cluster, _) = cluster(1, 3);
    must_write(&mut cluster, None, "a/1", "before");
    let leader = until_led(&mut cluster, None);
    let away = (leader + 1) % 3;
    if dead {
        cluster.end(away, false);
    } else {
        let cut = (0..3).filter(|at| *at != away).flat_map(|at| [(at, away), (away, at)]);
        cluster.inflict(Fault::Block { pairs: cut.collect(), ms: 600_000 });
    }
    let value = "x".repeat(1_000);
    for n in 0..WRITES {
        let written = write(&mut cluster, leader, "a/2", &format!("{n} {value}"));
        // The log may grow as large as the state, so that has to stay small too.
        if let Some(revision) = written.filter(|_| n % 20 == 19) {
            tell(&mut cluster, leader, Asked::Compact(revision));
        }
    }
    cluster.run_for(1_000);
    for at in [leader, (leader + 2) % 3] {
        let folder = std::path::Path::new("/data/store/log");
        let segments = cluster.hosts[at].disk.list(folder).unwrap().len();
        // Some thirty writes at most between two compactions, sixteen in a segment.
        assert!(segments <= 8, "member {at} has {segments} segments of the log, dead: {dead}");
    }
    if dead {
        // One that was cut off waits for a snapshot that was lost on its way, a minute here.
        sound(cluster);
    }
}

cases!(the_log_stays_small_while_a_member_is_away: dead(true), cut_off(false));

/// Two members with data and a witness, which is the last.
pub fn with_witness(seed: u64) -> Cluster {
    let mut cluster = Cluster::with_witness(seed, 3, 0, Some(2), None);
    until_led(&mut cluster, Some(2));
    cluster
}

fn with_a_witness_any_of_the_three_may_be_lost(seed: u64) {
    let mut cluster = with_witness(seed);
    for (time, lost) in [2, 1, 0, 1].into_iter().enumerate() {
        let before = must_write(&mut cluster, Some(2), "a/1", &format!("{time} before"));
        cluster.end(lost, true);
        let after = must_write(&mut cluster, Some(lost), "a/2", &format!("{time} without"));
        assert!(after > before);
        cluster.start(lost);
        cluster.run_for(1_500);
    }
    sound(cluster);
}

cases!(with_a_witness_any_of_the_three_may_be_lost: seed_1(1), seed_2(2), seed_3(3));

/// The one that leads is lost with entries that, besides it, only the witness has.
fn what_only_the_witness_has_is_not_lost(seed: u64) {
    let mut cluster = with_witness(seed);
    must_write(&mut cluster, Some(2), "a/1", "known to all");
    let leader = until_led(&mut cluster, Some(2));
    let other = 1 - leader;
    let cut = vec![(leader, other), (other, leader), (2, other), (other, 2)];
    cluster.inflict(Fault::Block { pairs: cut, ms: 1_000 });
    let last = must_write(&mut cluster, Some(other), "a/1", "known to the witness");
    cluster.end(leader, true);
    cluster.run_for(1_500);
    must_write(&mut cluster, Some(leader), "a/2", "goes on");
    let Told::Range(found) = read(&mut cluster, other, "a/1") else { panic!("it answers") };
    assert_eq!(found.kvs[0].mod_revision, last, "seed {seed}");
    sound(cluster);
}

cases!(what_only_the_witness_has_is_not_lost:
    seed_1(1), seed_2(2), seed_3(3), seed_4(4), seed_5(5), seed_6(6),
);

/// An all-in-one that becomes three servers, the last of them with data or without, under load and faults.
fn one_member_grows_to_three_while_clients_write(seed: u64) {
    let witness = seed.is_multiple_of(2).then_some(2);
    let mut cluster = Cluster::with_witness(seed, 1, 2, witness, None);
    until_led(&mut cluster, None);
    cluster.traffic(3, 2);
    for _ in 0..2 {
        cluster.run_for(300);
        cluster.inflict(Fault::AddMember { learner: false });
        cluster.run_for(2_000);
    }
    let members = cluster.current().expect("a leader");
    assert_eq!(members.len(), 3, "seed {seed}");
    let leader = until_led(&mut cluster, witness);
    cluster.inflict(Fault::PowerLoss { member: leader });
    cluster.run_for(1_000);
    sound(cluster);
}

cases!(one_member_grows_to_three_while_clients_write:
    seed_1(1), seed_2(2), seed_3(3), seed_4(4), seed_5(5), seed_6(6),
);

/// Three members, of which two are gone for good. What the third has seen goes on with it alone, wherever the power goes
/// while it leaves them behind.
fn left_alone(seed: u64, crash_at: u64) -> (Cluster, At, Revision) {
    let mut cluster = Cluster::with_spares(seed, 3, 2, None);
    let acknowledged = must_write(&mut cluster, None, "a/1", "known to all");
    cluster.run_for(500);
    let left = (seed % 3) as At;
    for at in 0..3 {
        cluster.end(at, at != left || seed.is_multiple_of(2));
        if at != left {
            cluster.hosts[at].stage = Stage::Gone;
        }
    }
    cluster.hosts[left].config.force_new_cluster = true;
    cluster.hosts[left].disk.state().crash_in = Some(crash_at);
    cluster.start(left);
    (cluster, left, acknowledged)
}

fn one_of_three_goes_on_alone_wherever_the_power_goes(operation: u64) {
    let (mut cluster, left, acknowledged) = left_alone(operation, operation);
    let next = must_write(&mut cluster, None, "a/2", "alone");
    cluster.hosts[left].disk.state().crash_in = None;
    assert!(next > acknowledged, "{next} after {acknowledged}");
    let Told::Range(found) = read(&mut cluster, left, "a/1") else { panic!("it answers") };
    assert_eq!(found.kvs[0].mod_revision, acknowledged, "operation {operation}");
    // It has acted once: new members join as they joined the first one.
    for _ in 0..2 {
        cluster.inflict(Fault::AddMember { learner: false });
        cluster.run_for(2_000);
    }
    assert_eq!(cluster.current().map(|members| members.len()), Some(3), "{operation}");
    sound(cluster);
}

cases!(one_of_three_goes_on_alone_wherever_the_power_goes:
    operation_1(1), operation_2(2), operation_3(3), operation_4(4), operation_5(5), operation_6(6),
    operation_7(7), operation_8(8), operation_9(9), operation_10(10), operation_11(11),
    operation_12(12), operation_13(13), operation_14(14), operation_15(15), operation_16(16),
    operation_17(17), operation_18(18), operation_19(19), operation_20(20), operation_21(21),
    operation_22(22), operation_23(23), operation_24(24),
);

/// One that was thought lost comes back, and is of another cluster.
fn who_was_left_behind_disturbs_nobody(seed: u64) {
    let (mut cluster, left, _) = left_alone(seed, u64::MAX);
    must_write(&mut cluster, None, "a/2", "alone");
    let back = (left + 1) % 3;
    cluster.hosts[back].stage = Stage::Member;
    cluster.start(back);
    cluster.run_for(3_000);
    assert_eq!(until_led(&mut cluster, None), left);
    assert!(write(&mut cluster, left, "a/2", "goes on").is_some());
    assert!(write(&mut cluster, back, "a/2", "elsewhere").is_none());
    sound(cluster);
}

cases!(who_was_left_behind_disturbs_nobody: seed_1(1), seed_2(2), seed_3(3), seed_4(4));

/// Two parts of a cluster that both went on would each have writes of their own.
#[test]
fn nobody_is_left_behind_who_still_answers() {
    let (mut cluster, leader) = cluster(1, 3);
    let asked = (leader + 1) % 3;
    cluster.end(asked, false);
    cluster.hosts[asked].config.force_new_cluster = true;
    cluster.start(asked);
    cluster.run_for(2_000);
    let refused = cluster.violation.take().expect("it does not open");
    assert!(refused.contains("is still running"), "{refused}");
    cluster.end(asked, false);
    cluster.hosts[asked].config.force_new_cluster = false;
    cluster.start(asked);
    sound(cluster);
}
