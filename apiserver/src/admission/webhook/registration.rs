//! Webhook configurations, prepared for matching and calling.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use skiff_kinds::builtin::admissionregistration::client_config::{ClientConfig, ReviewVersion};
use skiff_kinds::builtin::admissionregistration::environment::compile_webhook_condition;
use skiff_kinds::validation::{list, text};
use skiff_proto::Object;

use crate::admission::Cluster;
use crate::admission::matcher::{Condition, Matcher};
use crate::webhook_client::WebhookClient;

pub struct Webhook {
    pub configuration: String,
    pub name: String,
    pub matcher: Matcher,
    pub conditions: Vec<Condition>,
    pub ignores_failures: bool,
    pub is_reinvoked: bool,
    pub timeout: Duration,
    pub version: ReviewVersion,
    pub client: Arc<WebhookClient>,
}

/// The webhooks of all configurations, in order. Those whose `clientConfig` is unchanged keep their
/// connections.
pub fn load(
    configurations: &[Arc<Object>],
    previous: Option<&Vec<Webhook>>,
    cluster: &Cluster,
) -> Vec<Webhook> {
    let previous = previous.into_iter().flatten().map(|webhook| &webhook.client);
    let mut clients: HashMap<ClientConfig, Arc<WebhookClient>> =
        previous.map(|client| (client.config().clone(), client.clone())).collect();
    let mut webhooks = Vec::new();
    for configuration in configurations {
        let parsed: Value = configuration.parse().unwrap_or_default();
        for webhook in list(&parsed, "webhooks") {
            // Every call with the default fails, so the failurePolicy applies to a damaged one.
            let config = ClientConfig::deserialize(&webhook["clientConfig"]).unwrap_or_default();
            let client = clients.entry(config).or_insert_with_key(|config| {
                Arc::new(WebhookClient::new(config.clone(), Arc::downgrade(cluster.egress())))
            });
            let conditions = list(webhook, "matchConditions").iter();
            webhooks.push(Webhook {
                configuration: configuration.name().to_owned(),
                name: text(webhook, "name").to_owned(),
                matcher: Matcher::of_webhook(webhook),
                conditions: conditions
                    .map(|condition| compile_webhook_condition(text(condition, "expression")))
                    .collect(),
                ignores_failures: webhook["failurePolicy"] == "Ignore",
                is_reinvoked: webhook["reinvocationPolicy"] == "IfNeeded",
                timeout: Duration::from_secs(webhook["timeoutSeconds"].as_u64().unwrap_or(10)),
                version: ReviewVersion::preferred(list(webhook, "admissionReviewVersions")),
                client: client.clone(),
            });
        }
    }
    webhooks
}
