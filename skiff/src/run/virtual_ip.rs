//! Holds the API's virtual IP on this server whenever `skiff_cluster::virtual_ip::plan` says so.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use skiff_client::{Api, ListOptions, Target};
use skiff_cluster::presence;
use skiff_cluster::virtual_ip::plan::{self, Change, Store, View};
use skiff_cluster::virtual_ip::{self, HOLD_TIME, InUse, RENEW_INTERVAL, Registry};
use skiff_kit::backoff::Backoff;
use skiff_kit::graph::Context;
use skiff_kit::pki;
use skiff_kit::tls::Live;
use skiff_proto::model::Node;
use skiff_proto::resource;
use skiff_proxy::announcer::virtual_ip::VirtualIp;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::access::{self, Access, Component};
use super::storage::Storage;
use crate::config::{Common, host_addresses};

const RETRY: Duration = Duration::from_millis(100);

/// `certificate` is the API server's, and `renew` has it issued again. `announced` informs the API server.
pub fn component(
    common: Arc<Common>,
    flag: plan::Flag,
    certificate: Arc<Live>,
    renew: Arc<Notify>,
    announced: watch::Sender<skiff_apiserver::join::VirtualIp>,
    problem: watch::Sender<Option<String>>,
) -> Component<(Storage, Access)> {
    access::component(move |(storage, api): (Storage, Access), part: Context| async move {
        let store = storage.embedded();
        let member = store.as_ref().map(|store| store.identity().member_id);
        let mut holder = Holder {
            registry: Registry::new(storage.kv.clone(), &common.node_name, member),
            leader: store.map(|store| store.watch_leader()),
            saved: virtual_ip::load(&common.dirs.data_dir),
            common,
            flag,
            storage,
            api: api.as_admin(),
            announced,
            certificate,
            renew,
            announcer: None,
            obstacle: None,
            problem,
            ready: Some(part.ready()),
        };
        let ended = part.shutdown.run_until_cancelled(holder.run()).await;
        holder.announcer = None;
        // Otherwise the registration expires.
        let _ = timeout(RENEW_INTERVAL, holder.registry.register(None)).await;
        ended.transpose().map(drop)
    })
}

struct Holder {
    common: Arc<Common>,
    flag: plan::Flag,
    storage: Storage,
    api: Arc<dyn Api>,
    announced: watch::Sender<skiff_apiserver::join::VirtualIp>,
    registry: Registry,
    /// Of the embedded store.
    leader: Option<watch::Receiver<Option<u64>>>,
    /// The cluster's virtual IP, as the data directory has it.
    saved: Option<SocketAddr>,
    certificate: Arc<Live>,
    renew: Arc<Notify>,
    /// Present while this server can hold the saved address.
    announcer: Option<VirtualIp>,
    /// Why it cannot, as last logged.
    obstacle: Option<String>,
    problem: watch::Sender<Option<String>>,
    ready: Option<Box<dyn FnOnce() + Send>>,
}

impl Holder {
    async fn run(&mut self) -> anyhow::Result<Infallible> {
        let mut backoff = Backoff::new(RETRY, Duration::from_secs(30));
        loop {
            let failed = match self.apply_flag().await {
                Err(error) if error.is::<InUse>() => return Err(error),
                applied => applied.err(),
            };
            // A full disk must not delay the start.
            self.ready.take().into_iter().for_each(|ready| ready());
            let Some(error) = failed else { break };
            tracing::warn!("cannot update the virtual IP, retrying: {error:#}");
            self.problem.send_replace(Some(format!("cannot update the virtual IP: {error:#}")));
            sleep(backoff.next()).await;
        }
        let mut backoff = Backoff::new(RETRY, RENEW_INTERVAL);
        loop {
            let mut leader = self.leader.clone();
            let store = match leader.as_mut().map(|leader| *leader.borrow_and_update()) {
                None => Store::External,
                Some(_) if self.storage.members.iter().all(|members| members.count() == 1) => {
                    Store::Standalone
                }
                Some(leader) => Store::Replicated { leader },
            };
            let turn = async {
                match self.turn(store).await {
                    Ok(()) => backoff.reset(),
                    Err(error) => {
                        tracing::debug!("cannot read or renew the virtual IP's entries: {error:#}");
                        sleep(backoff.next()).await;
                    }
                }
            };
            tokio::select! {
                biased;
                Some(Ok(())) = async { Some(leader.as_mut()?.changed().await) } => {
                    self.announcer.iter().for_each(VirtualIp::release);
                    backoff.reset();
                }
                () = turn => {}
            }
        }
    }

    async fn apply_flag(&mut self) -> anyhow::Result<()> {
        let mut view = self.registry.read().await?;
        let changes = plan::changes(&view, &self.common.node_name, self.flag);
        if let Some(Change::Set(address)) = changes.last()
            && view.address() != Some(*address)
            && let Some(owner) = owner(&*self.api, &self.storage, *address).await?
        {
            bail!(InUse(*address, owner));
        }
        if !changes.is_empty() {
            self.registry.apply(changes).await?;
            view = self.registry.read().await?;
        }
        self.follow(&view);
        Ok(())
    }

