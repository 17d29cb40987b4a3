//! `vars`: replaces `$(NAME)` with a field of an object, after all names are final.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use regex::Regex;
use serde_json::Value;

use super::fields::{FieldSpec, scalar};
use super::kustomization::Var;
use super::replacements;
use super::resource::{Gvk, Id, Resource};
use crate::out::errln;

/// The total size of all substituted values.
const MAX_SUBSTITUTED_BYTES: usize = 64 << 20;

/// Marks the object that the var refers to, so that it is found after later renames.
pub fn bind(var: &Var, resources: &mut [Resource]) -> anyhow::Result<()> {
    let target = &var.objref;
    let gvk = match target.api_version.split_once('/') {
        Some((group, version)) => Gvk { group, version, kind: &target.kind },
        None => {
            let version =
                if target.api_version.is_empty() { &target.version } else { &target.api_version };
            Gvk { group: &target.group, version, kind: &target.kind }
        }
    };
    let is_target = |id: &Id| {
        let namespace = if id.namespace.is_empty() { "default" } else { &id.namespace };
        id.gvk() == gvk
            && id.name == target.name
            && (target.namespace.is_empty() || target.namespace == namespace)
    };
    let mut found = resources.iter_mut().filter(|resource| resource.is_known_as(is_target));
    match (found.next(), found.next()) {
        (Some(only), None) => only.vars.push(var.name.clone()),
        (Some(_), Some(_)) => {
            bail!("var '{}' matches several objects: set its namespace", var.name)
        }
        (None, _) => {}
    }
    Ok(())
}

pub fn resolve(
    vars: &[Var],
    specs: &[FieldSpec],
    resources: &mut [Resource],
) -> anyhow::Result<()> {
    if vars.is_empty() {
        return Ok(());
    }
    let mut expander = Expander::default();
    let index = Regex::new(r"([^.])\[(\d+)\]")?;
    for Var { name, objref, fieldref } in vars {
        let source = resources.iter().find(|resource| resource.vars.contains(name));
        let source = source.with_context(|| {
            format!(
                "var '{name}' cannot be mapped to a field in the set of known resources: no {} {:?} has the given apiVersion",
                objref.kind, objref.name
            )
        })?;
        let path = index.replace_all(&fieldref.field_path, "$1.$2");
        let value = replacements::lookup(&source.object, &path).with_context(|| {
            format!("field {path:?} of var '{name}' not found in {}", source.id().shown())
        })?;
        let value = if value.is_null() { "".into() } else { value };
        ensure!(expander.values.insert(name, value).is_none(), "var '{name}' already encountered");
    }
    for resource in resources {
        for spec in specs {
            spec.visit(&mut resource.object, None, &mut |field| match field {
                Value::Array(items) => items.iter_mut().try_for_each(|one| expander.expand(one)),
                Value::Object(map) => map.values_mut().try_for_each(|one| expander.expand(one)),
                other => expander.expand(other),
            })?;
        }
    }
    let names = expander.values.keys().copied();
    let unused: Vec<&str> = names.filter(|name| !expander.used.contains(name)).collect();
    if !unused.is_empty() {
        errln!("Warning: well-defined vars that were never replaced: {}", unused.join(","));
    }
    Ok(())
}

#[derive(Default)]
struct Expander<'a> {
    values: BTreeMap<&'a str, Value>,
    used: BTreeSet<&'a str>,
    substituted_bytes: usize,
}

impl Expander<'_> {
    /// `$$` is one `$`, and a reference to an unknown var or to a map or list stays as it is.
    /// A string that is exactly one reference takes the type of the value.
    fn expand(&mut self, field: &mut Value) -> anyhow::Result<()> {
        let Value::String(input) = field else { return Ok(()) };
        let (mut output, mut rest) = (String::new(), input.as_str());
        while let Some((before, after)) = rest.split_once('$') {
            output.push_str(before);
            let Some((name, after)) = after.strip_prefix('(').and_then(|text| text.split_once(')'))
            else {
                output.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
                continue;
            };
            rest = after;
            let known = self.values.get_key_value(name);
            let Some((name, value, text)) =
                known.and_then(|(name, value)| Some((*name, value, scalar(value)?)))
            else {
                output.push_str(&format!("$({name})"));
                continue;
            };
            self.used.insert(name);
            self.substituted_bytes += text.len();
            ensure!(
                self.substituted_bytes <= MAX_SUBSTITUTED_BYTES,
                "vars expand to more than {MAX_SUBSTITUTED_BYTES} bytes"
            );
            if input.len() == name.len() + "$()".len() {
                *field = value.clone();
                return Ok(());
            }
            output.push_str(&text);
        }
        *field = (output + rest).into();
        Ok(())
    }
}
