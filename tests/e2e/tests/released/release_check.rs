//! Store members of the last release and of this build work together during a rolling upgrade.
//! The load's clients check that no write is lost, no read is stale and no watch event is missing.

use skiff_e2e::cluster::binary;
use skiff_e2e::eventually;
use skiff_e2e::store::lan::Lan;
use skiff_e2e::store::load::Load;
use skiff_e2e::store::{Member, Members, PATIENCE, STABLE_LEADER};

use super::last_release_binary;

/// More than a leader keeps after a snapshot for members that lag.
const LAG_ENTRIES: u64 = 1100;

fn log_index(member: &Member) -> u64 {
    member.json(&["endpoint", "status"])[0]["Status"]["raftIndex"].as_u64().unwrap()
}

fn installed_snapshots(member: &Member) -> usize {
    member.log().matches("state rebuilt from a snapshot").count()
}

struct Upgrade {
    members: Members,
    load: Load,
}

impl Upgrade {
    fn start_member(&mut self, index: usize) {
        self.members.list[index].start();
        self.members.list[index].wait_healthy();
        self.load.wait_writes(50);
    }

    fn upgrade(&mut self, index: usize) {
        self.members.list[index].stop();
        self.members.list[index].binary = binary();
        self.start_member(index);
    }

    fn transfer_leadership(&self, to: usize) {
        let (_, id) = self.members.list[to].status().unwrap();
        self.members.list[self.members.leader()].ctl(&["move-leader", &format!("{id:x}")]);
        assert_eq!(self.members.leader(), to);
        self.load.wait_writes(50);
    }

    fn send_snapshot(&mut self, from: usize, to: usize) {
        self.transfer_leadership(from);
        self.members.list[to].kill();
        let leader = &self.members.list[from];
        let grow_log = || {
            let target = log_index(leader) + LAG_ENTRIES;
            eventually("the log to grow", 3 * PATIENCE, || match log_index(leader) {
                index if index >= target => Ok(()),
                index => Err(format!("at {index} of {target}")),
            });
        };
        grow_log();
        // This writes a snapshot. The leader purges its log only after its next attempt to reach
        // the member fails, so the member must stay down for longer.
        leader.ctl(&["defrag"]);
        grow_log();
        let before = installed_snapshots(&self.members.list[to]);
        self.start_member(to);
        let follower = &self.members.list[to];
        assert!(installed_snapshots(follower) > before, "{}", follower.log());
        assert_eq!(self.members.leader(), from);
    }

    fn kill_leader(&mut self, index: usize) {
        self.transfer_leadership(index);
        self.members.list[index].kill();
        self.load.wait_writes(50);
        self.start_member(index);
    }
}

#[test]
#[ignore = "builds the last release"]
fn members_of_both_versions_lead_vote_and_send_snapshots() {
    let release = last_release_binary();
    let lan = Lan::new(3);
    let members = lan.members_running(&release, &STABLE_LEADER);
    let load = Load::start(&members.list);
    let mut cluster = Upgrade { members, load };
    cluster.transfer_leadership(2);

    // Member 0 is new, so it needs an old member's vote.
    cluster.upgrade(0);
    cluster.send_snapshot(0, 1);
    cluster.send_snapshot(2, 0);
    cluster.kill_leader(2);

    // Only member 2 is old, so it needs a new member's vote.
    cluster.transfer_leadership(0);
    cluster.upgrade(1);
    cluster.transfer_leadership(2);
    cluster.kill_leader(0);

    cluster.transfer_leadership(2);
    cluster.upgrade(2);
    let report = cluster.load.finish();
    println!("{} writes, {} reads, {} unknown", report.writes, report.reads, report.unknown);
}
