//! Passes the controllers' calls to a driver on this node, adapted to the driver's capabilities.

use std::path::Path;

use skiff_proto::csi::{Call, DriverAnswer, DriverCall, count_writers};
use skiff_proto::grpc::csi::v1::controller_client::ControllerClient;
use skiff_proto::grpc::csi::v1::controller_service_capability::Type;
use skiff_proto::grpc::csi::v1::controller_service_capability::rpc::Type as Capability;
use skiff_proto::grpc::csi::v1::{ControllerGetCapabilitiesRequest, ControllerServiceCapability};
use tonic::Code;

use super::{Driver, DriverError, call, expand};

pub async fn answer(root: &Path, request: DriverCall) -> DriverAnswer {
    let Some(driver) = Driver::find(root, &request.driver) else {
        let why = format!("driver {} is not registered on this node", request.driver);
        return failed(Code::Unavailable, why);
    };
    match forward(root, &driver, request).await {
        Ok(answer) => answer,
        Err(DriverError::Call(status)) if std::error::Error::source(&status).is_none() => {
            failed(status.code(), status.message())
        }
        Err(why @ DriverError::Timeout(_)) => failed(Code::DeadlineExceeded, why.to_string()),
        // The connection failed, so the driver may have done the work.
        Err(why) => failed(Code::Unavailable, why.to_string()),
    }
}

fn failed(code: Code, message: impl Into<String>) -> DriverAnswer {
    DriverAnswer::Failed { code: code.into(), message: message.into() }
}

fn lacks(feature: &str) -> DriverAnswer {
    failed(Code::InvalidArgument, format!("the driver does not support {feature}"))
}

async fn forward(
    root: &Path,
    driver: &Driver,
    request: DriverCall,
) -> Result<DriverAnswer, DriverError> {
    if let Call::ExpandOnNode(request) = request.call {
        return match driver.expands {
            true => expand(root, driver, request).await,
            false => Ok(lacks("NodeExpandVolume")),
        };
    }
    let mut client = ControllerClient::new(driver.connect().await?);
    let listed = client.controller_get_capabilities(ControllerGetCapabilitiesRequest {});
    let rpc = |one: ControllerServiceCapability| one.r#type.map(|Type::Rpc(rpc)| rpc.r#type());
    let listed: Vec<_> = call(listed).await?.capabilities.into_iter().filter_map(rpc).collect();
    Ok(match adapt(request, &listed, driver.expands) {
        Ok(Call::Create(request) | Call::CreateWithAttributes(request)) => {
            DriverAnswer::Create(call(client.create_volume(request)).await?)
        }
        Ok(Call::Delete(request)) => {
            call(client.delete_volume(request)).await.map(|_| DriverAnswer::Done)?
        }
        Ok(Call::Modify(request)) => {
            call(client.controller_modify_volume(request)).await.map(|_| DriverAnswer::Done)?
        }
        Ok(Call::Publish(request)) => {
            DriverAnswer::Publish(call(client.controller_publish_volume(request)).await?)
        }
        Ok(Call::Unpublish(request)) => {
            call(client.controller_unpublish_volume(request)).await.map(|_| DriverAnswer::Done)?
        }
        Ok(Call::Expand(request)) => {
            DriverAnswer::Expand(call(client.controller_expand_volume(request)).await?)
        }
        Ok(Call::ExpandOnNode(_)) => DriverAnswer::Unsupported,
        Err(answer) => *answer,
    })
}

