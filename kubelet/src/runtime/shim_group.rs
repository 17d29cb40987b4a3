//! One shim per pod with containerd's shim. skiff's shim needs none of this: its group is the sandbox ID.
//!
//! Containers whose specs have the same group annotation share a shim. By default, a
//! container's group is its own ID. containerd 1.6, 1.7 and 2 all stop a shim when its last task is
//! deleted, and the shim removes its socket some time later. A task that is created in that group
//! meanwhile fails, or loses its socket.
//!
//! A pause container keeps its pod's shim running, so such pods use the sandbox ID as their group.
//! In any other pod, a container joins the group of a running container, or else starts a new group.
//! A lock per sandbox keeps that container's task from being deleted until the new one exists.
//!
//! A shim's working directory is deleted with its first container, and the OCI runtime inherits it.
//! runc does not use that directory. Other runtimes may, so their containers do not join a group.

use std::sync::Arc;

use containerd_client::services::v1 as api;
use containerd_client::types::v1::Status as TaskStatus;
use prost_types::FieldMask;
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;
use tonic::Status;

use super::handlers::{RUNC, Shim, has_own_shim};
use super::record::Kind;
use super::records::Kept;
use super::spec::SHIM_GROUP;
use super::{Inner, namespaces};

impl Inner {
    /// Must be held while a task is created or deleted. Take it after the container's own lock.
    pub(super) async fn lock_shim(&self, id: &str) -> Result<OwnedMutexGuard<()>, Status> {
        let sandbox = self.sandbox_of(id).await?;
        Ok(self.shim_locks.lock(sandbox.as_deref().unwrap_or(id)).await)
    }

    /// Puts a container that is about to start into the group of its pod's running containers.
    pub(super) async fn join_shim(&self, id: &str) -> Result<(), Status> {
        let Some(sandbox) = self.sandbox_of(id).await? else { return Ok(()) };
        let uses_runc = self.record(&sandbox).await?.is_some_and(|kept| {
            matches!(&kept.record.kind, Kind::Sandbox { handler, shim: Shim::Containerd, .. } if handler.is_empty() || handler == RUNC)
        });
        let uses_runc = uses_runc && !self.config.handlers.contains_key(RUNC);
        if !uses_runc || !namespaces::are_pinned(&self.container_dir(&sandbox)) {
            return Ok(());
        }
        for sibling in self.siblings(id, &sandbox).await? {
            let task = self.answered(&sibling.id, self.get_task(&sibling.id)).await?;
            if task.is_some_and(|task| task.status() == TaskStatus::Running) {
                // A repeated start must not change the recorded group of an existing task.
                if self.answered(id, self.get_task(id)).await?.is_some() {
                    return Ok(());
                }
                return self.set_group(id, &self.group_of(&sibling.id).await?).await;
            }
        }
        Ok(())
    }

    /// True if another container has a task in this container's group.
    pub(super) async fn shares_shim(&self, id: &str) -> Result<bool, Status> {
        let Some(sandbox) = self.sandbox_of(id).await? else { return Ok(false) };
        for sibling in self.siblings(id, &sandbox).await? {
            if self.group_of(&sibling.id).await? == self.group_of(id).await?
                && self.answered(&sibling.id, self.get_task(&sibling.id)).await?.is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// `None` if the container's runtime has a shim of its own.
    pub(super) async fn shim_of(&self, id: &str) -> Result<Option<Shim>, Status> {
        let Some(sandbox) = self.sandbox_of(id).await? else { return Ok(None) };
        Ok(self.record(&sandbox).await?.and_then(|kept| match &kept.record.kind {
            Kind::Sandbox { handler, shim, .. } if !has_own_shim(&self.config, handler) => {
                Some(*shim)
            }
            _ => None,
        }))
    }

    /// `None` for a sandbox, and for a container that does not exist.
    async fn sandbox_of(&self, id: &str) -> Result<Option<String>, Status> {
        Ok(self.record(id).await?.and_then(|kept| match &kept.record.kind {
            Kind::Container { sandbox_id, .. } => Some(sandbox_id.clone()),
            Kind::Sandbox { .. } => None,
        }))
    }

    /// The sandbox's other containers that have not exited, oldest first.
    async fn siblings(&self, id: &str, sandbox: &str) -> Result<Vec<Arc<Kept>>, Status> {
        let mut all = self.records().await?;
        all.retain(|kept| kept.is_in(sandbox) && kept.id != id && kept.exit.is_none());
        all.sort_by_key(|kept| kept.created_at);
        Ok(all)
    }

    async fn group_of(&self, id: &str) -> Result<String, Status> {
        let (_, spec) = self.read_spec(id).await?;
        Ok(spec["annotations"][SHIM_GROUP].as_str().unwrap_or(id).to_owned())
    }

    async fn set_group(&self, id: &str, group: &str) -> Result<(), Status> {
        let (mut stored, mut spec) = self.read_spec(id).await?;
        spec["annotations"][SHIM_GROUP] = group.into();
        stored.value = spec.to_string().into_bytes();
        let container =
            api::Container { id: id.to_owned(), spec: Some(stored), ..Default::default() };
        let request = api::UpdateContainerRequest {
            container: Some(container),
            update_mask: Some(FieldMask { paths: vec!["spec".to_owned()] }),
        };
        self.connection.containers().update(self.connection.request(request)).await.map(drop)
    }

    pub(super) async fn read_spec(&self, id: &str) -> Result<(prost_types::Any, Value), Status> {
        let stored = self.get_container(id).await?.and_then(|container| container.spec);
        let stored = stored.ok_or_else(|| Status::not_found(format!("container {id} is gone")))?;
        let spec = serde_json::from_slice(&stored.value)
            .map_err(|why| Status::internal(format!("parse the spec of container {id}: {why}")))?;
        Ok((stored, spec))
    }
}
