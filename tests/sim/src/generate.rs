//! Random plans from seeds, and the systematic plans.

use skiff_store::testing::random::Random;

use crate::plan::{
    App, Cascade, Component, Fault, Host, Operation, Plan, ProviderEffect, Spec, Step, WatchEnd,
    WriteEffect,
};

/// Consecutive seeds share their operations, and so one reference run.
const SEEDS_PER_WORKLOAD: u64 = 10;
const APPS: [App; 12] = {
    use App::*;
    [
        Web, Large, Exclusive, Ordered, Parallel, Daemon, Job, Cron, Services, Quota, Custom,
        Ephemeral,
    ]
};
/// For clusters with a node group.
const AUTOSCALED_APPS: [App; 7] = {
    use App::*;
    [Elastic, Elastic, Large, Large, Web, Daemon, Parallel]
};

/// One node, and a group that can hold all pods beside a few dead machines.
fn autoscaled(plan: Plan) -> Plan {
    Plan { nodes: 1, group_max: 12, ..plan }
}

pub fn from_seed(seed: u64) -> Plan {
    let workload = seed / SEEDS_PER_WORKLOAD;
    let is_autoscaled = workload % 10 == 9;
    let operations = operations(&mut Random::new(!workload), is_autoscaled);
    let random = &mut Random::new(seed);
    let (servers, standalone) = (*random.pick(&[1, 1, 1, 3]), random.percent(25));
    let mut plan = Plan { seed, servers, standalone, ..Plan::new(Vec::new()) };
    if is_autoscaled {
        plan = autoscaled(plan);
    }
    let mut app = App::Web;
    for operation in operations {
        if let Operation::Apply(spec) | Operation::Delete(spec, _) | Operation::Recreate(spec, _) =
            operation
        {
            app = spec.app;
        }
        // Faults start just before an operation, or while the controllers work on it.
        while random.percent(45) {
            plan.steps.push(fault(random, &plan, app));
        }
        plan.steps.push(Step::Run(operation));
        if random.percent(30) {
            plan.steps.extend([Step::Wait { ms: random.below(80) }, fault(random, &plan, app)]);
        }
        let longest = if app == App::Cron || is_autoscaled { 130_000 } else { 30_000 };
        let limit = *random.pick(&[50, 1000, 5000, longest]);
        plan.steps.push(Step::Wait { ms: random.below(limit) });
    }
    let has_volumes = |step: &Step| matches!(step, Step::Run(Operation::Apply(spec)) if spec.app == App::Parallel);
    // A pod whose volume was on a lost machine never runs again.
    if is_autoscaled && !plan.steps.iter().any(has_volumes) && random.percent(40) {
        let at = random.between(plan.steps.len() as u64 / 2, plan.steps.len() as u64) as usize;
        plan.steps.insert(at, Step::Inject { fault: Fault::MachineLost, ms: 1 });
    }
    if !is_autoscaled && random.percent(8) {
        let last = plan.steps.len() as u64;
        let snapshot = random.below(last);
        plan.steps.insert(random.between(snapshot, last) as usize, Step::Restore);
        plan.steps.insert(snapshot as usize, Step::Snapshot);
    }
    plan
}

/// Each workload uses few apps, so that its operations interfere with each other.
fn operations(random: &mut Random, is_autoscaled: bool) -> Vec<Operation> {
    let choices: &[App] = if is_autoscaled { &AUTOSCALED_APPS } else { &APPS };
    let mut apps: Vec<(char, App)> = (0..random.between(1, 3))
        .map(|_| (*random.pick(&['a', 'a', 'a', 'b']), *random.pick(choices)))
        .collect();
    if is_autoscaled {
        apps.insert(0, ('a', *random.pick(&[App::Elastic, App::Large])));
    }
    let count = apps.len() + random.between(2, 5) as usize;
    let operation = |index: usize| {
        let (namespace, app) = *apps.get(index).unwrap_or(random.pick(&apps));
        let (replicas, version) = (*random.pick(&[0, 1, 2, 2, 3, 3, 4]), random.between(1, 3));
        let spec = Spec { namespace, app, replicas, version };
        let cascade = *random.pick(&[Cascade::Background, Cascade::Foreground]);
        let adopts = matches!(app, App::Web | App::Ordered | App::Daemon);
        match random.below(16) {
            _ if index < apps.len() => Operation::Apply(spec),
            0 | 1 => Operation::Delete(spec, cascade),
            2..=4 => Operation::Recreate(spec, cascade),
            5 if adopts => Operation::Recreate(spec, Cascade::Orphan),
            5..=7 if app == App::Custom => Operation::DeleteCrd,
            6 | 7 => Operation::DeletePod { namespace, index: random.below(8) as usize },
            8 | 9 => Operation::Drain { nodes: random.between(1, 3) as usize },
            10 => Operation::DeleteNamespace(namespace),
            _ => Operation::Apply(spec),
        }
    };
    (0..count).map(operation).collect()
}

