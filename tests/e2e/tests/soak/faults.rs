//! What goes wrong on a host. The cluster must recover from each by itself.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skiff_client::testing::random::Random;

use super::lab::Lab;
use super::node::{Node, Program};
use super::objects::{self, JOBS, PODS};
use super::plan::Plan;

const APP: &str = "interrupted";
const FILLER: &str = "data/filler";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Crash,
    PowerLoss,
    Pause,
    Partition,
    FullDisk,
    ContainerdCrash,
    ShimCrash,
}

impl Fault {
    pub const ALL: [Self; 7] = [
        Self::Crash,
        Self::PowerLoss,
        Self::Pause,
        Self::Partition,
        Self::FullDisk,
        Self::ContainerdCrash,
        Self::ShimCrash,
    ];

    fn begin(self, lab: &Lab, node: &Node) {
        match self {
            Self::Crash => node.kill(),
            Self::PowerLoss => node.power_off(),
            Self::Pause => signal(node, Program::Skiff, Signal::SIGSTOP),
            Self::Partition => {
                let position = lab.lan.hosts.iter().position(|name| *name == node.host.name);
                lab.lan.isolate(position.expect("a host of the network"));
            }
            Self::FullDisk => {
                let mut filler = File::create(node.path(FILLER)).expect("a file");
                let zeros = vec![0; 1 << 20];
                while filler.write_all(&zeros).is_ok() {}
            }
            Self::ContainerdCrash => signal(node, Program::Containerd, Signal::SIGKILL),
            Self::ShimCrash => signal(node, Program::Shim, Signal::SIGKILL),
        }
    }

    fn end(self, lab: &Lab, node: &Node) {
        match self {
            Self::Crash | Self::PowerLoss => node.start(),
            Self::Pause => signal(node, Program::Skiff, Signal::SIGCONT),
            Self::Partition => lab.lan.heal(),
            Self::FullDisk => std::fs::remove_file(node.path(FILLER)).expect("removes the filler"),
            Self::ContainerdCrash | Self::ShimCrash => {}
        }
    }
}

fn signal(node: &Node, program: Program, signal: Signal) {
    for process in node.processes().iter().filter(|process| process.program == program) {
        // It may have exited meanwhile.
        let _ = kill(Pid::from_raw(process.pid), signal);
    }
}

/// One fault on several nodes at once.
pub struct Incident<'a> {
    pub fault: Fault,
    pub nodes: Vec<&'a Node>,
    /// From the creation of the Jobs that it interrupts.
    pub delay: Duration,
    pub length: Duration,
}

impl Incident<'_> {
    /// Returns when the nodes work again, and the interrupted Jobs have completed.
    pub fn happen(&self, lab: &Lab) {
        for _ in 0..3 {
            let spec = objects::pod_spec(Some(&lab.victim.name), "sleep 1");
            lab.api.create(JOBS, &objects::job(&lab.new_name(APP), APP, spec));
        }
        std::thread::sleep(self.delay);
        self.nodes.iter().for_each(|node| self.fault.begin(lab, node));
        std::thread::sleep(self.length);
        self.nodes.iter().for_each(|node| self.fault.end(lab, node));

        self.nodes.iter().for_each(|node| lab.wait_working(node));
        let jobs = objects::of_app(JOBS, APP);
        lab.api.wait(&jobs, "complete", |list| {
            objects::items(list).iter().all(|job| objects::has_condition(job, "Complete"))
        });
        lab.api.delete(&format!("{jobs}&propagationPolicy=Background"));
        lab.api.wait_gone(&objects::of_app(PODS, APP));
    }
}

impl std::fmt::Display for Incident<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        let names: Vec<_> = self.nodes.iter().map(|node| node.name.as_str()).collect();
        write!(f, "{:?} on {} for {:?}", self.fault, names.join(", "), self.length)
    }
}

/// Draws incidents from the seed. A fault repeats only after all others have had their turn.
pub struct Deck<'a> {
    plan: &'a Plan,
    random: Random,
    remaining: Vec<Fault>,
}

impl<'a> Deck<'a> {
    pub fn new(plan: &'a Plan) -> Self {
        Self { plan, random: Random::new(plan.seed), remaining: Vec::new() }
    }

    /// The incidents of a batch. They spare the steady nodes and the store's quorum.
    pub fn draw<'l>(&mut self, lab: &'l Lab) -> Vec<Incident<'l>> {
        let mut incidents = Vec::new();
        for _ in 0..self.plan.faults_per_batch {
            if self.remaining.is_empty() {
                self.remaining = self.plan.faults.to_vec();
                self.random.shuffle(&mut self.remaining);
            }
            let fault = self.remaining.remove(0);
            let mut nodes = vec![&lab.victim];
            let is_of_runtime = matches!(fault, Fault::ContainerdCrash | Fault::ShimCrash);
            if !lab.spare_servers.is_empty() && !is_of_runtime {
                nodes.push(self.random.pick(&lab.spare_servers));
            }
            incidents.push(self.incident(fault, nodes));
        }
        incidents
    }

    /// The incidents for the nodes that were spared so far.
    pub fn draw_final<'l>(&mut self, lab: &'l Lab) -> Vec<Incident<'l>> {
        let mut incidents = Vec::new();
        if !lab.spare_servers.is_empty() {
            incidents.push(self.incident(Fault::Partition, vec![&lab.server]));
            incidents.push(self.incident(Fault::FullDisk, lab.servers().collect()));
        }
        incidents.push(self.incident(Fault::Crash, lab.nodes().collect()));
        incidents
    }

    fn incident<'l>(&mut self, fault: Fault, nodes: Vec<&'l Node>) -> Incident<'l> {
        let delay = Duration::from_millis(self.random.below(2000));
        let length = Duration::from_secs(1 + self.random.below(self.plan.longest_fault_seconds));
        Incident { fault, nodes, delay, length }
    }
}
