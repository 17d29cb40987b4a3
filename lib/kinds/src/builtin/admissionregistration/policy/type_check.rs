//! Checks the expressions of a ValidatingAdmissionPolicy against the schemas of the kinds that it
//! matches. The result is informational: policies are evaluated without static types.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skiff_cel::{CompileError, Type};

use super::super::strings_at;
use super::compiler::Compiler;
use super::find_param_kind;
use crate::builtin::shared::meta::OBJECT_META;
use crate::custom::schema::{self, Additional};
use crate::field_table::{FieldTable, Scalar, Shape};
use crate::validation::{list, text};
use crate::{Catalog, KindRef};

const MAX_KINDS: usize = 10;
/// These two keep the status small enough to store.
const MAX_WARNINGS: usize = 50;
const MAX_WARNING_CHARS: usize = 4_000;

/// Sets `status.typeChecking`, unless it is already there for this generation.
pub fn update_status(policy: &mut Value, catalog: &Catalog) {
    let generation = policy["metadata"]["generation"].clone();
    if policy["status"]["observedGeneration"] == generation {
        return;
    }
    let checking = match warnings(&policy["spec"], catalog) {
        warnings if warnings.is_empty() => json!({}),
        warnings => json!({"expressionWarnings": warnings}),
    };
    policy["status"]["observedGeneration"] = generation;
    policy["status"]["typeChecking"] = checking;
}

fn warnings(spec: &Value, catalog: &Catalog) -> Vec<Value> {
    let params = find_param_kind(catalog, &spec["paramKind"]);
    let params = params.as_ref().map_or(Type::Dyn, of_kind);
    let compilers: Vec<_> = matched_kinds(spec, catalog)
        .map(|(name, kind)| (name, Compiler::typed(spec, of_kind(&kind), params.clone())))
        .collect();
    let check = |(at, key, source): (usize, &str, &str)| {
        let errors = compilers.iter().filter_map(|(kind, compiler)| match compiler.any(source) {
            Err(CompileError::Invalid(issues)) => Some(format!("{kind}: {issues}\n")),
            _ => None,
        });
        let errors = errors.collect::<Vec<_>>().join("\n");
        let warning: String = errors.chars().take(MAX_WARNING_CHARS).collect();
        let field = format!("spec.validations[{at}].{key}");
        (!warning.is_empty()).then(|| json!({"fieldRef": field, "warning": warning}))
    };
    let expressions = list(spec, "validations").iter().enumerate().flat_map(|(at, validation)| {
        ["expression", "messageExpression"].map(|key| (at, key, text(validation, key)))
    });
    let expressions = expressions.filter(|(_, _, source)| !source.is_empty());
    expressions.filter_map(check).take(MAX_WARNINGS).collect()
}

/// The kinds that the policy's rules name without wildcards, as `apps/v1, Kind=Deployment`.
fn matched_kinds(spec: &Value, catalog: &Catalog) -> impl Iterator<Item = (String, KindRef)> {
    let rules = list(&spec["matchConstraints"], "resourceRules");
    let mut kinds = BTreeMap::new();
    for kind in catalog.kinds() {
        let resource = kind.resource();
        let names = [
            ("resources", &*resource.plural),
            ("apiGroups", &*resource.group),
            ("apiVersions", &*resource.version),
        ];
        let is_named =
            |rule| names.iter().all(|(key, name)| strings_at(rule, key).any(|item| item == *name));
        if rules.iter().any(is_named) {
            let name = format!("{}/{}, Kind={}", resource.group, resource.version, kind.name());
            kinds.insert(name, kind);
        }
    }
    kinds.into_iter().take(MAX_KINDS)
}

fn of_kind(kind: &KindRef) -> Type {
    match kind {
        KindRef::Builtin(kind) => of_table(kind.fields),
        KindRef::Custom(custom) => of_schema(kind.name(), custom.version().type_(), true),
    }
}

fn of_table(table: &FieldTable) -> Type {
    // The spec of a CRD has no fixed fields.
    if table.fields.is_empty() {
        return Type::Dyn;
    }
    let fields = table.fields.iter().map(|field| {
        let type_ = match field.shape {
            Shape::One(scalar) => of_scalar(scalar),
            Shape::Scalars(scalar) => Type::list(of_scalar(scalar)),
            Shape::Map(scalar) => Type::map(of_scalar(scalar)),
            Shape::Object(table) => of_table(table),
            Shape::Objects(table) => Type::list(of_table(table)),
            Shape::ObjectMap(table) => Type::map(of_table(table)),
        };
        (field.name, type_)
    });
    Type::object(table.name, fields)
}

/// The types that values have at run time, where times and bytes are strings.
fn of_scalar(scalar: Scalar) -> Type {
    match scalar {
        Scalar::String | Scalar::Bytes | Scalar::Time | Scalar::MicroTime => Type::String,
        Scalar::Int32 | Scalar::Int64 => Type::Int,
        Scalar::Bool => Type::Bool,
        Scalar::Quantity | Scalar::IntOrString | Scalar::Any => Type::Dyn,
    }
}

fn of_schema(name: &str, schema: &schema::Type, is_root: bool) -> Type {
    let below =
        |step: &str, inner: &schema::Type| of_schema(&format!("{name}.{step}"), inner, false);
    match (schema.shape, &schema.additional) {
        _ if schema.keeps_unknown || schema.int_or_string => Type::Dyn,
        (schema::Shape::Any, _) | (schema::Shape::Object, Additional::Any) => Type::Dyn,
        (schema::Shape::String, _) => Type::String,
        (schema::Shape::Integer, _) => Type::Int,
        (schema::Shape::Number, _) => Type::Double,
        (schema::Shape::Boolean, _) => Type::Bool,
        (schema::Shape::Array, _) => {
            Type::list(schema.items.as_ref().map_or(Type::Dyn, |items| below("@idx", items)))
        }
        (schema::Shape::Object, Additional::Of(values)) => Type::map(below("@elem", values)),
        (schema::Shape::Object, _) => {
            let fields = schema.fields.iter();
            let mut fields: BTreeMap<&str, Type> =
                fields.map(|field| (&*field.name, below(&field.name, &field.type_))).collect();
            if is_root || schema.embedded {
                fields.extend([("apiVersion", Type::String), ("kind", Type::String)]);
                fields.insert("metadata", of_table(&OBJECT_META));
            }
            Type::object(name, fields)
        }
    }
}
