//! The devices that a search has found, as allocations.

use sha2::{Digest, Sha256};
use skiff_proto::model::device::{
    AllocatedDevice, AllocatedDevices, Allocation, DeviceClaim, DeviceConfiguration,
};
use skiff_proto::model::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};

use crate::candidates::Candidate;
use crate::search::{Choice, Pick, Request};

/// The most options that a request can have.
const MAX_OPTIONS: usize = 8;

/// Devices for all claims of a pod on one node.
pub struct Selection<'a> {
    pub(crate) node: &'a str,
    pub(crate) requests: Vec<Request<'a>>,
    pub(crate) picks: Vec<Pick>,
}

impl<'a> Selection<'a> {
    /// Higher if requests get earlier entries of their `firstAvailable`.
    pub fn preference(&self) -> i64 {
        let firsts = self.picks.chunk_by(|a, b| a.request == b.request).map(|picks| picks[0]);
        let listed = firsts.filter(|pick| self.choice(*pick).wish.request.exactly.is_none());
        listed.map(|pick| MAX_OPTIONS.saturating_sub(pick.choice) as i64).sum()
    }

    /// The allocation of the claim at this position. `seed` must be unique to the claim, because
    /// the IDs of its shares derive from it.
    pub fn allocation(&self, position: usize, claim: &DeviceClaim, seed: &str) -> Allocation {
        let picked = self.picks.iter().map(|pick| (self.choice(*pick), pick.candidate));
        let own = picked.filter(|(choice, _)| choice.claim == position);
        let own: Vec<_> = own.map(|(choice, index)| (choice, &choice.candidates[index])).collect();
        let results = own.iter().enumerate().map(|(index, (choice, candidate))| {
            result(choice, candidate, &format!("{seed}/{index}"))
        });
        let mut choices: Vec<&Choice<'_>> = own.iter().map(|(choice, _)| *choice).collect();
        choices.dedup_by(|a, b| std::ptr::eq(*a, *b));
        Allocation {
            devices: AllocatedDevices {
                results: results.collect(),
                config: configuration(claim, &choices),
            },
            node_selector: node_selector(self.node, own.iter().map(|(_, candidate)| *candidate)),
            allocation_timestamp: None,
        }
    }

    fn choice(&self, pick: Pick) -> &Choice<'a> {
        &self.requests[pick.request][pick.choice]
    }
}

fn result(choice: &Choice<'_>, candidate: &Candidate<'_>, seed: &str) -> AllocatedDevice {
    let device = candidate.offer.device();
    let option = choice.wish.option;
    let mut result = AllocatedDevice {
        request: choice.wish.request.name_of(option),
        driver: candidate.pool.id.driver.clone(),
        pool: candidate.pool.id.name.clone(),
        device: device.name.clone(),
        admin_access: option.admin_access,
        tolerations: option.tolerations.clone(),
        binding_conditions: device.binding_conditions.clone(),
        binding_failure_conditions: device.binding_failure_conditions.clone(),
        ..AllocatedDevice::default()
    };
    if device.allow_multiple_allocations {
        result.share_id = uuid(seed);
        result.consumed_capacity =
            device.capacity.keys().cloned().zip(candidate.amounts.clone()).collect();
    }
    result
}

fn uuid(seed: &str) -> String {
    let hash: String = Sha256::digest(seed).iter().map(|byte| format!("{byte:02x}")).collect();
    format!(
        "{}-{}-8{}-a{}-{}",
        &hash[..8],
        &hash[8..12],
        &hash[12..15],
        &hash[15..18],
        &hash[18..30]
    )
}

/// That of the classes, and then the claim's own for the options that were chosen.
fn configuration(claim: &DeviceClaim, choices: &[&Choice<'_>]) -> Vec<DeviceConfiguration> {
    let mut all = Vec::new();
    for (index, choice) in choices.iter().enumerate() {
        let has_class = |other: &&&Choice<'_>| std::ptr::eq(other.wish.class, choice.wish.class);
        if choices[..index].iter().any(|other| has_class(&other)) {
            continue;
        }
        let users = choices.iter().filter(has_class);
        let requests: Vec<_> =
            users.map(|user| user.wish.request.name_of(user.wish.option)).collect();
        all.extend(choice.wish.class.spec.config.iter().map(|config| DeviceConfiguration {
            source: "FromClass".into(),
            requests: requests.clone(),
            opaque: config.opaque.clone(),
        }));
    }
    for config in &claim.config {
        let is_chosen = |name: &String| choices.iter().any(|choice| choice.wish.has_name(name));
        if config.requests.is_empty() || config.requests.iter().any(is_chosen) {
            all.push(DeviceConfiguration { source: "FromClaim".into(), ..config.clone() });
        }
    }
    all
}

/// The nodes that can use all the devices. `None` stands for every node.
fn node_selector<'a>(
    node: &str,
    candidates: impl Iterator<Item = &'a Candidate<'a>>,
) -> Option<NodeSelector> {
    let mut term = NodeSelectorTerm::default();
    for Candidate { offer, .. } in candidates {
        if !offer.node_name().is_empty() || offer.device().binds_to_node {
            let name = NodeSelectorRequirement {
                key: "metadata.name".into(),
                operator: "In".into(),
                values: vec![node.to_owned()],
            };
            term = NodeSelectorTerm { match_fields: vec![name], match_expressions: Vec::new() };
            break;
        }
        // Validation allows only one term.
        for own in
            offer.node_selector().into_iter().flat_map(|selector| &selector.node_selector_terms)
        {
            add_new(&mut term.match_fields, &own.match_fields);
            add_new(&mut term.match_expressions, &own.match_expressions);
        }
    }
    (term != NodeSelectorTerm::default()).then(|| NodeSelector { node_selector_terms: vec![term] })
}

fn add_new(all: &mut Vec<NodeSelectorRequirement>, further: &[NodeSelectorRequirement]) {
    for requirement in further {
        if !all.contains(requirement) {
            all.push(requirement.clone());
        }
    }
}
