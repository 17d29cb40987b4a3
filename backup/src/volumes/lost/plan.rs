//! Which copy each claim without data gets, and on which node. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skiff_proto::ObjectKey;
use skiff_proto::copies::{ClaimCopies, Copies, CopyKind, DataCopy};
use skiff_proto::model::{Node, PersistentVolume, PersistentVolumeClaim, Pod, StorageClass};
use skiff_proto::storage::{self, FOLDER_MADE, Location, VolumeSpace};

use crate::volumes::moves::{claims_of, placement_obstacle};
use crate::volumes::space::bytes_to_write;
use crate::volumes::{format_bytes, plan};

const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

#[derive(Default)]
pub struct Observed {
    pub copies: Copies,
    pub claims: Vec<PersistentVolumeClaim>,
    pub volumes: Vec<PersistentVolume>,
    pub pods: Vec<Pod>,
    pub nodes: Vec<Node>,
    pub classes: Vec<StorageClass>,
    /// The names of the backups that the command may use.
    pub usable_backups: BTreeSet<String>,
    /// The claims that the newest of those backups has without data, on purpose.
    pub excluded: BTreeSet<ObjectKey>,
}

#[derive(Debug, Default)]
pub struct Options {
    /// The user has named a backup, so no other copy is used.
    pub only_backups: bool,
    /// A claim without a usable copy starts empty.
    pub allow_empty: bool,
    pub skip_space_check: bool,
    /// The command has read a place of backups, even if it may use none of them.
    pub has_place: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Source {
    Copy(Box<DataCopy>),
    /// No pod has used the volume, so it only needs another node.
    Unused,
    Excluded,
    /// It had data, and the user accepts its loss.
    Empty,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    pub claim: ObjectKey,
    pub volume: PersistentVolume,
    pub source: Source,
    pub node: String,
}

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// These have no copy that the command can use.
    pub skipped: Vec<ObjectKey>,
    pub warnings: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "nothing was changed, because no node can take {claims}: {reasons}. Add a node or free some space, or \
     restore only some claims with --namespace or --claim"
)]
pub struct NoNode {
    claims: String,
    reasons: String,
}

/// Claims that a pod uses together, and so need one node.
#[derive(Default)]
struct Group<'a> {
    /// Without their nodes.
    steps: Vec<Step>,
    pods: Vec<&'a Pod>,
}

impl Source {
    pub fn copy(&self) -> Option<&DataCopy> {
        match self {
            Self::Copy(copy) => Some(copy),
            _ => None,
        }
    }

    pub fn bytes(&self) -> u64 {
        self.copy().and_then(|copy| copy.bytes).unwrap_or(0)
    }
}

impl Step {
    pub fn node_path(&self) -> Option<&str> {
        Location::of(&self.volume).and_then(|location| location.node_path)
    }
}

impl Observed {
    fn claim(&self, key: &ObjectKey) -> Option<&PersistentVolumeClaim> {
        let is_it = |claim: &&PersistentVolumeClaim| {
            claim.metadata.namespace == key.namespace && claim.metadata.name == key.name
        };
        self.claims.iter().find(is_it)
    }

    fn volume(&self, key: &ObjectKey) -> Option<&PersistentVolume> {
        let claim = self.claim(key)?;
        self.volumes.iter().find(|volume| volume.metadata.name == claim.spec.volume_name)
    }

    fn live_pods(&self) -> impl Iterator<Item = &Pod> {
        self.pods.iter().filter(|pod| !pod.status.has_ended())
    }
}

