//! The way of a request, hop by hop, and how it ends. Pure.

use std::collections::BTreeSet;

use serde::Serialize;
use skiff_proto::ObjectKey;
use skiff_proto::model::{NodeTraceSpec, TraceOutcome, TracedProbe};

use crate::fields::Reference;

/// One stage of the way, with what decides there.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Hop {
    /// `service`, `rules`, `policy`, ...
    pub stage: &'static str,
    /// What decides: `Service shop/web`.
    pub object: String,
    /// What it decides, in a few words.
    pub says: String,
    /// The live state behind it, line by line.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
    /// Whether the request gets further.
    pub passes: bool,
    /// The request has stopped at an earlier hop.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unreached: bool,
    /// The policies that block the request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub links: Vec<Reference>,
    /// The node's name, if `object` is a node.
    #[serde(skip)]
    pub node: Option<String>,
}

/// A place where the way may end.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct End {
    /// The pod, or an address where there is none.
    pub name: String,
    pub address: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    pub reached: bool,
    /// Why it is not.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub why: String,
}

/// What a real packet would be, and which node sends it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Attempt {
    pub node: String,
    pub spec: NodeTraceSpec,
    /// It connects to an ingress and sends no request, so it tells nothing of the way from there.
    pub ends_at_ingress: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Story {
    pub from: String,
    pub to: String,
    /// `to` names a pod.
    #[serde(skip)]
    pub is_to_pod: bool,
    /// The path leads through a Service that selects the built-in ingress.
    #[serde(skip)]
    pub is_to_ingress: bool,
    pub hops: Vec<Hop>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ends: Vec<End>,
    /// What became of a real packet, where one was sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probe: Option<TracedProbe>,
    #[serde(skip)]
    pub attempt: Option<Attempt>,
    /// Chains of other programs on the way that can drop the request: `chain input of inet fw on node n1`.
    #[serde(skip)]
    pub firewalls: BTreeSet<String>,
    /// The same between an ingress and the pods, where no probe for the URL goes.
    #[serde(skip)]
    pub firewalls_behind: BTreeSet<String>,
    /// What is taken for granted: `shop.example leads to node n1`.
    #[serde(skip)]
    pub condition: Option<String>,
    /// The Gateway to which the traced Service belongs.
    #[serde(skip)]
    pub gateway: Option<ObjectKey>,
    /// The last Service on the path, and its port.
    #[serde(skip)]
    pub service: Option<(ObjectKey, u16)>,
    /// A live probe is small, so its success does not refute this.
    #[serde(skip)]
    pub loses_large_packets: bool,
    pub reached: bool,
    /// One sentence: where the way ends, and why there.
    pub conclusion: String,
}

impl Hop {
    pub fn new(stage: &'static str, object: impl Into<String>, says: impl Into<String>) -> Self {
        let (object, says) = (object.into(), says.into());
        Self { stage, object, says, passes: true, ..Self::default() }
    }

    pub fn on_node(stage: &'static str, node: &str, says: impl Into<String>) -> Self {
        Self { node: Some(node.to_owned()), ..Self::new(stage, format!("Node {node}"), says) }
    }

    pub fn with(mut self, details: impl IntoIterator<Item = String>) -> Self {
        self.details.extend(details);
        self
    }

    pub fn passing(mut self, passes: bool) -> Self {
        self.passes = passes;
        self
    }
}

impl Story {
    pub fn push(&mut self, hop: Hop) {
        self.hops.push(hop);
    }

    /// What makes it another story than before. Numbers that only grow are in the details.
    pub fn gist(&self) -> String {
        let hops = self.hops.iter().filter(|hop| hop.stage != "probe");
        let hops: Vec<_> = hops.map(|hop| (hop.stage, &hop.object, &hop.says)).collect();
        let probe = self.probe.as_ref().map(|probe| &probe.answer);
        format!("{hops:?} {:?} {probe:?} {}", self.ends, self.reached)
    }

    /// Notes the firewalls that the request passes on a node.
    pub fn pass(&mut self, node: &str, outcome: &TraceOutcome) {
        let chains = outcome.firewalls.iter();
        self.firewalls.extend(chains.map(|chain| format!("{chain} on node {node}")));
    }

    /// Adds to the last sentence what was not looked at.
    pub fn qualify(&mut self) {
        if let Some(condition) = self.condition.take() {
            self.conclusion = format!("If {condition}, {}", inside(&self.conclusion));
        }
        let chains: Vec<String> = self.firewalls.union(&self.firewalls_behind).cloned().collect();
        if !self.reached || chains.is_empty() {
            return;
        }
        let remedy = match self.firewalls.is_empty() {
            true => "check with --live from the ingress's node to the pod",
            false => "check with --live",
        };
        self.conclusion +=
            &format!("; another program's firewall may drop it ({}): {remedy}", some_of(&chains));
        let says = format!("{} of other programs can drop packets", count(chains.len(), "chain"));
        self.push(Hop::new("firewall", "Firewalls", says).with(chains));
    }

    /// Marks the hops after the one that stops the request, and returns that one.
    pub fn mark_unreached(&mut self) -> Option<&mut Hop> {
        // A failed lookup is followed by another, and a probe is a separate request.
        let mut hops = self.hops.iter_mut().filter(|hop| !matches!(hop.stage, "name" | "probe"));
        let fatal = hops.find(|hop| !hop.passes).filter(|_| !self.reached)?;
        hops.for_each(|hop| hop.unreached = true);
        Some(fatal)
    }

    /// The way ends at the last hop.
    pub fn fail(&mut self, conclusion: impl Into<String>) {
        if let Some(last) = self.hops.last_mut() {
            last.passes = false;
        }
        self.reached = false;
        self.conclusion = conclusion.into();
    }
}

/// As it stands within a sentence: `an external client`, but `Pod x`.
pub fn inside(told: &str) -> String {
    match told.split_once(' ') {
        Some((first @ ("An" | "The" | "This" | "No" | "Nothing" | "Cannot" | "Traffic"), rest)) => {
            format!("{} {rest}", first.to_lowercase())
        }
        _ => told.to_owned(),
    }
}

/// `1 pod`, `2 pods`
pub fn count(number: usize, what: &str) -> String {
    if number == 1 { format!("1 {what}") } else { format!("{number} {what}s") }
}

/// `a`, `a and b`, `a, b and 3 more`
pub fn some_of(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [only] => only.clone(),
        [one, other] => format!("{one} and {other}"),
        [one, other, rest @ ..] => format!("{one}, {other} and {} more", rest.len()),
    }
}
