//! projected volumes: several sources in one folder, among them tokens of the service account.

use skiff_proto::model::{SecretProjection, SecretVolume, Volume, VolumeProjection};

use super::error::MountError;
use super::files::Files;
use super::plugin::{Mounted, Plugin, Request, Spec};
use super::{config_map, downward_api, secret};
use crate::tokens::TokenRequest;

pub struct Projected;

impl Plugin for Projected {
    fn name(&self) -> &'static str {
        "kubernetes.io/projected"
    }

    fn supports(&self, spec: &Spec<'_>) -> bool {
        spec.volume.projected.is_some()
    }

    fn set_up(&self, request: &Request<'_>) -> Result<Mounted, MountError> {
        let volume = request.spec.volume;
        let projected = volume.projected.as_ref().ok_or(MountError::NoPlugin)?;
        let mut files = Files::new(projected.default_mode);
        for source in &projected.sources {
            gather(&mut files, source, request)?;
        }
        files.write(request, holds_secrets(volume))
    }
}

fn holds_secrets(volume: &Volume) -> bool {
    let mut sources = volume.projected.iter().flat_map(|projected| &projected.sources);
    sources.any(|s| s.secret.is_some() || s.service_account_token.is_some())
}

fn gather(
    files: &mut Files,
    source: &VolumeProjection,
    request: &Request<'_>,
) -> Result<(), MountError> {
    if let Some(token) = &source.service_account_token {
        let held = request.lookups.tokens.get(&TokenRequest::of(token));
        files.add(&token.path, held.ok_or(MountError::NoToken)?.clone().into(), None)?;
    }
    if source.cluster_trust_bundle.as_ref().is_some_and(|bundle| !bundle.optional) {
        return Err(MountError::TrustBundle);
    }
    if let Some(map) = &source.config_map {
        config_map::gather(files, map, request.lookups)?;
    }
    if let Some(SecretProjection { name, items, optional }) = source.secret.clone() {
        let volume = SecretVolume { secret_name: name, items, optional, ..Default::default() };
        secret::gather(files, &volume, request.lookups)?;
    }
    if let Some(downward) = &source.downward_api {
        downward_api::gather(files, &downward.items, request)?;
    }
    Ok(())
}
