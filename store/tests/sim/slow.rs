//! Members with the default timeouts, on disks and networks that are slow but work.

use skiff_store::Config;
use skiff_store::testing::network::{GOOD, Link};

use super::cluster::Cluster;
use super::faults::Fault;
use super::host::Speed;
use super::scenarios::{cluster, sound, write};

const RECOVERY_MS: u64 = 45_000;
const WRITES_IN_A_ROW: usize = 6;

/// Returns false if the members do not all accept writes in time.
fn recovers(cluster: &mut Cluster) -> bool {
    let deadline = cluster.now_ms + RECOVERY_MS;
    while cluster.now_ms < deadline {
        let mut is_accepted = |n| {
            let value = cluster.now_ms.to_string();
            write(cluster, n % 3, "a/1", &value).is_some()
        };
        if (0..WRITES_IN_A_ROW).all(&mut is_accepted) {
            return true;
        }
        cluster.run_for(100);
    }
    false
}

fn slow_members_elect_a_leader_and_accept_writes(sync_ms: [u64; 3], round_trip_ms: u64) {
    for seed in 1..=3 {
        let (mut cluster, _) = cluster(seed, 3);
        let (defaults, ms) = (Config::new("", ""), 2 * RECOVERY_MS);
        for (member, sync_ms) in sync_ms.into_iter().enumerate() {
            let config = &mut cluster.hosts[member].config;
            config.heartbeat_ms = defaults.heartbeat_ms;
            config.election_timeout_ms = defaults.election_timeout_ms;
            let speed = Speed { log_min_us: sync_ms * 900, log_max_us: sync_ms * 1100 };
            cluster.inflict(Fault::SlowDisk { member, speed, ms });
        }
        let delay_ms = round_trip_ms / 2;
        let link = Link { min_delay_ms: delay_ms, max_delay_ms: delay_ms + 5, ..GOOD };
        cluster.inflict(Fault::Unreliable { link, ms });
        cluster.inflict(Fault::PowerLossEverywhere);
        assert!(recovers(&mut cluster), "seed {seed}: no quorum after {RECOVERY_MS} ms");
        sound(cluster);
    }
}

cases!(slow_members_elect_a_leader_and_accept_writes:
    busy_disks([130; 3], 2),
    very_busy_disks([600; 3], 2),
    one_fast_disk([1, 600, 600], 2),
    distant_sites([1; 3], 90),
    distant_sites_with_busy_disks([200; 3], 150),
);
