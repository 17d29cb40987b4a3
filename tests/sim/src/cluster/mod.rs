//! The simulated hosts, and the loop that moves time to their next event.

mod bugs;
mod client;
mod kv;
mod metrics;
mod node_group;
mod programs;
pub mod shared;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use futures_util::FutureExt;
use skiff_apiserver::authn::User;
use skiff_client::Api;
use skiff_cluster::restore;
use skiff_kubelet::testing::runtime::{FakeNetwork, FakeRuntime};
use skiff_store::Store;
use skiff_store::testing::disk::SimDisk;
use skiff_store::testing::network::Network;
use skiff_store::testing::random::Random;
use tokio::task::JoinHandle;

use self::client::{Client, Route};
use self::shared::shared;
use crate::os::{self, Process, now_ms};
use crate::plan::{Component, Fault, Host, Plan};

const RESTART_MS: u64 = 1000;
const FOREVER_MS: u64 = 1 << 40;

#[derive(Default)]
struct Machine {
    process: Option<Process>,
    /// It is paused or down until then.
    resumes_ms: u64,
    clock_offset_ms: i64,
    disk: SimDisk,
    pod_network: Arc<FakeNetwork>,
    /// Of a machine of the node group: when its network plugin is ready.
    network_ms: Option<u64>,
}

impl Machine {
    fn due_ms(&self) -> u64 {
        self.resumes_ms.max(self.process.as_ref().map_or(0, Process::due_ms))
    }
}

pub struct Cluster {
    plan: Plan,
    random: Random,
    network: Network,
    machines: BTreeMap<Host, Machine>,
    /// Steps and faults with their times, for the report.
    pub log: Vec<(u64, String)>,
}

impl Cluster {
    pub fn new(plan: &Plan) -> Self {
        let mut random = Random::new(plan.seed);
        let hosts = plan.hosts();
        let mut shared = shared();
        (shared.random, shared.bug) = (Some(random.fork()), plan.bug);
        shared.runtimes = (0..plan.nodes).map(|_| FakeRuntime::new()).collect();
        let servers = (0..plan.servers).map(|server| (server, 0)).cycle();
        shared.connections = hosts.iter().copied().zip(servers).collect();
        let network = Network::new(plan.servers, random.fork());
        let machines = hosts.into_iter().map(|host| (host, Machine::default())).collect();
        Self { plan: plan.clone(), random, network, machines, log: Vec::new() }
    }

    pub fn log(&mut self, text: String) {
        tracing::info!("{text}");
        self.log.push((now_ms(), text));
    }

    pub fn admin(&self) -> Arc<dyn Api> {
        let user = Arc::new(User::new("admin", &["system:masters"]));
        let route = Route::Remote { user, servers: self.plan.servers, lease: None };
        Client::new(Host::User, Component::User, 0, route)
    }

    pub fn spawn_as_user(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.machines[&Host::User].process.as_ref().expect("it has started").handle().spawn(work)
    }

    /// Returns false if the time ran out first.
    pub fn run_until(&mut self, limit_ms: u64, is_done: impl Fn() -> bool) -> bool {
        let deadline_ms = now_ms() + limit_ms;
        while !is_done() {
            let due = self.machines.iter().map(|(host, m)| (m.due_ms().max(now_ms()), *host));
            let (due_ms, host) = due.min().expect("a host");
            let fault_ms = shared().faults.iter().map(|(_, end_ms)| *end_ms).min();
            let others = [fault_ms, self.network.wire().next_due_ms()];
            let next_ms = others.into_iter().flatten().fold(due_ms, u64::min);
            os::advance_to(next_ms.min(deadline_ms));
            if next_ms > deadline_ms {
                return false;
            }
            if fault_ms.is_some_and(|end_ms| end_ms <= now_ms()) {
                self.update_faults();
            }
            self.network.deliver(now_ms());
            if due_ms <= now_ms() {
                self.run(host);
            }
        }
        true
    }

    fn machine(&mut self, host: Host) -> &mut Machine {
        self.machines.get_mut(&host).expect("the plan names only hosts that exist")
    }

