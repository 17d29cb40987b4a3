//! The pod network over CNI: a pinned network namespace for each pod, and the configured chain of plugins
//! called in it, as any container runtime does.
//!
//! `conf` reads and checks the configuration, `plan` says which plugin is called with what (both pure),
//! `exec` calls, `cache` keeps results for the removal, `netns` makes and removes namespaces, `watch` tells
//! when the configuration changes.

mod attached;
mod cache;
mod conf;
mod error;
mod exec;
mod netns;
mod plan;
mod restore;
mod result;
mod watch;

use std::fmt;
use std::path::PathBuf;

use async_trait::async_trait;
use serde_json::Value;
use skiff_kit::cidr::Cidr;
use skiff_proto::phrases::kubelet::NO_CNI_CONFIG;
use tokio::sync::watch::Receiver;

pub use self::attached::Attached;
use self::cache::Cache;
use self::conf::Conf;
use self::error::AttachError;
use self::exec::CallError;
use self::plan::Attachment;
use self::watch::{ConfWatch, RulesError};
use crate::ports::{CapabilityArgs, Network, NetworkError, PodNetwork, PodRef};

/// The pod's own interface.
const INTERFACE: &str = "eth0";

#[derive(Debug, Clone)]
pub struct Config {
    /// The first valid `.conflist` or `.conf` here is the pod network.
    pub conf_dir: PathBuf,
    /// Where plugins are looked for, in this order.
    pub bin_dirs: Vec<PathBuf>,
    /// A plugin that is called in this process; its program must be there all the same, for others who call it.
    pub built_in: Option<BuiltIn>,
    /// Pinned namespaces; gone after a reboot.
    pub netns_dir: PathBuf,
    /// Results, for removals; kept.
    pub cache_dir: PathBuf,
    /// Of a pod that has both families, the first address is the one of IPv6.
    pub prefers_ipv6: bool,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            conf_dir: "/etc/cni/net.d".into(),
            bin_dirs: vec!["/opt/cni/bin".into(), "/usr/lib/cni".into()],
            built_in: None,
            netns_dir: "/run/skiff/netns".into(),
            cache_dir: "/var/lib/skiff/cni".into(),
            prefers_ipv6: false,
        }
    }
}

/// A plugin without a program of its own. A call costs a thread, where a program of tens of megabytes costs more
/// processor time than its work.
#[derive(Debug, Clone)]
pub struct BuiltIn {
    /// What a configuration names as `type`.
    pub kind: &'static str,
    pub answer: Answer,
    /// Takes the ADD call of a connected pod, and rebuilds the plugin's lost files for it.
    pub restore: Answer,
    /// Part of its error on a kernel that cannot limit bandwidth.
    pub no_shaping: &'static str,
}

