//! The resource usage of containers, pods and images.

use std::time::SystemTime;

use skiff_kit::edge;
use tonic::Status;

use super::containers::nanos;
use super::{Cri, api};
use crate::ports::DiskUsage;
use crate::stats::details::{self, AllDetails, Details};
use crate::stats::{self, Counted};

impl Cri {
    /// The reply to a request for one container has the encoding of a list of one.
    pub(super) async fn container_stats(
        &self,
        request: api::IdRequest,
    ) -> Result<api::ListContainerStatsResponse, Status> {
        let id = self.resolve("container", &request.id).await?.id;
        let filter = Some(api::ContainerStatsFilter { id, ..Default::default() });
        self.list_stats(api::ListContainerStatsRequest { filter }).await
    }

    pub(super) async fn list_stats(
        &self,
        request: api::ListContainerStatsRequest,
    ) -> Result<api::ListContainerStatsResponse, Status> {
        let api::ContainerStatsFilter { id, pod_sandbox_id, label_selector } =
            request.filter.unwrap_or_default();
        let filter = Some(api::ContainerFilter { id, state: None, pod_sandbox_id, label_selector });
        let listed = self.list_containers(api::ListContainersRequest { filter }).await?;
        let report = stats::look(&*self.runtime).await;
        let report = report.map_err(|error| Status::internal(error.to_string()))?;
        let (details, mut stats) = (self.details().await?, Vec::new());
        for api::Container { id, metadata, labels, annotations, .. } in listed.containers {
            let running = report.containers.iter().find(|one| one.id == id);
            let (cpu, memory) =
                running.map(|one| usage(one.counted, details.get(&id), report.at)).unzip();
            let layer = self.runtime.writable_layer(&id).await.ok();
            let writable_layer = Some(self.filesystem(layer));
            let attributes = Some(api::ContainerAttributes { id, metadata, labels, annotations });
            stats.push(api::ContainerStats { attributes, cpu, memory, writable_layer });
        }
        Ok(api::ListContainerStatsResponse { stats })
    }

    pub(super) async fn image_fs_info(&self) -> Result<api::ImageFsInfoResponse, Status> {
        let usage = self.runtime.image_usage().await.ok();
        Ok(api::ImageFsInfoResponse { image_filesystems: vec![self.filesystem(usage)] })
    }

    async fn details(&self) -> Result<AllDetails, Status> {
        let (inventory, root) =
            (self.runtime.inventory().await?, self.config.pods_cgroup().to_string());
        let read = move || details::read(&inventory, &root);
        Ok(edge::blocking("kubelet-stats", "the CRI".into(), read).await?)
    }

    fn filesystem(&self, usage: Option<DiskUsage>) -> api::FilesystemUsage {
        let dir = self.config.eviction.image_dir.as_ref();
        api::FilesystemUsage {
            timestamp: nanos(SystemTime::now()),
            fs_id: dir.map(|dir| api::FilesystemId { mountpoint: dir.display().to_string() }),
            used_bytes: usage.and_then(|usage| number(usage.bytes)),
            inodes_used: usage.and_then(|usage| number(usage.inodes)),
        }
    }
}

fn usage(
    counted: Counted,
    details: Option<&Details>,
    at: SystemTime,
) -> (api::CpuUsage, api::MemoryUsage) {
    let limit = details.and_then(|details| details.memory_limit_bytes).unwrap_or(0);
    let memory = api::MemoryUsage {
        timestamp: nanos(at),
        working_set_bytes: number(counted.working_set_bytes),
        available_bytes: number(limit.saturating_sub(counted.working_set_bytes)),
        usage_bytes: number(counted.usage_bytes),
        rss_bytes: number(counted.rss_bytes),
        page_faults: number(counted.page_faults),
        major_page_faults: number(counted.major_page_faults),
    };
    (
        api::CpuUsage { timestamp: nanos(at), usage_core_nano_seconds: number(counted.cpu_nanos) },
        memory,
    )
}

fn number(value: u64) -> Option<api::Number> {
    Some(api::Number { value })
}
