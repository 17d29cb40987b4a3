//! Places pending pods in the trial, each on the first node that fits.

use std::collections::BTreeMap;
use std::ops::Range;

use skiff_proto::trial::Trial;

use super::cluster::PodView;
use super::template::Template;

/// For each pod, the position of its node or the reason why it has none.
pub type Placements = Vec<Result<usize, String>>;

pub struct Packing<'a> {
    trial: &'a mut dyn Trial,
    nodes: Vec<String>,
    /// The positions in each range have empty nodes of one template.
    identical: Vec<Range<usize>>,
    /// The template of further nodes, and the most nodes there may be.
    supply: Option<(&'a Template, usize)>,
}

impl<'a> Packing<'a> {
    pub fn onto(
        trial: &'a mut dyn Trial,
        nodes: Vec<String>,
        identical: Vec<Range<usize>>,
    ) -> Self {
        Self { trial, nodes, identical, supply: None }
    }

    /// Adds nodes as the pods need them.
    pub fn onto_new(trial: &'a mut dyn Trial, template: &'a Template, max_nodes: usize) -> Self {
        let identical = std::iter::once(0..max_nodes).collect();
        Self { trial, nodes: Vec::new(), identical, supply: Some((template, max_nodes)) }
    }

    /// Also returns the names of the nodes.
    pub fn pack(mut self, pods: &[&PodView]) -> (Placements, Vec<String>) {
        let (mut placements, mut loads) = (Placements::new(), BTreeMap::<usize, usize>::new());
        let runs: Vec<_> = pods.chunk_by(|a, b| self.trial.is_alike(a.uid(), b.uid())).collect();
        for mut replicas in runs {
            // Each replica starts at the node of the previous one.
            let (mut last, mut on_last) = (0, 0);
            while let Some(pod) = replicas.first() {
                let node = match self.find(pod.uid(), last) {
                    Ok(node) => node,
                    Err(reason) => {
                        placements.resize(placements.len() + replicas.len(), Err(reason));
                        break;
                    }
                };
                // If replicas alone filled a node, the identical ones after it take as many.
                let is_repeat = node == last + 1
                    && loads.get(&last) == Some(&on_last)
                    && !loads.contains_key(&node);
                let range = self.identical.iter().find(|r| r.contains(&last) && r.contains(&node));
                let (most, per_node) = match range.filter(|_| is_repeat) {
                    Some(range) => (replicas.len().min((range.end - node) * on_last), on_last),
                    None => (1, 1),
                };
                let count = self.fill(&replicas[..most], node, per_node);
                for at in (0..count).map(|index| node + index / per_node) {
                    (last, on_last) = (at, if at == last { on_last + 1 } else { 1 });
                    *loads.entry(at).or_default() += 1;
                    placements.push(Ok(at));
                }
                replicas = &replicas[count..];
            }
        }
        (placements, self.nodes)
    }

    fn find(&mut self, pod: &str, start: usize) -> Result<usize, String> {
        // A spread constraint may lead back to an earlier zone. New nodes are all in one.
        let earlier = &self.nodes[..if self.supply.is_some() { 0 } else { start }];
        let mut order = self.nodes[start..].iter().chain(earlier).map(String::as_str);
        let known = self.nodes.len();
        let found = self.trial.first_fit(pod, &mut order).map(|at| (start + at) % known);
        let (Err(_), Some((_, max_nodes))) = (&found, self.supply) else { return found };
        self.add_node();
        let fit = self.check(pod, known);
        if fit.is_ok() && known < max_nodes {
            return Ok(known);
        }
        self.truncate(known);
        fit.and(Err("max node group size reached".to_owned()))
    }

    /// Places `per_node` replicas on each node from `first` on, and returns how many it placed.
    ///
    /// The filters take time for each placed replica, so only the last one is checked. It fails if
    /// any has exceeded a limit of the zone, and then half as many are tried. The first one fits.
    fn fill(&mut self, replicas: &[&PodView], first: usize, per_node: usize) -> usize {
        let (known, mut fits) = (self.nodes.len(), true);
        for (index, pod) in replicas.iter().enumerate() {
            let node = first + index / per_node;
            if node == self.nodes.len() {
                self.add_node();
            }
            if index > 0 && index + 1 == replicas.len() {
                fits = self.check(pod.uid(), node).is_ok();
            }
            self.trial.move_pod(pod.uid(), Some(&self.nodes[node]));
        }
        if fits {
            return replicas.len();
        }
        replicas.iter().for_each(|pod| self.trial.move_pod(pod.uid(), None));
        self.truncate(known);
        self.fill(&replicas[..replicas.len() / 2], first, per_node)
    }

    fn check(&self, pod: &str, node: usize) -> Result<usize, String> {
        self.trial.first_fit(pod, &mut std::iter::once(self.nodes[node].as_str()))
    }

    fn add_node(&mut self) {
        let Some((template, _)) = self.supply else { return };
        let name = format!("{} {}", template.node.metadata.name, self.nodes.len());
        template.add(self.trial, &name);
        self.nodes.push(name);
    }

    fn truncate(&mut self, length: usize) {
        self.nodes.drain(length..).for_each(|node| self.trial.remove_node(&node));
    }
}
