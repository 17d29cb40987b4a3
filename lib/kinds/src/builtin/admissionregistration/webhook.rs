//! MutatingWebhookConfigurations and ValidatingWebhookConfigurations.

use std::collections::HashSet;

use serde_json::Value;
use skiff_proto::Resource;

use super::client_config::{self, CLIENT_CONFIG};
use super::environment::compile_webhook_condition;
use super::{
    FAILURE_POLICY, GROUP, MATCH_CONDITION, MATCH_POLICY, REINVOCATION_POLICY,
    RULE_WITH_OPERATIONS, validate_match_conditions, validate_rule,
};
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::subdomain;
use crate::builtin::shared::selector::{self, LABEL_SELECTOR};
use crate::columns::{Column, Columns, age, name};
use crate::field_table::{FieldTable, tables};
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub const MUTATING_WEBHOOK_CONFIGURATIONS: Resource =
    Resource::new(GROUP, "v1", "mutatingwebhookconfigurations");
pub const VALIDATING_WEBHOOK_CONFIGURATIONS: Resource =
    Resource::new(GROUP, "v1", "validatingwebhookconfigurations");

pub(crate) static MUTATING: Kind = kind(
    MUTATING_WEBHOOK_CONFIGURATIONS,
    "MutatingWebhookConfiguration",
    "mutatingwebhookconfiguration",
    &MUTATING_CONFIGURATION,
);

pub(crate) static VALIDATING: Kind = kind(
    VALIDATING_WEBHOOK_CONFIGURATIONS,
    "ValidatingWebhookConfiguration",
    "validatingwebhookconfiguration",
    &VALIDATING_CONFIGURATION,
);

const fn kind(
    resource: Resource,
    kind: &'static str,
    singular: &'static str,
    fields: &'static FieldTable,
) -> Kind {
    Kind {
        resource,
        kind,
        singular,
        short_names: &[],
        categories: &["api-extensions"],
        namespaced: false,
        subresources: &[],
        fields,
        columns: &COLUMNS,
        defaults: |_| {},
        short_lived: false,
        rules: &RULES,
        default_roles: DefaultRoles::None,
        selectable: &[],
    }
}

static RULES: Rules = Rules { has_generation: true, validate, spec_warnings, ..Rules::DEFAULT };

/// `Some` and `Unknown` existed only in v1beta1, so every webhook supports dry run.
const SIDE_EFFECTS: &[&str] = &["None", "NoneOnDryRun"];

tables! {
    /// Registers webhooks that can change or reject an object before it is validated.
    static MUTATING_CONFIGURATION = "MutatingWebhookConfiguration" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// The webhooks, which are called in this order.
        2: objects("webhooks", &MUTATING_WEBHOOK).keyed(&["name"]).merge("name"),
    }

    /// A mutating webhook and the requests that it receives.
    static MUTATING_WEBHOOK = "MutatingWebhook" {
        /// Fully qualified name, such as sidecar.example.com.
        1: string("name").required(),
        /// How to reach the webhook.
        2: object("clientConfig", &CLIENT_CONFIG).required(),
        /// Operations and resources to send. A request must match one rule.
        3: objects("rules", &RULE_WITH_OPERATIONS),
        /// Whether a failed call rejects the request (Fail) or not (Ignore). Defaults to Fail.
        4: text("failurePolicy", "FailurePolicyType").one_of(&FAILURE_POLICY).pointer().or("Fail"),
        /// Equivalent, the default, also sends requests for other versions of a resource. Exact
        /// does not.
        9: text("matchPolicy", "MatchPolicyType").one_of(&MATCH_POLICY).pointer().or("Equivalent"),
        /// Selects requests by the labels of their namespace.
        5: object("namespaceSelector", &LABEL_SELECTOR).or_empty(),
        /// Selects requests by the labels of the new or the old object.
        11: object("objectSelector", &LABEL_SELECTOR).or_empty(),
        /// None, or NoneOnDryRun if the webhook skips its side effects in a dry run.
        6: text("sideEffects", "SideEffectClass").one_of(&SIDE_EFFECTS).pointer().always(),
        /// Time limit of one call, from 1 to 30 seconds. Defaults to 10.
        7: int32("timeoutSeconds").pointer().or_int(10),
        /// AdmissionReview versions that the webhook accepts, in order of preference.
        8: strings("admissionReviewVersions").required(),
        /// IfNeeded calls the webhook once more if a later plugin changed the object. Defaults to
        /// Never.
        10: text("reinvocationPolicy", "ReinvocationPolicyType")
            .one_of(&REINVOCATION_POLICY).pointer().or("Never"),
        /// Conditions that must all be true for a request to be sent. At most 64.
        12: objects("matchConditions", &MATCH_CONDITION).keyed(&["name"]).merge("name"),
    }

    /// Registers webhooks that can reject an object, but not change it.
    static VALIDATING_CONFIGURATION = "ValidatingWebhookConfiguration" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// The webhooks, which are called in parallel.
        2: objects("webhooks", &VALIDATING_WEBHOOK).keyed(&["name"]).merge("name"),
    }

    /// A validating webhook and the requests that it receives.
    static VALIDATING_WEBHOOK = "ValidatingWebhook" {
        /// Fully qualified name, such as images.example.com.
        1: string("name").required(),
        /// How to reach the webhook.
        2: object("clientConfig", &CLIENT_CONFIG).required(),
        /// Operations and resources to send. A request must match one rule.
        3: objects("rules", &RULE_WITH_OPERATIONS),
        /// Whether a failed call rejects the request (Fail) or not (Ignore). Defaults to Fail.
        4: text("failurePolicy", "FailurePolicyType").one_of(&FAILURE_POLICY).pointer().or("Fail"),
        /// Equivalent, the default, also sends requests for other versions of a resource. Exact
        /// does not.
        9: text("matchPolicy", "MatchPolicyType").one_of(&MATCH_POLICY).pointer().or("Equivalent"),
        /// Selects requests by the labels of their namespace.
        5: object("namespaceSelector", &LABEL_SELECTOR).or_empty(),
        /// Selects requests by the labels of the new or the old object.
        10: object("objectSelector", &LABEL_SELECTOR).or_empty(),
        /// None, or NoneOnDryRun if the webhook skips its side effects in a dry run.
        6: text("sideEffects", "SideEffectClass").one_of(&SIDE_EFFECTS).pointer().always(),
        /// Time limit of one call, from 1 to 30 seconds. Defaults to 10.
        7: int32("timeoutSeconds").pointer().or_int(10),
        /// AdmissionReview versions that the webhook accepts, in order of preference.
        8: strings("admissionReviewVersions").required(),
        /// Conditions that must all be true for a request to be sent. At most 64.
        11: objects("matchConditions", &MATCH_CONDITION).keyed(&["name"]).merge("name"),
    }
}

