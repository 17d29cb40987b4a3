//! Field specs: a kind and a path such as `spec/template/metadata/labels`. A list on the path
//! stands for each of its items, `name[]` is a list that is never created, and `\/` is a slash
//! in a key.

use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::resource::{Gvk, Id};

/// Bounds the depth of the objects that `create` can build.
const MAX_PATH_STEPS: usize = 100;

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct FieldSpec {
    pub group: String,
    pub version: String,
    pub kind: String,
    pub path: String,
    pub create: bool,
}

type Visit<'a> = &'a mut dyn FnMut(&mut Value) -> anyhow::Result<()>;

impl FieldSpec {
    /// A field of every kind that is created where it is missing.
    pub fn everywhere(path: &str) -> Self {
        Self { path: path.to_owned(), create: true, ..Self::default() }
    }

    pub fn gvk(&self) -> Gvk<'_> {
        Gvk { group: &self.group, version: &self.version, kind: &self.kind }
    }

    /// Calls `visit` for each matching field that is not null. If the spec has `create`, a
    /// missing field first gets the value `initial`.
    pub fn visit(
        &self,
        object: &mut Value,
        initial: Option<&Value>,
        visit: Visit<'_>,
    ) -> anyhow::Result<()> {
        if !self.gvk().selects(Gvk::of(object)) {
            return Ok(());
        }
        let steps = steps(&self.path);
        ensure!(steps.len() <= MAX_PATH_STEPS, "a field path has more than {MAX_PATH_STEPS} steps");
        walk(object, &steps, initial.filter(|_| self.create), visit).with_context(|| {
            format!("considering field '{}' of object {}", self.path, Id::of(object).shown())
        })
    }

    /// Replaces each matching scalar with `new(old)`. A created field starts as an empty string.
    pub fn set(&self, object: &mut Value, new: impl Fn(&str) -> Value) -> anyhow::Result<()> {
        self.visit(object, Some(&"".into()), &mut |field| {
            *field = new(&scalar(field).context("expected a scalar")?);
            Ok(())
        })
    }
}

pub fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}

fn steps(path: &str) -> Vec<String> {
    let mut steps: Vec<String> = Vec::new();
    for part in path.strip_prefix('/').unwrap_or(path).split('/') {
        match steps.last_mut().filter(|last| last.ends_with('\\')) {
            Some(last) => last.replace_range(last.len() - 1.., &format!("/{part}")),
            None => steps.push(part.to_owned()),
        }
    }
    steps
}

fn walk(
    value: &mut Value,
    steps: &[String],
    initial: Option<&Value>,
    visit: Visit<'_>,
) -> anyhow::Result<()> {
    match (value, steps) {
        (Value::Null, _) => Ok(()),
        (value, []) => visit(value),
        (Value::Array(items), _) => {
            items.iter_mut().try_for_each(|item| walk(item, steps, initial, visit))
        }
        (Value::Object(fields), [step, rest @ ..]) => {
            let list = step.strip_suffix("[]");
            let key = list.unwrap_or(step);
            ensure!(!key.is_empty(), "the path has an empty field name");
            if let (Some(initial), None) = (initial, list)
                && fields.get(key).is_none_or(Value::is_null)
            {
                let new = if rest.is_empty() { initial.clone() } else { Map::new().into() };
                fields.insert(key.to_owned(), new);
            }
            fields.get_mut(key).map_or(Ok(()), |field| walk(field, rest, initial, visit))
        }
        _ => bail!("expected a list or a map"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn lists_are_walked_and_slashes_belong_to_keys() {
        assert_eq!(steps(r"metadata/annotations/a.b\/c"), ["metadata", "annotations", "a.b/c"]);
        let mut object = json!({"spec": {"containers": [{"image": "a"}, {}]}});
        for path in ["spec/containers[]/image", "spec/volumes[]/name", "/spec/template/name"] {
            let appended = |old: &str| format!("{old}x").into();
            FieldSpec::everywhere(path).set(&mut object, appended).expect(path);
        }
        let containers = json!([{"image": "ax"}, {"image": "x"}]);
        assert_eq!(object["spec"], json!({"containers": containers, "template": {"name": "x"}}));
    }
}
