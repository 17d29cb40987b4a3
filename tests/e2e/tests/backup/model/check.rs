//! The rules. They compare what skiff says with the files on the nodes' disks.

use std::collections::BTreeMap;

use serde_json::Value;
use skiff_e2e::{TIMEOUT, eventually};

use super::lab::Lab;
use super::{Sequence, Version, World};

/// What the disks have of one claim.
#[derive(Debug, Default, Clone)]
pub struct Data {
    pub copies: Vec<DiskCopy>,
    pub has_claim: bool,
    /// The claim is bound to a directory that does not exist.
    pub is_lost: bool,
    /// A killed restore has left a volume without data, to which a new claim would bind.
    pub is_reserved: bool,
    /// What a pod would read.
    pub visible: Option<Version>,
}

#[derive(Debug, Clone)]
pub struct DiskCopy {
    node: String,
    /// `NAME`, or `.trash/ID/data`.
    dir: String,
    version: Version,
}

impl DiskCopy {
    pub fn trash_id(&self) -> Option<&str> {
        self.dir.strip_prefix(".trash/")?.strip_suffix("/data")
    }
}

impl Sequence {
    pub fn story(&self) -> String {
        format!(
            "{}: {:?}, backups {:?}\n{}",
            self.namespace,
            self.data,
            self.backups,
            self.log.join("\n")
        )
    }

    /// Of the disks, and the backups that the cluster knows.
    pub fn newest(&self, world: &World) -> Option<Version> {
        newest(&self.data, self, |backup| !world.unlisted_backups.contains(backup))
    }
}

fn newest(data: &Data, sequence: &Sequence, counts: impl Fn(&String) -> bool) -> Option<Version> {
    let saved =
        sequence.backups.iter().filter(|(name, _)| counts(name)).map(|(_, version)| *version);
    data.copies.iter().map(|copy| copy.version).chain(saved).max()
}

fn text_at<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// By namespace.
fn observe(lab: &Lab) -> Result<BTreeMap<String, Data>, String> {
    let mut all = BTreeMap::<String, Data>::new();
    for node in &lab.nodes {
        for line in lab.on_node(node, "grep -sH . */version .trash/*/data/version; true").lines() {
            let (dir, content) = line.split_once("/version:").expect("a file");
            let (namespace, version) = content.split_once(' ').expect("two words");
            let version = version.parse().expect("a version");
            if !dir.contains(".incomplete") {
                let copy = DiskCopy { node: node.clone(), dir: dir.to_owned(), version };
                all.entry(namespace.to_owned()).or_default().copies.push(copy);
            }
        }
    }
    let volumes = lab.items("skiff get pv")?;
    if let Some(volume) = volumes.iter().find(|volume| volume["status"]["phase"] == "Released") {
        let node = volume.pointer(NODE).and_then(Value::as_str).unwrap_or_default();
        if lab.nodes.iter().any(|running| running == node) {
            return Err(format!("a volume is still being deleted: {volume}"));
        }
    }
    for volume in &volumes {
        let data = all.entry(text_at(volume, "/spec/claimRef/namespace").to_owned()).or_default();
        data.is_reserved |= volume["spec"]["claimRef"]["uid"].is_null();
    }
    for claim in lab.items("skiff get pvc -A")? {
        let data = all.entry(text_at(&claim, "/metadata/namespace").to_owned()).or_default();
        data.has_claim = true;
        let is_its = |volume: &&Value| volume["metadata"]["name"] == claim["spec"]["volumeName"];
        if let Some(volume) = volumes.iter().find(is_its) {
            let is_mounted = |copy: &&DiskCopy| {
                copy.node == text_at(volume, NODE)
                    && copy.dir == text_at(volume, "/spec/csi/volumeHandle")
            };
            data.visible = data.copies.iter().find(is_mounted).map(|copy| copy.version);
            data.is_lost = data.visible.is_none();
        }
    }
    Ok(all)
}

const NODE: &str = "/spec/nodeAffinity/required/nodeSelectorTerms/0/matchFields/0/values/0";

