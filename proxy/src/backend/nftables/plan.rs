//! What the maps should have, and which elements a change of some Services adds and removes. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use skiff_kit::panics::{self, Panicked};
use skiff_proto::ObjectKey;

use crate::backend::LeftOut;
use crate::backend::nftables::element::{Element, Key, Value, Verdict};
use crate::backend::nftables::packed::Packed;
use crate::backend::nftables::render::{Elements, Rendered, render};
use crate::backend::nftables::ruleset::Balancing;
use crate::model::settings::Settings;
use crate::model::table::Table;
use crate::model::{Front, Protocol};

/// One element that is not as it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: Key,
    pub before: Option<Value>,
    pub after: Option<Value>,
}

/// The elements of all Services.
pub struct Plan {
    pub settings: Settings,
    pub balancing: Balancing,
    services: BTreeMap<Arc<ObjectKey>, Packed>,
    /// Which Service has a front. Who came first keeps it.
    fronts: HashMap<Front, Arc<ObjectKey>>,
    /// Those whose clients keep their endpoint.
    keeping: HashSet<Front>,
    /// Elements that several Services may want, with how many do.
    shared: HashMap<Key, usize>,
    left_out: BTreeMap<ObjectKey, (Vec<String>, Option<Panicked>)>,
}

impl Plan {
    pub fn new(settings: Settings, balancing: Balancing) -> Plan {
        Plan {
            settings,
            balancing,
            services: BTreeMap::new(),
            fronts: HashMap::new(),
            keeping: HashSet::new(),
            shared: HashMap::new(),
            left_out: BTreeMap::new(),
        }
    }

    /// Renders the changed Services anew, and those that went without something before.
    pub fn update(&mut self, table: &Table, changed: &BTreeSet<ObjectKey>) -> Vec<Change> {
        let mut notes = Notes(Some(Vec::new()));
        self.render_each(table, changed, &mut notes);
        notes.changes()
    }

    /// The same for whoever compares all of it with what is there: which elements changed is not noted.
    pub fn renew(&mut self, table: &Table, changed: &BTreeSet<ObjectKey>) {
        self.render_each(table, changed, &mut Notes(None));
    }

    fn render_each(&mut self, table: &Table, changed: &BTreeSet<ObjectKey>, notes: &mut Notes) {
        for key in changed {
            self.render(table, key, notes);
        }
        // What somebody else had may be free by now.
        let waiting: Vec<ObjectKey> = self.left_out.keys().cloned().collect();
        for key in &waiting {
            self.render(table, key, notes);
        }
    }

    fn render(&mut self, table: &Table, key: &ObjectKey, notes: &mut Notes) {
        let begin = notes.len();
        let old: Vec<Element> =
            self.services.remove(key).iter().flat_map(|elements| elements.iter()).collect();
        self.release(&old, notes);
        let rendered = panics::catch(|| {
            panics::drill("proxy", key);
            let other = |front: &Front| self.fronts.get(front).map(|key| key.to_string());
            render(table, key, (&self.settings, self.balancing), &old, other)
        });
        let (rendered, panicked) = match rendered {
            Ok(rendered) => (rendered, None),
            Err(panicked) => (Rendered::default(), Some(panicked)),
        };
        self.left_out.remove(key);
        if !rendered.refused.is_empty() || panicked.is_some() {
            self.left_out.insert(key.clone(), (rendered.refused, panicked));
        }
        self.take(table.name(key), &rendered.elements, notes);
        notes.settle(begin);
    }

    fn release(&mut self, elements: &[Element], notes: &mut Notes) {
        for (key, value) in elements {
            match key.front() {
                Some(front) => {
                    self.fronts.remove(front);
                    self.keeping.remove(front);
                    notes.add(*key, Side::Before, *value);
                }
                None => {
                    let users = self.shared.entry(*key).or_default();
                    *users = users.saturating_sub(1);
                    notes.add(*key, Side::Before, *value);
                    if *users == 0 {
                        self.shared.remove(key);
                    } else {
                        notes.add(*key, Side::After, *value);
                    }
                }
            }
        }
    }

    fn take(&mut self, service: Arc<ObjectKey>, elements: &Elements, notes: &mut Notes) {
        for (key, value) in elements {
            match key.front() {
                Some(front) => {
                    if !self.fronts.contains_key(front) {
                        self.fronts.insert(*front, service.clone());
                    }
                    if matches!(key, Key::Affinity(_)) {
                        self.keeping.insert(*front);
                    }
                }
                None => {
                    let users = self.shared.entry(*key).or_default();
                    if *users > 0 {
                        notes.add(*key, Side::Before, *value);
                    }
                    *users += 1;
                }
            }
            notes.add(*key, Side::After, *value);
        }
        if !elements.is_empty() {
            let elements = elements.iter().map(|(key, value)| (*key, *value));
            self.services.insert(service, elements.collect());
        }
    }