pub fn plan(lost: &[&ClaimCopies], now: &Observed, options: &Options) -> Result<Plan, NoNode> {
    let mut plan = Plan::default();
    let mut steps = Vec::new();
    for copies in lost {
        let claim = copies.key();
        let is_deleted =
            now.claim(&claim).is_some_and(|it| it.metadata.deletion_timestamp.is_some());
        let Some(volume) = now.volume(&claim).filter(|_| !is_deleted) else { continue };
        match choose(copies, volume, now, options) {
            Some(source) => {
                steps.push(Step { claim, volume: volume.clone(), source, node: String::new() })
            }
            None => plan.skipped.push(claim),
        }
    }
    let mut groups = groups(steps, now);
    // The large ones have the fewest choices.
    groups.sort_by_key(|group| {
        std::cmp::Reverse(group.steps.iter().map(|step| step.source.bytes()).sum::<u64>())
    });
    let mut placer = Placer { now, options, lost, written: BTreeMap::new(), placed: Vec::new() };
    for mut group in groups {
        let (node, obstacle) = placer.place(&group)?;
        plan.warnings.extend(obstacle);
        group.steps.iter_mut().for_each(|step| step.node.clone_from(&node.metadata.name));
        plan.steps.extend(group.steps);
    }
    plan.steps.sort_by(|a, b| a.claim.cmp(&b.claim));
    Ok(plan)
}

fn choose(
    claim: &ClaimCopies,
    volume: &PersistentVolume,
    now: &Observed,
    options: &Options,
) -> Option<Source> {
    let is_usable = |copy: &&DataCopy| match copy.kind {
        CopyKind::Backup => now.usable_backups.contains(&copy.id),
        _ => copy.can_undelete() && !options.only_backups,
    };
    let was_used = volume.metadata.annotations.contains_key(FOLDER_MADE);
    // A claim that never had data must not get that of an earlier claim with its name.
    let usable = claim.copies.iter().filter(is_usable);
    let usable = Vec::from_iter(usable.filter(|copy| was_used || copy.claim_uid == claim.uid));
    let is_current = |copy: &&DataCopy| !usable.iter().any(|later| supersedes(later, copy));
    let chosen = usable.iter().copied().find(is_current);
    // The command was not given the place of a backup that is newer.
    let lacks_place = |chosen: &&DataCopy| {
        !options.has_place
            && now.usable_backups.is_empty()
            && claim.newer_than(chosen).any(|copy| copy.kind == CopyKind::Backup)
    };
    match chosen {
        Some(copy) if lacks_place(&copy) => None,
        Some(copy) => Some(Source::Copy(Box::new(copy.clone()))),
        None if !was_used => Some(Source::Unused),
        None if now.excluded.contains(&claim.key()) => Some(Source::Excluded),
        None => options.allow_empty.then_some(Source::Empty),
    }
}

/// True if the claim had the data of `later` after that of `earlier`. Its files may still be older, because
/// the user has rolled the claim back.
fn supersedes(later: &DataCopy, earlier: &DataCopy) -> bool {
    // For the other copies, it is not known when the claim last had them.
    let last_used = |copy: &DataCopy| {
        copy.taken.filter(|_| copy.kind == CopyKind::Backup || copy.expires.is_some())
    };
    let is_later = last_used(later).zip(last_used(earlier)).is_some_and(|(a, b)| a > b);
    is_later && earlier.is_newer_than(later)
}

fn groups(steps: Vec<Step>, now: &Observed) -> Vec<Group<'_>> {
    let mut groups: Vec<_> =
        steps.into_iter().map(|step| Group { steps: vec![step], pods: Vec::new() }).collect();
    for pod in now.live_pods() {
        let used: Vec<_> = claims_of(pod).collect();
        let is_used =
            |group: &mut Group<'_>| group.steps.iter().any(|step| used.contains(&step.claim));
        let mut merged = Group { steps: Vec::new(), pods: vec![pod] };
        for group in groups.extract_if(.., is_used) {
            merged.steps.extend(group.steps);
            merged.pods.extend(group.pods);
        }
        if !merged.steps.is_empty() {
            groups.push(merged);
        }
    }
    groups
}

struct Placer<'a> {
    now: &'a Observed,
    options: &'a Options,
    lost: &'a [&'a ClaimCopies],
    /// The bytes that the plan writes so far.
    written: BTreeMap<DiskKey<'a>, u64>,
    /// The pods of the groups that have a node.
    placed: Vec<(&'a str, &'a Pod)>,
}

