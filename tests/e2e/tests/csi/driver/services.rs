//! The services of the driver. Rules and codes are those of the specification.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use skiff_proto::grpc::csi::v1::controller_server::Controller;
use skiff_proto::grpc::csi::v1::controller_service_capability::rpc::Type as ControllerCall;
use skiff_proto::grpc::csi::v1::identity_server::Identity;
use skiff_proto::grpc::csi::v1::node_server::Node;
use skiff_proto::grpc::csi::v1::node_service_capability::rpc::Type as NodeCall;
use skiff_proto::grpc::csi::v1::volume_capability::AccessType;
use skiff_proto::grpc::csi::v1::volume_capability::access_mode::Mode;
use skiff_proto::grpc::csi::v1::*;
use skiff_proto::grpc::pluginregistration::registration_server::Registration;
use skiff_proto::grpc::pluginregistration::{
    InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse,
};
use tonic::{Request, Response, Status};

use super::disk;
use super::state::{State, Volume as Known};

type Answer<T> = Result<Response<T>, Status>;

const NODE: &str = "the-machine";
/// Where volumes are: on the machine that has the driver.
const TOPOLOGY: &str = "topology.folders.test/machine";
const LARGEST: i64 = 1 << 40;

fn is_block(capability: Option<&VolumeCapability>) -> bool {
    matches!(capability.and_then(|c| c.access_type.as_ref()), Some(AccessType::Block(_)))
}

/// The driver has `SINGLE_NODE_MULTI_WRITER`, and all its volumes are ReadWriteOnce.
fn is_multi_writer(capability: Option<&VolumeCapability>) -> bool {
    capability.and_then(|c| c.access_mode).is_some_and(|m| m.mode() == Mode::SingleNodeMultiWriter)
}

fn here() -> Topology {
    Topology { segments: [(TOPOLOGY.to_owned(), NODE.to_owned())].into() }
}

#[tonic::async_trait]
impl Identity for State {
    async fn get_plugin_info(
        &self,
        _: Request<GetPluginInfoRequest>,
    ) -> Answer<GetPluginInfoResponse> {
        let (name, vendor_version) = (self.name.clone(), "1".to_owned());
        Ok(Response::new(GetPluginInfoResponse { name, vendor_version, ..Default::default() }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<GetPluginCapabilitiesRequest>,
    ) -> Answer<GetPluginCapabilitiesResponse> {
        use plugin_capability::service::Type;
        let services = [Type::ControllerService, Type::VolumeAccessibilityConstraints];
        let capabilities = services.map(|service| PluginCapability {
            r#type: Some(plugin_capability::Type::Service(plugin_capability::Service {
                r#type: service.into(),
            })),
        });
        Ok(Response::new(GetPluginCapabilitiesResponse { capabilities: capabilities.into() }))
    }

    async fn probe(&self, _: Request<ProbeRequest>) -> Answer<ProbeResponse> {
        Ok(Response::new(ProbeResponse { ready: Some(BoolValue { value: true }) }))
    }
}

