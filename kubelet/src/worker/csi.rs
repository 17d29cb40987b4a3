//! What the CSI drivers of a pod's volumes have to be told, gathered from the API before anything is
//! mounted. Keys and texts are upstream's.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use futures_util::StreamExt;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use skiff_client::{Api, Target, WatchEvent, WatchOptions};
use skiff_proto::csi::{
    ISCSI_ATTACHER, attachment_name, awaits_node_expansion, capability, count_writers,
    iscsi_handle, migration, unique_name,
};
use skiff_proto::grpc::csi::v1::volume_capability::AccessType;
use skiff_proto::grpc::csi::v1::{CapacityRange, NodeExpandVolumeRequest};
use skiff_proto::model::{
    CsiDriver, CsiDriverSpec, CsiPersistentVolume, PersistentVolume, PersistentVolumeClaim, Pod,
    Secret, SecretReference, Volume, VolumeAttachment,
};
use skiff_proto::storage::{LOCAL, is_for_one_pod};
use skiff_proto::{Timestamp, resource};

use crate::config::Config;
use crate::pod::env::texts;
use crate::volume::csi::{self, Announcement, AttachedVolumes, Driver, Wanted};
use crate::volume::tokens::{TokenRequest, Tokens};
use crate::volume::{Lookups, MountError, Spec, VolumeError, iscsi};

/// The pod is free to go in between; the next try goes on.
const ATTACH_PATIENCE: Duration = Duration::from_secs(15);

/// Attachments are made for claims.
const IN_POD: &str = "inline disk volumes cannot be attached to a node: use a PersistentVolume and a PersistentVolumeClaim";

/// A volume as its driver knows it.
struct Source<'a> {
    csi: Cow<'a, CsiPersistentVolume>,
    /// `None`: it lives as long as the pod.
    persistent: Option<Cow<'a, PersistentVolume>>,
}

/// A volume that stays attached to this node.
#[derive(Default)]
struct Attached {
    /// What the driver says of the attachment.
    publish_context: HashMap<String, String>,
    announcement: Option<Arc<Announcement>>,
}

impl<'a> Source<'a> {
    fn of(pod: &Pod, volume: &'a Volume, lookups: &'a Lookups) -> Option<Self> {
        if let Some(claimed) = lookups.claims.get(&volume.name) {
            let csi = migration::of_volume(&claimed.volume).filter(|csi| csi.driver != LOCAL)?;
            return Some(Self { csi, persistent: Some(Cow::Borrowed(&claimed.volume)) });
        }
        if let Some(inline) = &volume.csi {
            let digest = Sha256::digest(format!("{}{}", pod.metadata.uid, volume.name));
            let csi = CsiPersistentVolume {
                driver: inline.driver.clone(),
                volume_handle: format!("csi-{}", HEXLOWER.encode(&digest)),
                read_only: inline.read_only,
                fs_type: inline.fs_type.clone(),
                volume_attributes: inline.volume_attributes.clone(),
                ..Default::default()
            };
            return Some(Self { csi: Cow::Owned(csi), persistent: None });
        }
        let persistent = migration::of_pod_volume(volume, &pod.metadata.namespace)?;
        let csi = Cow::Owned(persistent.spec.csi.clone()?);
        Some(Self { csi, persistent: Some(Cow::Owned(persistent)) })
    }
}

/// The CSI drivers of a pod's volumes.
pub fn drivers(pod: &Pod, lookups: &Lookups) -> BTreeSet<String> {
    let sources = pod.spec.volumes.iter().filter_map(|volume| Source::of(pod, volume, lookups));
    sources.map(|source| source.csi.driver.clone()).collect()
}

pub struct CsiRequests {
    pub api: Arc<dyn Api>,
    pub config: Arc<Config>,
    pub tokens: Arc<Tokens>,
    pub attached_volumes: Arc<AttachedVolumes>,
}

