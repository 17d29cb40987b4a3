//! PriorityLevelConfigurations: how many requests of one class run at once, and how the rest wait.

use serde_json::Value;

use super::{EXEMPT, PRIORITY_LEVELS, default_objects, validate_status};
use crate::builtin::shared::meta::OBJECT_META;
use crate::columns::{Column, Columns, age, name};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::{ALL_METADATA, Rules};
use crate::validation::{Errors, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: PRIORITY_LEVELS,
    kind: "PriorityLevelConfiguration",
    singular: "prioritylevelconfiguration",
    namespaced: false,
    subresources: &["status"],
    fields: &PRIORITY_LEVEL,
    columns: &COLUMNS,
    rules: &RULES,
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    has_generation: true,
    status_keeps: ALL_METADATA,
    validate,
    validate_status,
    ..Rules::DEFAULT
};

tables! {
    /// A share of the API server's concurrency, for the requests that FlowSchemas assign to it.
    static PRIORITY_LEVEL = "PriorityLevelConfiguration" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &SPEC).always(),
        3: object("status", &STATUS).always(),
    }

    /// The limits of a priority level.
    static SPEC = "PriorityLevelConfigurationSpec" {
        /// Limited, or Exempt for the level named exempt, whose requests never wait.
        1: text("type", "PriorityLevelEnablement").required(),
        /// Required if the type is Limited.
        2: object("limited", &LIMITED),
        /// Allowed if the type is Exempt.
        3: object("exempt", &EXEMPT_LEVEL),
    }

    /// The seats of a limited priority level. Each running request occupies one seat.
    static LIMITED = "LimitedPriorityLevelConfiguration" {
        /// The server's seats are divided among all levels in proportion to this value. Defaults
        /// to 30.
        1: int32("nominalConcurrencyShares").pointer().or_int(30),
        /// What happens to a request that finds no free seat.
        2: object("limitResponse", &LIMIT_RESPONSE).always(),
        /// Percentage of this level's seats that other levels may borrow while they are idle.
        /// Defaults to 0.
        3: int32("lendablePercent").pointer().or_int(0),
        /// How many seats this level may borrow, as a percentage of its own. Unlimited if unset.
        4: int32("borrowingLimitPercent").pointer(),
    }

    /// The seats that are set aside for exempt requests.
    static EXEMPT_LEVEL = "ExemptPriorityLevelConfiguration" {
        /// Reduces the seats of the limited levels. It does not limit exempt requests. Defaults
        /// to 0.
        1: int32("nominalConcurrencyShares").pointer().or_int(0),
        /// Percentage of this level's seats that other levels may borrow while they are idle.
        /// Defaults to 0.
        2: int32("lendablePercent").pointer().or_int(0),
    }

    /// What happens to a request that finds no free seat.
    static LIMIT_RESPONSE = "LimitResponse" {
        /// Queue to let it wait, or Reject to fail it with status 429.
        1: text("type", "LimitResponseType").required(),
        /// Required if the type is Queue.
        2: object("queuing", &QUEUING),
    }

    /// The queues of a priority level.
    static QUEUING = "QueuingConfiguration" {
        /// Number of queues. They are served in turn. Defaults to 64.
        1: int32("queues").or_int(64),
        /// Number of queues that one flow can use. A request joins the shortest. Defaults to 8.
        2: int32("handSize").or_int(8),
        /// Number of requests that can wait in one queue. Defaults to 50.
        3: int32("queueLengthLimit").or_int(50),
    }

    /// The state of a priority level.
    static STATUS = "PriorityLevelConfigurationStatus" {
        /// Conditions of the priority level.
        1: objects("conditions", &CONDITION).keyed(&["type"]).merge("type"),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static CONDITION = "PriorityLevelConfigurationCondition" {
        /// Name of the condition.
        1: text("type", "PriorityLevelConfigurationConditionType"),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus"),
        /// When the condition's status last changed.
        3: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        4: string("reason"),
        /// Explanation of the status, for people to read.
        5: string("message"),
    }
}

const MAX_QUEUES: i64 = 10_000_000;
/// Kubernetes picks a flow's queues from this many bits of a hash.
const MAX_HASH_BITS: f64 = 60.0;
/// Reserved for the conversion to and from `v1beta3`.
const RESERVED_ANNOTATION: &str = "flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares";