/// A node, and the device or else the `nodePath` of one of its disks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum DiskKey<'a> {
    Device(&'a str, u64),
    Path(&'a str, Option<String>),
}

/// What a group would do to a node.
struct Fit<'a> {
    written: BTreeMap<DiskKey<'a>, u64>,
    copied_bytes: u64,
    /// On the fullest of the disks that it uses.
    spare_bytes: u64,
}

impl<'a> Placer<'a> {
    /// Also returns why a pod of the group cannot run on the node yet.
    fn place(&mut self, group: &Group<'a>) -> Result<(&'a Node, Option<String>), NoNode> {
        let mut candidates = Vec::new();
        let mut reasons = Vec::new();
        let is_silent = |node: &&Node| self.now.copies.silent_nodes.contains(&node.metadata.name);
        for node in self.now.nodes.iter().filter(|node| !is_silent(node)) {
            match self.fit(group, node) {
                Ok(fit) => candidates.push((node, fit)),
                Err(Unfit(why)) => reasons.push(format!("node {} {why}", node.metadata.name)),
            }
        }
        let obstacle = |node: &Node| {
            group.pods.iter().find_map(|pod| {
                let why = placement_obstacle(pod, node)?;
                let pod = ObjectKey::new(&pod.metadata.namespace, &pod.metadata.name);
                Some(format!("pod {pod} cannot run on node {} yet: {why}", node.metadata.name))
            })
        };
        let best = candidates.into_iter().min_by_key(|(node, fit)| {
            let name = &node.metadata.name;
            // An earlier attempt may have chosen this node, and pods may be waiting on it.
            let is_elsewhere = group.steps.iter().any(|step| plan::node_of(&step.volume) != name);
            let neighbors = self.neighbors(name);
            let siblings =
                neighbors.iter().filter(|other| group.pods.iter().any(|pod| avoids(pod, other)));
            let users = neighbors.iter().filter(|pod| claims_of(pod).next().is_some());
            let is_tight = fit.copied_bytes > 0 && fit.spare_bytes == 0;
            let is_unfit = obstacle(node).is_some() || node.spec.unschedulable;
            (
                is_unfit,
                is_tight,
                fit.copied_bytes,
                is_elsewhere,
                siblings.count(),
                users.count(),
                std::cmp::Reverse(fit.spare_bytes),
            )
        });
        let Some((node, fit)) = best else {
            let claims: Vec<_> =
                group.steps.iter().map(|step| format!("claim {}", step.claim)).collect();
            if reasons.is_empty() {
                reasons.push("the cluster has no node that runs".to_owned());
            }
            return Err(NoNode { claims: claims.join(" with "), reasons: reasons.join(", and ") });
        };
        self.written.extend(fit.written);
        self.placed.extend(group.pods.iter().map(|pod| (&*node.metadata.name, *pod)));
        Ok((node, obstacle(node)))
    }