impl CsiRequests {
    /// What is to be mounted by drivers, by the name of the volume. What is mounted already is left
    /// out, unless its driver is in `republished`.
    pub async fn wanted_of_drivers(
        &self,
        pod: &Pod,
        lookups: &Lookups,
        republished: &BTreeSet<String>,
    ) -> Result<BTreeMap<String, Wanted>, VolumeError> {
        let mut all = BTreeMap::new();
        for volume in &pod.spec.volumes {
            let Some(source) = Source::of(pod, volume, lookups) else { continue };
            let failed = |why| VolumeError { volume: volume.name.clone(), why };
            let wanted = self.wanted_of_driver(pod, volume, &source, lookups, republished).await;
            all.extend(wanted.map_err(failed)?.map(|wanted| (volume.name.clone(), wanted)));
        }
        Ok(all)
    }

    /// Fetches the CHAP Secrets, and waits until this node may use the iSCSI PersistentVolumes.
    pub async fn iscsi_logins(
        &self,
        pod: &Pod,
        lookups: &Lookups,
        waiter: &Arc<()>,
    ) -> Result<BTreeMap<String, iscsi::Login>, VolumeError> {
        let mut all = BTreeMap::new();
        for volume in &pod.spec.volumes {
            let persistent = lookups.claims.get(&volume.name).map(|claimed| &claimed.volume);
            let Some(source) = iscsi::source(&Spec { volume, persistent }) else { continue };
            if iscsi::is_ready(&self.config.root_dir, &pod.metadata.uid, &volume.name) {
                continue;
            }
            let failed = |why| VolumeError { volume: volume.name.clone(), why };
            let uses_chap = source.chap_auth_discovery || source.chap_auth_session;
            let mut secret = source.secret_ref.clone().filter(|_| uses_chap);
            if let Some(secret) = &mut secret
                && (secret.namespace.is_empty() || persistent.is_none())
            {
                secret.namespace.clone_from(&pod.metadata.namespace);
            }
            let secret = self.driver_secrets(secret.as_ref()).await.map_err(failed)?;
            let attached = match persistent {
                Some(_) => {
                    self.attached(&iscsi_handle(source), false, false).await.map_err(failed)?
                }
                None => Attached::default(),
            };
            let waiter = Arc::downgrade(waiter);
            let login = iscsi::Login { secret, waiter, _announcement: attached.announcement };
            all.insert(volume.name.clone(), login);
        }
        Ok(all)
    }

