//! The description of one run. A plan stays valid when any of its steps are removed.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// Decides names, UIDs, delays and which requests a fault hits.
    pub seed: u64,
    pub servers: usize,
    pub nodes: usize,
    /// Controllers and scheduler run on two hosts of their own, and elect a leader with Leases.
    pub standalone: bool,
    /// The cluster autoscaler may add this many nodes. With 0, it does not run.
    #[serde(default)]
    pub group_max: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bug: Option<Bug>,
    pub steps: Vec<Step>,
}

impl Plan {
    pub fn new(steps: Vec<Step>) -> Self {
        Self { seed: 0, servers: 1, nodes: 3, standalone: false, group_max: 0, bug: None, steps }
    }

    pub fn hosts(&self) -> Vec<Host> {
        (0..self.servers)
            .map(Host::Server)
            .chain((0..2).map(Host::Manager).filter(|_| self.standalone))
            .chain((0..self.nodes).map(Host::Node))
            .chain([Host::User])
            .collect()
    }

    pub fn validate(&self) -> anyhow::Result<()> {
        use Fault::*;
        let has_valid_size = (1..=5).contains(&self.servers) && (1..=20).contains(&self.nodes);
        anyhow::ensure!(has_valid_size, "a plan needs 1 to 5 servers and 1 to 20 nodes");
        for step in &self.steps {
            let restores_group = matches!(step, Step::Restore) && self.group_max > 0;
            anyhow::ensure!(!restores_group, "a plan with a node group cannot restore a snapshot");
            let Step::Inject { fault, .. } = step else { continue };
            let host = match *fault {
                Crash(host) | PowerLoss(host) | Pause(host) | Partition(host) => host,
                ClockStep { host, .. } => host,
                CacheLag { server, .. } | FullDisk { server } => Host::Server(server),
                Writes { .. } | WatchLag { .. } | CrashAfterWrite(_) => continue,
                Provider(_) | MachineLost => Host::NewestMachine,
            };
            let exists = match host {
                Host::Leader => true,
                Host::NewestMachine => self.group_max > 0,
                Host::User => false,
                _ => self.hosts().contains(&host),
            };
            anyhow::ensure!(exists, "{fault:?} names a host that the cluster does not have");
        }
        Ok(())
    }

    /// The same operations without faults. Their result does not depend on timing.
    pub fn reference(&self) -> Self {
        let operations = self.steps.iter().filter(|step| matches!(step, Step::Run(_)));
        let Self { nodes, group_max, .. } = *self;
        Self { nodes, group_max, ..Self::new(operations.cloned().collect()) }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Step {
    /// The user retries it until it succeeds.
    Run(Operation),
    Wait {
        ms: u64,
    },
    /// Starts a fault, which lasts this long while the next steps run.
    Inject {
        fault: Fault,
        ms: u64,
    },
    Snapshot,
    /// Restores the snapshot on all servers. The user then repeats the lost operations.
    Restore,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Operation {
    /// Creates, scales or updates.
    Apply(Spec),
    Delete(Spec, Cascade),
    Recreate(Spec, Cascade),
    /// In the foreground, if the pod has an ephemeral volume.
    DeletePod {
        namespace: char,
        index: usize,
    },
    /// Drains the first `nodes` nodes for a few seconds, and uncordons them.
    Drain {
        nodes: usize,
    },
    DeleteNamespace(char),
    DeleteCrd,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Spec {
    pub namespace: char,
    pub app: App,
    pub replicas: u64,
    pub version: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum App {
    /// A Deployment with a NodePort Service and a disruption budget.
    Web,
    /// A Deployment of which a node has capacity for one pod.
    Large,
    /// A Deployment with a ReadWriteOncePod claim.
    Exclusive,
    /// A StatefulSet that keeps its claims.
    Ordered,
    /// A StatefulSet that deletes its claims.
    Parallel,
    Daemon,
    Job,
    Cron,
    /// Several NodePort Services, from small ranges.
    Services,
    Quota,
    /// A CRD, a custom object, and a ConfigMap that it owns.
    Custom,
    /// A StatefulSet with an ephemeral volume.
    Ephemeral,
    /// A Deployment with an HPA, of which a node has capacity for two pods. `replicas` is its load.
    Elastic,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Cascade {
    Background,
    Foreground,
    Orphan,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Host {
    Server(usize),
    /// Runs the standalone controllers and scheduler.
    Manager(usize),
    Node(usize),
    User,
    /// In a fault: the host whose controllers lead when it starts.
    Leader,
    /// In a fault: the node group's last machine. Without one, the fault does nothing.
    NewestMachine,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Component {
    Controllers,
    Scheduler,
    ClusterAutoscaler,
    Kubelet,
    /// As a client of the store.
    ApiServer,
    User,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Fault {
    Writes {
        of: Component,
        effect: WriteEffect,
        percent: u64,
    },
    /// The component's watches of a resource deliver nothing until the fault ends.
    WatchLag {
        of: Component,
        resource: String,
        then: WatchEnd,
    },
    /// The same for a server's watch cache. Remote clients move to that server.
    CacheLag {
        server: usize,
        then: WatchEnd,
    },
    Crash(Host),
    PowerLoss(Host),
    /// The process that makes the nth write from now crashes before it sees the response.
    CrashAfterWrite(u64),
    Pause(Host),
    Partition(Host),
    FullDisk {
        server: usize,
    },
    /// The clock is corrected when the fault ends.
    ClockStep {
        host: Host,
        seconds: i64,
    },
    /// Affects the calls of the node group command.
    Provider(ProviderEffect),
    /// The node group's last machine loses power permanently. The provider still counts it.
    MachineLost,
}

impl Fault {
    /// Whether it can make a healthy node look unready, or delay a new one.
    pub fn can_stop_a_node(&self) -> bool {
        match self {
            Self::Writes { of, .. } => matches!(of, Component::Kubelet | Component::ApiServer),
            Self::Provider(_) => false,
            _ => true,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum ProviderEffect {
    Fails,
    /// The command does its work, and then runs into the timeout.
    Hangs,
    /// The command succeeds, but starts no machine.
    NoMachines,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum WriteEffect {
    Rejected,
    ResponseLost,
    /// It times out, and is applied this much later.
    Late {
        ms: u64,
    },
    Slow {
        ms: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum WatchEnd {
    Resume,
    Close,
    Expire,
}

/// Planted in the wrappers of `Api` and `Kv`, to show that the checks can fail.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Bug {
    /// A leader's writes are accepted after its term
    NoFencing,
    /// Deletes have no preconditions
    NoUidPrecondition,
    /// Controllers forget the pods that they have just created
    IgnoredExpectations,
    /// The garbage collector does not find an owner that its cache lacks
    StaleOwnerRead,
    /// The watch cache resumes one revision too late
    DroppedWatchEvent,
    /// A claim loses its finalizer while a pod uses it
    EarlyFinalizerRemoval,
    /// The Job controller keeps only in memory which pods it has counted
    DoubleCounting,
    /// Cluster IPs and node ports are not recorded
    UnrecordedAllocation,
    /// Admission does not charge quotas
    UnchargedQuota,
    /// Evictions do not charge budgets
    UnchargedBudget,
    /// The scheduler frees the capacity of pods that are still terminating
    EarlyCapacityRelease,
    /// Controllers delete pods without a grace period
    ForcedDeletion,
    /// A CronJob's Jobs have random names
    RandomJobName,
    /// Controllers do not retry a failed delete
    NoRetry,
    /// The node group grows by one machine more than it needs
    ExtraMachine,
    /// The HPA does not change its target
    NoScaling,
}
