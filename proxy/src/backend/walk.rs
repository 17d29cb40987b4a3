//! Follows a packet through chains of rules, as netfilter does. Pure.
//!
//! The tracers of the iptables and nftables modes evaluate single rules, each in its own syntax.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::model::tracer::{Fate, Node, Outcome, Packet, UnknownRule};

/// One possible path of a packet. A random choice splits it into several.
#[derive(Clone)]
pub struct Walk<'a> {
    pub packet: &'a Packet,
    pub node: &'a Node,
    pub probability: f64,
    pub mark: u32,
    /// The destination after DNAT.
    pub target: Option<SocketAddr>,
    pub masqueraded: bool,
    /// The session affinity entries of the packet's source.
    pub remembered: BTreeSet<String>,
    /// The rules that ended a chain or entered one. `None` if they are not recorded.
    pub steps: Option<Vec<String>>,
}

/// How a walk leaves a chain.
#[derive(Clone, Copy, PartialEq)]
pub enum End {
    Return,
    Accept,
    Reject,
    Drop,
}

pub type Ends<'a> = Vec<(Walk<'a>, End)>;

/// What comes after a rule.
pub enum Step {
    Next,
    End(End),
    /// A jump if it `returns`, otherwise a goto.
    Chain {
        name: String,
        returns: bool,
    },
}

/// The chains of one table.
pub trait Evaluate {
    fn chain(&self, name: &str) -> Option<&[String]>;

    /// Applies one rule. The probabilities of the results add up to that of `walk`.
    fn apply<'a>(&self, rule: &str, walk: Walk<'a>) -> Result<Vec<(Walk<'a>, Step)>, UnknownRule>;

    /// Applies the rules of a chain, and of the chains that they lead to.
    fn follow<'a>(
        &self,
        chain: &str,
        rules: &[String],
        walk: Walk<'a>,
    ) -> Result<Ends<'a>, UnknownRule> {
        let (mut walks, mut ends) = (vec![walk], Vec::new());
        for rule in rules {
            for walk in std::mem::take(&mut walks) {
                for (mut walk, step) in self.apply(rule, walk)? {
                    if let (Some(steps), Step::End(_) | Step::Chain { .. }) =
                        (&mut walk.steps, &step)
                    {
                        steps.push(format!("{chain}: {rule}"));
                    }
                    match step {
                        Step::Next => walks.push(walk),
                        Step::End(end) => ends.push((walk, end)),
                        Step::Chain { name, returns } => {
                            let rules =
                                self.chain(&name).ok_or_else(|| UnknownRule::new(&name, rule))?;
                            for (walk, end) in self.follow(&name, rules, walk)? {
                                match end {
                                    End::Return if returns => walks.push(walk),
                                    end => ends.push((walk, end)),
                                }
                            }
                        }
                    }
                }
            }
        }
        ends.extend(walks.into_iter().map(|walk| (walk, End::Return)));
        Ok(ends)
    }
}

impl<'a> Walk<'a> {
    pub fn new(packet: &'a Packet, node: &'a Node) -> Walk<'a> {
        Walk {
            packet,
            node,
            probability: 1.0,
            mark: 0,
            target: None,
            masqueraded: false,
            remembered: node.remembered.clone(),
            steps: None,
        }
    }

    /// A walk that records its steps.
    pub fn recorded(packet: &'a Packet, node: &'a Node) -> Walk<'a> {
        Walk { steps: Some(Vec::new()), ..Walk::new(packet, node) }
    }

    pub fn destination(&self) -> SocketAddr {
        self.target.unwrap_or(self.packet.destination)
    }

    /// The outcome, and the steps that led to it.
    pub fn finish(self, end: End) -> (Outcome, Vec<String>) {
        let Walk { probability, masqueraded, remembered, steps, .. } = self;
        let fate = match (end, self.target) {
            (End::Reject, _) => Fate::Rejected,
            (End::Drop, _) => Fate::Dropped,
            (_, Some(target)) => Fate::Endpoint { target, masqueraded },
            (_, None) => Fate::Untouched { masqueraded },
        };
        (Outcome { probability, fate, remembered }, steps.unwrap_or_default())
    }
}