fn validate(level: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (name, spec, path) = (text(&level["metadata"], "name"), &level["spec"], root.field("spec"));
    if level["metadata"]["annotations"].get(RESERVED_ANNOTATION).is_some() {
        let why = format!("annotation '{RESERVED_ANNOTATION}' is forbidden");
        errors.forbidden(&root.field("metadata").field("annotations"), &why);
    }
    let level_type = text(spec, "type");
    if (name == EXEMPT) != (level_type == "Exempt") {
        let why = "must be 'Exempt' if and only if `name` is 'exempt'";
        errors.invalid(&path.field("type"), level_type, why);
    }
    let (limited_path, exempt_path) = (path.field("limited"), path.field("exempt"));
    match level_type {
        "Exempt" => {
            if spec.get("limited").is_some() {
                errors.forbidden(&limited_path, "must be nil if the type is not Limited");
            }
            validate_shares(&mut errors, &exempt_path, &spec["exempt"]);
            validate_lending(&mut errors, &exempt_path, &spec["exempt"]);
        }
        "Limited" => {
            if spec.get("exempt").is_some() {
                errors.forbidden(&exempt_path, "must be nil if the type is Limited");
            }
            match spec.get("limited") {
                Some(limited) => {
                    validate_shares(&mut errors, &limited_path, limited);
                    let response_path = limited_path.field("limitResponse");
                    validate_response(&mut errors, &response_path, &limited["limitResponse"]);
                    validate_lending(&mut errors, &limited_path, limited);
                }
                None => errors.required(&limited_path, "must not be empty when type is Limited"),
            }
        }
        other => errors.not_supported(&path.field("type"), other, &["Exempt", "Limited"]),
    }
    if let Some(fixed) = default_objects::mandatory(name, default_objects::priority_levels) {
        let differs = |key: &str| fixed.get(key) != spec.get(key);
        if differs("type") || differs("limited") || (name != EXEMPT && differs("exempt")) {
            let except = if name == EXEMPT { " except the 'spec.exempt' field" } else { "" };
            let why = format!("spec of '{name}'{except} must equal the fixed value");
            errors.invalid(&path, spec.clone(), &why);
        }
    }
    errors.into_vec()
}

fn validate_shares(errors: &mut Errors, path: &Path<'_>, seats: &Value) {
    if let Some(shares @ ..0) = number(seats, "nominalConcurrencyShares") {
        let why = "must be a non-negative integer";
        errors.invalid(&path.field("nominalConcurrencyShares"), shares, why);
    }
}

fn validate_lending(errors: &mut Errors, path: &Path<'_>, seats: &Value) {
    if let Some(percent @ (..0 | 101..)) = number(seats, "lendablePercent") {
        let why = "must be between 0 and 100, inclusive";
        errors.invalid(&path.field("lendablePercent"), percent, why);
    }
    if let Some(percent @ ..0) = number(seats, "borrowingLimitPercent") {
        let why = "if specified, must be a non-negative integer";
        errors.invalid(&path.field("borrowingLimitPercent"), percent, why);
    }
}

fn validate_response(errors: &mut Errors, path: &Path<'_>, response: &Value) {
    let here = path.field("queuing");
    // The messages say "Limited" for "Queue", as those of Kubernetes do.
    match (text(response, "type"), response.get("queuing")) {
        ("Reject", None) => {}
        ("Reject", Some(_)) => {
            errors.forbidden(&here, "must be nil if limited.limitResponse.type is not Limited");
        }
        ("Queue", None) => {
            errors.required(&here, "must not be empty if limited.limitResponse.type is Limited");
        }
        ("Queue", Some(queuing)) => validate_queuing(errors, &here, queuing),
        (other, _) => errors.not_supported(&path.field("type"), other, &["Queue", "Reject"]),
    }
}

fn validate_queuing(errors: &mut Errors, path: &Path<'_>, queuing: &Value) {
    let [length, queues, hand] =
        ["queueLengthLimit", "queues", "handSize"].map(|key| number(queuing, key).unwrap_or(0));
    if length <= 0 {
        errors.invalid(&path.field("queueLengthLimit"), length, "must be positive");
    }
    if queues <= 0 {
        errors.invalid(&path.field("queues"), queues, "must be positive");
    } else if queues > MAX_QUEUES {
        let why = format!("must not be greater than {MAX_QUEUES}");
        errors.invalid(&path.field("queues"), queues, &why);
    }
    let why = if hand <= 0 {
        "must be positive".to_owned()
    } else if hand > queues {
        format!("should not be greater than queues ({queues})")
    } else if (queues as f64).log2() * hand as f64 > MAX_HASH_BITS {
        format!(
            "required entropy bits of deckSize {queues} and handSize {hand} should not be greater than {MAX_HASH_BITS}"
        )
    } else {
        return;
    };
    errors.invalid(&path.field("handSize"), hand, &why);
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Type", "Limited or Exempt."),
        Column::text("NominalConcurrencyShares", "This level's share of the server's seats."),
        Column::text("Queues", "Number of queues."),
        Column::text("HandSize", "Number of queues that one flow can use."),
        Column::text("QueueLengthLimit", "Number of requests that can wait in one queue."),
        Column::AGE,
    ],
    cells: |level, now| {
        let limited = &level["spec"]["limited"];
        let queuing = &limited["limitResponse"]["queuing"];
        let cell = |of: &Value, key: &str| of.get(key).cloned().unwrap_or_else(|| "<none>".into());
        vec![
            name(level),
            text(&level["spec"], "type").into(),
            cell(limited, "nominalConcurrencyShares"),
            cell(queuing, "queues"),
            cell(queuing, "handSize"),
            cell(queuing, "queueLengthLimit"),
            age(level, now),
        ]
    },
};
