//! LimitRanges: what containers, pods and claims of a namespace get, and may have.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use skiff_proto::Quantity;

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::qualified_name;
use crate::builtin::shared::resources;
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, map, text};
use crate::{DefaultRoles, FieldError, Kind, columns};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::LIMIT_RANGES,
    kind: "LimitRange",
    singular: "limitrange",
    short_names: &["limits"],
    namespaced: true,
    fields: &LIMIT_RANGE,
    columns: &columns::NAME_AND_CREATED_AT,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReads,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { validate, ..Rules::DEFAULT };

tables! {
    /// Default and allowed resource amounts for each container, pod or claim in a namespace.
    static LIMIT_RANGE = "LimitRange" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &LIMIT_RANGE_SPEC).or_empty(),
    }

    /// The constraints of a LimitRange.
    static LIMIT_RANGE_SPEC = "LimitRangeSpec" {
        /// Constraints, by type of object.
        1: objects("limits", &LIMIT_RANGE_ITEM).required(),
    }

    /// Resource constraints for one type of object.
    static LIMIT_RANGE_ITEM = "LimitRangeItem" {
        /// Container, Pod or PersistentVolumeClaim.
        1: text("type", "LimitType").required(),
        /// Largest allowed amount of each resource.
        2: quantities("max"),
        /// Smallest allowed amount of each resource.
        3: quantities("min"),
        /// Limits for containers that set none.
        4: quantities("default"),
        /// Requests for containers that set none.
        5: quantities("defaultRequest"),
        /// Largest allowed limit divided by request, for each resource.
        6: quantities("maxLimitRequestRatio"),
    }
}

const TYPES: [&str; 3] = ["Pod", "Container", "PersistentVolumeClaim"];
const FIELDS: [&str; 5] = ["max", "min", "default", "defaultRequest", "maxLimitRequestRatio"];

/// What nobody says of containers follows from the rest: a limit is the most that there may be, a
/// request is the limit, or else the least.
fn defaults(range: &mut Value) {
    let items = range.pointer_mut("/spec/limits").and_then(Value::as_array_mut);
    let items = items.into_iter().flatten().filter_map(Value::as_object_mut);
    for item in items.filter(|item| item.get("type").is_some_and(|of| of == "Container")) {
        follow(item, "max", "default");
        follow(item, "default", "defaultRequest");
        follow(item, "min", "defaultRequest");
    }
}

fn follow(item: &mut Map<String, Value>, from: &str, to: &str) {
    let Some(Value::Object(given)) = item.get(from).cloned() else { return };
    let Some(into) = item.entry(to).or_insert_with(|| json!({})).as_object_mut() else { return };
    for (name, amount) in given {
        into.entry(name).or_insert(amount);
    }
}

fn validate(range: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let spec = root.field("spec");
    let path = spec.field("limits");
    let mut seen = BTreeSet::new();
    for (at, item) in list(&range["spec"], "limits").iter().enumerate() {
        let (here, of) = (path.index(at), text(item, "type"));
        let faults = qualified_name(of);
        if !faults.is_empty() {
            errors.faults(&here.field("type"), of, faults);
        } else if !of.contains('/') && !TYPES.contains(&of) {
            let why = "must be a standard limit type or fully qualified";
            errors.invalid(&here.field("type"), of, why);
        }
        if !seen.insert(of) {
            errors.duplicate(&here.field("type"), of);
        }
        one(&mut errors, &here, item, of);
    }
    errors.into_vec()
}

fn one(errors: &mut Errors, path: &Path<'_>, item: &Value, of: &str) {
    let mut names = BTreeSet::new();
    for field in FIELDS {
        let given = map(item, field).into_iter().flatten();
        if of == "Pod" && ["default", "defaultRequest"].contains(&field) {
            if given.count() > 0 {
                errors.forbidden(&path.field(field), "may not be specified when `type` is 'Pod'");
            }
            continue;
        }
        for (name, _) in given {
            let field = path.field(field);
            if of == "PersistentVolumeClaim" {
                errors.faults(&field.key(name), name, qualified_name(name));
            } else {
                resources::name(errors, &field.key(name), name);
            }
            names.insert(name.as_str());
        }
    }
    let sized = ["min", "max"].iter().any(|field| item[*field].get("storage").is_some());
    if of == "PersistentVolumeClaim" && !sized {
        let why = "either minimum or maximum storage value is required, but neither was provided";
        errors.required(&path.field("limits"), why);
    }
    for name in names {
        in_order(errors, path, item, name);
    }
}

/// min ≤ default request ≤ default ≤ max, and a ratio that can be had between them.
fn in_order(errors: &mut Errors, path: &Path<'_>, item: &Value, name: &str) {
    let amount = |field: &str| item[field][name].as_str().and_then(Quantity::parse);
    let [max, min, default, request, ratio] = FIELDS.map(amount);
    // Beside a default upstream shows the bound that it breaks.
    for (field, shown, low, high, told) in [
        ("min", &min, &min, &max, ["min value", "max value"]),
        ("defaultRequest", &request, &min, &request, ["min value", "default request value"]),
        ("defaultRequest", &request, &request, &max, ["default request value", "max value"]),
        (
            "defaultRequest",
            &request,
            &request,
            &default,
            ["default request value", "default limit value"],
        ),
        ("default", &min, &min, &default, ["min value", "default value"]),
        ("default", &max, &default, &max, ["default value", "max value"]),
    ] {
        if let (Some(low), Some(high)) = (low, high)
            && low > high
        {
            let why = format!("{} {low} is greater than {} {high}", told[0], told[1]);
            let shown = shown.as_ref().map(Quantity::to_string);
            errors.invalid(&path.field(field).key(name), shown, &why);
        }
    }
    if let Some(ratio) = &ratio {
        let field = path.field("maxLimitRequestRatio");
        let here = field.key(name);
        if *ratio < Quantity::from_value(1) {
            errors.invalid(&here, ratio.to_string(), &format!("ratio {ratio} is less than 1"));
        }
        if let (Some(min), Some(max)) = (&min, &max) {
            let most = max.nanos() as f64 / min.nanos() as f64;
            if ratio.nanos() as f64 / 1e9 > most {
                let why = format!("ratio {ratio} is greater than max/min = {most:.6}");
                errors.invalid(&here, ratio.to_string(), &why);
            }
        }
    }
    let shared = ["cpu", "memory", "ephemeral-storage", "storage"].contains(&name);
    if let (Some(default), Some(request)) = (&default, &request)
        && !shared
        && default != request
    {
        let why = format!(
            "default value {default} must equal to defaultRequest value {request} in {name}"
        );
        errors.invalid(&path.field("defaultRequest").key(name), request.to_string(), &why);
    }
}
