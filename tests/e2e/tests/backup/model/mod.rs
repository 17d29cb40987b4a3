//! Random sequences of everything that copies or erases a claim's data, checked against a model.
//!
//! Each sequence has a namespace with one claim, whose file `version` holds the number of its last write.
//! The sequences of one cluster advance together: each takes a step of its own, and then all of them get
//! the same event, such as the loss of a node. `check` has the rules that must hold after each of these.
//!
//! A failure names the cluster's seed. `SKIFF_SEED=N` runs only that cluster.

mod check;
mod events;
mod lab;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use parking_lot::Mutex;
use skiff_client::testing::random::Random;

use self::check::Data;
use self::events::Event;
use self::lab::Lab;

const THREADS: usize = 3;

type Version = u32;

struct Sequence {
    namespace: String,
    random: Random,
    last_write: Version,
    /// What the disks had at the last check.
    data: Data,
    /// What each backup has of the claim.
    backups: BTreeMap<String, Version>,
    last: Outcome,
    /// A killed command can still take effect after the check that follows it.
    may_have_changed: bool,
    log: Vec<String>,
}

/// What the model knows of a step, besides the disks.
#[derive(Default)]
struct Outcome {
    name: &'static str,
    output: String,
    overwritten: Option<Version>,
    deletes_claim: bool,
    /// The step gives the claim one of its copies.
    chooses_copy: bool,
    was_killed: bool,
}

/// What all sequences of a cluster share.
#[derive(Default)]
struct World {
    backups: Vec<String>,
    /// How many backups there were when the snapshot was saved.
    backups_in_snapshot: Option<usize>,
    /// The restored snapshot predates these, so only a command that is given their place can know them.
    unlisted_backups: BTreeSet<String>,
    full_node: Option<String>,
    lost_node: Option<String>,
}

fn for_each(sequences: &mut [Sequence], work: impl Fn(&mut Sequence) + Sync) {
    let queue = Mutex::new(sequences.iter_mut());
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| std::iter::from_fn(|| queue.lock().next()).for_each(&work));
        }
    });
}

/// Returns how often each kind of step has changed what a claim's pods see.
fn run_cluster(seed: u64, count: u64) -> BTreeMap<&'static str, usize> {
    println!("SKIFF_SEED={seed}");
    let mut lab = Lab::start();
    let mut random = Random::new(seed);
    let mut world = World::default();
    let mut sequences = Vec::from_iter((0..count).map(|number| Sequence {
        namespace: format!("sequence-{number}"),
        random: Random::new(random.step()),
        last_write: 0,
        data: Data::default(),
        backups: BTreeMap::new(),
        last: Outcome::default(),
        may_have_changed: false,
        log: Vec::new(),
    }));
    let mut effects = BTreeMap::new();
    for event in Event::shuffled(&mut random) {
        for_each(&mut sequences, |sequence| steps::take_one(&lab, sequence));
        check::all(&lab, &world, &mut sequences, &mut effects);
        println!("{event:?}");
        event.apply(&mut lab, &mut world, &mut random, &mut sequences);
        check::all(&lab, &world, &mut sequences, &mut effects);
        check::status(&lab, &sequences);
        world.lost_node = None;
    }
    Event::FreeDisk.apply(&mut lab, &mut world, &mut random, &mut sequences);
    check::all(&lab, &world, &mut sequences, &mut effects);
    for_each(&mut sequences, |sequence| steps::recover(&lab, &world, sequence));
    effects
}

fn run(seeds: Range<u64>, sequences_per_cluster: u64) -> BTreeMap<&'static str, usize> {
    let chosen = std::env::var("SKIFF_SEED").ok().map(|seed| seed.parse().expect("a number"));
    let mut effects = BTreeMap::new();
    for seed in chosen.map_or(seeds, |seed| seed..seed + 1) {
        for (step, count) in run_cluster(seed, sequences_per_cluster) {
            *effects.entry(step).or_default() += count;
        }
    }
    println!("steps that changed a claim's data: {effects:?}");
    effects
}

#[test]
fn the_newest_data_is_used_or_named_and_never_erased_early() {
    let effects = run(0..1, 6);
    assert!(effects.len() > 4, "{effects:?}");
}

#[test]
fn a_machine_that_replaced_a_node_after_the_snapshot_keeps_its_name() {
    let mut lab = Lab::start();
    let (mut world, mut random) = (World::default(), Random::new(0));
    Event::SaveSnapshot.apply(&mut lab, &mut world, &mut random, &mut []);
    let name = lab::NAME;
    lab.sh(&format!(
        "skiff cluster delete {name} --node agent-1; skiff cluster start {name} --node agent-1"
    ));
    let key = r"skiff get node agent-1 -o 'jsonpath={.metadata.annotations.skiff\.io/key}'";
    let new_key = lab.sh(key);
    Event::RestoreSnapshot.apply(&mut lab, &mut world, &mut random, &mut []);
    assert!(!new_key.is_empty());
    assert_eq!(lab.sh(key), new_key);
}

mod release_check {
    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn five_hundred_sequences_keep_their_newest_data() {
        let effects = super::run(1..11, 50);
        if std::env::var_os("SKIFF_SEED").is_some() {
            return;
        }
        for step in ["restore claim", "restore namespace", "restore lost", "undelete", "undo"] {
            assert!(effects.contains_key(step), "no {step} had an effect");
        }
    }
}