/// Nodes finish some steps after their commands, so the rules only have to hold after a while. Neither
/// erased data nor a missing warning can come back in that time.
pub fn all(
    lab: &Lab,
    world: &World,
    sequences: &mut [Sequence],
    effects: &mut BTreeMap<&'static str, usize>,
) {
    let mut observed = eventually("the rules to hold", TIMEOUT, || {
        let mut observed = observe(lab)?;
        let listed = lab.items("skiff volume copies -A")?;
        for sequence in sequences.iter() {
            let now = observed.entry(sequence.namespace.clone()).or_default();
            let listed = listed.iter().find(|claim| claim["namespace"] == *sequence.namespace);
            nothing_is_erased_early(world, sequence, now)
                .and_then(|()| an_older_choice_is_named(sequence, now))
                .and_then(|()| the_list_starts_with_the_newest(world, sequence, now, listed))
                .map_err(|rule| {
                    format!(
                        "{rule}\nnow: {now:?}\nlisted: {listed:?}\nbefore: {}",
                        sequence.story()
                    )
                })?;
        }
        Ok(observed)
    });
    for sequence in sequences {
        let now = observed.remove(&sequence.namespace).unwrap_or_default();
        if now.visible != sequence.data.visible {
            *effects.entry(sequence.last.name).or_default() += 1;
        }
        sequence.log.push(format!("    visible {:?} of {:?}", now.visible, now.copies));
        sequence.data = now;
        sequence.may_have_changed = std::mem::take(&mut sequence.last).was_killed;
    }
}

fn nothing_is_erased_early(world: &World, sequence: &Sequence, now: &Data) -> Result<(), String> {
    let last = &sequence.last;
    let newest_before = newest(&sequence.data, sequence, |_| true);
    for copy in &sequence.data.copies {
        let version = copy.version;
        if now.copies.iter().any(|other| other.version == version)
            || last.overwritten == Some(version)
        {
            continue;
        }
        let is_saved = sequence.backups.values().any(|saved| *saved == version);
        let was_last_of_newest = Some(version) == newest_before && !is_saved;
        let is_excused = if world.lost_node.as_ref() == Some(&copy.node) {
            !was_last_of_newest || last.output.contains("erased")
        } else if world.full_node.is_some() {
            // A command may have taken the copy to the full disk's trash, unless it was the only newest.
            let is_on_full_disk = world.full_node.as_ref() == Some(&copy.node);
            let was_given_up =
                copy.trash_id().is_some() || last.deletes_claim || sequence.may_have_changed;
            is_on_full_disk && (was_given_up || !was_last_of_newest)
        } else {
            false
        };
        if !is_excused {
            return Err(format!("{copy:?} was erased"));
        }
    }
    Ok(())
}

fn an_older_choice_is_named(sequence: &Sequence, now: &Data) -> Result<(), String> {
    let last = &sequence.last;
    let has_changed = now.visible.is_some() && now.visible != sequence.data.visible;
    if !has_changed || sequence.may_have_changed || !last.chooses_copy {
        return Ok(());
    }
    // Only these commands read the place of the backups.
    let knows_all_backups = last.name.starts_with("restore");
    let newest = newest(now, sequence, |_| knows_all_backups);
    if now.visible < newest && !last.output.contains("newer") {
        return Err(format!("{} passed over version {newest:?} in silence", last.name));
    }
    Ok(())
}

fn the_list_starts_with_the_newest(
    world: &World,
    sequence: &Sequence,
    now: &Data,
    listed: Option<&Value>,
) -> Result<(), String> {
    let first = listed.map_or(&Value::Null, |claim| &claim["copies"][0]);
    let is_first = |copy: &&DiskCopy| {
        let is_same_dir = match text_at(first, "/kind") {
            "Live" | "Unattached" => first["handle"] == *copy.dir,
            _ => copy.trash_id() == first["id"].as_str(),
        };
        first["node"] == *copy.node && is_same_dir
    };
    let on_disk = now.copies.iter().find(is_first).map(|copy| copy.version);
    let version = on_disk.or_else(|| sequence.backups.get(text_at(first, "/id")).copied());
    let newest = newest(now, sequence, |backup| !world.unlisted_backups.contains(backup));
    if version == newest {
        Ok(())
    } else {
        Err(format!("the list starts with version {version:?} instead of {newest:?}"))
    }
}

/// While a claim has no data, `skiff status` fails and names the command that helps.
pub fn status(lab: &Lab, sequences: &[Sequence]) {
    let is_outdated = |sequence: &&Sequence| sequence.data.is_lost && sequence.last_write > 0;
    let Some(sequence) = sequences.iter().find(is_outdated) else { return };
    eventually("status to fail", TIMEOUT, || match lab.try_sh("skiff status") {
        Err(output) if output.contains("--lost-claims") => Ok(()),
        other => Err(format!("{other:?}\n{}", sequence.story())),
    });
}
