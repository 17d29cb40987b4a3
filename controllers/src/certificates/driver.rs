//! Looks at each request when it changes, and when its time is up.

use std::sync::Arc;
use std::time::SystemTime;

use serde_json::Value;
use skiff_client::Queue;
use skiff_proto::{ObjectKey, resource};

use super::plan;
use crate::caches::{Caches, read};
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer};

pub struct CertificateController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
}

impl CertificateController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::new(),
        });
        context.caches.signing_requests.enqueue(&controller.queue);
        Workers::new("certificates", &controller, &controller.queue)
    }
}

impl Reconcile for CertificateController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let found = self.caches.signing_requests.get(key);
        let Some(request) = found.as_ref().and_then(read::<Value, _>) else {
            return Ok(Activation::default());
        };
        let left = plan::left(&request.value, SystemTime::now());
        if !left.is_zero() {
            return Ok(Activation::default().recheck(left));
        }
        self.writer.delete_object(&resource::CERTIFICATE_SIGNING_REQUESTS, &request.object).await?;
        Ok(Activation::of(1))
    }
}
