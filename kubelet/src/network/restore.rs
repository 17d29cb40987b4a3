//! Rebuilds what was recorded about running pods' networks from their namespaces, in case the files
//! were lost while the kubelet was stopped.

use serde_json::{Value, json};

use super::conf::Conf;
use super::error::AttachError;
use super::plan::{self, Attachment};
use super::{Cni, INTERFACE, cache, exec, netns};
use crate::ports::{CapabilityArgs, PodRef};

impl Cni {
    /// Restores the leases of all namespaces. Must succeed once before any address is allocated.
    pub(super) async fn restore_leases(&self) -> Result<(), AttachError> {
        let restore_all = || async {
            // With Multus, this is not the first file.
            let own = self.config.built_in.as_ref();
            let conf = own.and_then(|own| super::conf::load_with(&self.config.conf_dir, own.kind));
            let Some(conf) = &conf else { return Ok(()) };
            for entry in std::fs::read_dir(&self.config.netns_dir).into_iter().flatten().flatten() {
                let sandbox = entry.file_name().to_string_lossy().into_owned();
                let attachment =
                    self.attachment(&PodRef::default(), &sandbox, &CapabilityArgs::default());
                self.restore_plugin_files(conf, &attachment).await?;
            }
            Ok::<(), AttachError>(())
        };
        self.leases_restored.get_or_try_init(restore_all).await.map(drop)
    }

    /// Only for the built-in plugin. Other plugins keep their files outside the data directory.
    pub(super) async fn restore_plugin_files(
        &self,
        conf: &Conf,
        attachment: &Attachment,
    ) -> Result<(), AttachError> {
        let Some(built_in) = &self.config.built_in else { return Ok(()) };
        for plugin in conf.plugins.iter().filter(|plugin| plugin.kind == built_in.kind) {
            let call = plan::call(conf, plugin, "ADD", attachment, None);
            let restored = exec::run_here(built_in.restore, &call).await;
            // The namespace may have been removed meanwhile.
            if netns::is_pinned(&attachment.namespace_path) {
                restored?;
            }
        }
        Ok(())
    }

    /// Caches the result again for a namespace that is connected. `None` if it is not.
    pub(super) async fn restore_result(
        &self,
        conf: &Conf,
        attachment: &Attachment,
    ) -> Result<Option<cache::Entry>, AttachError> {
        if !netns::is_pinned(&attachment.namespace_path) {
            return Ok(None);
        }
        let addresses = netns::addresses(&attachment.namespace_path, INTERFACE).await;
        let addresses = addresses.map_err(AttachError::io("read the pod's addresses"))?;
        if addresses.is_empty() {
            return Ok(None);
        }
        let ips: Vec<Value> = addresses.iter().map(|address| json!({"address": address})).collect();
        let result = json!({"cniVersion": conf.version, "ips": ips});
        let entry = cache::Entry::new(conf, attachment).with_result(result);
        let written = self.cache().write(&attachment.container_id, &entry);
        written.map_err(AttachError::io("cache the result"))?;
        tracing::warn!(pod = %attachment.pod, "the cached CNI result was lost; restored it from the pod's interface");
        Ok(Some(entry))
    }

    /// Releases what a sandbox without a cached result may still hold. The built-in plugin is always
    /// called, because that starts no process. Others are called only if the namespace exists,
    /// or if a power cut has left a damaged result.
    pub(super) async fn detach_uncached(&self, pod: &PodRef, sandbox: &str) {
        let Ok(mut conf) = super::conf::load(&self.config.conf_dir) else { return };
        let mut attachment = self.attachment(pod, sandbox, &CapabilityArgs::default());
        if !netns::is_pinned(&attachment.namespace_path) {
            attachment.namespace_path.clear();
            let built_in = self.config.built_in.as_ref().map(|plugin| plugin.kind);
            let is_damaged = self.cache().has_file(sandbox);
            conf.plugins.retain(|plugin| is_damaged || Some(plugin.kind.as_str()) == built_in);
        }
        if let Err(why) = self.delete(&conf, &attachment, None).await {
            tracing::warn!(sandbox, %pod, "failed to tear down a pod network that has no cached result: {why}");
        }
    }
}