/// Answers one call as a program would: environment and standard input in, its result or its error out.
pub type Answer = fn(&Environment, &[u8]) -> Result<Option<Value>, Value>;
/// Names and values of a call's variables.
pub type Environment = [(&'static str, String)];

/// The pod network of this node.
pub struct Cni {
    config: Config,
    shared_netns_dir: Option<PathBuf>,
    conf_watch: ConfWatch,
    rules_error: Option<RulesError>,
    /// The configuration with which what was set aside has been tried last.
    left_tried_with: tokio::sync::Mutex<String>,
    leases_restored: tokio::sync::OnceCell<()>,
}

impl Cni {
    pub fn new(config: Config) -> Cni {
        Cni {
            config,
            shared_netns_dir: None,
            conf_watch: ConfWatch::default(),
            rules_error: None,
            left_tried_with: Default::default(),
            leases_restored: Default::default(),
        }
    }

    /// Pins new namespaces in a directory that other programs use too, such as `/run/netns`. Links
    /// in `netns_dir` record which of them belong to this node.
    pub fn with_shared_netns_dir(self, shared_netns_dir: Option<PathBuf>) -> Cni {
        Cni { shared_netns_dir, ..self }
    }

    /// The network is not ready while `error` has a message.
    pub fn with_rules_error(self, error: Option<Receiver<Option<String>>>) -> Cni {
        Cni { rules_error: error.map(RulesError::new), ..self }
    }

    fn attachment(&self, pod: &PodRef, sandbox: &str, wanted: &CapabilityArgs) -> Attachment {
        Attachment {
            container_id: sandbox.to_owned(),
            namespace_path: self.namespace_path(sandbox),
            interface: INTERFACE.to_owned(),
            pod: pod.clone(),
            wanted: wanted.clone(),
        }
    }

    fn namespace_path(&self, sandbox: &str) -> PathBuf {
        let own = self.config.netns_dir.join(sandbox);
        std::fs::read_link(&own).unwrap_or_else(|_| match &self.shared_netns_dir {
            Some(shared) if !own.exists() => shared.join(format!("cni-{sandbox}")),
            _ => own,
        })
    }

    async fn make_namespace(&self, attachment: &Attachment) -> std::io::Result<()> {
        let own = self.config.netns_dir.join(&attachment.container_id);
        crate::host::private_dir::create(&self.config.netns_dir, 0o700)?;
        if own != attachment.namespace_path && !own.is_symlink() {
            std::os::unix::fs::symlink(&attachment.namespace_path, own)?;
        }
        netns::make(&attachment.namespace_path, attachment.wanted.user_namespace).await
    }

    /// Found before anything is touched: a chain without one of its plugins could not even be undone.
    fn missing_plugin(&self, conf: &Conf) -> Option<CallError> {
        let dirs = &self.config.bin_dirs;
        let missing =
            conf.plugins.iter().find(|plugin| exec::find(dirs, &plugin.kind).is_none())?;
        Some(exec::missing(dirs, &missing.kind))
    }

    fn cache(&self) -> Cache {
        Cache::new(&self.config.cache_dir)
    }

    async fn add(&self, conf: &Conf, attachment: &Attachment) -> Result<Value, AttachError> {
        let mut previous = None;
        for plugin in &conf.plugins {
            let call = plan::call(conf, plugin, "ADD", attachment, previous.as_ref());
            let answer = self.call(&call).await?;
            // A plugin that changes nothing may answer nothing.
            if let Some(answer) = answer {
                previous = Some(answer);
            }
        }
        previous.ok_or(AttachError::NoResult)
    }

    async fn call(&self, call: &plan::Call) -> Result<Option<Value>, CallError> {
        match &self.config.built_in {
            Some(plugin) if plugin.kind == call.kind => exec::run_here(plugin.answer, call).await,
            _ => exec::run(&self.config.bin_dirs, call).await,
        }
    }

    /// All plugins are asked, also after one has failed.
    async fn delete(
        &self,
        conf: &Conf,
        attachment: &Attachment,
        previous: Option<&Value>,
    ) -> Result<(), AttachError> {
        let mut failures = Vec::new();
        for plugin in conf.plugins.iter().rev() {
            let call = plan::call(conf, plugin, "DEL", attachment, previous);
            if let Err(why) = self.call(&call).await {
                failures.push(why);
            }
        }
        failures.extend(self.delete_delegated(conf, attachment).await.err());
        if failures.is_empty() { Ok(()) } else { Err(AttachError::Several(failures)) }
    }
}

impl Cni {
    /// Releases what the built-in plugin holds for a chain that may have delegated to it. Multus's thick plugin drops
    /// the directory of the leases from its DEL, and reports success while its daemon is down.
    async fn delete_delegated(
        &self,
        conf: &Conf,
        attachment: &Attachment,
    ) -> Result<(), CallError> {
        let own = self.config.built_in.as_ref().filter(|own| !conf.has(own.kind));
        let Some(own) = own else { return Ok(()) };
        let Some(conf) = conf::load_with(&self.config.conf_dir, own.kind) else { return Ok(()) };
        for plugin in conf.plugins.iter().filter(|plugin| plugin.kind == own.kind) {
            self.call(&plan::call(&conf, plugin, "DEL", attachment, None)).await?;
        }
        Ok(())
    }

    /// Uses the configuration that attached the pod. If that fails, it uses the current one, provided that this
    /// has replaced it: the network may have been fixed, or its plugin uninstalled.
    async fn detach(
        &self,
        pod: &PodRef,
        sandbox: &str,
        entry: &cache::Entry,
    ) -> Result<(), AttachError> {
        let mut attachment = self.attachment(pod, sandbox, &entry.wanted);
        if !netns::is_pinned(&attachment.namespace_path) {
            attachment.namespace_path = PathBuf::new();
        }
        let previous = (!entry.result.is_null()).then_some(&entry.result);
        let noted = Conf::parse(&entry.conf)?;
        let Err(why) = self.delete(&noted, &attachment, previous).await else { return Ok(()) };
        let dir = &self.config.conf_dir;
        let is_uninstalled = conf::all(dir).all(|conf| conf.name != noted.name);
        let previous = previous.filter(|_| !is_uninstalled);
        let replaces =
            |today: &Conf| is_uninstalled || today.text != entry.conf && noted.name == today.name;
        match conf::load(dir).ok().filter(replaces) {
            None => Err(why),
            Some(today) => self
                .delete(&today, &attachment, previous)
                .await
                .map_err(|also| AttachError::Both { noted: Box::new(why), today: Box::new(also) }),
        }
    }

    /// What was set aside is tried once with each configuration.
    async fn remove_left(&self, conf: &Conf) {
        let mut tried_with = self.left_tried_with.lock().await;
        if *tried_with == conf.text {
            return;
        }
        tried_with.clone_from(&conf.text);
        let cache = self.cache();
        for (sandbox, entry) in cache.left() {
            let detached = self.detach(&entry.pod, &sandbox, &entry).await;
            let forget = || {
                cache.forget_left(&sandbox).map_err(AttachError::io("remove the cached attachment"))
            };
            let removed = detached.and_then(|()| forget());
            match removed {
                Ok(()) => {
                    tracing::info!(sandbox, pod = %entry.pod, "cleaned up a leftover pod network")
                }
                Err(why) => {
                    tracing::warn!(sandbox, pod = %entry.pod, "failed to clean up a leftover pod network: {why}")
                }
            }
        }
    }
}

#[async_trait]
impl Network for Cni {
    fn not_ready(&self) -> Option<String> {
        let conf = match conf::load(&self.config.conf_dir) {
            Ok(conf) => conf,
            Err(why) => return Some(format!("{NO_CNI_CONFIG}: {why}")),
        };
        let missing = self.missing_plugin(&conf).map(|missing| missing.to_string());
        missing.or_else(|| self.rules_error.as_ref()?.current())
    }

    async fn set_up(
        &self,
        pod: &PodRef,
        sandbox: &str,
        wanted: &CapabilityArgs,
    ) -> Result<PodNetwork, NetworkError> {
        let failed = |why: AttachError| failed("set up", pod, &why);
        let attachment = self.attachment(pod, sandbox, wanted);
        let path = attachment.namespace_path.clone();
        let cache = self.cache();
        let not_ready = |why: &dyn fmt::Display| NetworkError::NotReady(why.to_string());
        let load_conf = || conf::load(&self.config.conf_dir).map_err(|why| not_ready(&why));
        let mut noted = cache.read(sandbox);
        if noted.is_none() {
            noted = self.restore_result(&load_conf()?, &attachment).await.map_err(failed)?;
        }
        // A network that is there needs no configuration. Each pod asks for its own after a restart.
        if let Some(entry) = noted.as_ref().filter(|_| netns::is_pinned(&path))
            && let Ok(ips) = result::addresses(&entry.result, self.config.prefers_ipv6)
        {
            if let Ok(conf) = Conf::parse(&entry.conf)
                && let Err(why) = self.restore_plugin_files(&conf, &attachment).await
            {
                tracing::warn!(%pod, "failed to check the pod's lease and host ports: {why}");
            }
            return Ok(PodNetwork { namespace_path: path, ips });
        }
        let mut conf = load_conf()?;
        if let Some(why) = self.missing_plugin(&conf) {
            return Err(not_ready(&why));
        }
        if let Some(built_in) = &self.config.built_in {
            conf.shape_only_in(built_in.kind);
        }
        if wanted.bandwidth.is_some() && !conf.plugins.iter().any(|plugin| plugin.shapes) {
            let why = format!("no plugin of the CNI network {} accepts a pod's limits", conf.name);
            return Err(NetworkError::NoShaping(why));
        }
        self.restore_leases().await.map_err(failed)?;
        if noted.is_some() {
            // The namespace went with the last boot: what the plugins keep elsewhere goes first.
            self.tear_down(pod, sandbox).await?;
        }
        // Its own removal will be that of what is made now.
        let forgotten = cache.forget_left(sandbox);
        forgotten
            .map_err(AttachError::io("remove the leftover cached attachment"))
            .map_err(failed)?;
        self.remove_left(&conf).await;
        if !netns::is_pinned(&path) {
            let operation = format!("create the network namespace {}", path.display());
            let made = self.make_namespace(&attachment).await;
            made.map_err(AttachError::io(operation)).map_err(failed)?;
        }
        // Noted before the plugins are called: a kill in between must not leave their traces behind.
        let entry = cache::Entry::new(&conf, &attachment);
        let written = cache.write(sandbox, &entry);
        let result = match written.map_err(AttachError::io("cache the attachment")) {
            Ok(()) => self.add(&conf, &attachment).await,
            Err(error) => Err(error),
        };
        let added = result.and_then(|result| {
            let ips = result::addresses(&result, self.config.prefers_ipv6)?;
            let written = cache.write(sandbox, &entry.with_result(result));
            written.map_err(AttachError::io("cache the result"))?;
            Ok(ips)
        });
        match added {
            Ok(ips) => Ok(PodNetwork { namespace_path: path, ips }),
            Err(error) => {
                if let Err(why) = self.tear_down(pod, sandbox).await {
                    tracing::warn!(sandbox, error = %why, "failed to clean up a partially created pod network");
                }
                let why = error.to_string();
                match &self.config.built_in {
                    Some(own) if why.contains(own.no_shaping) => Err(NetworkError::NoShaping(why)),
                    _ => Err(failed(error)),
                }
            }
        }
    }

    async fn tear_down(&self, pod: &PodRef, sandbox: &str) -> Result<(), NetworkError> {
        let failed = |why: AttachError| failed("tear down", pod, &why);
        let cache = self.cache();
        if let Some(entry) = cache.read(sandbox) {
            match self.detach(pod, sandbox, &entry).await {
                Ok(()) => cache.remove(sandbox),
                // It never came up, so it serves nobody, and the pod need not wait for its end.
                Err(why) if entry.result.is_null() => {
                    tracing::warn!(sandbox, %pod, "pod network teardown failed; retrying when the CNI configuration changes: {why}");
                    cache.set_aside(sandbox)
                }
                Err(why) => return Err(failed(why)),
            }
            .map_err(AttachError::io("remove the cached result"))
            .map_err(failed)?;
        } else {
            self.detach_uncached(pod, sandbox).await;
            let removed = cache.remove(sandbox);
            removed.map_err(AttachError::io("remove the damaged cached result")).map_err(failed)?;
        }
        let removed = netns::remove(&self.namespace_path(sandbox))
            .and_then(|()| netns::remove(&self.config.netns_dir.join(sandbox)));
        removed.map_err(AttachError::io("remove the network namespace")).map_err(failed)
    }

    fn ranges(&self) -> Vec<Cidr> {
        let Some(own) = &self.config.built_in else { return Vec::new() };
        conf::load(&self.config.conf_dir).map(|conf| conf.ranges(own.kind)).unwrap_or_default()
    }

    async fn changed(&self) {
        tokio::select! {
            () = self.conf_watch.changed(&self.config.conf_dir) => {}
            Some(()) = async { self.rules_error.as_ref()?.changed().await } => {}
        }
    }
}

fn failed(operation: &'static str, pod: &PodRef, why: &AttachError) -> NetworkError {
    NetworkError::Failed { operation, pod: pod.to_string(), why: why.to_string() }
}