    fn run(&mut self, host: Host) {
        let mut process = self.machine(host).process.take().unwrap_or_else(|| self.start(host));
        let machine = self.machine(host);
        tracing::info_span!("on", ?host).in_scope(|| process.run(machine.clock_offset_ms));
        machine.process = Some(process);
        let exits = std::mem::take(&mut shared().exits);
        for (host, reason) in exits {
            self.log(format!("{host:?} exits: {reason}"));
            self.kill(host, RESTART_MS);
        }
        self.update_node_group();
    }

    /// Creates and destroys the hosts that the provider has added and removed.
    fn update_node_group(&mut self) {
        let group = shared().history.group.clone();
        for machine in group {
            let host = Host::Node(machine.index);
            if !self.machines.contains_key(&host) {
                self.log(format!("the provider adds {host:?}"));
                shared().connections.insert(host, (machine.index % self.plan.servers, 0));
                let (resumes_ms, network_ms) = (machine.boots_ms, Some(machine.network_ms));
                self.machines
                    .insert(host, Machine { resumes_ms, network_ms, ..Default::default() });
            }
            if machine.removed_ms.is_some() && self.machines[&host].resumes_ms < FOREVER_MS {
                self.log(format!("the provider removes {host:?}"));
                self.power_off(host, FOREVER_MS);
            }
        }
    }

    fn start(&self, host: Host) -> Process {
        let (machine, servers) = (&self.machines[&host], self.plan.servers);
        let program = match host {
            Host::Server(index) => {
                let disk = machine.disk.next_life();
                programs::server(index, self.plan.clone(), disk, self.network.clone()).boxed()
            }
            Host::Manager(_) => programs::manager(host, self.plan.clone()).boxed(),
            Host::Node(index) => {
                let network = machine.pod_network.clone();
                programs::node(index, servers, network, machine.network_ms).boxed()
            }
            Host::User | Host::Leader | Host::NewestMachine => std::future::pending().boxed(),
        };
        let process = Process::new();
        process
            .handle()
            .spawn(program.map(move |result| shared().exits.push((host, format!("{result:?}")))));
        process
    }

    fn kill(&mut self, host: Host, down_ms: u64) {
        // Destructors must not reach the disk.
        self.machine(host).disk.state().dead = true;
        if let Host::Server(index) = host {
            let door = self.network.wire().doors[index].take();
            let endpoint = shared().endpoints.remove(&index);
            drop((door, endpoint));
        }
        let machine = self.machine(host);
        machine.process.take().into_iter().for_each(Process::kill);
        machine.disk.state().process_died();
        machine.resumes_ms = now_ms() + down_ms;
    }

    fn power_off(&mut self, host: Host, down_ms: u64) {
        self.kill(host, down_ms);
        self.machines[&host].disk.state().crash(&mut self.random);
        if let Host::Node(index) = host {
            shared().runtimes[index].forget_everything();
        }
    }

    /// The node group's last machine that is neither destroyed nor lost.
    fn newest_machine(&self) -> Option<Host> {
        let exists = |m: &Machine| m.network_ms.is_some() && m.resumes_ms < FOREVER_MS;
        self.machines.iter().rev().find(|(_, machine)| exists(machine)).map(|(host, _)| *host)
    }