    fn fit(&self, group: &Group<'a>, node: &'a Node) -> Result<Fit<'a>, Unfit> {
        let name = &*node.metadata.name;
        if !node.is_ready() {
            return Err(Unfit("is not ready".to_owned()));
        }
        self.check_pods(group, node)?;
        let mut fit = Fit { written: BTreeMap::new(), copied_bytes: 0, spare_bytes: u64::MAX };
        for step in &group.steps {
            let class = &step.volume.spec.storage_class_name;
            let class = self.now.classes.iter().find(|known| known.metadata.name == *class);
            if class.is_some_and(|class| {
                !class.allowed_topologies.is_empty()
                    && !storage::is_made_for(class, &node.metadata.labels)
            }) {
                return Err(Unfit(
                    "is not in the allowedTopologies of the StorageClass".to_owned(),
                ));
            }
            let path = step.node_path();
            let reported = VolumeSpace::read(&node.metadata.annotations).free(path);
            let reported =
                reported.map_err(|why| Unfit(format!("cannot use the nodePath: {why}")))?;
            let reported = reported.map_or(u64::MAX, |bytes| bytes.max(0).unsigned_abs());
            let (key, free_bytes, spare_bytes) = match self.now.copies.disk(name, path) {
                Some(disk) => {
                    let free_bytes = disk.available_bytes.saturating_add(disk.trash_bytes);
                    (DiskKey::Device(name, disk.device), free_bytes, disk.spare_bytes)
                }
                None => (DiskKey::Path(name, path.map(str::to_owned)), reported, reported),
            };
            let copy = step.source.copy();
            let bytes = copy.map_or(0, |copy| bytes_to_write(&self.now.copies, copy, name, path));
            let earlier = self.written.get(&key).copied().unwrap_or(0);
            let total = fit.written.entry(key).or_insert(earlier);
            *total = total.saturating_add(bytes);
            if *total > free_bytes && !self.options.skip_space_check {
                let free = format_bytes(free_bytes);
                let needed = format_bytes(*total);
                return Err(Unfit(format!("has {free} free, and would need {needed}")));
            }
            fit.spare_bytes = fit.spare_bytes.min(spare_bytes.saturating_sub(*total));
            fit.copied_bytes = fit.copied_bytes.saturating_add(bytes);
        }
        Ok(fit)
    }

    /// The pods that run on a node, and those that the plan has put there.
    fn neighbors(&self, node: &str) -> Vec<&'a Pod> {
        let is_waiting =
            |pod: &Pod| claims_of(pod).any(|key| self.lost.iter().any(|of| of.key() == key));
        let running =
            self.now.live_pods().filter(|pod| pod.spec.node_name == node && !is_waiting(pod));
        let placed = self.placed.iter().filter(|(placed, _)| *placed == node).map(|(_, pod)| *pod);
        running.chain(placed).collect()
    }

    /// Fails if a pod of the group could never run on the node.
    fn check_pods(&self, group: &Group<'a>, node: &Node) -> Result<(), Unfit> {
        let name = &*node.metadata.name;
        let is_lost =
            |key: &ObjectKey| self.now.copies.of(key).is_some_and(|of| of.state.is_lost());
        let neighbors = self.neighbors(name);
        for pod in &group.pods {
            let pod_name = &pod.metadata.name;
            for key in claims_of(pod).filter(|key| !is_lost(key)) {
                let volume = self.now.volume(&key);
                if volume
                    .is_some_and(|volume| !storage::reaches(volume, name, &node.metadata.labels))
                {
                    return Err(Unfit(format!(
                        "lacks claim {key}, which pod {pod_name} also uses"
                    )));
                }
            }
            if let Some(other) =
                neighbors.iter().find(|other| repels(pod, other) || repels(other, pod))
            {
                let other = &other.metadata.name;
                return Err(Unfit(format!(
                    "would have pod {other}, which must not share a node with {pod_name}"
                )));
            }
        }
        Ok(())
    }
}

/// Why a node cannot take a group, as the rest of a sentence that begins with the node.
struct Unfit(String);

/// True if both are replicas of one workload, or a topology spread constraint of `pod` counts `other`.
fn avoids(pod: &Pod, other: &Pod) -> bool {
    let owner = |pod: &Pod| pod.metadata.controller().map(|owner| owner.uid.clone());
    let constraints = pod.spec.topology_spread_constraints.iter();
    let mut selectors = constraints.filter_map(|rule| rule.label_selector.as_ref()?.compile().ok());
    pod.metadata.namespace == other.metadata.namespace
        && (owner(pod).is_some_and(|uid| Some(uid) == owner(other))
            || selectors.any(|selector| selector.matches(&other.metadata.labels)))
}

