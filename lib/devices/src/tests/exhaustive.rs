//! Compares the allocator with a search that tries every assignment, on small generated clusters.
//! That search has its own model of the rules, and judges only complete assignments.

use serde_json::{Value, json};

use super::{allocate_all, inventory, parse, slice};
use crate::Failure;

const CAPACITY: u64 = 4;
const COUNTER: u64 = 4;

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }
}

#[derive(Debug)]
struct Device {
    color: u64,
    group: Option<u64>,
    is_shared: bool,
    is_tainted: bool,
    counter: u64,
    /// What an earlier claim has taken of its capacity.
    used: Option<u64>,
}

#[derive(Debug)]
struct Wanted {
    /// `None` asks for all.
    count: Option<u64>,
    color: Option<u64>,
    share: u64,
    is_admin: bool,
    tolerates: bool,
}

#[derive(Debug)]
struct Claim {
    requests: Vec<Vec<Wanted>>,
    /// Whether the groups must be equal or distinct, and the request if it is only one.
    constraint: Option<(bool, Option<usize>)>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Grant {
    claim: usize,
    request: usize,
    option: usize,
    device: usize,
}

#[derive(Debug)]
struct Case {
    devices: Vec<Device>,
    claims: Vec<Claim>,
}

impl Case {
    fn generate(random: &mut Random) -> Self {
        let device = |random: &mut Random| Device {
            color: random.below(2),
            group: (!random.one_in(8)).then(|| random.below(3)),
            is_shared: random.one_in(3),
            is_tainted: random.one_in(8),
            counter: if random.one_in(2) { 0 } else { random.below(3) },
            used: random.one_in(5).then(|| 1 + random.below(CAPACITY)),
        };
        let wanted = |random: &mut Random, is_only: bool| Wanted {
            count: (!random.one_in(8)).then(|| 1 + random.below(2)),
            color: random.one_in(2).then(|| random.below(2)),
            share: 1 + random.below(3),
            is_admin: is_only && random.one_in(6),
            tolerates: random.one_in(2),
        };
        let request = |random: &mut Random| {
            let options = 1 + random.below(2);
            (0..options).map(|_| wanted(random, options == 1)).collect()
        };
        let claim = |random: &mut Random, requests: u64| Claim {
            requests: (0..requests).map(|_| request(random)).collect(),
            constraint: random.one_in(2).then(|| (random.one_in(2), random.one_in(3).then_some(0))),
        };
        let sizes: &[u64] = [&[1][..], &[2], &[3], &[1, 1], &[2, 1]][random.below(5) as usize];
        Self {
            devices: (0..2 + random.below(5)).map(|_| device(random)).collect(),
            claims: sizes.iter().map(|size| claim(random, *size)).collect(),
        }
    }

    fn wanted(&self, grant: &Grant) -> &Wanted {
        &self.claims[grant.claim].requests[grant.request][grant.option]
    }

    /// Every way to give devices to one request, the preferred one first.
    fn ways(&self, claim: usize, request: usize) -> Vec<Vec<Grant>> {
        let mut ways = Vec::new();
        for (option, wanted) in self.claims[claim].requests[request].iter().enumerate() {
            let matches = |index: &usize| {
                wanted.color.is_none_or(|color| color == self.devices[*index].color)
            };
            let matching: Vec<usize> = (0..self.devices.len()).filter(matches).collect();
            let subset =
                |bits: u32| matching.iter().copied().filter(move |index| bits & (1 << index) != 0);
            let mut subsets: Vec<Vec<usize>> =
                (0..1 << self.devices.len()).map(|bits| subset(bits).collect()).collect();
            let size = wanted.count.map_or(matching.len(), |count| count as usize);
            subsets.retain(|subset| subset.len() == size && size > 0);
            subsets.sort();
            subsets.dedup();
            let grants = |subset: Vec<usize>| {
                subset.into_iter().map(|device| Grant { claim, request, option, device }).collect()
            };
            ways.extend(subsets.into_iter().map(grants));
        }
        ways
    }

    fn is_valid(&self, grants: &[Grant]) -> bool {
        let mut counters = 0;
        let mut needs_counters = false;
        for (index, device) in self.devices.iter().enumerate() {
            let own: Vec<&Grant> = grants.iter().filter(|grant| grant.device == index).collect();
            let shares: Vec<u64> = own
                .iter()
                .map(|grant| self.wanted(grant))
                .filter(|one| !one.is_admin)
                .map(|one| one.share)
                .collect();
            let is_overused = if device.is_shared {
                shares.iter().sum::<u64>() + device.used.unwrap_or(0) > CAPACITY
            } else {
                shares.len() + usize::from(device.used.is_some()) > 1
                    || (0..self.claims.len())
                        .any(|claim| own.iter().filter(|grant| grant.claim == claim).count() > 1)
            };
            if is_overused
                || device.is_tainted && own.iter().any(|grant| !self.wanted(grant).tolerates)
            {
                return false;
            }
            if device.used.is_some() || !shares.is_empty() {
                counters += device.counter;
                needs_counters |= device.used.is_none() && device.counter > 0;
            }
        }
        (counters <= COUNTER || !needs_counters)
            && (0..self.claims.len()).all(|claim| self.keeps_constraint(claim, grants))
    }

