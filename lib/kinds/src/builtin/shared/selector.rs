//! Label selectors in their object form.

use serde_json::Value;
use skiff_proto::selector::Labels;
use skiff_proto::{LabelSelector, Model, Selector};

use super::meta;
use super::names::{label_value, qualified_name};
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, map, text};

tables! {
    /// Selects objects by label. An object must meet all requirements, so an empty selector matches
    /// everything.
    pub(crate) static LABEL_SELECTOR = "LabelSelector".atomic() {
        /// Labels that an object must have, with exactly these values.
        1: string_map("matchLabels"),
        /// Set-based requirements on labels.
        2: objects("matchExpressions", &LABEL_SELECTOR_REQUIREMENT),
    }

    /// A requirement on one label.
    pub(crate) static LABEL_SELECTOR_REQUIREMENT = "LabelSelectorRequirement" {
        /// Key of the label.
        1: string("key").required(),
        /// In, NotIn, Exists or DoesNotExist.
        2: text("operator", "LabelSelectorOperator").required(),
        /// Values to compare with. Required for In and NotIn, and not allowed otherwise.
        3: strings("values"),
    }
}

pub(crate) fn validate(errors: &mut Errors, path: &Path<'_>, selector: &Value) {
    meta::labels(errors, &path.field("matchLabels"), map(selector, "matchLabels"));
    let expressions = path.field("matchExpressions");
    for (at, requirement) in list(selector, "matchExpressions").iter().enumerate() {
        let here = expressions.index(at);
        let values = list(requirement, "values");
        match text(requirement, "operator") {
            "In" | "NotIn" if values.is_empty() => errors.required(
                &here.field("values"),
                "must be specified when `operator` is 'In' or 'NotIn'",
            ),
            "Exists" | "DoesNotExist" if !values.is_empty() => errors.forbidden(
                &here.field("values"),
                "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
            ),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => {
                errors.invalid(&here.field("operator"), other, "not a valid selector operator");
            }
        }
        let key = text(requirement, "key");
        errors.faults(&here.field("key"), key, qualified_name(key));
        let path = here.field("values");
        for (at, value) in values.iter().filter_map(Value::as_str).enumerate() {
            errors.faults(&path.index(at), value, label_value(value));
        }
    }
}

/// The selector ready to match; `None` if it is broken, which `validate` has told.
pub(crate) fn compile(selector: &Value) -> Option<Selector> {
    let mut errors = Errors::default();
    validate(&mut errors, &Path::ROOT, selector);
    compile_unchecked(selector).filter(|_| errors.count() == 0)
}

/// For a selector that nobody validates: its keys and values may be any texts.
pub(crate) fn compile_unchecked(selector: &Value) -> Option<Selector> {
    LabelSelector::from_value(selector).ok()?.compile().ok()
}

pub(crate) fn labels_of(metadata: &Value) -> Labels {
    let labels = map(metadata, "labels").into_iter().flatten();
    labels.map(|(k, v)| (k.clone(), v.as_str().unwrap_or("").to_owned())).collect()
}