    async fn wanted_of_driver(
        &self,
        pod: &Pod,
        volume: &Volume,
        source: &Source<'_>,
        lookups: &Lookups,
        republished: &BTreeSet<String>,
    ) -> Result<Option<Wanted>, MountError> {
        let config = &self.config;
        let dir_name = crate::volume::dir_name(pod, lookups, &volume.name);
        let dir = csi::volume_dir(&config.pod_dir(&pod.metadata.uid), &volume.name, dir_name);
        let is_published = csi::is_published(&dir);
        if is_published && !republished.contains(&source.csi.driver) {
            return Ok(None);
        }
        let wishes = self.wishes(&source.csi.driver).await?;
        let Some(driver) = Driver::find(&config.root_dir, &source.csi.driver) else {
            return Err(MountError::NoDriver(source.csi.driver.clone()));
        };
        let (is_ephemeral, claim) = (source.persistent.is_none(), lookups.claims.get(&volume.name));
        let mode = if is_ephemeral { "Ephemeral" } else { "Persistent" };
        check_lifecycle(mode, &source.csi.driver, wishes.as_ref())?;
        let wishes = wishes.unwrap_or_default();
        let attaches = !is_ephemeral && wishes.attach_required.unwrap_or(true);
        if attaches && claim.is_none() {
            return Err(MountError::Unserved(IN_POD));
        }
        let has_mutable_limit = wishes.node_allocatable_update_period_seconds.is_some();
        let attached = match attaches {
            true => self.attached(&source.csi, csi::is_begun(&dir), has_mutable_limit).await?,
            false => Attached::default(),
        };
        let mut publish_secrets: HashMap<_, _> =
            match (&volume.csi, &source.csi.node_publish_secret_ref) {
                (Some(inline), _) => {
                    let secret = inline.node_publish_secret_ref.as_ref();
                    let secret =
                        secret.map(|secret| lookups.secrets.get(&secret.name).ok_or(secret));
                    let missing = |name: &str| MountError::NoSecret(name.to_owned());
                    let secret = secret.transpose().map_err(|secret| missing(&secret.name))?;
                    secret.map(|secret| texts(secret).into_iter().collect()).unwrap_or_default()
                }
                (None, secret) => self.driver_secrets(secret.as_ref()).await?,
            };
        let spec = source.persistent.as_ref().map(|persistent| &persistent.spec);
        let modes = spec.map_or(&[][..], |spec| &spec.access_modes);
        let is_block = spec.is_some_and(|spec| spec.volume_mode == "Block");
        let options = spec.map_or(&[][..], |spec| &spec.mount_options);
        // Kubernetes' kubelet sends only the first access mode.
        let first = modes.get(..1).unwrap_or_default();
        let mut capability = capability(first, is_block, &source.csi.fs_type, options);
        if driver.counts_writers {
            count_writers(&mut capability, is_for_one_pod(first));
        }
        let group = pod.spec.security_context.as_ref().and_then(|context| context.fs_group);
        let mounts_for_group = driver.mounts_for_group && group.is_some();
        if let (Some(AccessType::Mount(mount)), Some(group), true) =
            (&mut capability.access_type, group, mounts_for_group)
        {
            mount.volume_mount_group = group.to_string();
        }
        let read_only = source.csi.read_only || claim.is_some_and(|claim| claim.read_only);
        let gives = gives_group(&wishes.fs_group_policy, &source.csi.fs_type, modes);
        let mut pod_context = pod_info(pod, &wishes, is_ephemeral);
        let tokens = self.driver_tokens(pod, &wishes).await?;
        match wishes.service_account_token_in_secrets {
            true => publish_secrets.extend(tokens),
            false => pod_context.extend(tokens),
        }
        let stage_secret = source.csi.node_stage_secret_ref.as_ref();
        let stage_secret = stage_secret.filter(|_| driver.stages && !is_published);
        let expansion = match claim.filter(|_| driver.expands && !read_only && !is_published) {
            Some(claimed) => self.expansion(&claimed.volume, &source.csi).await?,
            None => None,
        };
        // A driver may reject a republish with other arguments.
        let published = is_published.then(|| csi::published_capability(&dir)).flatten();
        Ok(Some(Wanted {
            handle: source.csi.volume_handle.clone(),
            capability: published.unwrap_or(capability),
            context: source.csi.volume_attributes.clone().into_iter().collect(),
            publish_context: attached.publish_context,
            pod_context,
            stage_secrets: self.driver_secrets(stage_secret).await?,
            expansion,
            publish_secrets,
            read_only,
            is_ephemeral,
            is_for_group: gives && !read_only && !is_block && !mounts_for_group,
            driver,
            _announcement: attached.announcement,
        }))
    }

    /// The size and the secrets for `NodeExpandVolume`, if the volume's claim waits for that call.
    async fn expansion(
        &self,
        volume: &PersistentVolume,
        csi: &CsiPersistentVolume,
    ) -> Result<Option<NodeExpandVolumeRequest>, MountError> {
        let Some(owner) = &volume.spec.claim_ref else { return Ok(None) };
        let target =
            Target::one(&resource::PERSISTENT_VOLUME_CLAIMS, &owner.namespace, &owner.name);
        let failed = |why| MountError::Api { what: format!("PVC {:?}", owner.name), why };
        let claim = self.api.get(&target).await.map_err(failed)?;
        let claim: PersistentVolumeClaim =
            claim.parse().map_err(skiff_proto::Status::internal).map_err(failed)?;
        let size = claim.status.allocated_resources.get("storage");
        let size = size.or(volume.spec.capacity.get("storage"));
        let Some(size) = size.filter(|_| awaits_node_expansion(&claim)) else { return Ok(None) };
        Ok(Some(NodeExpandVolumeRequest {
            capacity_range: Some(CapacityRange { required_bytes: size.value(), limit_bytes: 0 }),
            secrets: self.driver_secrets(csi.node_expand_secret_ref.as_ref()).await?,
            ..Default::default()
        }))
    }