/// True if a required anti-affinity of `pod` keeps it from the node of `other`, in their own namespace.
fn repels(pod: &Pod, other: &Pod) -> bool {
    let rules = pod.spec.affinity.as_ref().and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let mut terms = rules
        .into_iter()
        .flat_map(|rules| &rules.required_during_scheduling_ignored_during_execution);
    pod.metadata.namespace == other.metadata.namespace
        && terms.any(|term| {
            let selector =
                term.label_selector.as_ref().and_then(|selector| selector.compile().ok());
            term.topology_key == HOSTNAME_LABEL
                && (term.namespaces.is_empty()
                    || term.namespaces.contains(&other.metadata.namespace))
                && selector.is_some_and(|selector| selector.matches(&other.metadata.labels))
        })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skiff_proto::Model;
    use skiff_proto::copies::ClaimState;

    use super::*;
    use crate::volumes::plan::tests::volume;
    use crate::volumes::space::tests::{claim, copy, disk};

    /// Each claim was on the node `gone`, and each node has this much space.
    fn cluster(claims: &[(&str, &[DataCopy])], nodes: &[(&str, u64)]) -> Observed {
        let mut now =
            Observed { usable_backups: ["Backup-5".to_owned()].into(), ..Default::default() };
        for (name, copies) in claims {
            let mut saved = volume(name, "gone");
            saved.volume.metadata.annotations.insert(FOLDER_MADE.into(), "yes".into());
            now.volumes.push(saved.volume);
            now.claims.extend(saved.claim);
            now.copies.claims.push(ClaimCopies {
                state: ClaimState::NodeDeleted,
                uid: "u".into(),
                ..claim(name, copies)
            });
        }
        for (name, bytes) in nodes {
            let node = json!({"metadata": {"name": name, "labels": {HOSTNAME_LABEL: name}},
                              "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
            now.nodes.push(Node::from_value(&node).expect("a node"));
            now.copies.disks.push(disk(name, *bytes, *bytes));
        }
        now
    }

    fn pod(name: &str, claims: &[&str], mut spec: Value) -> Pod {
        let mount = |name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        spec["volumes"] = claims.iter().map(mount).collect();
        let metadata = json!({"namespace": "shop", "name": name, "labels": {"app": "db"}});
        Pod::from_value(&json!({"metadata": metadata, "spec": spec})).expect("a pod")
    }

    fn run(now: &Observed, options: &Options) -> Result<Plan, NoNode> {
        plan(&Vec::from_iter(&now.copies.claims), now, options)
    }

    fn nodes(now: &Observed) -> Vec<String> {
        let plan = run(now, &Options::default()).expect("a plan");
        plan.steps.into_iter().map(|step| step.node).collect()
    }

    fn saved() -> [DataCopy; 1] {
        [copy(CopyKind::Backup, "", 5)]
    }

    #[test]
    fn a_claim_gets_its_newest_copy_where_that_is() {
        let stranded = copy(CopyKind::Unattached, "b", 7);
        let all = [stranded.clone(), copy(CopyKind::Moved, "a", 3), saved()[0].clone()];
        let now = cluster(&[("db", &all)], &[("a", 1000), ("b", 1)]);
        let step = |options| run(&now, &options).expect("a plan").steps.remove(0);
        assert_eq!(step(Options::default()).source.copy(), Some(&stranded));
        assert_eq!(step(Options::default()).node, "b");
        let named = step(Options { only_backups: true, ..Options::default() });
        assert_eq!((named.source.copy(), &*named.node), (Some(&all[2]), "a"));
    }

    #[test]
    fn a_rollback_stays_in_effect() {
        let backup = |id: &str, modified: i64, taken: i64| DataCopy {
            id: id.to_owned(),
            modified: skiff_proto::Timestamp::from_unix(modified),
            taken: skiff_proto::Timestamp::from_unix(taken),
            ..saved()[0].clone()
        };
        let all =
            [backup("damaged", 20, 21), backup("rolled-back", 10, 31), backup("good", 10, 11)];
        let mut now = cluster(&[("db", &all)], &[("a", 99)]);
        now.usable_backups = all.iter().map(|copy| copy.id.clone()).collect();
        let plan = run(&now, &Options::default()).expect("a plan");
        assert_eq!(plan.steps[0].source.copy(), Some(&all[1]));
    }

    #[test]
    fn a_claim_that_had_data_never_starts_empty_or_outdated_by_itself() {
        let older = [copy(CopyKind::Moved, "a", 3), saved()[0].clone()];
        let mut now = cluster(
            &[("cache", &[]), ("db", &older), ("gone", &[]), ("new", &saved())],
            &[("a", 99)],
        );
        now.excluded.insert(ObjectKey::new("shop", "cache"));
        now.volumes[3].metadata.annotations.clear();
        now.usable_backups.clear();
        let plan = run(&now, &Options::default()).expect("a plan");
        assert_eq!(plan.skipped, ["db", "gone"].map(|name| ObjectKey::new("shop", name)));
        let sources = Vec::from_iter(plan.steps.into_iter().map(|step| step.source));
        assert_eq!(sources, [Source::Excluded, Source::Unused]);
        let plan = run(&now, &Options { allow_empty: true, ..Options::default() }).expect("a plan");
        assert_eq!(plan.skipped, [ObjectKey::new("shop", "db")]);
        let plan = run(&now, &Options { has_place: true, ..Options::default() }).expect("a plan");
        assert_eq!(plan.skipped, [ObjectKey::new("shop", "gone")]);
    }

    #[test]
    fn the_claims_of_a_pod_stay_together_and_the_others_spread() {
        let claims = [("a", &saved()[..]), ("b", &saved()), ("c", &saved())];
        let mut now = cluster(&claims, &[("n1", 25), ("n2", 20)]);
        now.pods = vec![pod("both", &["a", "c"], json!({})), pod("one", &["b"], json!({}))];
        assert_eq!(nodes(&now), ["n1", "n2", "n1"]);
        now.pods[0].spec.node_selector.insert(HOSTNAME_LABEL.into(), "n2".into());
        now.copies.disks[1] = disk("n2", 21, 21);
        assert_eq!(nodes(&now), ["n2", "n1", "n2"]);
        now.pods[0].spec.node_selector.insert(HOSTNAME_LABEL.into(), "gone".into());
        let warnings = run(&now, &Options::default()).expect("a plan").warnings;
        assert!(warnings[0].contains("pod shop/both cannot run on node n1"), "{warnings:?}");
    }

    #[test]
    fn replicas_avoid_the_node_that_already_has_the_others() {
        let mut now = cluster(&[("a", &saved()), ("b", &saved())], &[("n1", 999), ("n2", 99)]);
        let rule =
            json!({"topologyKey": HOSTNAME_LABEL, "labelSelector": {"matchLabels": {"app": "db"}}});
        let spec = |node: &str| json!({"nodeName": node, "topologySpreadConstraints": [rule]});
        now.pods = vec![
            pod("db-0", &["a"], spec("")),
            pod("db-1", &["b"], spec("")),
            pod("db-2", &[], spec("n1")),
            pod("db-3", &[], spec("n1")),
        ];
        assert_eq!(nodes(&now), ["n2", "n2"]);
    }

    #[test]
    fn too_little_space_or_too_few_nodes_is_an_error() {
        let claims = [("a", &saved()[..]), ("b", &saved())];
        let error = |now: &Observed| run(now, &Options::default()).expect_err("no node").reasons;
        assert_eq!(
            error(&cluster(&claims, &[("n1", 15)])),
            "node n1 has 15B free, and would need 20B"
        );
        assert_eq!(error(&cluster(&claims, &[])), "the cluster has no node that runs");

        let term =
            json!({"topologyKey": HOSTNAME_LABEL, "labelSelector": {"matchLabels": {"app": "db"}}});
        let spec = json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
        let pods = vec![pod("db-0", &["a"], spec.clone()), pod("db-1", &["b"], spec)];
        let one = Observed { pods: pods.clone(), ..cluster(&claims, &[("n1", 99)]) };
        assert!(error(&one).contains("must not share a node"));
        assert_eq!(
            nodes(&Observed { pods, ..cluster(&claims, &[("n1", 99), ("n2", 11)]) }),
            ["n1", "n2"]
        );
    }
}
