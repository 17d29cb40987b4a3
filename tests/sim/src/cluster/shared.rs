//! What the simulated processes share. Each run has an OS process of its own, so this is global.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use futures_util::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use skiff_apiserver::Core;
use skiff_kubelet::ports::{Phase, Runtime};
use skiff_kubelet::testing::runtime::FakeRuntime;
use skiff_store::Store;
use skiff_store::kv::Event;
use skiff_store::testing::random::Random;
use tokio::runtime::Handle;

use crate::history::{Author, History};
use crate::os::now_ms;
use crate::plan::{Bug, Component, Fault, Host, WatchEnd, WriteEffect};

tokio::task_local! {
    /// The request that the API server is handling.
    pub static AUTHOR: Arc<Author>;
}

#[derive(Clone)]
pub struct Endpoint {
    pub handle: Handle,
    pub core: Arc<Core>,
    pub store: Arc<Store>,
}

#[derive(Default)]
pub struct Shared {
    pub random: Option<Random>,
    pub bug: Option<Bug>,
    /// Each with the time at which it ends.
    pub faults: Vec<(Fault, u64)>,
    /// The servers that accept requests.
    pub endpoints: BTreeMap<usize, Endpoint>,
    /// The server of each remote client, and how often it has connected.
    pub connections: BTreeMap<Host, (usize, u64)>,
    pub runtimes: Vec<Arc<FakeRuntime>>,
    pub leader: Option<Host>,
    pub terms: u64,
    /// Writes since the last fault began, apart from Events and Leases.
    pub writes: u64,
    pub writes_until_crash: Option<u64>,
    /// Processes that have ended or must end now, each with the reason.
    pub exits: Vec<(Host, String)>,
    pub history: History,
}

pub fn shared() -> MutexGuard<'static, Shared> {
    static SHARED: LazyLock<Mutex<Shared>> = LazyLock::new(Mutex::default);
    SHARED.lock()
}

pub fn has_bug(bug: Bug) -> bool {
    shared().bug == Some(bug)
}

pub fn random_below(limit: u64) -> u64 {
    shared().random.as_mut().expect("the cluster has started").below(limit)
}

pub fn write_effect(component: Component) -> Option<WriteEffect> {
    let faults = shared().faults.clone();
    faults.into_iter().find_map(|(fault, _)| match fault {
        Fault::Writes { of, effect, percent } if of == component => {
            (random_below(100) < percent).then_some(effect)
        }
        _ => None,
    })
}

/// How much longer a watch is held up, and what happens then.
pub fn lag(affects: impl Fn(&Fault) -> Option<WatchEnd>) -> Option<(u64, WatchEnd)> {
    let left_ms = |end_ms: u64| end_ms.saturating_sub(now_ms());
    shared().faults.iter().find_map(|(fault, end_ms)| Some((left_ms(*end_ms), affects(fault)?)))
}

impl Shared {
    pub fn has(&self, fault: &Fault) -> bool {
        self.faults.iter().any(|(active, _)| active == fault)
    }

    /// The user is on both sides of a partition.
    pub fn can_reach(&self, from: Host, to: Host) -> bool {
        from == Host::User || ![from, to].iter().any(|host| self.has(&Fault::Partition(*host)))
    }

    pub fn record(&mut self, events: Vec<Event>) {
        self.history.record(events, now_ms(), || running_pods(&self.runtimes));
    }
}

pub fn running_pods(runtimes: &[Arc<FakeRuntime>]) -> Vec<String> {
    let inventory = |runtime: &Arc<FakeRuntime>| {
        runtime.inventory().now_or_never().and_then(Result::ok).expect("the fake responds at once")
    };
    let containers = runtimes.iter().flat_map(inventory).filter(|entry| entry.container.is_some());
    containers.filter(|entry| entry.phase == Phase::Running).map(|entry| entry.pod.uid).collect()
}