    /// `None`: there is no CSIDriver object.
    async fn wishes(&self, driver: &str) -> Result<Option<CsiDriverSpec>, MountError> {
        let target = Target::one(&resource::CSI_DRIVERS, "", driver);
        let failed = |why| MountError::Api { what: format!("CSIDriver {driver:?}"), why };
        let found = match self.api.get(&target).await {
            Err(status) if status.is_not_found() => return Ok(None),
            found => found.map_err(failed)?,
        };
        let found: CsiDriver =
            found.parse().map_err(skiff_proto::Status::internal).map_err(failed)?;
        Ok(Some(found.spec))
    }

    /// Waits until the volume is attached to this node, and the Node says that the volume is in use.
    /// `is_in_use`: the Node has said so since an earlier try.
    async fn attached(
        &self,
        csi: &CsiPersistentVolume,
        is_in_use: bool,
        has_mutable_limit: bool,
    ) -> Result<Attached, MountError> {
        let name = attachment_name(csi, &self.config.node_name);
        let target = Target::one(&resource::VOLUME_ATTACHMENTS, "", &name);
        let failed = |why| MountError::Api { what: format!("VolumeAttachment {name:?}"), why };
        let events = self.api.watch(&target, &WatchOptions::default()).await;
        let mut events = events.map_err(failed)?;
        let attached = async {
            while let Some(event) = events.next().await {
                let (WatchEvent::Added(object) | WatchEvent::Modified(object)) =
                    event.map_err(failed)?
                else {
                    continue;
                };
                // The attachment of an earlier pod says "attached" until it is gone. A new one follows.
                if object.is_terminating() && !is_in_use {
                    continue;
                }
                let found = object.parse().map_err(skiff_proto::Status::internal);
                let VolumeAttachment { status, .. } = found.map_err(failed)?;
                if !status.attached {
                    let Some(why) = status.attach_error else { continue };
                    let is_full = why.error_code == Some(tonic::Code::ResourceExhausted.into());
                    return Err(match is_full && has_mutable_limit {
                        true => MountError::AttachLimit(why.message),
                        false => MountError::NotAttached(why.message),
                    });
                }
                let publish_context = status.attachment_metadata.into_iter().collect();
                if is_in_use {
                    return Ok(Attached { publish_context, announcement: None });
                }
                let announcement = self.attached_volumes.announce(unique_name(csi)).await;
                // Detaching may have begun before the Node said so.
                match self.api.get(&target).await {
                    Ok(now) if now.uid() == object.uid() && !now.is_terminating() => {
                        let announcement = Some(Arc::new(announcement));
                        return Ok(Attached { publish_context, announcement });
                    }
                    Err(why) if !why.is_not_found() => return Err(failed(why)),
                    _ => {}
                }
            }
            Err(MountError::NotAttached("the API server ended the watch".to_owned()))
        };
        tokio::time::timeout(ATTACH_PATIENCE, attached).await.unwrap_or_else(|_| {
            if csi.driver == ISCSI_ATTACHER {
                return Err(MountError::NotAttached("another node may be using it".to_owned()));
            }
            let why = format!(
                "timed out waiting for external-attacher of {} CSI driver to attach volume {}",
                csi.driver, csi.volume_handle
            );
            Err(MountError::NotAttached(why))
        })
    }

    async fn driver_secrets(
        &self,
        secret: Option<&SecretReference>,
    ) -> Result<HashMap<String, String>, MountError> {
        let Some(SecretReference { name, namespace }) = secret else { return Ok(HashMap::new()) };
        let target = Target::one(&resource::SECRETS, namespace, name);
        let failed = |why| MountError::Api { what: format!("secret {namespace}/{name}"), why };
        let found = self.api.get(&target).await.map_err(failed)?;
        let found: Secret = found.parse().map_err(skiff_proto::Status::internal).map_err(failed)?;
        Ok(texts(&found).into_iter().collect())
    }

