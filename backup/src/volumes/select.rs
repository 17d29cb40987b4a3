//! Which data a backup leaves out. Pure.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim, Pod};
use skiff_proto::names::is_subdomain;
use skiff_proto::{ObjectMeta, storage};

use super::plan::is_local;

const EXCLUDE: &str = "skiff.dev/backup-exclude";
/// Below these, a `hostPath` has no data worth keeping.
const SYSTEM_PATHS: &str = "/proc /sys /dev /run /var/run /var/log /lib/modules /etc/localtime /etc/timezone \
    /etc/cni /opt/cni /var/lib/kubelet /var/lib/skiff/kubelet";

/// A claim, or all data of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exclusion {
    namespace: String,
    claim: Option<String>,
}

impl FromStr for Exclusion {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (namespace, claim) =
            text.split_once('/').map_or((text, None), |(ns, claim)| (ns, Some(claim)));
        match is_subdomain(namespace) && claim.is_none_or(is_subdomain) {
            true => Ok(Self { namespace: namespace.to_owned(), claim: claim.map(str::to_owned) }),
            false => Err("expected NAMESPACE or NAMESPACE/CLAIM"),
        }
    }
}

impl Exclusion {
    fn covers(&self, namespace: &str, claim: Option<&str>) -> bool {
        self.namespace == namespace && self.claim.as_deref().is_none_or(|own| Some(own) == claim)
    }
}

pub fn is_excluded(
    volume: &PersistentVolume,
    claim: Option<&PersistentVolumeClaim>,
    exclude: &[Exclusion],
) -> bool {
    let is_marked =
        |meta: &ObjectMeta| meta.annotations.get(EXCLUDE).is_some_and(|value| value == "true");
    let reference = volume.spec.claim_ref.as_ref();
    is_marked(&volume.metadata)
        || claim.is_some_and(|claim| is_marked(&claim.metadata))
        || reference.is_some_and(|claim| {
            exclude.iter().any(|e| e.covers(&claim.namespace, Some(&claim.name)))
        })
}

/// One for each kind of data that is left out although the user has not excluded it, and for each exclusion
/// without an effect.
pub fn warnings(
    volumes: &[PersistentVolume],
    claims: &[PersistentVolumeClaim],
    pods: &[Pod],
    exclude: &[Exclusion],
) -> Vec<String> {
    let mut warnings = Vec::new();
    for volume in volumes.iter().filter(|volume| !is_local(volume)) {
        let claim = claims.iter().find(|claim| storage::is_kept_for(volume, claim));
        if let Some(reference) =
            volume.spec.claim_ref.as_ref().filter(|_| !is_excluded(volume, claim, exclude))
        {
            warnings.push(format!(
                "the data of volume {} (claim {}/{}) is not included: it is not a skiff-local volume",
                volume.metadata.name, reference.namespace, reference.name
            ));
        }
    }
    let mut host_paths = BTreeMap::new();
    for pod in
        pods.iter().filter(|pod| !exclude.iter().any(|e| e.covers(&pod.metadata.namespace, None)))
    {
        host_paths.extend(
            writable_host_paths(pod)
                .map(|path| ((&pod.metadata.namespace, path), &pod.metadata.name)),
        );
    }
    warnings.extend(host_paths.into_iter().map(|((namespace, path), pod)| {
        format!("the data in the hostPath {path:?} of pod {namespace}/{pod} is not included")
    }));
    for ObjectMeta { namespace, name, annotations, .. } in
        claims.iter().map(|claim| &claim.metadata)
    {
        if annotations.get(EXCLUDE).is_some_and(|value| value.parse::<bool>().is_err()) {
            warnings.push(format!(
                "claim {namespace}/{name} is not excluded: {EXCLUDE} must be true or false"
            ));
        }
    }
    for exclusion in exclude {
        let Exclusion { namespace, claim } = exclusion;
        let mut references = volumes.iter().filter_map(|volume| volume.spec.claim_ref.as_ref());
        if !references.any(|found| exclusion.covers(&found.namespace, Some(&found.name)))
            && !pods.iter().any(|pod| exclusion.covers(&pod.metadata.namespace, None))
        {
            let claim = claim.as_ref().map(|claim| format!("/{claim}")).unwrap_or_default();
            warnings.push(format!("the exclusion {namespace}{claim} matches nothing"));
        }
    }
    warnings
}

fn writable_host_paths(pod: &Pod) -> impl Iterator<Item = &str> {
    pod.spec.volumes.iter().filter_map(|volume| {
        let host_path = volume.host_path.as_ref()?;
        let mut mounts = pod.spec.containers.iter().flat_map(|container| &container.volume_mounts);
        let has_data = mounts.any(|mount| mount.name == volume.name && !mount.read_only)
            && !matches!(&*host_path.type_, "Socket" | "CharDevice" | "BlockDevice")
            && !SYSTEM_PATHS
                .split(' ')
                .any(|system| Path::new(&host_path.path).starts_with(system));
        has_data.then_some(&*host_path.path)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::volumes::plan::tests::volume;

    #[test]
    fn data_that_is_left_out_gets_a_warning_unless_it_is_excluded() {
        let pod = json!({"metadata": {"namespace": "shop", "name": "web"}, "spec": {
            "volumes": [{"name": "a", "hostPath": {"path": "/srv/uploads"}}, {"name": "b", "hostPath": {"path": "/etc"}},
                        {"name": "c", "hostPath": {"path": "/run/app"}}],
            "containers": [{"name": "c", "volumeMounts": [{"name": "a", "mountPath": "/a"}, {"name": "c", "mountPath": "/c"},
                                                          {"name": "b", "mountPath": "/b", "readOnly": true}]}]}});
        let (pods, mut nfs) =
            ([serde_json::from_value(pod).expect("a pod")], volume("nfs", "n").volume);
        nfs.spec.csi = None;
        let warnings = |exclude: &[&str]| {
            let exclude: Vec<_> = exclude.iter().map(|text| text.parse().expect("valid")).collect();
            warnings(std::slice::from_ref(&nfs), &[], &pods, &exclude)
        };
        assert!(warnings(&[])[0].contains("(claim shop/nfs) is not included"));
        let uploads = r#"the data in the hostPath "/srv/uploads" of pod shop/web is not included"#;
        assert_eq!(
            warnings(&["shop/nfs", "shop/typo"]),
            [uploads, "the exclusion shop/typo matches nothing"]
        );
        assert_eq!(warnings(&["shop"]), [""; 0]);
    }
}
