//! How objects of one version become those of another.

use serde_json::Value;

use crate::builtin::admissionregistration::client_config;
use crate::custom::errors::{Errors, error};
use crate::path::Path;
use crate::validation::{self, list, text};

pub(super) fn validate(errors: &mut Errors, conversion: &Value, path: &Path<'_>) {
    let strategy_path = path.field("strategy");
    let webhook = conversion.get("webhook");
    // Upstream's names for these places.
    let (client_path, versions_path) =
        (path.field("webhookClientConfig"), path.field("conversionReviewVersions"));
    match text(conversion, "strategy") {
        "Webhook" => {
            let none = Value::Null;
            let webhook = webhook.unwrap_or(&none);
            let mut found = validation::Errors::default();
            match webhook.get("clientConfig") {
                None => found.required(&client_path, "required when strategy is set to Webhook"),
                Some(config) => client_config::validate(&mut found, &client_path, config),
            }
            match list(webhook, "conversionReviewVersions") {
                [] => found.required(&versions_path, ""),
                all => client_config::validate_review_versions(&mut found, &versions_path, all),
            }
            errors
                .extend(found.into_vec().into_iter().map(|e| error(e.field, e.reason, e.message)));
            return;
        }
        "None" => {}
        "" => errors.required(strategy_path, ""),
        other => errors.not_supported(strategy_path, &other.into(), &["None", "Webhook"]),
    }
    let why = "should not be set when strategy is not set to Webhook";
    if webhook.is_some_and(|webhook| webhook.get("clientConfig").is_some()) {
        errors.forbidden(client_path, why);
    }
    if webhook.is_some_and(|webhook| !list(webhook, "conversionReviewVersions").is_empty()) {
        errors.forbidden(versions_path, why);
    }
}
