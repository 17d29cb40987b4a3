//! What happens to all sequences of a cluster at once.

use skiff_client::testing::random::Random;

use super::lab::{Lab, NAME, SERVER};
use super::{Outcome, Sequence, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Backup,
    SaveSnapshot,
    RestoreSnapshot,
    Clone,
    LoseNode,
    RestoreLost,
    FillDisk,
    FreeDisk,
    CutPower,
}

impl Event {
    pub fn shuffled(random: &mut Random) -> Vec<Self> {
        use Event::*;
        let mut events = vec![
            Backup,
            SaveSnapshot,
            RestoreSnapshot,
            Clone,
            LoseNode,
            RestoreLost,
            FillDisk,
            FreeDisk,
            CutPower,
        ];
        random.shuffle(&mut events);
        for pair in [[SaveSnapshot, RestoreSnapshot], [FillDisk, FreeDisk]] {
            let [first, second] = pair
                .map(|event| events.iter().position(|other| *other == event).expect("is there"));
            if first > second {
                events.swap(first, second);
            }
        }
        events.insert(random.below(2) as usize, Backup);
        events
    }

    pub fn apply(
        self,
        lab: &mut Lab,
        world: &mut World,
        random: &mut Random,
        all: &mut [Sequence],
    ) {
        let mut last = Outcome { name: "event", ..Outcome::default() };
        match self {
            Self::Backup => back_up(lab, world, all),
            Self::SaveSnapshot => {
                lab.sh("skiff snapshot save $PWD/saved.skiff");
                world.backups_in_snapshot = Some(world.backups.len());
            }
            Self::RestoreSnapshot => restore_snapshot(lab, world),
            Self::Clone => erase_in_a_clone(lab),
            Self::LoseNode => last.output = lose_node(lab, world, random),
            Self::RestoreLost => {
                let done = lab.try_sh("skiff backup restore --lost-claims --dir $PWD/backups");
                last.output = done.unwrap_or_else(|output| output);
                last.name = "restore lost";
                last.chooses_copy = true;
            }
            Self::FillDisk => {
                let (node, disk) = random.pick(&lab.disks);
                disk.fill_until(3 << 20);
                world.full_node = Some(node.clone());
            }
            Self::FreeDisk => {
                lab.disks.iter().for_each(|(_, disk)| disk.free());
                // The node may be erasing its trash at this moment.
                super::check::all(lab, world, all, &mut Default::default());
                world.full_node = None;
            }
            Self::CutPower => {
                let node = random.pick(&lab.nodes);
                lab.sh(&format!(
                    "skiff cluster kill --name {NAME} {node}; skiff cluster heal --name {NAME}"
                ));
            }
        }
        for sequence in all {
            let about_it = format!("{}/", sequence.namespace);
            let lines = last.output.lines().filter(|line| line.contains(&about_it));
            let output = Vec::from_iter(lines).join("\n");
            sequence.log.push(format!("{self:?}\n{output}"));
            sequence.last = Outcome { output, ..last };
        }
    }
}

fn back_up(lab: &Lab, world: &mut World, all: &mut [Sequence]) {
    let name = format!("backup-{}", world.backups.len());
    let output =
        lab.sh(&format!("skiff backup create {name} --dir $PWD/backups --allow-incomplete"));
    for sequence in all {
        let is_skipped = output.contains(&format!("skipped claim {}/", sequence.namespace));
        if let Some(version) = sequence.data.visible.filter(|_| !is_skipped) {
            sequence.backups.insert(name.clone(), version);
        }
    }
    world.backups.push(name);
}

fn restore_snapshot(lab: &Lab, world: &mut World) {
    lab.sh(&format!(
        "skiff cluster stop {NAME}
         data=$PWD/.local/state/skiff/clusters/{NAME}/nodes/{SERVER}/data
         rm -r $data/store $data/tls
         skiff snapshot restore saved.skiff --data-dir $data --name {SERVER}
         skiff cluster start {NAME}"
    ));
    let known = world.backups_in_snapshot.expect("a snapshot");
    world.unlisted_backups = world.backups[known..].iter().cloned().collect();
}

fn erase_in_a_clone(lab: &Lab) {
    lab.sh(&format!("skiff cluster clone {NAME} copy; skiff config use-context skiff-{NAME}"));
    for node in &lab.nodes {
        lab.sh(&format!(
            "skiff cluster shell --name copy {node} -- find /var/lib/skiff -path '*/volumes/*' -name version -delete"
        ));
    }
    lab.sh("skiff cluster delete copy");
}

/// Its replacement has the same name or a new one. Returns the warnings.
fn lose_node(lab: &mut Lab, world: &mut World, random: &mut Random) -> String {
    let lost = lab.nodes.remove(1 + random.below(2) as usize);
    let warnings = lab.sh(&format!("skiff cluster delete {NAME} --node {lost}"));
    let new = if random.below(2) == 0 { lost.clone() } else { "agent-3".to_owned() };
    lab.disks.iter().filter(|(node, _)| *node == lost).for_each(|(_, disk)| disk.erase());
    lab.sh(&format!("skiff cluster start {NAME} --node {new}"));
    lab.nodes.push(new);
    lab.import_image();
    world.lost_node = Some(lost);
    warnings
}
