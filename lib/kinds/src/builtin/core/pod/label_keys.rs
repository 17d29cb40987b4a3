//! `matchLabelKeys` and `mismatchLabelKeys` of pod affinity. Schedulers read only the selectors.

use serde_json::{Value, json};

use crate::validation::list;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Adds the pod's own values of those labels to the selectors of its affinity terms.
pub(super) fn merge_into_selectors(pod: &mut Value) {
    if pod["spec"].get("affinity").is_none() {
        return;
    }
    let labels = pod["metadata"]["labels"].clone();
    for rules in ["podAffinity", "podAntiAffinity"] {
        for (terms, within) in [(REQUIRED, ""), (PREFERRED, "/podAffinityTerm")] {
            let terms = pod.pointer_mut(&format!("/spec/affinity/{rules}/{terms}"));
            let terms = terms.and_then(Value::as_array_mut).into_iter().flatten();
            terms.filter_map(|term| term.pointer_mut(within)).for_each(|term| merge(term, &labels));
        }
    }
}

fn merge(term: &mut Value, labels: &Value) {
    let mut expressions = list(&term["labelSelector"], "matchExpressions").to_vec();
    for (keys, operator) in [("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn")] {
        for key in list(term, keys).iter().filter_map(Value::as_str) {
            let expression = json!({"key": key, "operator": operator, "values": [labels[key]]});
            if labels[key].is_string() && !expressions.contains(&expression) {
                expressions.push(expression);
            }
        }
    }
    if !expressions.is_empty() && term.get("labelSelector").is_some() {
        term["labelSelector"]["matchExpressions"] = expressions.into();
    }
}