#[tonic::async_trait]
impl Controller for State {
    async fn create_volume(
        &self,
        request: Request<CreateVolumeRequest>,
    ) -> Answer<CreateVolumeResponse> {
        let request = request.into_inner();
        self.expect(!request.name.is_empty(), "CreateVolume: a name is required");
        let capabilities = &request.volume_capabilities;
        self.expect(is_multi_writer(capabilities.first()), "CreateVolume: the access mode");
        let places = request.accessibility_requirements.unwrap_or_default();
        self.expect(places.preferred == [here()], "CreateVolume: the node's place is known");
        let bytes = request.capacity_range.map_or(0, |range| range.required_bytes);
        if bytes > LARGEST {
            return Err(Status::resource_exhausted("no disk is that large"));
        }
        let is_block = is_block(capabilities.first());
        let path = self.path(&request.name);
        let made = match is_block {
            true => fs::File::create(&path).and_then(|file| file.set_len(bytes.unsigned_abs())),
            false => fs::create_dir_all(&path),
        };
        made.map_err(|why| Status::internal(why.to_string()))?;
        if let Some(volume_content_source::Type::Volume(original)) =
            request.volume_content_source.clone().and_then(|source| source.r#type)
        {
            let files = self.path(&original.volume_id).join(".");
            let (from, to) = (files.display().to_string(), path.display().to_string());
            disk::run("cp", &["-a", &from, &to])?;
        }
        let attributes = request.mutable_parameters.into_iter().collect();
        let known = Known { bytes, is_block, attributes, ..Default::default() };
        self.volumes().entry(request.name.clone()).or_insert(known);
        self.done("CreateVolume").await;
        if self.times_out.load(Relaxed) {
            return Err(Status::deadline_exceeded("the storage system is slow"));
        }
        let volume = Volume {
            capacity_bytes: bytes,
            volume_id: request.name,
            volume_context: [("made".to_owned(), "yes".to_owned())].into(),
            accessible_topology: vec![here()],
            content_source: request.volume_content_source,
        };
        Ok(Response::new(CreateVolumeResponse { volume: Some(volume) }))
    }

    async fn delete_volume(
        &self,
        request: Request<DeleteVolumeRequest>,
    ) -> Answer<DeleteVolumeResponse> {
        let id = request.into_inner().volume_id;
        if let Some(volume) = self.volumes().remove(&id) {
            self.expect(!volume.attached, "DeleteVolume: it is attached");
            self.expect(volume.staged.is_none(), "DeleteVolume: it is staged");
            let path = self.path(&id);
            let removed =
                if volume.is_block { fs::remove_file(path) } else { fs::remove_dir_all(path) };
            removed.map_err(|why| Status::internal(why.to_string()))?;
        }
        self.done("DeleteVolume").await;
        Ok(Response::new(DeleteVolumeResponse {}))
    }

    async fn controller_publish_volume(
        &self,
        request: Request<ControllerPublishVolumeRequest>,
    ) -> Answer<ControllerPublishVolumeResponse> {
        let request = request.into_inner();
        self.expect(request.node_id == NODE, "ControllerPublishVolume: the driver's own node id");
        self.expect(request.volume_capability.is_some(), "ControllerPublishVolume: a capability");
        match self.volumes().get_mut(&request.volume_id) {
            Some(volume) => volume.attached = true,
            None => return Err(Status::not_found("no such volume")),
        }
        self.done("ControllerPublishVolume").await;
        let publish_context = [("attached".to_owned(), "yes".to_owned())].into();
        Ok(Response::new(ControllerPublishVolumeResponse { publish_context }))
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<ControllerUnpublishVolumeRequest>,
    ) -> Answer<ControllerUnpublishVolumeResponse> {
        if let Some(volume) = self.volumes().get_mut(&request.into_inner().volume_id) {
            self.expect(volume.staged.is_none(), "ControllerUnpublishVolume: it is staged");
            volume.attached = false;
        }
        self.done("ControllerUnpublishVolume").await;
        Ok(Response::new(ControllerUnpublishVolumeResponse {}))
    }

    async fn controller_get_capabilities(
        &self,
        _: Request<ControllerGetCapabilitiesRequest>,
    ) -> Answer<ControllerGetCapabilitiesResponse> {
        let calls = [
            ControllerCall::CreateDeleteVolume,
            ControllerCall::PublishUnpublishVolume,
            ControllerCall::ExpandVolume,
            ControllerCall::CloneVolume,
            ControllerCall::ModifyVolume,
            ControllerCall::SingleNodeMultiWriter,
        ];
        let capabilities = calls.map(|call| ControllerServiceCapability {
            r#type: Some(controller_service_capability::Type::Rpc(
                controller_service_capability::Rpc { r#type: call.into() },
            )),
        });
        Ok(Response::new(ControllerGetCapabilitiesResponse { capabilities: capabilities.into() }))
    }

    async fn controller_modify_volume(
        &self,
        request: Request<ControllerModifyVolumeRequest>,
    ) -> Answer<ControllerModifyVolumeResponse> {
        let request = request.into_inner();
        if let Some(volume) = self.volumes().get_mut(&request.volume_id) {
            volume.attributes = request.mutable_parameters.into_iter().collect();
        }
        Ok(Response::new(ControllerModifyVolumeResponse {}))
    }