    /// Everything that should be there.
    pub fn elements(&self) -> impl Iterator<Item = Element> + '_ {
        let of_services = self.services.values().flat_map(Packed::iter);
        let of_fronts = of_services.filter(|(key, _)| key.front().is_some());
        of_fronts.chain(self.shared.keys().map(|key| (*key, Value::Member)))
    }

    pub fn left_out(&self) -> LeftOut {
        let mut left_out = LeftOut::default();
        for (key, (refused, panicked)) in &self.left_out {
            left_out.refused.extend(refused.iter().map(|words| (key.clone(), words.clone())));
            left_out
                .panicked
                .extend(panicked.iter().map(|panicked| (key.clone(), panicked.clone())));
        }
        left_out
    }

    /// Whether a client that was remembered for an address of the cluster, or of the node, may still be sent there.
    pub fn remembers(
        &self,
        address: IpAddr,
        protocol: Protocol,
        port: u16,
        target: (IpAddr, u16),
    ) -> bool {
        let fronts = [Some(address), None].map(|address| Front { address, protocol, port });
        let asked = fronts.iter().find_map(|front| Some((front, self.fronts.get(front)?)));
        let Some((front, service)) = asked else { return false };
        let mut elements = self.services.get(service).into_iter().flat_map(Packed::iter);
        let (address, port) = target;
        let serves = |(key, value): Element| {
            matches!(key, Key::Slot(of, _) if of == *front)
                && value == Value::Endpoint(address, port)
        };
        self.keeping.contains(front) && elements.any(serves)
    }
}

/// For how long clients are to be remembered, of all these elements.
pub fn remembered_seconds(values: impl IntoIterator<Item = Value>) -> BTreeSet<u32> {
    let seconds = values.into_iter().filter_map(|value| match value {
        Value::Verdict(Verdict::Remember(seconds)) => Some(seconds),
        _ => None,
    });
    seconds.collect()
}

/// Whether a client that was remembered may have lost its endpoint by these changes.
pub fn may_lose_clients(changes: &[Change], plan: &Plan) -> bool {
    changes.iter().filter(|change| change.before.is_some()).any(|change| match change.key {
        Key::Affinity(_) => true,
        Key::Slot(front, _) => plan.keeping.contains(&front),
        _ => false,
    })
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Before,
    After,
}

/// What was taken out and put in, in that order for each key; the first `Before` and the last `After` count. None: nobody
/// asks.
struct Notes(Option<Vec<(Key, Side, Value)>>);

impl Notes {
    fn add(&mut self, key: Key, side: Side, value: Value) {
        if let Some(notes) = &mut self.0 {
            notes.push((key, side, value));
        }
    }

    fn len(&self) -> usize {
        self.0.as_ref().map_or(0, Vec::len)
    }

    /// Of what was noted from there on, keeps only what is not as it was: one endpoint that changes has all
    /// of its Service noted.
    fn settle(&mut self, begin: usize) {
        let Some(notes) = &mut self.0 else { return };
        let mut recent = notes.split_off(begin);
        // Stable: what was noted later about a key stays later.
        recent.sort_by_key(|(key, ..)| *key);
        for about_one in recent.chunk_by(|(one, ..), (other, ..)| one == other) {
            match about_one {
                [(_, Side::Before, before), .., (_, Side::After, after)] if before == after => {}
                [(_, Side::After, _), .., (_, Side::Before, _)] => {}
                [first, .., last] => notes.extend([*first, *last]),
                one => notes.extend_from_slice(one),
            }
        }
    }

    fn changes(self) -> Vec<Change> {
        let mut notes = self.0.unwrap_or_default();
        // Stable: what was noted later about a key stays later.
        notes.sort_by_key(|(key, ..)| *key);
        let about_one = notes.chunk_by(|(one, ..), (other, ..)| one == other);
        let changes = about_one.filter_map(|notes| {
            let (key, first, value) = *notes.first()?;
            let before = (first == Side::Before).then_some(value);
            let (_, last, value) = *notes.last()?;
            let after = (last == Side::After).then_some(value);
            (before != after).then_some(Change { key, before, after })
        });
        changes.collect()
    }
}
