//! Holds the API's virtual IP on this server whenever [`plan`] says so.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use futures_util::future::BoxFuture;
use skiff_client::{Api, ListOptions, Target};
use skiff_kit::backoff::Backoff;
use skiff_kit::graph::Context;
use skiff_kit::pki;
use skiff_kit::tls::Live;
use skiff_proto::model::Node;
use skiff_proto::resource;
use skiff_store::kv::Kv;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::members::Members;
use crate::presence;
use crate::virtual_ip::plan::{self, Change, Store, View};
use crate::virtual_ip::{self, HOLD_TIME, InUse, RENEW_INTERVAL, Registry};

const RETRY: Duration = Duration::from_millis(100);

pub struct Settings {
    pub node_name: String,
    pub data_dir: PathBuf,
    pub api_port: u16,
    pub flag: plan::Flag,
    /// The API server's certificate.
    pub certificate: Arc<Live>,
    /// Has that certificate issued again.
    pub renew: Arc<Notify>,
    /// Informs the API server.
    pub announced: watch::Sender<skiff_apiserver::join::VirtualIp>,
    pub problem: watch::Sender<Option<String>>,
}

/// This server's network.
pub trait Host: Send + Sync {
    fn addresses(&self) -> Vec<IpAddr>;

    /// Why the server's configuration rules out the address, as the rest of a sentence about it.
    fn conflict(&self, address: IpAddr) -> Option<String>;

    fn open(&self, address: IpAddr) -> anyhow::Result<Box<dyn Announcer>>;
}

/// An address that the host is ready to hold. Dropping it releases the address.
pub trait Announcer: Send + Sync {
    /// False if the host has left the address's network.
    fn is_connected(&self) -> bool;

    /// Takes or keeps the address until `deadline`.
    fn hold(&self, deadline: Instant) -> anyhow::Result<()>;

    fn release(&self);
}

/// Runs until the shutdown. `members` is `None` with an external etcd.
pub fn run(
    settings: Settings,
    host: Box<dyn Host>,
    kv: Arc<dyn Kv>,
    members: Option<Arc<Members>>,
    api: Arc<dyn Api>,
    part: Context,
) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(async move {
        let store = members.as_ref().map(|members| members.store());
        let member = store.as_ref().map(|store| store.identity().member_id);
        let mut holder = Holder {
            registry: Registry::new(kv.clone(), &settings.node_name, member),
            leader: store.map(|store| store.watch_leader()),
            saved: virtual_ip::load(&settings.data_dir),
            settings,
            host,
            kv,
            members,
            api,
            announcer: None,
            obstacle: None,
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
    settings: Settings,
    host: Box<dyn Host>,
    kv: Arc<dyn Kv>,
    /// `None` with an external etcd.
    members: Option<Arc<Members>>,
    api: Arc<dyn Api>,
    registry: Registry,
    /// Of the embedded store.
    leader: Option<watch::Receiver<Option<u64>>>,
    /// The cluster's virtual IP, as the data directory has it.
    saved: Option<SocketAddr>,
    /// Present while this server can hold the saved address.
    announcer: Option<Box<dyn Announcer>>,
    /// Why it cannot, as last logged.
    obstacle: Option<String>,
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
            self.settings
                .problem
                .send_replace(Some(format!("cannot update the virtual IP: {error:#}")));
            sleep(backoff.next()).await;
        }
        let mut backoff = Backoff::new(RETRY, RENEW_INTERVAL);
        loop {
            let mut leader = self.leader.clone();
            let store = match leader.as_mut().map(|leader| *leader.borrow_and_update()) {
                None => Store::External,
                Some(_) if self.members.iter().all(|members| members.count() == 1) => {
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
                    self.announcer.iter().for_each(|announcer| announcer.release());
                    backoff.reset();
                }
                () = turn => {}
            }
        }
    }

    async fn apply_flag(&mut self) -> anyhow::Result<()> {
        let mut view = self.registry.read().await?;
        let changes = plan::changes(&view, &self.settings.node_name, self.settings.flag);
        if let Some(Change::Set(address)) = changes.last()
            && view.address() != Some(*address)
            && let Some(owner) = owner(
                &*self.api,
                &*self.kv,
                self.members.as_deref(),
                self.host.addresses(),
                *address,
            )
            .await?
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
            if !plan::holds(&view, &self.settings.node_name, store) {
                announcer.release();
            } else if let Err(error) = announcer.hold(begun + HOLD_TIME) {
                self.report(Err(error));
            }
        }
        let problem =
            self.obstacle.as_ref().map(|why| format!("cannot hold the virtual IP: {why}"));
        self.settings.problem.send_replace(problem);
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
        self.settings.announced.send_replace(known);
        let prepared = self.save(address).and_then(|()| self.prepare());
        self.report(prepared);
    }

    fn save(&mut self, address: Option<IpAddr>) -> anyhow::Result<()> {
        let wanted = address.map(|address| SocketAddr::new(address, self.settings.api_port));
        if wanted == self.saved {
            return Ok(());
        }
        virtual_ip::save(&self.settings.data_dir, wanted)?;
        if address != self.saved.map(|saved| saved.ip()) {
            let text = address.map_or("none".into(), |address| address.to_string());
            tracing::info!(address = text, "the cluster's virtual IP has changed");
            if matches!(self.settings.flag, plan::Flag::Address(own) if Some(own) != address) {
                tracing::warn!(
                    "another server has overridden this server's --api-virtual-ip: update the flag"
                );
            }
            self.announcer = None;
            self.settings.renew.notify_one();
        }
        self.saved = wanted;
        Ok(())
    }

    /// Opens the announcer once the API server's certificate is valid for the address.
    fn prepare(&mut self) -> anyhow::Result<()> {
        self.announcer.take_if(|announcer| !announcer.is_connected());
        if let Some(address) = self.saved.map(|saved| saved.ip())
            && self.announcer.is_none()
            && pki::names(&self.settings.certificate.pem().cert_pem)?.ips.contains(&address)
        {
            if let Some(conflict) = self.host.conflict(address) {
                bail!("it {conflict}");
            }
            ensure!(
                !self.host.addresses().contains(&address),
                "it is one of this host's own addresses"
            );
            self.announcer = Some(self.host.open(address)?);
        }
        Ok(())
    }

    fn report(&mut self, outcome: anyhow::Result<()>) {
        let obstacle = outcome.err().map(|error| format!("{error:#}"));
        if let Some(obstacle) = &obstacle {
            self.announcer = None;
            if self.obstacle.as_ref() != Some(obstacle) {
                let address = self.settings.announced.borrow().address;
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
    kv: &dyn Kv,
    members: Option<&Members>,
    host_addresses: Vec<IpAddr>,
    address: IpAddr,
) -> anyhow::Result<Option<String>> {
    if host_addresses.contains(&address) {
        return Ok(Some("this host".into()));
    }
    for node in api.list(&Target::all(&resource::NODES, ""), &ListOptions::default()).await?.items {
        let addresses = node.parse::<Node>()?.status.addresses;
        if addresses.iter().any(|known| known.address.parse() == Ok(address)) {
            return Ok(Some(format!("node {}", node.name())));
        }
    }
    let members = members.map(|members| members.store().members()).unwrap_or_default();
    let urls = members.iter().flat_map(|member| &member.node.peer_urls);
    let members = urls.filter_map(|url| url.strip_prefix("https://")?.parse::<SocketAddr>().ok());
    let mut servers = members.chain(presence::addresses(kv).await?);
    Ok(servers.any(|server| server.ip() == address).then(|| "a server or witness".into()))
}
