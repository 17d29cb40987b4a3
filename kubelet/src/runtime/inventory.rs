//! Sandboxes and containers from the cached records. Unlike `state`, this calls no shim, so a
//! scrape stays fast and works while containerd is busy.

use super::Inner;
use super::record::Kind;
use super::records::Kept;
use crate::ports::{InventoryEntry, Phase, RuntimeError};

impl Inner {
    pub(super) async fn inventory(&self) -> Result<Vec<InventoryEntry>, RuntimeError> {
        let records = self.records().await;
        let records =
            records.map_err(|status| self.connection.failed("list containers", &status))?;
        Ok(records.iter().map(|kept| self.inventory_entry(kept)).collect())
    }

    pub(super) fn inventory_entry(&self, kept: &Kept) -> InventoryEntry {
        let (container, cgroup, started_at) = match &kept.record.kind {
            Kind::Sandbox { cgroup_parent, .. } => (None, cgroup_parent, Some(kept.created_at)),
            Kind::Container { name, cgroup, .. } => (Some(name), cgroup, self.started(&kept.id)),
        };
        let phase = match started_at {
            _ if kept.exit.is_some() || self.predates_boot(kept, started_at) => Phase::Exited,
            // It lost its shim, so no exit was recorded.
            Some(_) if container.is_some() && kept.is_taskless => Phase::Exited,
            Some(_) => Phase::Running,
            None => Phase::Created,
        };
        InventoryEntry {
            id: kept.id.clone(),
            pod: kept.record.pod(),
            container: container.cloned(),
            image: kept.image.clone(),
            phase,
            started_at,
            cgroup: cgroup.clone(),
            handler: match &kept.record.kind {
                Kind::Sandbox { handler, .. } => handler.clone(),
                Kind::Container { .. } => String::new(),
            },
        }
    }
}
