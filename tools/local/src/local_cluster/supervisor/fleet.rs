//! The supervisor's nodes and the partitions between them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use nix::sys::signal::Signal;
use tokio::sync::watch;

use super::cgroup::{self, Tree};
use super::forward::Nodes;
use super::freeze::Frozen;
use super::network::Switch;
use super::node::Machine;
use super::ports::Ports;
use crate::local_cluster::binary;
use crate::local_cluster::control::{BeingCloned, Launch, MachineStatus, NodeStatus, Request};
use crate::local_cluster::spec::NodeId;
use crate::local_cluster::state::{self, Cluster};

/// While pods end, whose notifications wake nothing.
const SHUTDOWN_INTERVAL: Duration = Duration::from_millis(10);
/// While a node starts. It would block once its socket has ten unread notifications.
const START_INTERVAL: Duration = Duration::from_millis(500);
const MAX_SHUTDOWN: Duration = Duration::from_secs(86_400);

pub enum Next {
    Idle,
    After(Duration),
    Stop,
}

pub struct Fleet {
    pub cluster: Arc<Cluster>,
    /// The nodes that published ports lead to, the healthiest first.
    backends: watch::Sender<Vec<NodeId>>,
    ports: Ports,
    switch: Arc<Switch>,
    cgroups: Tree,
    machines: BTreeMap<NodeId, Machine>,
    /// Each receiver, with a sender whose packets it drops.
    drops: BTreeSet<(NodeId, NodeId)>,
    /// With the number of copies that are being made. Nothing may change the nodes meanwhile.
    frozen: Option<(Frozen, usize)>,
    /// When the nodes are powered off at the latest.
    deadline: Option<Instant>,
}

impl Fleet {
    pub fn new(
        Nodes { cluster, switch, .. }: Nodes,
        backends: watch::Sender<Vec<NodeId>>,
        ports: Ports,
        cgroups: Tree,
    ) -> Self {
        let (machines, drops, frozen, deadline) = Default::default();
        Self { cluster, backends, ports, switch, cgroups, machines, drops, frozen, deadline }
    }

    /// Restarts the processes that have died, and returns when to call this again.
    pub fn tend(&mut self) -> Next {
        self.machines.retain(|_, machine| machine.is_on());
        if self.frozen.is_some() {
            return Next::Idle;
        }
        if let Some(deadline) = self.deadline {
            let waits = self.machines.values().any(|machine| machine.status().is_stopping);
            return if waits && Instant::now() < deadline {
                Next::After(SHUTDOWN_INTERVAL)
            } else {
                Next::Stop
            };
        }
        self.machines.iter_mut().for_each(|(node, machine)| machine.restart(&self.cluster, *node));
        let next_check = |machine: &Machine| {
            let MachineStatus { skiff_pid, has_started, .. } = machine.status();
            let is_starting = skiff_pid.is_some() && !has_started;
            machine.restart_at.or(is_starting.then(|| Instant::now() + START_INTERVAL))
        };
        let next = self.machines.values().filter_map(next_check).min();
        next.map_or(Next::Idle, |time| Next::After(time.saturating_duration_since(Instant::now())))
    }

    pub fn thaw(&mut self) {
        self.frozen.iter_mut().for_each(|(_, copies)| *copies -= 1);
        self.frozen.take_if(|(_, copies)| *copies == 0);
    }

    pub fn handle(&mut self, request: Request) -> anyhow::Result<Vec<NodeStatus>> {
        self.machines.retain(|_, machine| machine.is_on());
        let result = self.apply(request);
        let status = Vec::from_iter(self.cluster.nodes().into_iter().map(|id| NodeStatus {
            id,
            machine: self.machines.get(&id).map(Machine::status),
            drops: self.dropped_by(id),
        }));
        let mut backends = Vec::from_iter(status.iter().filter(|node| node.machine.is_some()));
        backends.sort_by_key(|node| (node.state() == "Paused", node.drops.len()));
        self.backends.send_replace(backends.iter().map(|node| node.id).collect());
        result.map(|()| status)
    }

    fn apply(&mut self, request: Request) -> anyhow::Result<()> {
        match request {
            Request::Status => Ok(()),
            Request::Stop => {
                self.deadline = Some(Instant::now());
                Ok(())
            }
            Request::Ports(change) => self.ports.change(change),
            Request::Shutdown(timeout) if self.frozen.is_none() => {
                for machine in self.machines.values_mut().filter(|_| self.deadline.is_none()) {
                    // A node whose skiff has exited cannot stop its pods.
                    let _ = machine
                        .signal(Signal::SIGCONT)
                        .and_then(|()| machine.signal(Signal::SIGPWR));
                }
                let deadline = Instant::now() + timeout.min(MAX_SHUTDOWN);
                self.deadline =
                    Some(self.deadline.map_or(deadline, |earlier| earlier.min(deadline)));
                Ok(())
            }
            _ if self.deadline.is_some() => bail!("the cluster is stopping"),
            Request::Freeze => {
                let nodes = Vec::from_iter(self.machines.values().map(Machine::init_pid));
                self.frozen = Some(match self.frozen.take() {
                    Some((frozen, copies)) => (frozen, copies + 1),
                    None => (Frozen::new(&nodes)?, 1),
                });
                Ok(())
            }
            Request::Shutdown(_) => bail!(BeingCloned),
            _ if self.frozen.is_some() => bail!(BeingCloned),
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
        binary::remove_all(&self.cluster)?;
        cgroup::remove_recorded(&self.cluster.dir)
    }
}