    /// Decides once, and returns when it is time to decide again.
    async fn turn(&mut self, store: Store) -> anyhow::Result<()> {
        let begun = Instant::now();
        let offered = self.saved.filter(|_| self.announcer.is_some()).map(|saved| saved.ip());
        let registered = offered.filter(|_| store != Store::Standalone);
        let view = timeout(HOLD_TIME, async {
            self.registry.register(registered).await?;
            self.registry.read().await
        })
        .await??;
        self.follow(&view);
        if let Some(announcer) = &self.announcer {
            if !plan::holds(&view, &self.common.node_name, store) {
                announcer.release();
            } else if let Err(error) = announcer.hold(begun + HOLD_TIME) {
                self.report(Err(error.into()));
            }
        }
        let problem =
            self.obstacle.as_ref().map(|why| format!("cannot hold the virtual IP: {why}"));
        self.problem.send_replace(problem);
        let is_offered = self.announcer.is_some() && offered == view.address();
        match (view.address(), self.obstacle.is_some() || is_offered) {
            (None, false) if offered.is_none() => self.registry.changed(&view).await?,
            (_, true) => sleep(RENEW_INTERVAL).await,
            (_, false) => sleep(RETRY).await,
        }
        Ok(())
    }

    /// Brings the certificate, the API server and the announcer up to date with the cluster's address.
    fn follow(&mut self, view: &View) {
        let address = view.address();
        let is_announced = self.announcer.is_some() || !view.candidates.is_empty();
        let known = skiff_apiserver::join::VirtualIp { address, is_announced };
        self.announced.send_replace(known);
        let prepared = self.save(address).and_then(|()| self.prepare());
        self.report(prepared);
    }

    fn save(&mut self, address: Option<IpAddr>) -> anyhow::Result<()> {
        let wanted = address.map(|address| SocketAddr::new(address, self.common.ports.api.port()));
        if wanted == self.saved {
            return Ok(());
        }
        virtual_ip::save(&self.common.dirs.data_dir, wanted)?;
        if address != self.saved.map(|saved| saved.ip()) {
            let text = address.map_or("none".into(), |address| address.to_string());
            tracing::info!(address = text, "the cluster's virtual IP has changed");
            if matches!(self.flag, plan::Flag::Address(own) if Some(own) != address) {
                tracing::warn!(
                    "another server has overridden this server's --api-virtual-ip: update the flag"
                );
            }
            self.announcer = None;
            self.renew.notify_one();
        }
        self.saved = wanted;
        Ok(())
    }

    /// Opens the announcer once the API server's certificate is valid for the address.
    fn prepare(&mut self) -> anyhow::Result<()> {
        self.announcer.take_if(|announcer| !announcer.is_connected());
        if let Some(address) = self.saved.map(|saved| saved.ip())
            && self.announcer.is_none()
            && pki::names(&self.certificate.pem().cert_pem)?.ips.contains(&address)
        {
            if let Some(conflict) = self.common.virtual_ip_conflict(address) {
                bail!("it {conflict}");
            }
            ensure!(!host_addresses().contains(&address), "it is one of this host's own addresses");
            self.announcer = Some(VirtualIp::open(address)?);
        }
        Ok(())
    }

    fn report(&mut self, outcome: anyhow::Result<()>) {
        let obstacle = outcome.err().map(|error| format!("{error:#}"));
        if let Some(obstacle) = &obstacle {
            self.announcer = None;
            if self.obstacle.as_ref() != Some(obstacle) {
                let address = self.announced.borrow().address;
                let address = address.map(tracing::field::display);
                tracing::error!(address, "this server cannot hold the virtual IP: {obstacle}");
            }
        }
        self.obstacle = obstacle;
    }
}

/// The machine of the cluster that has this address.
async fn owner(
    api: &dyn Api,
    storage: &Storage,
    address: IpAddr,
) -> anyhow::Result<Option<String>> {
    if host_addresses().contains(&address) {
        return Ok(Some("this host".into()));
    }
    for node in api.list(&Target::all(&resource::NODES, ""), &ListOptions::default()).await?.items {
        let addresses = node.parse::<Node>()?.status.addresses;
        if addresses.iter().any(|known| known.address.parse() == Ok(address)) {
            return Ok(Some(format!("node {}", node.name())));
        }
    }
    let members = storage.embedded().map(|store| store.members()).unwrap_or_default();
    let urls = members.iter().flat_map(|member| &member.node.peer_urls);
    let members = urls.filter_map(|url| url.strip_prefix("https://")?.parse::<SocketAddr>().ok());
    let mut servers = members.chain(presence::addresses(&*storage.kv).await?);
    Ok(servers.any(|server| server.ip() == address).then(|| "a server or witness".into()))
}