/// Returns the call to make, or the answer if the driver lacks a capability for it. Pure.
fn adapt(
    DriverCall { mut call, is_for_one_pod, .. }: DriverCall,
    capabilities: &[Capability],
    expands_on_node: bool,
) -> Result<Call, Box<DriverAnswer>> {
    let has = |capability| capabilities.contains(&capability);
    let require = |capability, otherwise| has(capability).then_some(()).ok_or(Box::new(otherwise));
    let volume_capabilities = match &mut call {
        Call::Create(request) | Call::CreateWithAttributes(request) => {
            require(Capability::CreateDeleteVolume, DriverAnswer::Unsupported)?;
            // A driver ignores the fields that it does not know.
            if request.volume_content_source.is_some() {
                require(Capability::CloneVolume, lacks("volume cloning"))?;
            }
            if !request.mutable_parameters.is_empty() {
                require(Capability::ModifyVolume, lacks("VolumeAttributesClasses"))?;
            }
            &mut request.volume_capabilities[..]
        }
        Call::Publish(request) => {
            require(Capability::PublishUnpublishVolume, DriverAnswer::Unsupported)?;
            request.readonly &= has(Capability::PublishReadonly);
            request.volume_capability.as_mut_slice()
        }
        Call::Unpublish(_) => {
            require(Capability::PublishUnpublishVolume, DriverAnswer::Unsupported)?;
            &mut []
        }
        Call::Expand(request) => {
            let otherwise =
                if expands_on_node { DriverAnswer::Unsupported } else { lacks("volume expansion") };
            require(Capability::ExpandVolume, otherwise)?;
            request.volume_capability.as_mut_slice()
        }
        Call::Modify(_) => {
            require(Capability::ModifyVolume, lacks("VolumeAttributesClasses"))?;
            &mut []
        }
        Call::Delete(_) | Call::ExpandOnNode(_) => &mut [],
    };
    if has(Capability::SingleNodeMultiWriter) {
        volume_capabilities.iter_mut().for_each(|one| count_writers(one, is_for_one_pod));
    }
    Ok(call)
}

#[cfg(test)]
mod tests {
    use skiff_proto::csi::capability;
    use skiff_proto::grpc::csi::v1::volume_capability::access_mode::Mode;
    use skiff_proto::grpc::csi::v1::{ControllerPublishVolumeRequest, CreateVolumeRequest};

    use super::*;

    fn request(call: Call, is_for_one_pod: bool) -> DriverCall {
        DriverCall { driver: "d".into(), call, is_for_one_pod }
    }

    #[test]
    fn arguments_follow_the_drivers_capabilities() {
        let check = |more: Capability, is_for_one_pod, expected: (Mode, bool)| {
            let publish = Call::Publish(ControllerPublishVolumeRequest {
                volume_capability: Some(capability(&[], false, "", &[])),
                readonly: true,
                ..Default::default()
            });
            let has = [Capability::PublishUnpublishVolume, more];
            let adapted = adapt(request(publish, is_for_one_pod), &has, false);
            let Ok(Call::Publish(sent)) = adapted else { panic!("{adapted:?}") };
            let mode = sent.volume_capability.and_then(|c| c.access_mode).expect("a mode").mode();
            assert_eq!((mode, sent.readonly), expected);
        };
        check(Capability::PublishReadonly, true, (Mode::SingleNodeWriter, true));
        check(Capability::SingleNodeMultiWriter, false, (Mode::SingleNodeMultiWriter, false));
        check(Capability::SingleNodeMultiWriter, true, (Mode::SingleNodeSingleWriter, false));
    }

    #[test]
    fn a_call_needs_its_capability() {
        let check = |call, expands_on_node, expected| {
            let has = [Capability::CreateDeleteVolume];
            assert_eq!(adapt(request(call, false), &has, expands_on_node), Err(Box::new(expected)));
        };
        check(Call::Publish(Default::default()), false, DriverAnswer::Unsupported);
        check(Call::Expand(Default::default()), true, DriverAnswer::Unsupported);
        check(Call::Expand(Default::default()), false, lacks("volume expansion"));
        let mutable_parameters = [("iops".to_owned(), "9".to_owned())].into();
        let create = CreateVolumeRequest { mutable_parameters, ..Default::default() };
        check(Call::CreateWithAttributes(create), false, lacks("VolumeAttributesClasses"));
        let volume_content_source = Some(Default::default());
        let create = CreateVolumeRequest { volume_content_source, ..Default::default() };
        check(Call::Create(create), false, lacks("volume cloning"));
    }
}