    fn keeps_constraint(&self, claim: usize, grants: &[Grant]) -> bool {
        let Some((must_match, only)) = self.claims[claim].constraint else { return true };
        let bound = grants
            .iter()
            .filter(|grant| grant.claim == claim && only.is_none_or(|one| one == grant.request));
        let groups: Option<Vec<u64>> =
            bound.map(|grant| self.devices[grant.device].group).collect();
        groups.is_some_and(|groups| {
            let distinct = std::collections::BTreeSet::from_iter(&groups).len();
            distinct == if must_match { 1 } else { groups.len() }
        })
    }

    fn exhaustive(&self) -> Option<Vec<Grant>> {
        let mut assignments = vec![Vec::new()];
        for (position, claim) in self.claims.iter().enumerate() {
            for request in 0..claim.requests.len() {
                let ways = self.ways(position, request);
                let extend = |start: &Vec<Grant>| {
                    ways.iter().map(|way| [&start[..], way].concat()).collect::<Vec<_>>()
                };
                assignments = assignments.iter().flat_map(extend).collect();
            }
        }
        assignments.into_iter().find(|grants| self.is_valid(grants))
    }

    fn device_json(index: usize, device: &Device) -> Value {
        let mut attributes = json!({"color": {"int": device.color}});
        if let Some(group) = device.group {
            attributes["group"] = json!({"int": group});
        }
        let counters = json!([{"counterSet": "set", "counters": {"c": {"value": device.counter.to_string()}}}]);
        json!({
            "name": index.to_string(),
            "attributes": attributes,
            "capacity": {"memory": {"value": CAPACITY.to_string()}},
            "allowMultipleAllocations": device.is_shared,
            "taints": device.is_tainted.then(|| json!([{"key": "hot", "effect": "NoSchedule"}])),
            "consumesCounters": (device.counter > 0).then_some(counters),
        })
    }

    fn claim_json(claim: &Claim) -> Value {
        let option = |(index, wanted): (usize, &Wanted)| {
            let selector = |color| json!([{"cel": {"expression": format!("device.attributes['gpu.test'].color == {color}")}}]);
            json!({
                "name": index.to_string(),
                "deviceClassName": "any",
                "allocationMode": if wanted.count.is_some() { "ExactCount" } else { "All" },
                "count": wanted.count,
                "selectors": wanted.color.map(selector),
                "capacity": {"requests": {"memory": wanted.share.to_string()}},
                "adminAccess": wanted.is_admin,
                "tolerations": wanted.tolerates.then(|| json!([{"operator": "Exists"}])),
            })
        };
        let requests = claim.requests.iter().enumerate().map(|(index, options)| {
            let options: Value = options.iter().enumerate().map(option).collect();
            json!({"name": index.to_string(), "firstAvailable": options})
        });
        let constraints = claim.constraint.map(|(must_match, only)| {
            let rule = if must_match { "matchAttribute" } else { "distinctAttribute" };
            json!([{rule: "gpu.test/group", "requests": only.map(|request| [request.to_string()])}])
        });
        json!({"requests": requests.collect::<Value>(), "constraints": constraints})
    }

    fn allocator(&self) -> Option<Vec<Grant>> {
        let devices: Value =
            self.devices.iter().enumerate().map(|(n, one)| Self::device_json(n, one)).collect();
        let counters = json!([{"name": "set", "counters": {"c": {"value": COUNTER.to_string()}}}]);
        let mut inventory =
            inventory(&[slice("p", json!({"devices": devices, "sharedCounters": counters}))]);
        for (index, device) in self.devices.iter().enumerate() {
            let Some(used) = device.used else { continue };
            let result = json!({
                "driver": "gpu.test", "pool": "p", "device": index.to_string(),
                "shareID": device.is_shared.then_some("s"), "consumedCapacity": {"memory": used.to_string()},
            });
            inventory.add_allocation(&parse(&json!({"devices": {"results": [result]}})));
        }
        let claims: Vec<Value> = self.claims.iter().map(Self::claim_json).collect();
        let allocations = allocate_all(&inventory, &claims);
        let allocations =
            allocations.inspect_err(|failure| assert_eq!(*failure, Failure::NoDevices)).ok()?;
        let mut grants = Vec::new();
        for (claim, allocation) in allocations.iter().enumerate() {
            for result in &allocation.devices.results {
                let (request, option) = result.request.split_once('/').expect("an option");
                let [request, option, device] =
                    [request, option, &result.device].map(|n| n.parse().expect("a number"));
                grants.push(Grant { claim, request, option, device });
            }
        }
        Some(grants)
    }
}

#[test]
fn the_allocator_finds_the_first_valid_assignment() {
    const CASES: u64 = 4000;
    let mut satisfiable = 0;
    for seed in 0..CASES {
        let case = Case::generate(&mut Random(seed));
        let expected = case.exhaustive();
        assert_eq!(case.allocator(), expected, "seed {seed}: {case:#?}");
        satisfiable += u64::from(expected.is_some());
    }
    assert!(
        (CASES / 5..CASES * 4 / 5).contains(&satisfiable),
        "{satisfiable} cases have a solution"
    );
}
