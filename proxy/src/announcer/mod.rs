//! Answers on the node's links for addresses of load balancers that no host has: ARP for IPv4, neighbour discovery for
//! IPv6. Packets then come to this node, where the proxy's rules take them on.
//!
//! ```text
//! ConfigMap kube-system/skiff-load-balancer ─▶ table ─▶ "192.0.2.240 is at 02:…", three times to everybody
//!                    ears on the links ────────┘   └──▶ an answer to who asks
//! ```
//!
//! `frame`, `filter` and `table` are pure; `link` has the sockets. While no process runs, the kernel answers for a
//! limited time (`standby`). A retired process keeps answering, but changes neither sysctls nor API objects.

mod filter;
pub mod frame;
#[cfg(test)]
mod fuzz;
mod link;
mod networks;
mod standby;
pub mod table;
pub mod virtual_ip;
mod waiting;

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_client::event::{Recorder, reference};
use skiff_client::{Api, Cache, ListOptions, Target};
use skiff_kit::clock::sleep_until_or_forever;
use skiff_kit::panics;
use skiff_proto::model::{ConfigMap, Service};
use skiff_proto::{FieldSelector, resource};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::frame::{Mac, claims};
use self::link::{Ear, Link, Said};
pub(crate) use self::standby::remove as remove_table;
use self::table::{Reaction, Table};
use self::waiting::Waiting;
use crate::config::Config;
use crate::model::mode::Mode;
use crate::model::status::Source;

/// Namespace and name of the ConfigMap in which the controller says who answers for what.
const ANNOUNCERS: (&str, &str) = ("kube-system", "skiff-load-balancer");
/// After the first announcement of an address: a frame may be lost, and a switch may still be learning.
const AGAIN: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(3)];
/// So long after it was given an address a node answers for it so that all hear. The node before it may have been cut
/// off and come back, and believe for a while (until it misses a sign of life from the API) that it is still its own.
const ANSWER_ALL: Duration = Duration::from_secs(120);
/// Between two questions whose a contested address is.
const ASK_PAUSE: Duration = Duration::from_secs(1);
/// Before a link that could not be listened on is tried again.
const LINK_RETRY: Duration = Duration::from_secs(5);
/// No frame is answered during a request to the API server.
const API_TIMEOUT: Duration = Duration::from_secs(2);
/// Frames that wait for the table; more are lost, as on a busy link.
const MAX_WAITING: usize = 256;

/// Runs until `shutdown`, and then answers no more. `api` needs the permission to patch this node's Node.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run(
    api: Arc<dyn Api>,
    config: &Config,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    let (node, address) = (config.node_name.clone(), config.node_ip);
    let is_strict = matches!(config.mode, Mode::Ipvs | Mode::Userspace);
    let config = config.clone();
    Box::pin(async move {
        let changed = Arc::new(Notify::new());
        let in_use = CancellationToken::new();
        let (wake, used) = (changed.clone(), in_use.clone());
        let named = FieldSelector::equal("metadata.name", ANNOUNCERS.1);
        let announcers = Cache::typed(api.clone(), &resource::CONFIG_MAPS)
            .namespace(ANNOUNCERS.0)
            .fields(named)
            .on_change(move |_| {
                used.cancel();
                wake.notify_one();
            })
            .start(&shutdown);
        let (said, heard) = mpsc::channel(MAX_WAITING);
        let recorder = Recorder::new(api.clone(), "skiff-announcer", &node);
        let (standby, held) = watch::channel(None);
        let mut announcer = Announcer {
            standby,
            api: api.clone(),
            config: config.clone(),
            served: config.status.served.subscribe(),
            waiting: Waiting::default(),
            node,
            address,
            is_strict,
            recorder,
            announcers,
            table: Table::default(),
            ears: HashMap::new(),
            said,
            again: Vec::new(),
            answer_all: HashMap::new(),
            ask_at: None,
            asked_at: None,
            link_retry: None,
            is_failing: false,
        };
        let links_changed = Notify::new();
        let networks = async {
            // A cluster without a pool has no ConfigMap.
            in_use.cancelled().await;
            networks::keep(&api, &config, &links_changed).await;
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = announcer.follow(&changed, &links_changed, heard) => {}
            () = networks => {}
            () = standby::keep(held, config.handover.retired()) => {}
        }
    })
}

