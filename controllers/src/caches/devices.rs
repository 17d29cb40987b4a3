//! What controllers keep of ResourceSlices, and the terms of the device caches.

use std::sync::Arc;

use skiff_client::cache::Entry;
use skiff_proto::Object;
use skiff_proto::model::Taint;
use skiff_proto::model::device::{ResourceClaim, ResourceSlice};

use super::term;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct SliceView {
    pub driver: String,
    pub pool: String,
    pub generation: i64,
    /// The `NoExecute` taints, each with the name of its device.
    pub evicting: Vec<(String, Taint)>,
}

pub fn slice(object: &Arc<Object>) -> Result<SliceView, serde_json::Error> {
    let spec = object.parse::<ResourceSlice>()?.spec;
    let evicting = spec.devices.iter().flat_map(|device| {
        let taints = device.taints.iter().filter(|taint| taint.effect == "NoExecute");
        taints.map(|taint| (device.name.clone(), taint.clone()))
    });
    let evicting = evicting.collect();
    Ok(SliceView {
        driver: spec.driver,
        pool: spec.pool.name,
        generation: spec.pool.generation,
        evicting,
    })
}

pub fn slice_terms(slice: &Entry<SliceView>) -> Vec<String> {
    vec![term::pool(&slice.value.driver, &slice.value.pool)]
}

pub fn claim_terms(claim: &Entry<ResourceClaim>) -> Vec<String> {
    claim.value.devices().iter().map(|device| term::pool(&device.driver, &device.pool)).collect()
}
