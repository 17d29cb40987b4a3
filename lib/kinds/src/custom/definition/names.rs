//! Which names a definition gets, and whether its kind is served: a pure function of this
//! definition and of all others, run again whenever one of them changes.

use std::collections::HashSet;

use serde_json::{Value, json};
use skiff_proto::Timestamp;

use crate::kinds;
use crate::validation::{list, text};

/// Names that are spoken for in one group.
#[derive(Default)]
struct Taken<'a> {
    resources: HashSet<&'a str>,
    kinds: HashSet<&'a str>,
}

impl<'a> Taken<'a> {
    /// By the other definitions, as far as they were accepted, and by the built-in kinds.
    fn of(group: &str, this: &str, others: &[&'a Value]) -> Self {
        let mut taken = Self::default();
        for kind in kinds().iter().filter(|kind| kind.resource.group == group) {
            taken.resources.extend([&*kind.resource.plural, kind.singular]);
            taken.resources.extend(kind.short_names);
            taken.kinds.insert(kind.kind);
        }
        for other in others {
            let same = text(&other["metadata"], "name") == this;
            if same || text(&other["spec"], "group") != group {
                continue;
            }
            let names = &other["status"]["acceptedNames"];
            taken.resources.extend([text(names, "plural"), text(names, "singular")]);
            taken.resources.extend(list(names, "shortNames").iter().filter_map(Value::as_str));
            taken.kinds.extend([text(names, "kind"), text(names, "listKind")]);
        }
        taken
    }
}

/// The status that a definition is to have at `now`; `None`: the one it has.
pub fn decide(definition: &Value, others: &[&Value], now: Timestamp) -> Option<Value> {
    let spec = &definition["spec"];
    let taken = Taken::of(text(spec, "group"), text(&definition["metadata"], "name"), others);
    let (accepted, conflict) =
        accept(&spec["names"], &definition["status"]["acceptedNames"], &taken);
    let names_accepted = match &conflict {
        Some((reason, message)) => condition("NamesAccepted", false, reason, message),
        None => condition("NamesAccepted", true, "NoConflicts", "no conflicts found"),
    };
    let conditions = list(&definition["status"], "conditions");
    let old = conditions.iter().find(|c| text(c, "type") == "Established");
    let established = match (old, &conflict) {
        // Once served, a kind stays so, even if its definition now asks for others' names.
        (Some(old), _) if text(old, "status") == "True" => None,
        (_, None) => {
            let message = "the initial names have been accepted";
            Some(condition("Established", true, "InitialNamesAccepted", message))
        }
        (Some(_), Some(_)) => None,
        (None, Some(_)) => {
            Some(condition("Established", false, "NotAccepted", "not all names are accepted"))
        }
    };
    let mut status = definition.get("status").cloned().filter(Value::is_object);
    let status_mut = status.get_or_insert_with(|| json!({}));
    status_mut["acceptedNames"] = accepted;
    set_condition(status_mut, names_accepted, &now);
    if let Some(established) = established {
        set_condition(status_mut, established, &now);
    }
    status.filter(|status| Some(status) != definition.get("status"))
}

/// Marks a definition whose objects are about to be removed with it.
pub fn terminating(status: &mut Value, reason: &str, message: &str, now: Timestamp) {
    if status.is_object() {
        set_condition(status, condition("Terminating", true, reason, message), &now);
    }
}

/// Marks a definition whose objects are gone.
pub fn terminated(status: &mut Value, now: Timestamp) {
    if status.is_object() {
        let gone =
            condition("Terminating", false, "InstanceDeletionCompleted", "removed all instances");
        set_condition(status, gone, &now);
    }
}

/// The names that are granted, and the last conflict, as upstream tells it.
fn accept(wanted: &Value, had: &Value, taken: &Taken<'_>) -> (Value, Option<(String, String)>) {
    let mut accepted = if had.is_object() { had.clone() } else { json!({}) };
    let mut conflict = None;
    let mut single = |accepted: &mut Value, key: &str, reason: &str, used: &HashSet<&str>| {
        let name = text(wanted, key);
        if name != text(had, key) && used.contains(name) {
            conflict = Some((reason.to_owned(), in_use(name)));
        } else if !name.is_empty() {
            accepted[key] = name.into();
        }
    };
    single(&mut accepted, "plural", "PluralConflict", &taken.resources);
    single(&mut accepted, "singular", "SingularConflict", &taken.resources);
    let short = list(wanted, "shortNames");
    let known = list(had, "shortNames");
    let refused: Vec<String> = short
        .iter()
        .filter(|name| !known.contains(name))
        .filter_map(Value::as_str)
        .filter(|name| taken.resources.contains(name))
        .map(in_use)
        .collect();
    let mut kinds = None;
    let mut single = |accepted: &mut Value, key: &str, reason: &str| {
        let name = text(wanted, key);
        if name != text(had, key) && taken.kinds.contains(name) {
            kinds = Some((reason.to_owned(), in_use(name)));
        } else if !name.is_empty() {
            accepted[key] = name.into();
        }
    };
    single(&mut accepted, "kind", "KindConflict");
    single(&mut accepted, "listKind", "ListKindConflict");
    let short_conflict = match refused.as_slice() {
        [] => {
            put_list(&mut accepted, "shortNames", short);
            None
        }
        [one] => Some(("ShortNamesConflict".to_owned(), one.clone())),
        many => Some(("ShortNamesConflict".to_owned(), format!("[{}]", many.join(", ")))),
    };
    put_list(&mut accepted, "categories", list(wanted, "categories"));
    (accepted, kinds.or(short_conflict).or(conflict))
}

fn in_use(name: &str) -> String {
    format!("{name:?} is already in use")
}

fn put_list(object: &mut Value, key: &str, list: &[Value]) {
    let list = (!list.is_empty()).then(|| Value::Array(list.to_vec()));
    crate::rules::put(object, key, list);
}

fn condition(type_: &str, status: bool, reason: &str, message: &str) -> Value {
    let status = if status { "True" } else { "False" };
    json!({"type": type_, "status": status, "reason": reason, "message": message})
}

/// The time of a condition is that of its last change of status.
fn set_condition(status: &mut Value, mut condition: Value, now: &Timestamp) {
    let mut conditions = list(status, "conditions").to_vec();
    let same = conditions.iter_mut().find(|old| old["type"] == condition["type"]);
    match same {
        None => {
            condition["lastTransitionTime"] = json!(now);
            conditions.push(condition);
        }
        Some(old) => {
            let time = old.get("lastTransitionTime").cloned();
            let kept = time.filter(|_| old["status"] == condition["status"]);
            condition["lastTransitionTime"] = kept.unwrap_or_else(|| json!(now));
            *old = condition;
        }
    }
    status["conditions"] = Value::Array(conditions);
}
