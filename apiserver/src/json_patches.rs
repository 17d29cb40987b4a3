//! Applies the JSON patches (RFC 6902) of clients, webhooks and policies, within limits.

use json_patch::{PatchErrorKind, PatchOperation};
use serde_json::{Map, Value};

/// The same limit as in Kubernetes.
pub const MAX_OPERATIONS: usize = 10_000;
/// What the copies of one patch may add to the object, as in Kubernetes. Twenty copies that each
/// double the object would take all memory.
const MAX_COPY_BYTES: usize = 3 << 20;
/// Operations can nest an object deeply enough to overflow the stack of whatever walks it.
const MAX_DEPTH: usize = 2 * skiff_kinds::size::MAX_DEPTH;

#[derive(Debug, thiserror::Error)]
pub enum PatchError {
    #[error("The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {0}")]
    TooManyOperations(usize),
    #[error(
        "Unable to complete the copy, the accumulated size increase of copy is {0}, exceeding the limit {MAX_COPY_BYTES}"
    )]
    TooMuchCopied(usize),
    #[error("the patch nests the object more than {MAX_DEPTH} levels deep")]
    TooDeep,
    #[error(transparent)]
    Operation(json_patch::PatchError),
}

impl PatchError {
    pub fn is_failed_test(&self) -> bool {
        matches!(self, Self::Operation(error) if matches!(error.kind, PatchErrorKind::TestFailed))
    }
}

/// After an error, `object` is half patched. (The library's `patch` undoes its work, and panics
/// where a move has removed its own origin.)
pub fn apply(object: &mut Value, operations: &[PatchOperation]) -> Result<(), PatchError> {
    if operations.len() > MAX_OPERATIONS {
        return Err(PatchError::TooManyOperations(operations.len()));
    }
    let mut copied = 0;
    for (at, operation) in operations.iter().enumerate() {
        check_growth(object, operation, &mut copied)?;
        // Kubernetes' library takes a missing member for null, which RFC 6902 does not. Operators
        // rely on it: kube-rs tests `/metadata/finalizers` for null before it adds one.
        if let Some((members, name)) = missing_member(object, operation) {
            match operation {
                PatchOperation::Test(test) if test.value.is_null() => continue,
                PatchOperation::Test(_) | PatchOperation::Replace(_) => {
                    members.insert(name, Value::Null);
                }
                _ => {}
            }
        }
        json_patch::patch_unsafe(object, std::slice::from_ref(operation)).map_err(
            |mut error| {
                error.operation = at;
                PatchError::Operation(error)
            },
        )?;
    }
    Ok(())
}

/// A move to a deeper place counts as a copy, which bounds the work of measuring it.
fn check_growth(
    object: &Value,
    operation: &PatchOperation,
    copied: &mut usize,
) -> Result<(), PatchError> {
    let mut copy_of = |from: &str| {
        let value = object.pointer(from).unwrap_or(&Value::Null);
        *copied += value.to_string().len();
        if *copied > MAX_COPY_BYTES { Err(PatchError::TooMuchCopied(*copied)) } else { Ok(value) }
    };
    let level = operation.path().count();
    let value = match operation {
        PatchOperation::Add(add) => &add.value,
        PatchOperation::Replace(replace) => &replace.value,
        PatchOperation::Copy(copy) => copy_of(copy.from.as_str())?,
        PatchOperation::Move(moved) if moved.from.count() < level => copy_of(moved.from.as_str())?,
        _ => return Ok(()),
    };
    if level + depth(value) > MAX_DEPTH { Err(PatchError::TooDeep) } else { Ok(()) }
}

fn depth(value: &Value) -> usize {
    let below = match value {
        Value::Array(items) => items.iter().map(depth).max(),
        Value::Object(members) => members.values().map(depth).max(),
        _ => None,
    };
    below.map_or(0, |depth| depth + 1)
}

/// The JSON object that an operation is about, and the name of the member, if the object lacks it.
fn missing_member<'o>(
    object: &'o mut Value,
    operation: &PatchOperation,
) -> Option<(&'o mut Map<String, Value>, String)> {
    let (above, name) = operation.path().split_back()?;
    let members = object.pointer_mut(above.as_str())?.as_object_mut()?;
    let name = name.decoded().into_owned();
    (!members.contains_key(&name)).then_some((members, name))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn apply(object: &mut Value, operations: Value) -> Result<(), String> {
        let operations: json_patch::Patch = serde_json::from_value(operations).expect("a patch");
        super::apply(object, &operations.0).map_err(|error| error.to_string())
    }

    #[test]
    fn a_missing_member_is_null_to_test_and_replace() {
        let mut object = json!({"metadata": {}});
        let first = json!([
            {"op": "test", "path": "/metadata/finalizers", "value": null},
            {"op": "replace", "path": "/metadata/finalizers", "value": ["a"]}
        ]);
        assert_eq!(apply(&mut object, first.clone()), Ok(()));
        assert_eq!(object, json!({"metadata": {"finalizers": ["a"]}}));
        assert!(apply(&mut object, first.clone()).is_err(), "not null any more");
        assert!(apply(&mut json!({}), first).is_err(), "the member above is missing");
    }

    #[test]
    fn copies_that_double_the_object_end_at_upstreams_limit() {
        let copy = |n| json!({"op": "copy", "from": "/data", "path": format!("/data/x{n}")});
        let doubling = |times: usize| Value::Array((0..times).map(copy).collect());
        let object = json!({"data": {"a": "x".repeat(100)}});
        assert_eq!(apply(&mut object.clone(), doubling(10)), Ok(()));
        let refused = apply(&mut object.clone(), doubling(40)).expect_err("too large");
        assert!(refused.starts_with("Unable to complete the copy"), "{refused}");
        // From nowhere is an error, and no panic.
        let nowhere = json!([{"op": "copy", "from": "/no", "path": "/a"}]);
        assert!(apply(&mut object.clone(), nowhere).is_err());
    }

    #[test]
    fn moves_cannot_nest_an_object_without_limit() {
        let one_level = [
            json!({"op": "add", "path": "/b", "value": {}}),
            json!({"op": "move", "from": "/a", "path": "/b/a"}),
            json!({"op": "move", "from": "/b", "path": "/a"}),
        ];
        let nest = |levels: usize| one_level.iter().cycle().take(3 * levels).cloned().collect();
        assert_eq!(apply(&mut json!({"a": 1}), nest(100)), Ok(()));
        let error = apply(&mut json!({"a": 1}), nest(3000)).expect_err("too deep");
        assert!(error.ends_with("levels deep"), "{error}");
    }

    #[test]
    fn a_patch_that_fails_after_it_moved_its_own_parent_away_is_an_error() {
        let mut object = json!({"metadata": {"labels": {"a": "b"}}});
        let patch = json!([
            {"op": "move", "from": "/metadata/labels", "path": "/metadata"},
            {"op": "test", "path": "/metadata/labels", "value": 1}
        ]);
        let refused = apply(&mut object, patch).expect_err("fails");
        assert!(
            refused.starts_with("operation '/1' failed at path '/metadata/labels'"),
            "{refused}"
        );
    }
}
