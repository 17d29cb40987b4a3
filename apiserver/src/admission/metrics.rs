//! Kubernetes' metrics for admission webhooks and policies. Each has a bounded number of series.

use std::time::{Duration, Instant};

use skiff_kit::metrics::{CounterVec, HistogramVec, Page};

const POLICY_BUCKETS: &[f64] = &[0.0000005, 0.001, 0.01, 0.1, 1.0];

static WEBHOOK_SECONDS: HistogramVec<4> = HistogramVec::new(
    "apiserver_admission_webhook_admission_duration_seconds",
    "Duration of admission webhook calls.",
    ["name", "operation", "rejected", "type"],
    &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0],
);
static WEBHOOK_REQUESTS: CounterVec<5> = CounterVec::new(
    "apiserver_admission_webhook_request_total",
    "Admission webhook calls.",
    ["code", "name", "operation", "rejected", "type"],
);
static WEBHOOK_REJECTIONS: CounterVec<5> = CounterVec::new(
    "apiserver_admission_webhook_rejection_count",
    "Requests rejected by an admission webhook or by its failure.",
    ["error_type", "name", "operation", "rejection_code", "type"],
);
static WEBHOOK_FAIL_OPEN: CounterVec<2> = CounterVec::new(
    "apiserver_admission_webhook_fail_open_count",
    "Failed admission webhook calls that were ignored.",
    ["name", "type"],
);
const CONDITION_LABELS: [&str; 4] = ["kind", "name", "operation", "type"];
static CONDITION_SECONDS: HistogramVec<4> = HistogramVec::new(
    "apiserver_admission_match_condition_evaluation_seconds",
    "Duration of match conditions that were false or failed.",
    CONDITION_LABELS,
    &[0.001, 0.005, 0.01, 0.025, 0.1, 0.2, 0.25],
);
static CONDITION_ERRORS: CounterVec<4> = CounterVec::new(
    "apiserver_admission_match_condition_evaluation_errors_total",
    "Failed evaluations of match conditions.",
    CONDITION_LABELS,
);
pub static CONDITION_EXCLUSIONS: CounterVec<4> = CounterVec::new(
    "apiserver_admission_match_condition_exclusions_total",
    "Requests that match conditions kept from a webhook.",
    CONDITION_LABELS,
);
const CHECK_LABELS: [&str; 4] = ["enforcement_action", "error_type", "policy", "policy_binding"];
static CHECKS: CounterVec<4> = CounterVec::new(
    "apiserver_validating_admission_policy_check_total",
    "Validations that were false or failed.",
    CHECK_LABELS,
);
static CHECK_SECONDS: HistogramVec<4> = HistogramVec::new(
    "apiserver_validating_admission_policy_check_duration_seconds",
    "Duration of policy evaluations with a false or failed validation.",
    CHECK_LABELS,
    POLICY_BUCKETS,
);
const MUTATION_LABELS: [&str; 3] = ["error_type", "policy", "policy_binding"];
static MUTATIONS: CounterVec<3> = CounterVec::new(
    "apiserver_mutating_admission_policy_check_total",
    "Evaluated mutations.",
    MUTATION_LABELS,
);
static MUTATION_SECONDS: HistogramVec<3> = HistogramVec::new(
    "apiserver_mutating_admission_policy_check_duration_seconds",
    "Duration of mutations.",
    MUTATION_LABELS,
    POLICY_BUCKETS,
);

pub fn write(page: &mut Page) {
    [&WEBHOOK_SECONDS, &CONDITION_SECONDS, &CHECK_SECONDS].iter().for_each(|m| m.write(page));
    [&WEBHOOK_REQUESTS, &WEBHOOK_REJECTIONS].iter().for_each(|m| m.write(page));
    [&CONDITION_ERRORS, &CONDITION_EXCLUSIONS, &CHECKS].iter().for_each(|m| m.write(page));
    WEBHOOK_FAIL_OPEN.write(page);
    MUTATIONS.write(page);
    MUTATION_SECONDS.write(page);
}

/// The result of a webhook call, with the HTTP status code.
#[derive(Clone, Copy)]
pub(super) enum Outcome {
    Allowed,
    Denied(u16),
    Failed(u16),
    FailedOpen(u16),
    InvalidPatch,
}

pub(super) fn webhook([name, operation, step]: [&str; 3], outcome: Outcome, started: Instant) {
    let (code, rejection) = match outcome {
        Outcome::Allowed => (200, None),
        Outcome::Denied(code) => (code, Some("no_error")),
        Outcome::Failed(code) => (code, Some("calling_webhook_error")),
        Outcome::InvalidPatch => (0, Some("apiserver_internal_error")),
        Outcome::FailedOpen(code) => {
            WEBHOOK_FAIL_OPEN.add([name, step], 1);
            (code, None)
        }
    };
    let (code, rejected) = (code.min(600).to_string(), rejection.is_some().to_string());
    WEBHOOK_SECONDS.observe([name, operation, &rejected, step], started.elapsed());
    WEBHOOK_REQUESTS.add([&code, name, operation, &rejected, step], 1);
    if let Some(error_type) = rejection {
        WEBHOOK_REJECTIONS.add([error_type, name, operation, &code, step], 1);
    }
}

/// As in Kubernetes, conditions that all hold are not recorded.
pub(super) fn conditions<E>(labels: [&str; 4], result: &Result<bool, E>, started: Instant) {
    if !matches!(result, Ok(true)) {
        CONDITION_SECONDS.observe(labels, started.elapsed());
    }
    if result.is_err() {
        CONDITION_ERRORS.add(labels, 1);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorType {
    Compile,
    OutOfBudget,
    /// As in Kubernetes, a validation that is false has this type too.
    Invalid,
}

impl ErrorType {
    fn label(self) -> &'static str {
        match self {
            Self::Compile => "compile_error",
            Self::OutOfBudget => "out_of_budget",
            Self::Invalid => "invalid_error",
        }
    }
}

pub(super) fn check(action: &str, error: ErrorType, policy: &str, binding: &str, took: Duration) {
    let labels = [action, error.label(), policy, binding];
    CHECKS.add(labels, 1);
    CHECK_SECONDS.observe(labels, took);
}

pub(super) fn mutation(error: Option<ErrorType>, policy: &str, binding: &str, took: Duration) {
    let labels = [error.map_or("no_error", ErrorType::label), policy, binding];
    MUTATIONS.add(labels, 1);
    MUTATION_SECONDS.observe(labels, took);
}
