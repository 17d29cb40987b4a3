//! Converts custom objects by calling the webhook of their CRD.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_kinds::custom::Definition;
use skiff_kinds::custom::conversion::{ConversionError, ConversionWebhook};
use skiff_kinds::validation::text;
use skiff_proto::Status;

use crate::egress::Egress;
use crate::storage::codec::Converter;
use crate::webhook_client::{CallLimits, WebhookClient};

/// Some webhooks return the request together with the response.
const LIMITS: CallLimits =
    CallLimits { timeout: Duration::from_secs(30), max_response_bytes: 16 << 20 };

pub struct WebhookConverter {
    /// Weak, because it holds the storage whose codec owns this converter.
    egress: Weak<Egress>,
    /// By the name of the CRD.
    clients: Mutex<HashMap<Box<str>, CachedClient>>,
}

struct CachedClient {
    definition: Weak<Definition>,
    client: Arc<WebhookClient>,
}

impl WebhookConverter {
    pub fn new(egress: &Arc<Egress>) -> Self {
        Self { egress: Arc::downgrade(egress), clients: Mutex::default() }
    }

    fn client(&self, crd: &Arc<Definition>, webhook: &ConversionWebhook) -> Arc<WebhookClient> {
        let mut clients = self.clients.lock();
        if let Some(cached) =
            clients.get(&crd.name).filter(|c| *c.client.config() == webhook.client)
        {
            return cached.client.clone();
        }
        clients.retain(|_, cached| cached.definition.strong_count() > 0);
        let client = Arc::new(WebhookClient::new(webhook.client.clone(), self.egress.clone()));
        let cached = CachedClient { definition: Arc::downgrade(crd), client: client.clone() };
        clients.insert(crd.name.clone(), cached);
        client
    }
}

#[async_trait]
impl Converter for WebhookConverter {
    fn handles(&self, definition: &Definition) -> bool {
        definition.conversion_webhook.is_some()
    }

    async fn convert(
        &self,
        definition: &Arc<Definition>,
        objects: Vec<Value>,
        api_version: &str,
    ) -> Result<Vec<Value>, Status> {
        let Some(webhook) = &definition.conversion_webhook else { return Ok(objects) };
        let client = self.client(definition, webhook);
        convert(&client, webhook, &objects, api_version).await.map_err(|error| {
            let from = objects.first().map_or("", |object| text(object, "apiVersion"));
            let kind = &definition.names.kind;
            Status::internal(format!("conversion webhook for {from}, Kind={kind} {error}"))
        })
    }
}

async fn convert(
    client: &WebhookClient,
    webhook: &ConversionWebhook,
    objects: &[Value],
    api_version: &str,
) -> Result<Vec<Value>, ConversionError> {
    let uid = uuid::Uuid::new_v4().to_string();
    let review = client.post(webhook.request(&uid, api_version, objects).into(), LIMITS).await;
    let review = review.map_err(|error| ConversionError::Failed(error.to_string()))?;
    webhook.converted(review, &uid, api_version, objects)
}