fn validate(configuration: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("webhooks");
    let mut names = HashSet::new();
    for (at, webhook) in list(configuration, "webhooks").iter().enumerate() {
        let (name, path) = (text(webhook, "name"), path.index(at));
        validate_name(&mut errors, &path.field("name"), name);
        validate_webhook(&mut errors, &path, webhook);
        if !name.is_empty() && !names.insert(name) {
            errors.duplicate(&path.field("name"), name);
        }
    }
    errors.into_vec()
}

fn validate_name(errors: &mut Errors, path: &Path<'_>, name: &str) {
    let faults = subdomain(name);
    if name.is_empty() {
        errors.required(path, "");
    } else if !faults.is_empty() {
        errors.invalid(path, name, &faults.join(","));
    } else if name.split('.').count() < 3 {
        let why = "should be a domain with at least three segments separated by dots";
        errors.invalid(path, name, why);
    }
}

fn validate_webhook(errors: &mut Errors, path: &Path<'_>, webhook: &Value) {
    for (at, rule) in list(webhook, "rules").iter().enumerate() {
        validate_rule(errors, &path.field("rules").index(at), rule);
    }
    errors.one_of_if_said(path, webhook, "failurePolicy", FAILURE_POLICY);
    errors.one_of_if_said(path, webhook, "matchPolicy", MATCH_POLICY);
    if webhook.get("sideEffects").is_none() {
        errors.required(&path.field("sideEffects"), "must specify one of None, NoneOnDryRun");
    }
    errors.one_of_if_said(path, webhook, "sideEffects", SIDE_EFFECTS);
    if let Some(seconds) = number(webhook, "timeoutSeconds").filter(|s| !(1..=30).contains(s)) {
        let why = "the timeout value must be between 1 and 30 seconds";
        errors.invalid(&path.field("timeoutSeconds"), seconds, why);
    }
    for key in ["namespaceSelector", "objectSelector"] {
        selector::validate(errors, &path.field(key), &webhook[key]);
    }
    errors.one_of_if_said(path, webhook, "reinvocationPolicy", REINVOCATION_POLICY);
    client_config::validate(errors, &path.field("clientConfig"), &webhook["clientConfig"]);
    validate_match_conditions(errors, path, webhook, &compile_webhook_condition);
    let path = path.field("admissionReviewVersions");
    match list(webhook, "admissionReviewVersions") {
        [] => errors.required(&path, "must specify one of v1, v1beta1"),
        versions => client_config::validate_review_versions(errors, &path, versions),
    }
}

/// Warns about rules that name a resource which no webhook may block.
fn spec_warnings(configuration: &Value, _is_new: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    for (at, webhook) in list(configuration, "webhooks").iter().enumerate() {
        for exempt in ["leases", "nodes/status"] {
            let mut rules = list(webhook, "rules").iter();
            if rules.any(|rule| list(rule, "resources").iter().any(|entry| entry == exempt)) {
                warnings.push(format!(
                    "webhooks[{at}].rules: for {exempt}, failed calls are always ignored, and the heartbeats of nodes and of the control plane are not sent"
                ));
            }
        }
    }
    warnings
}

static COLUMNS: Columns = Columns {
    columns: &[Column::NAME, Column::integer("Webhooks", "Number of webhooks."), Column::AGE],
    cells: |o, now| vec![name(o), list(o, "webhooks").len().into(), age(o, now)],
};
