//! Changes what a running container may use.

use std::collections::{BTreeMap, HashMap};

use containerd_client::services::v1 as api;
use prost_types::{Any, FieldMask};
use skiff_host::rootless;
use skiff_requirements::{Needs, Requirement};
use tonic::Status;

use super::record::{EXTENSION, Kind};
use super::{Inner, cgroup, spec};
use crate::pod::resize::runs_under;
use crate::ports::{Resources, RuntimeError};

const RESOURCES_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/LinuxResources";

impl Inner {
    /// `annotations` are kept with the container, in the place of older ones.
    pub(super) async fn resize_container(
        &self,
        id: &str,
        resources: &Resources,
        annotations: &BTreeMap<String, String>,
    ) -> Result<(), RuntimeError> {
        let operation = || format!("resize container {id}");
        let failed = |status: Status| self.connection.failed(operation(), &status);
        if resources.memory_limit_bytes.is_some() && rootless::current().is_none() {
            let controller = Requirement::MemoryController.test(&Needs::default());
            controller.map_err(|unmet| Inner::failed(operation(), unmet))?;
        }
        let _only = self.locks.lock(id).await;
        let gone = || RuntimeError::NotFound { kind: "container", id: id.to_owned() };
        let kept = self.record(id).await.map_err(failed)?.ok_or_else(gone)?;
        let mut record = kept.record.clone();
        let Kind::Container { cgroup, annotations: known, .. } = &mut record.kind else {
            return Err(gone());
        };
        let pod_limit = |annotations: &BTreeMap<_, _>| {
            Some(runs_under(annotations)?.limits.get("memory")?.value())
        };
        let new_pod_limit = pod_limit(annotations).filter(|new| Some(*new) != pod_limit(known));
        let pod_cgroup = cgroup.rsplit_once('/').unwrap_or_default().0;
        // The kernel would kill processes instead of rejecting the limit.
        for (level, group, limit) in [
            ("container", cgroup.as_str(), resources.memory_limit_bytes),
            ("pod", pod_cgroup, new_pod_limit),
        ] {
            if let Some((limit, used)) = limit.zip(cgroup::memory_bytes(group))
                && limit < used
            {
                let why = format!(
                    "attempting to set {level} memory limit ({limit}) below current usage ({used})"
                );
                return Err(Inner::failed(operation(), why));
            }
        }
        let mut changed = spec::changed_resources(resources, cgroup::features(cgroup));
        if let Some(node) = rootless::current() {
            super::rootless::remove_unavailable(&mut changed, node);
        }
        let value = changed.to_string().into_bytes();
        let request = api::UpdateTaskRequest {
            container_id: id.to_owned(),
            resources: Some(Any { type_url: RESOURCES_TYPE.to_owned(), value }),
            annotations: HashMap::new(),
        };
        let tasks = self.connection.tasks();
        if rootless::has_cgroups() {
            let update = tasks.update(self.connection.request(request));
            self.answered(id, update).await.map_err(failed)?;
        }
        known.extend(annotations.clone());
        // Agents read the limits from the spec.
        let (stored, mut spec) = self.read_spec(id).await.map_err(failed)?;
        for (name, value) in changed.as_object().into_iter().flatten() {
            spec["linux"]["resources"][name] = value.clone();
        }
        let container = api::Container {
            spec: Some(Any { value: spec.to_string().into_bytes(), ..stored }),
            id: id.to_owned(),
            extensions: record.extensions(),
            ..Default::default()
        };
        let paths = vec![format!("extensions.{EXTENSION}"), "spec".into()];
        let request = api::UpdateContainerRequest {
            container: Some(container),
            update_mask: Some(FieldMask { paths }),
        };
        let updated = self.connection.containers().update(self.connection.request(request)).await;
        updated.map_err(failed)?;
        self.records.note(id, |kept| kept.record = record);
        Ok(())
    }
}
