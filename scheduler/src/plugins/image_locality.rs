//! ImageLocality: a pod prefers the nodes that already have its images.

use crate::framework::{MAX_SCORE, NodeScore, Normalize, Score};
use crate::nodes::{NodeState, Nodes};
use crate::pod::PodInfo;

pub struct ImageLocality;

/// Up to this size, a pull is too quick to matter.
const MIN_BYTES: i64 = 23 << 20;
/// For each image of the pod. More does not raise the score.
const MAX_BYTES: i64 = 1000 << 20;

impl Score for ImageLocality {
    fn prepare<'a>(
        &'a self,
        pod: &'a PodInfo,
        nodes: &'a Nodes,
        _: &[&NodeState],
    ) -> Option<NodeScore<'a>> {
        // An image counts by the part of the nodes that have it. Otherwise all replicas would follow
        // the first one to its node.
        let with_spread = |image: &'a String| {
            let holders = nodes.holders_of(image);
            (holders > 0).then(|| (image, f64::from(holders) / nodes.len() as f64))
        };
        let images: Vec<(&String, f64)> = pod.images.iter().filter_map(with_spread).collect();
        if images.is_empty() {
            return None;
        }
        let max_bytes = MAX_BYTES * pod.images.len() as i64;
        let score = move |node: &NodeState| {
            let present = images
                .iter()
                .filter_map(|(image, spread)| Some(*node.info.images.get(*image)? as f64 * spread));
            let bytes = (present.sum::<f64>() as i64).clamp(MIN_BYTES, max_bytes);
            Some(MAX_SCORE * (bytes - MIN_BYTES) / (max_bytes - MIN_BYTES))
        };
        Some(NodeScore { score: Box::new(score), normalize: Normalize::AsIs })
    }
}