/// What the controllers watch for an app, besides pods.
fn resources(app: App) -> &'static [&'static str] {
    match app {
        App::Web => &["deployments", "replicasets", "poddisruptionbudgets", "endpointslices"],
        App::Large => &["deployments", "replicasets"],
        App::Exclusive => &["replicasets", "persistentvolumeclaims", "persistentvolumes"],
        App::Elastic => &["deployments", "replicasets", "horizontalpodautoscalers", "nodes"],
        App::Ordered | App::Parallel | App::Ephemeral => {
            &["statefulsets", "controllerrevisions", "persistentvolumeclaims", "persistentvolumes"]
        }
        App::Daemon => &["daemonsets", "controllerrevisions"],
        App::Job => &["jobs"],
        App::Cron => &["cronjobs", "jobs"],
        App::Services => &["services", "endpointslices"],
        App::Quota => &["resourcequotas"],
        App::Custom => &["customresourcedefinitions", "widgets", "configmaps"],
    }
}

fn fault(random: &mut Random, plan: &Plan, app: App) -> Step {
    use Component::{ApiServer, Controllers, Kubelet, Scheduler};
    // A few outlast the five minutes of expectations and tolerations.
    let limit = *random.pick(&[500, 5000, 5000, 20_000, 70_000]);
    let ms = if random.percent(2) { 400_000 } else { random.between(50, limit) };
    let server = random.below(plan.servers as u64) as usize;
    let node = Host::Node(random.below(plan.nodes as u64) as usize);
    let host = *random.pick(&[Host::Leader, Host::Server(server), node]);
    let then = *random.pick(&[WatchEnd::Resume, WatchEnd::Close, WatchEnd::Expire]);
    if plan.group_max > 0 && random.percent(40) {
        return Step::Inject { fault: random.pick(&group_faults()).1.clone(), ms };
    }
    let controllers = match plan.group_max > 0 && random.percent(50) {
        true => Component::ClusterAutoscaler,
        false => Controllers,
    };
    let fault = match random.below(20) {
        0..=4 => {
            use WriteEffect::{Late, Rejected, ResponseLost, Slow};
            let ms = random.below(limit.min(20_000));
            Fault::Writes {
                of: *random.pick(&[controllers, controllers, Scheduler, Kubelet, ApiServer]),
                effect: *random.pick(&[Rejected, ResponseLost, Late { ms }, Slow { ms }]),
                percent: *random.pick(&[10, 30, 60]),
            }
        }
        5..=10 => {
            let own = *random.pick(resources(app));
            let other = *random.pick(&["nodes", "namespaces", "leases"]);
            let resource = random.pick(&["pods", "pods", own, own, own, other]).to_string();
            let of = *random.pick(&[controllers, controllers, controllers, Scheduler, Kubelet]);
            Fault::WatchLag { of, resource, then }
        }
        11 | 12 => Fault::CacheLag { server, then },
        13 => Fault::Crash(host),
        14 => Fault::PowerLoss(host),
        15 => Fault::CrashAfterWrite(random.between(1, 25)),
        16 => Fault::Pause(host),
        17 => Fault::Partition(host),
        18 => Fault::FullDisk { server },
        _ => Fault::ClockStep { host, seconds: *random.pick(&[-3600, -90, -5, 5, 90, 3600]) },
    };
    Step::Inject { fault, ms }
}

