//! The supervisor's nodes and the partitions between them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, ensure};
use tokio::sync::watch;

use super::cgroup::{self, Tree};
use super::network::Switch;
use super::node::Machine;
use crate::local_cluster::control::{Launch, NodeStatus, Request};
use crate::local_cluster::spec::NodeId;
use crate::local_cluster::state::{self, Cluster};

pub struct Fleet {
    pub cluster: Arc<Cluster>,
    /// The nodes that published ports lead to, the healthiest first.
    pub backends: watch::Sender<Vec<NodeId>>,
    switch: Arc<Switch>,
    cgroups: Tree,
    machines: BTreeMap<NodeId, Machine>,
    /// Each receiver, with a sender whose packets it drops.
    drops: BTreeSet<(NodeId, NodeId)>,
}

impl Fleet {
    pub fn new(cluster: Arc<Cluster>, switch: Arc<Switch>, cgroups: Tree) -> Self {
        let (backends, machines, drops) = Default::default();
        Self { cluster, backends, switch, cgroups, machines, drops }
    }

    pub fn handle(&mut self, request: Request) -> anyhow::Result<Vec<NodeStatus>> {
        self.machines.retain(|_, machine| machine.is_on());
        let result = self.apply(request);
        let status = Vec::from_iter(self.cluster.nodes().into_iter().map(|id| NodeStatus {
            id,
            machine: self.machines.get_mut(&id).map(Machine::status),
            drops: self.dropped_by(id),
        }));
        let mut backends = Vec::from_iter(status.iter().filter(|node| node.machine.is_some()));
        backends.sort_by_key(|node| (node.state() == "Paused", node.drops.len()));
        self.backends.send_replace(backends.iter().map(|node| node.id).collect());
        result.map(|()| status)
    }

    fn apply(&mut self, request: Request) -> anyhow::Result<()> {
        match request {
            Request::Status | Request::Stop => Ok(()),
            Request::Start { nodes, launch } => nodes.iter().try_for_each(|node| {
                self.start(*node, &launch).with_context(|| format!("start {node}"))
            }),
            Request::Kill { node, signal: None } => self.power_off(node),
            Request::Kill { node, signal: Some(signal) } => {
                self.cluster.require(node)?;
                let machine =
                    self.machines.get_mut(&node).with_context(|| format!("{node} is off"));
                machine?.signal(signal.try_into()?)
            }
            Request::Remove(node) => {
                ensure!(
                    !node.is_server(),
                    "only agents can be deleted; `kill` powers a server off"
                );
                self.power_off(node)?;
                self.apply(Request::Reconnect(vec![node]))?;
                state::remove_tree(&self.cluster.node_dir(node))
            }
            Request::Partition { node, others, one_way } => {
                let mut others = if others.is_empty() { self.cluster.nodes() } else { others };
                others.iter().chain([&node]).try_for_each(|node| self.cluster.require(*node))?;
                others.retain(|other| *other != node);
                ensure!(!others.is_empty(), "a partition needs two nodes");
                self.drops.extend(others.iter().map(|other| (node, *other)));
                self.drops.extend(others.iter().map(|other| (*other, node)).filter(|_| !one_way));
                self.write_partitions()
            }
            Request::Reconnect(nodes) => {
                nodes.iter().try_for_each(|node| self.cluster.require(*node))?;
                self.drops.retain(|(to, from)| !nodes.contains(to) && !nodes.contains(from));
                self.write_partitions()
            }
        }
    }

    fn start(&mut self, node: NodeId, launch: &Launch) -> anyhow::Result<()> {
        if node.is_server() {
            self.cluster.require(node)?;
        }
        if !self.machines.contains_key(&node) {
            let machine = Machine::boot(&self.cluster, node, &self.cgroups)?;
            self.switch.attach(node, machine.init_pid())?;
            if !self.drops.is_empty() {
                self.switch.drop_packets(machine.init_pid(), &self.dropped_by(node))?;
            }
            self.machines.insert(node, machine);
        }
        let machine = self.machines.get_mut(&node);
        machine.map_or(Ok(()), |machine| machine.launch(&self.cluster, node, launch))
    }

    fn power_off(&mut self, node: NodeId) -> anyhow::Result<()> {
        self.cluster.require(node)?;
        self.machines.remove(&node);
        Ok(self.switch.detach(node)?)
    }

    fn dropped_by(&self, node: NodeId) -> Vec<NodeId> {
        self.drops.iter().filter(|(to, _)| *to == node).map(|(_, from)| *from).collect()
    }

    fn write_partitions(&self) -> anyhow::Result<()> {
        self.machines.iter().try_for_each(|(node, machine)| {
            self.switch.drop_packets(machine.init_pid(), &self.dropped_by(*node))
        })
    }

    pub fn stop(mut self) -> anyhow::Result<()> {
        self.machines.values_mut().for_each(Machine::begin_power_off);
        self.machines.clear();
        self.switch.close()?;
        cgroup::remove_recorded(&self.cluster.dir)
    }
}