    async fn controller_expand_volume(
        &self,
        request: Request<ControllerExpandVolumeRequest>,
    ) -> Answer<ControllerExpandVolumeResponse> {
        let request = request.into_inner();
        let bytes = request.capacity_range.map_or(0, |range| range.required_bytes);
        if bytes > LARGEST {
            return Err(Status::out_of_range("no disk is that large"));
        }
        let mut node_expansion_required = true;
        if let Some(volume) = self.volumes().get_mut(&request.volume_id) {
            volume.bytes = bytes;
            // A device has no file system that would have to follow.
            node_expansion_required = !volume.is_block;
        }
        self.done("ControllerExpandVolume").await;
        let answer =
            ControllerExpandVolumeResponse { capacity_bytes: bytes, node_expansion_required };
        Ok(Response::new(answer))
    }
}

#[tonic::async_trait]
impl Node for State {
    async fn node_stage_volume(
        &self,
        request: Request<NodeStageVolumeRequest>,
    ) -> Answer<NodeStageVolumeResponse> {
        let request = request.into_inner();
        let path = Path::new(&request.staging_target_path);
        self.expect(path.is_dir(), "NodeStageVolume: the staging path is a folder");
        self.expect(request.volume_capability.is_some(), "NodeStageVolume: a capability");
        let context = (request.publish_context.len(), request.volume_context.len());
        self.expect(context == (1, 2), "NodeStageVolume: the contexts of volume and attachment");
        let is_block = match self.volumes().get_mut(&request.volume_id) {
            Some(volume) => {
                self.expect(volume.attached, "NodeStageVolume: it is not attached");
                let staged = Some(request.staging_target_path.clone());
                let is_free = volume.staged.is_none() || volume.staged == staged;
                self.expect(is_free, "NodeStageVolume: it has one staging path");
                volume.staged = staged;
                volume.is_block
            }
            None => return Err(Status::not_found("no such volume")),
        };
        let from = self.path(&request.volume_id);
        if is_block {
            disk::device(&from).map(drop)?
        } else {
            disk::bind(&from, path, false)?
        }
        self.done("NodeStageVolume").await;
        Ok(Response::new(NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<NodeUnstageVolumeRequest>,
    ) -> Answer<NodeUnstageVolumeResponse> {
        let request = request.into_inner();
        if let Some(volume) = self.volumes().get_mut(&request.volume_id) {
            self.expect(volume.published.is_empty(), "NodeUnstageVolume: it is published");
            volume.staged = None;
        }
        disk::unmount(Path::new(&request.staging_target_path))?;
        disk::free_device(&self.path(&request.volume_id))?;
        self.done("NodeUnstageVolume").await;
        Ok(Response::new(NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<NodePublishVolumeRequest>,
    ) -> Answer<NodePublishVolumeResponse> {
        let request = request.into_inner();
        let target = Path::new(&request.target_path);
        let has_parent = target.parent().is_some_and(Path::is_dir);
        self.expect(has_parent, "NodePublishVolume: the folder of the target is there");
        self.expect(
            is_multi_writer(request.volume_capability.as_ref()),
            "NodePublishVolume: the access mode",
        );
        let told =
            |key: &str| request.volume_context.get(&format!("csi.storage.k8s.io/{key}")).cloned();
        let is_ephemeral = told("ephemeral").as_deref() == Some("true");
        let is_block = is_block(request.volume_capability.as_ref());
        let internal = |why: std::io::Error| Status::internal(why.to_string());
        let from = if is_ephemeral {
            let path = self.path(&request.volume_id);
            fs::create_dir_all(&path).map_err(internal)?;
            fs::write(path.join("pod"), told("pod.name").unwrap_or_default()).map_err(internal)?;
            self.volumes().entry(request.volume_id.clone()).or_default();
            path
        } else if is_block {
            disk::device(&self.path(&request.volume_id))?.into()
        } else {
            request.staging_target_path.clone().into()
        };
        match self.volumes().get_mut(&request.volume_id) {
            Some(volume) => {
                let staged = volume.staged.as_ref() == Some(&request.staging_target_path);
                self.expect(is_ephemeral || staged, "NodePublishVolume: it is not staged there");
                volume.secrets = request.secrets.keys().cloned().collect();
                volume.published.insert(request.target_path.clone());
            }
            None => return Err(Status::not_found("no such volume")),
        }
        let made = match is_block {
            true => fs::File::create(target).map(drop),
            false => fs::create_dir_all(target),
        };
        made.map_err(internal)?;
        disk::bind(&from, target, request.readonly)?;
        self.done("NodePublishVolume").await;
        Ok(Response::new(NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<NodeUnpublishVolumeRequest>,
    ) -> Answer<NodeUnpublishVolumeResponse> {
        let request = request.into_inner();
        let target = Path::new(&request.target_path);
        disk::unmount(target)?;
        let _ = if target.is_dir() { fs::remove_dir(target) } else { fs::remove_file(target) };
        if let Some(volume) = self.volumes().get_mut(&request.volume_id) {
            volume.published.remove(&request.target_path);
        }
        let is_ephemeral = request.volume_id.starts_with("csi-");
        if is_ephemeral && self.volumes().remove(&request.volume_id).is_some() {
            let _ = fs::remove_dir_all(self.path(&request.volume_id));
        }
        self.done("NodeUnpublishVolume").await;
        Ok(Response::new(NodeUnpublishVolumeResponse {}))
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<NodeGetVolumeStatsRequest>,
    ) -> Answer<NodeGetVolumeStatsResponse> {
        let request = request.into_inner();
        if let Some(volume) = self.volumes().get(&request.volume_id) {
            let known = volume.published.contains(&request.volume_path);
            self.expect(known, "NodeGetVolumeStats: the path where it is published");
        }
        let usage = VolumeUsage {
            unit: volume_usage::Unit::Bytes.into(),
            total: 1000,
            used: 300,
            available: 600,
        };
        Ok(Response::new(NodeGetVolumeStatsResponse { usage: vec![usage] }))
    }

    async fn node_expand_volume(
        &self,
        request: Request<NodeExpandVolumeRequest>,
    ) -> Answer<NodeExpandVolumeResponse> {
        let request = request.into_inner();
        if let Some(volume) = self.volumes().get(&request.volume_id) {
            let known = volume.published.contains(&request.volume_path);
            self.expect(known, "NodeExpandVolume: the path where it is published");
        }
        let _ = fs::write(Path::new(&request.volume_path).join("expanded"), "");
        self.done("NodeExpandVolume").await;
        let capacity_bytes = request.capacity_range.map_or(0, |range| range.required_bytes);
        Ok(Response::new(NodeExpandVolumeResponse { capacity_bytes }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<NodeGetCapabilitiesRequest>,
    ) -> Answer<NodeGetCapabilitiesResponse> {
        let calls = [
            NodeCall::StageUnstageVolume,
            NodeCall::ExpandVolume,
            NodeCall::GetVolumeStats,
            NodeCall::SingleNodeMultiWriter,
        ];
        let capabilities = calls.map(|call| NodeServiceCapability {
            r#type: Some(node_service_capability::Type::Rpc(node_service_capability::Rpc {
                r#type: call.into(),
            })),
        });
        Ok(Response::new(NodeGetCapabilitiesResponse { capabilities: capabilities.into() }))
    }

    async fn node_get_info(&self, _: Request<NodeGetInfoRequest>) -> Answer<NodeGetInfoResponse> {
        let node_id = NODE.to_owned();
        let accessible_topology = Some(here());
        Ok(Response::new(NodeGetInfoResponse {
            node_id,
            max_volumes_per_node: self.max_volumes.load(Relaxed),
            accessible_topology,
        }))
    }
}

/// Names the driver, as `node-driver-registrar` does.
pub struct Registrar {
    pub name: String,
    pub endpoint: String,
}

#[tonic::async_trait]
impl Registration for Registrar {
    async fn get_info(&self, _: Request<InfoRequest>) -> Answer<PluginInfo> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".to_owned(),
            name: self.name.clone(),
            endpoint: self.endpoint.clone(),
            supported_versions: vec!["1.0.0".to_owned()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Answer<RegistrationStatusResponse> {
        let RegistrationStatus { plugin_registered, error } = request.into_inner();
        assert!(plugin_registered, "{error}");
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