fn group_faults() -> [(&'static str, Fault); 5] {
    [
        ("provider-fails", Fault::Provider(ProviderEffect::Fails)),
        ("provider-hangs", Fault::Provider(ProviderEffect::Hangs)),
        ("no-machines", Fault::Provider(ProviderEffect::NoMachines)),
        ("machine-off", Fault::PowerLoss(Host::NewestMachine)),
        ("machine-partition", Fault::Partition(Host::NewestMachine)),
    ]
}

/// A short change to a cluster that is at rest.
pub struct Scenario {
    pub name: String,
    app: App,
    setup: Vec<Operation>,
    change: Operation,
}

pub fn scenarios() -> Vec<Scenario> {
    let spec = |app, replicas, version| Spec { namespace: 'a', app, replicas, version };
    let mut scenarios = Vec::new();
    for app in APPS.into_iter().chain([App::Elastic]) {
        let (old, new) = (spec(app, 3, 1), spec(app, 3, 2));
        let mut changes = vec![
            ("create", Operation::Apply(spec(app, 4, 1))),
            ("recreate", Operation::Recreate(new, Cascade::Background)),
            ("delete", Operation::Delete(old, Cascade::Foreground)),
        ];
        match app {
            App::Job | App::Cron | App::Services => {}
            App::Quota => changes.push(("exceed", Operation::Apply(spec(App::Web, 6, 1)))),
            App::Custom => changes.push(("crd", Operation::DeleteCrd)),
            App::Elastic => changes.extend([
                ("update", Operation::Apply(new)),
                ("shrink", Operation::Apply(spec(app, 1, 1))),
            ]),
            _ => changes.extend([
                ("update", Operation::Apply(new)),
                ("drain", Operation::Drain { nodes: 3 }),
                ("namespace", Operation::DeleteNamespace('a')),
            ]),
        }
        scenarios.extend(changes.into_iter().map(|(verb, change)| Scenario {
            name: format!("{app:?}-{verb}").to_lowercase(),
            app,
            setup: if verb == "create" { Vec::new() } else { vec![Operation::Apply(old)] },
            change,
        }));
    }
    scenarios
}

impl Scenario {
    /// The faults start just before the change.
    pub fn plan(&self, faults: &[Fault]) -> Plan {
        let (wait, ms) = match self.app {
            App::Cron => (65_000, 70_000),
            App::Elastic => (200_000, 400_000),
            _ => (5000, 8000),
        };
        let mut steps: Vec<Step> = self.setup.iter().copied().map(Step::Run).collect();
        steps.push(Step::Wait { ms: wait });
        steps.extend(faults.iter().cloned().map(|fault| Step::Inject { fault, ms }));
        steps.extend([Step::Run(self.change), Step::Wait { ms: wait }]);
        if self.app == App::Elastic { autoscaled(Plan::new(steps)) } else { Plan::new(steps) }
    }

    /// One named plan for each kind of fault, apart from crashes.
    pub fn variants(&self) -> Vec<(String, Plan)> {
        use Component::{ApiServer, Controllers, Kubelet, Scheduler};
        let mut faults = Vec::new();
        let autoscaler = (self.app == App::Elastic).then_some(Component::ClusterAutoscaler);
        for of in [Controllers, Scheduler, Kubelet, ApiServer].into_iter().chain(autoscaler) {
            for (name, effect) in [
                ("rejected", WriteEffect::Rejected),
                ("lost", WriteEffect::ResponseLost),
                ("late", WriteEffect::Late { ms: 5000 }),
            ] {
                faults.push((format!("{of:?}-{name}"), Fault::Writes { of, effect, percent: 50 }));
            }
        }
        let pods = [Controllers, Scheduler, Kubelet].map(|of| (of, "pods"));
        let own = resources(self.app).iter().map(|resource| (Controllers, *resource));
        let of_autoscaler = autoscaler.into_iter().flat_map(|of| [(of, "pods"), (of, "nodes")]);
        for (of, resource) in own.chain(pods).chain(of_autoscaler) {
            let fault = Fault::WatchLag { of, resource: resource.into(), then: WatchEnd::Expire };
            faults.push((format!("{of:?}-{resource}"), fault));
        }
        faults.push(("cache".into(), Fault::CacheLag { server: 0, then: WatchEnd::Close }));
        if autoscaler.is_some() {
            let of_group = group_faults().into_iter().chain([("machine-lost", Fault::MachineLost)]);
            faults.extend(of_group.map(|(name, fault)| (name.into(), fault)));
        }
        let mut plans: Vec<(String, Plan)> =
            faults.into_iter().map(|(name, fault)| (name, self.plan(&[fault]))).collect();
        // The leader is paused beyond its term, with writes in flight.
        let effect = WriteEffect::Late { ms: 25_000 };
        let mut failover = self.plan(&[Fault::Writes { of: Controllers, effect, percent: 50 }]);
        failover.steps.push(Step::Inject { fault: Fault::Pause(Host::Leader), ms: 30_000 });
        plans.push(("failover".into(), Plan { servers: 3, ..failover }));
        let name = |variant| format!("{}/{variant}", self.name).to_lowercase();
        plans.into_iter().map(|(variant, plan)| (name(variant), plan)).collect()
    }
}

/// For the benchmark: an hour of five nodes and three servers, with a change every minute.
pub fn one_hour() -> Plan {
    let steps = (0..60).flat_map(|minute: u64| {
        let app = APPS[minute as usize % APPS.len()];
        let namespace = if app == App::Quota { 'b' } else { 'a' };
        let spec = Spec { namespace, app, replicas: 3, version: minute };
        [Step::Run(Operation::Apply(spec)), Step::Wait { ms: 60_000 }]
    });
    Plan { servers: 3, nodes: 5, ..Plan::new(steps.collect()) }
}