struct Announcer {
    api: Arc<dyn Api>,
    config: Config,
    /// The addresses that have rules.
    served: watch::Receiver<BTreeSet<IpAddr>>,
    waiting: Waiting,
    node: String,
    address: IpAddr,
    /// Whether the kernel has the addresses, too, on a link of its own.
    is_strict: bool,
    recorder: Recorder,
    announcers: Arc<Cache<ConfigMap>>,
    table: Table,
    standby: watch::Sender<Option<standby::Held>>,
    /// By link and family.
    ears: HashMap<(u32, bool), Ear>,
    said: mpsc::Sender<Said>,
    /// Addresses that are to be announced once more, and when.
    again: Vec<(Instant, IpAddr)>,
    /// Until when answers for an address go to everybody.
    answer_all: HashMap<IpAddr, Instant>,
    /// When to ask whose a contested address is, and when that was done last.
    ask_at: Option<Instant>,
    asked_at: Option<Instant>,
    link_retry: Option<Instant>,
    is_failing: bool,
}

impl Announcer {
    async fn follow(&mut self, changed: &Notify, links: &Notify, mut heard: mpsc::Receiver<Said>) {
        loop {
            let turn = panics::caught(self.turn(changed, links, &mut heard)).await;
            if let Err(panicked) = turn {
                panicked.tell("announcer", "load balancer addresses");
            }
        }
    }

    async fn turn(&mut self, changed: &Notify, links: &Notify, heard: &mut mpsc::Receiver<Said>) {
        let due = self.again.iter().map(|(at, _)| *at).min();
        let due = [due, self.ask_at, self.link_retry].into_iter().flatten().min();
        tokio::select! {
            () = changed.notified() => self.give(),
            Ok(()) = self.served.changed(), if self.waiting.next.is_some() => self.give(),
            () = sleep_until_or_forever(self.waiting.next) => self.give(),
            () = links.notified() => self.link_retry = Some(Instant::now()),
            Some(said) = heard.recv() => self.hear(&said),
            () = sleep_until_or_forever(due) => self.work_due().await,
        }
    }

    fn given(config_map: Option<&ConfigMap>, node: &str) -> Vec<IpAddr> {
        let text = config_map.and_then(|config_map| config_map.data.get(node));
        let words = text.map_or("", String::as_str).split_whitespace();
        words.filter_map(|word| word.parse().ok()).collect()
    }

    fn give(&mut self) {
        let known = self.announcers.get(ANNOUNCERS.0, ANNOUNCERS.1);
        let known = known.as_ref().map(|entry| &*entry.value);
        if self.is_strict && !self.is_retired() {
            // Also where others answer: this node must not speak for them.
            let others = known.into_iter().flat_map(|known| known.data.keys());
            others.flat_map(|node| Self::given(known, node)).for_each(|address| {
                if let Ok(link) = Link::of(address, self.address) {
                    link.set_strict();
                }
            });
        }
        let (assigned, now) = (Self::given(known, &self.node), Instant::now());
        let due = self.waiting.update(&assigned, &self.served.borrow_and_update(), now);
        let new = self.table.give(&due);
        if !new.is_empty() {
            tracing::info!(addresses = ?new, "this node announces load balancer addresses");
        }
        self.listen();
        let until = Instant::now() + ANSWER_ALL;
        self.answer_all.retain(|_, until| *until > Instant::now());
        self.answer_all.extend(new.iter().map(|address| (*address, until)));
        new.into_iter().for_each(|address| self.announce(address));
        self.update_standby();
    }

    fn update_standby(&self) {
        // The previous process's table still answers for the addresses that wait for their rules.
        if self.waiting.next.is_some() && self.standby.borrow().is_none() {
            return;
        }
        let held = self.table.addresses().into_iter().filter(|address| self.table.holds(*address));
        let held = Some(held.filter_map(|ip| Some((ip, self.ear(ip)?.link.clone()))).collect());
        if *self.standby.borrow() != held {
            self.standby.send_replace(held);
        }
    }

    fn is_retired(&self) -> bool {
        self.config.handover.retired().is_cancelled()
    }

    /// Opens and closes ears, and tells each of what to hear.
    fn listen(&mut self) {
        let mut wanted: HashMap<(u32, bool), (Link, Vec<IpAddr>)> = HashMap::new();
        let mut failure = None;
        for address in self.table.addresses() {
            match Link::of(address, self.address) {
                Ok(link) => {
                    if !link.is_running {
                        failure = Some((address, format!("the interface {} is down", link.name)));
                    }
                    let of_link = wanted.entry((link.index, address.is_ipv4()));
                    of_link.or_insert_with(|| (link, Vec::new())).1.push(address);
                }
                Err(error) => failure = Some((address, error.to_string())),
            }
        }
        self.ears.retain(|key, ear| wanted.get(key).is_some_and(|(link, _)| ear.link == *link));
        for (key, (link, addresses)) in wanted {
            let ear = match self.ears.remove(&key) {
                Some(ear) => Ok(ear),
                None => Ear::open(link, key.1, self.said.clone()),
            };
            let listening = ear.and_then(|mut ear| ear.listen(&addresses).map(|()| ear));
            match listening {
                Ok(ear) => drop(self.ears.insert(key, ear)),
                Err(error) => failure = Some((addresses[0], error.to_string())),
            }
        }
        let was_failing = std::mem::replace(&mut self.is_failing, failure.is_some());
        self.link_retry = failure.is_some().then(|| Instant::now() + LINK_RETRY);
        let problem = failure.map(|(address, error)| {
            if !was_failing {
                tracing::warn!(%address, %error, "this node cannot announce a load balancer address yet");
            }
            format!(
                "cannot announce the load balancer address {address}: {error}; skiff needs CAP_NET_RAW and a connected Ethernet interface"
            )
        });
        self.config.report(Source::Announcer, problem.as_deref());
    }

