//! Pulls a pod's images with its pull secrets.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use skiff_client::event::Recorder;
use skiff_proto::model::{Container, Pod, Secret};
use skiff_registry::keyring;

use super::objects::{Kind, Objects, Reference};
use crate::image::gc::ImageGc;
use crate::image::{ImageFailure, Images};
use crate::pod::reference::{about_container, about_pod};
use crate::ports::Image;

pub struct PodImages {
    pub images: Images,
    pub gc: Arc<ImageGc>,
    pub objects: Arc<Objects>,
    pub recorder: Recorder,
}

impl PodImages {
    /// Ensures the images of these containers concurrently. The results are in the same order.
    pub(super) async fn of_containers(
        &self,
        pod: &Pod,
        containers: Vec<&Container>,
    ) -> Vec<Result<Image, ImageFailure>> {
        let secrets = &self.pull_secrets(pod).await;
        let mut pulls = Vec::new();
        for container in containers {
            pulls.push(async move {
                self.images.ensure(&about_container(pod, container), container, secrets).await
            });
        }
        let images = join_all(pulls).await;
        self.gc.wake();
        images
    }

    pub(super) async fn of_volume(
        &self,
        pod: &Pod,
        reference: &str,
        pull_policy: &str,
    ) -> Result<Image, ImageFailure> {
        let (image, image_pull_policy) = (reference.to_owned(), pull_policy.to_owned());
        let container = Container { image, image_pull_policy, ..Default::default() };
        self.images.ensure(&about_pod(pod), &container, &self.pull_secrets(pod).await).await
    }

    /// The pod's usable pull secrets, in its order. The others are reported in an Event.
    async fn pull_secrets(&self, pod: &Pod) -> Vec<Secret> {
        let names = pod.spec.image_pull_secrets.iter().map(|secret| &secret.name);
        let names: Vec<&String> = names.filter(|name| !name.is_empty()).collect();
        let reference = |name: &&String| Reference { kind: Kind::Secret, name: (*name).clone() };
        let wanted: BTreeSet<Reference> = names.iter().map(reference).collect();
        let found = self.objects.lookup(&pod.metadata.namespace, &wanted).await;
        let found = found.map(|lookups| lookups.secrets).unwrap_or_default();
        let (mut secrets, mut failed) = (Vec::new(), Vec::new());
        for name in names {
            match found.get(name).map(|secret| (secret, keyring::validate(secret))) {
                Some((secret, Ok(()))) => secrets.push(secret.clone()),
                Some((_, Err(error))) => failed.push(format!("{name}: {error}")),
                None => failed.push(name.clone()),
            }
        }
        if !failed.is_empty() {
            let text = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                failed.join(", ")
            );
            self.recorder.warning(&about_pod(pod), "FailedToRetrieveImagePullSecret", text);
        }
        secrets
    }
}