    /// The entry with the tokens that the driver requests.
    async fn driver_tokens(
        &self,
        pod: &Pod,
        spec: &CsiDriverSpec,
    ) -> Result<Option<(String, String)>, MountError> {
        if spec.token_requests.is_empty() {
            return Ok(None);
        }
        let request = |token: &skiff_proto::model::DriverToken| TokenRequest {
            audience: token.audience.clone(),
            seconds: token.expiration_seconds.unwrap_or(3600),
        };
        let held = self.tokens.these(pod, spec.token_requests.iter().map(request).collect()).await;
        let held =
            held.map_err(|why| MountError::Api { what: "a token for the driver".into(), why })?;
        let tokens = held.into_iter().map(|(request, held)| {
            let end = Timestamp::seconds(held.expires_at);
            (request.audience, json!({"token": held.token, "expirationTimestamp": end}))
        });
        let key = "csi.storage.k8s.io/serviceAccount.tokens".to_owned();
        Ok(Some((key, tokens.collect::<Value>().to_string())))
    }
}

fn pod_info(pod: &Pod, spec: &CsiDriverSpec, is_ephemeral: bool) -> HashMap<String, String> {
    let info = [
        ("pod.name", pod.metadata.name.as_str()),
        ("pod.namespace", &pod.metadata.namespace),
        ("pod.uid", &pod.metadata.uid),
        ("serviceAccount.name", &pod.spec.service_account_name),
        ("ephemeral", if is_ephemeral { "true" } else { "false" }),
    ];
    let info = info.into_iter().filter(|_| spec.pod_info_on_mount);
    info.map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned())).collect()
}

fn check_lifecycle(
    mode: &'static str,
    driver: &str,
    spec: Option<&CsiDriverSpec>,
) -> Result<(), MountError> {
    let why = match spec.map(|spec| &spec.volume_lifecycle_modes) {
        Some(modes) if modes.iter().any(|known| known == mode) => return Ok(()),
        Some(modes) => format!("only supports {modes:?}"),
        None if mode == "Persistent" => return Ok(()),
        None => "no CSIDriver object".to_owned(),
    };
    Err(MountError::Lifecycle { mode, driver: driver.to_owned(), why })
}

/// Whether files are given to the pod's group, by the driver's `fsGroupPolicy`.
fn gives_group(policy: &str, fs_type: &str, access_modes: &[String]) -> bool {
    match policy {
        "File" => true,
        "None" => false,
        _ => {
            let alone = |mode: &String| matches!(&**mode, "ReadWriteOnce" | "ReadWriteOncePod");
            // An inline volume has no access modes.
            !fs_type.is_empty() && (access_modes.is_empty() || access_modes.iter().any(alone))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_given_to_the_group_by_the_drivers_policy() {
        let check = |policy: &str, fs_type: &str, mode: &str, expected: bool| {
            assert_eq!(
                gives_group(policy, fs_type, &[mode.to_owned()]),
                expected,
                "{policy} {mode}"
            );
        };
        check("File", "", "ReadWriteMany", true);
        check("None", "ext4", "ReadWriteOnce", false);
        check("ReadWriteOnceWithFSType", "ext4", "ReadWriteOnce", true);
        check("ReadWriteOnceWithFSType", "", "ReadWriteOnce", false);
        check("", "ext4", "ReadWriteMany", false);
        assert!(gives_group("", "ext4", &[]) && !gives_group("", "", &[]));
    }

    #[test]
    fn a_driver_says_whether_it_makes_volumes_for_a_pod_alone() {
        let wishes = |mode: &str| CsiDriverSpec {
            volume_lifecycle_modes: vec![mode.to_owned()],
            ..Default::default()
        };
        assert!(check_lifecycle("Ephemeral", "d", Some(&wishes("Ephemeral"))).is_ok());
        assert!(check_lifecycle("Persistent", "d", Some(&wishes("Ephemeral"))).is_err());
        assert!(check_lifecycle("Persistent", "d", None).is_ok());
        let why = check_lifecycle("Ephemeral", "d", Some(&wishes("Persistent")))
            .expect_err("it does not");
        assert_eq!(
            why.to_string(),
            "volume mode \"Ephemeral\" not supported by driver d (only supports [\"Persistent\"])"
        );
        let why = check_lifecycle("Ephemeral", "d", None).expect_err("nobody knows").to_string();
        assert!(why.ends_with("(no CSIDriver object)"), "{why}");
    }
}