    fn ear(&self, address: IpAddr) -> Option<&Ear> {
        let link = Link::of(address, self.address).ok()?;
        self.ears.get(&(link.index, address.is_ipv4()))
    }

    fn announce(&mut self, address: IpAddr) {
        self.say(address);
        let now = Instant::now();
        self.again.retain(|(_, known)| *known != address);
        self.again.extend(AGAIN.map(|pause| (now + pause, address)));
    }

    fn say(&self, address: IpAddr) {
        if let Some(ear) = self.ear(address) {
            claims(address, ear.link.mac, None).iter().for_each(|frame| ear.say(frame));
        }
    }

    fn hear(&mut self, said: &Said) {
        match self.table.hear(&said.heard, said.from) {
            Reaction::Nothing => {}
            Reaction::Answer(address) => {
                let Some(ear) = self.ears.get(&(said.link, address.is_ipv4())) else { return };
                let answer = claims(address, ear.link.mac, Some(said.asker(address)));
                answer.iter().for_each(|frame| ear.say(frame));
                if self.answer_all.get(&address).is_some_and(|until| *until > Instant::now()) {
                    self.say(address);
                }
            }
            Reaction::Ask(address) => {
                tracing::info!(%address, mac = mac(said.from), "another host is using a load balancer address");
                let now = Instant::now();
                self.ask_at = Some(self.asked_at.map_or(now, |asked| now.max(asked + ASK_PAUSE)));
                self.update_standby();
            }
        }
    }

    async fn work_due(&mut self) {
        let now = Instant::now();
        if self.link_retry.is_some_and(|at| at <= now) {
            self.listen();
            let mut held = self.table.addresses();
            held.retain(|address| self.table.holds(*address));
            held.into_iter().for_each(|address| self.announce(address));
        }
        let again = std::mem::take(&mut self.again).into_iter();
        let (due, later): (Vec<_>, Vec<_>) = again.partition(|(at, _)| *at <= now);
        self.again = later;
        due.into_iter().filter(|(_, at)| self.table.holds(*at)).for_each(|(_, at)| self.say(at));
        if self.ask_at.is_some_and(|at| at <= now) {
            self.asked_at = Some(now);
            self.ask_at = None;
            self.settle().await;
        }
        self.update_standby();
    }

    /// Asks the API itself, not what was last heard of it, whose the contested addresses are.
    async fn settle(&mut self) {
        let target = Target::one(&resource::CONFIG_MAPS, ANNOUNCERS.0, ANNOUNCERS.1);
        let Ok(told) = timeout(API_TIMEOUT, self.api.get(&target)).await else {
            self.ask_at = Some(Instant::now() + ASK_PAUSE);
            return;
        };
        let given = match told.as_ref().map(|object| object.parse::<ConfigMap>()) {
            Ok(Ok(config_map)) => Self::given(Some(&config_map), &self.node),
            Err(status) if status.is_not_found() => Vec::new(),
            // Silent until somebody knows: the other may have been chosen meanwhile.
            Ok(Err(_)) | Err(_) => {
                self.ask_at = Some(Instant::now() + ASK_PAUSE);
                return;
            }
        };
        for address in self.table.yielded() {
            if given.contains(&address)
                && let Some(other) = self.table.take_back(address)
            {
                self.say(address);
                if !self.is_retired() {
                    let _ = timeout(API_TIMEOUT, self.tell(address, other)).await;
                }
            }
        }
    }

    /// An Event on each Service that has the address.
    async fn tell(&self, address: IpAddr, other: Mac) {
        let all = Target::all(&resource::SERVICES, "");
        let Ok(services) = self.api.list(&all, &ListOptions::default()).await else { return };
        let text = address.to_string();
        for object in services.items {
            let service = object.parse::<Service>().unwrap_or_default();
            if service.status.load_balancer.ingress.iter().any(|entry| entry.ip == text) {
                let words = format!(
                    "another host, {}, is also using {address}: clients may reach it instead; give that host another \
                     address, or take this one out of the pool",
                    mac(other)
                );
                self.recorder.warning(&reference(&object), "AddressConflict", words);
            }
        }
    }
}

fn mac(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}