    pub fn inject(&mut self, mut fault: Fault, ms: u64) {
        use Fault::{ClockStep, Crash, Partition, Pause, PowerLoss};
        if let Crash(host)
        | PowerLoss(host)
        | Pause(host)
        | Partition(host)
        | ClockStep { host, .. } = &mut fault
        {
            *host = match (*host, self.newest_machine()) {
                (Host::Leader, _) => shared().leader.expect("the cluster has started"),
                (Host::NewestMachine, Some(newest)) => newest,
                (Host::NewestMachine, None) => return,
                (host, _) => host,
            };
        }
        match fault {
            Crash(host) => self.kill(host, ms),
            PowerLoss(host) => self.power_off(host, ms),
            Fault::MachineLost => {
                // Nobody can name a machine that has not registered, so nobody can remove it.
                let is_registered = |host: &Host| matches!(host, Host::Node(index) if shared().history.state.0.contains_key(&format!("nodes/node-{index}")));
                if let Some(host) = self.newest_machine().filter(is_registered) {
                    self.power_off(host, FOREVER_MS);
                }
            }
            Pause(host) => self.machine(host).resumes_ms = now_ms() + ms,
            Fault::CrashAfterWrite(count) => shared().writes_until_crash = Some(count),
            Fault::CacheLag { server, .. } => {
                for connection in shared().connections.values_mut().filter(|c| c.0 != server) {
                    *connection = (server, connection.1 + 1);
                }
            }
            _ => {}
        }
        shared().writes = 0;
        shared().history.faults.push((fault.clone(), now_ms()..now_ms() + ms));
        shared().faults.push((fault, now_ms() + ms));
        self.update_faults();
    }

    /// Ends the faults that are over, and applies the others to disks, links and clocks.
    fn update_faults(&mut self) {
        let mut shared = shared();
        for (fault, _) in shared.faults.extract_if(.., |(_, end_ms)| *end_ms <= now_ms()) {
            self.log(format!("End of {fault:?}"));
        }
        for (own, machine) in &mut self.machines {
            if let Host::Server(server) = *own {
                machine.disk.state().full = shared.has(&Fault::FullDisk { server });
                for (to, link) in self.network.wire().links[server].iter_mut().enumerate() {
                    link.blocked = !shared.can_reach(*own, Host::Server(to));
                }
            }
            let offset_ms = shared.faults.iter().map(|(fault, _)| match fault {
                Fault::ClockStep { host, seconds } if host == own => seconds * 1000,
                _ => 0,
            });
            let offset_ms = offset_ms.sum();
            if std::mem::replace(&mut machine.clock_offset_ms, offset_ms) != offset_ms {
                os::report_clock_step();
            }
        }
    }

    /// `None` if the faults prevent it.
    pub fn snapshot(&mut self) -> Option<Vec<u8>> {
        let endpoint = shared().endpoints.values().next().cloned()?;
        let task =
            endpoint.handle.spawn(async move { endpoint.store.snapshot_to(Vec::new()).await });
        self.run_until(5000, || task.is_finished());
        task.now_or_never()?.ok()?.ok()
    }

    pub fn restore(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let snapshot = Path::new("/snapshot");
        std::fs::write(snapshot, bytes)?;
        let status = &Store::snapshot_status(snapshot)?;
        for index in 0..self.plan.servers {
            self.kill(Host::Server(index), RESTART_MS);
            let store = programs::store_config(index, self.plan.servers);
            let directory = store.data_dir.clone();
            let (tls_files, bump_revision) = (Some(&[][..]), None);
            let request = restore::Request {
                settings: None,
                snapshot,
                status,
                store,
                tls_files,
                bump_revision,
                mark_compacted: true,
            };
            let epoch = restore::restore(request)?.epoch;
            let machine = self.machine(Host::Server(index));
            machine.disk = SimDisk::default();
            move_to_disk(&directory, &machine.disk)?;
            shared().history.restore(status.revision, epoch.try_into()?);
        }
        // As in Kubernetes, the administrator restarts standalone components with their caches.
        for index in 0..if self.plan.standalone { 2 } else { 0 } {
            self.kill(Host::Manager(index), RESTART_MS);
        }
        self.network = Network::new(self.plan.servers, self.random.fork());
        self.update_faults();
        Ok(())
    }
}

fn move_to_disk(directory: &Path, disk: &SimDisk) -> std::io::Result<()> {
    let paths = std::fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    let (directories, files): (Vec<_>, Vec<_>) = paths.partition(|path| path.is_dir());
    let files = files.into_iter().map(|path| std::fs::read(&path).map(|content| (path, content)));
    disk.state().replace(directory, files.collect::<Result<_, _>>()?);
    directories.iter().try_for_each(|directory| move_to_disk(directory, disk))?;
    std::fs::remove_dir_all(directory)
}
