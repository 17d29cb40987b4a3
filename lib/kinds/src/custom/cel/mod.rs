//! `x-kubernetes-validations`: a schema's CEL rules, compiled on first use.

mod check;
mod evaluate;
mod sizes;

use std::sync::{Arc, OnceLock};

use skiff_cel::{CompileError, Env, ListKind, Program, Type as CelType};

pub(super) use check::check;

use super::formats::Format;
use super::schema::{ListType, Rule, Shape, Type};

const SELF: &str = "self";
const OLD_SELF: &str = "oldSelf";

/// A place in a schema that has rules at or below it.
#[derive(Debug)]
pub(super) struct Validator {
    schema: Arc<Type>,
    /// The type of `self`. It is `None` above all rules, and where the schema has no type.
    type_: Option<CelType>,
    /// In the order of the schema's rules.
    compiled: OnceLock<Box<[Result<Compiled, String>]>>,
    properties: Box<[(Box<str>, Validator)]>,
    /// Of the items of a list, or of the values of a map.
    elements: Option<Box<Validator>>,
}

#[derive(Debug)]
struct Compiled {
    rule: Program,
    is_transition: bool,
    message: Option<Result<Program, String>>,
}

impl Validator {
    /// `None` if the schema has no rules.
    pub(super) fn new(schema: &Arc<Type>) -> Option<Self> {
        Builder::default().visit(schema, Place::Root, false).1
    }

    fn rules(&self) -> impl Iterator<Item = (&Rule, &Result<Compiled, String>)> {
        let rules = self.schema.rules();
        rules
            .iter()
            .zip(self.compiled.get_or_init(|| rules.iter().map(|r| self.compile(r)).collect()))
    }

    fn compile(&self, rule: &Rule) -> Result<Compiled, String> {
        let type_ = self.type_.clone().ok_or("rules need a schema with a type")?;
        let old_type = match rule.optional_old_self {
            Some(true) => CelType::optional(type_.clone()),
            _ => type_.clone(),
        };
        let env = Env::new().variable(SELF, type_).variable(OLD_SELF, old_type);
        let program = env.compile(&rule.rule, &[CelType::Bool]).map_err(|error| match error {
            CompileError::ResultType { .. } => "cel expression must evaluate to a bool".to_owned(),
            other => other.to_string(),
        })?;
        let message = (!rule.message_expression.is_empty()).then(|| {
            env.compile(&rule.message_expression, &[CelType::String]).map_err(|error| match error {
                CompileError::ResultType { .. } => {
                    "messageExpression must evaluate to a string".into()
                }
                CompileError::Instantiation(why) => {
                    format!("messageExpression instantiation failed: {why}")
                }
                other => format!("messageExpression {other}"),
            })
        });
        Ok(Compiled { is_transition: program.uses(OLD_SELF), rule: program, message })
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Place {
    Root,
    /// The metadata of the root or of an embedded resource.
    Metadata,
    Other,
}

#[derive(Default)]
struct Builder {
    /// Objects in different places have different types, even if their fields are the same.
    objects: usize,
}

impl Builder {
    /// The type is built only if a rule here or above (`is_in_scope`) can see it.
    fn visit(
        &mut self,
        schema: &Arc<Type>,
        place: Place,
        is_in_scope: bool,
    ) -> (Option<CelType>, Option<Validator>) {
        if !is_in_scope && !schema.has_rules {
            return (None, None);
        }
        let is_in_scope = is_in_scope || !schema.rules().is_empty();
        let is_resource = place == Place::Root || schema.embedded;
        let (mut fields, mut properties) = (Vec::new(), Vec::new());
        for field in &schema.fields {
            let is_metadata = is_resource && &*field.name == "metadata";
            let place = if is_metadata { Place::Metadata } else { Place::Other };
            let (type_, validator) = self.visit(&field.type_, place, is_in_scope);
            fields.extend(type_.map(|type_| (&*field.name, type_)));
            properties.extend(validator.map(|validator| (field.name.clone(), validator)));
        }
        let element = schema.items.as_ref().or(schema.additional_type());
        let (element_type, elements) =
            element.map_or((None, None), |element| self.visit(element, Place::Other, is_in_scope));
        let type_ = match schema.shape {
            _ if !is_in_scope => None,
            Shape::Object if element.is_none() => Some(self.object(fields, place, is_resource)),
            _ => other_type(schema, element_type),
        };
        let validator = schema.has_rules.then(|| Validator {
            schema: schema.clone(),
            type_: type_.clone(),
            compiled: OnceLock::new(),
            properties: properties.into(),
            elements: elements.map(Box::new),
        });
        (type_, validator)
    }

    /// Of every resource, rules see `apiVersion`, `kind`, `metadata.name` and `generateName`.
    fn object(
        &mut self,
        mut fields: Vec<(&str, CelType)>,
        place: Place,
        is_resource: bool,
    ) -> CelType {
        if place == Place::Metadata {
            fields.extend([("name", CelType::String), ("generateName", CelType::String)]);
        }
        if is_resource {
            fields.extend([("apiVersion", CelType::String), ("kind", CelType::String)]);
            if !fields.iter().any(|(name, _)| *name == "metadata") {
                fields.push(("metadata", self.object(Vec::new(), Place::Metadata, false)));
            }
        }
        self.objects += 1;
        CelType::object(&format!("selfType{}", self.objects), fields)
    }
}

/// The type of anything but an object with properties. Rules cannot see a value without a type.
fn other_type(schema: &Type, element: Option<CelType>) -> Option<CelType> {
    Some(match (schema.shape, schema.format()) {
        _ if schema.int_or_string => CelType::Dyn,
        (Shape::Any, _) => return None,
        (Shape::Boolean, _) => CelType::Bool,
        (Shape::Integer, _) => CelType::Int,
        (Shape::Number, _) => CelType::Double,
        (Shape::String, Some(Format::Byte)) => CelType::Bytes,
        (Shape::String, Some(Format::Duration)) => CelType::Duration,
        (Shape::String, Some(Format::Date | Format::DateTime)) => CelType::Timestamp,
        (Shape::String, _) => CelType::String,
        (Shape::Object, _) => CelType::map(element?),
        (Shape::Array, _) => {
            let kind = match schema.list {
                ListType::Set => ListKind::Set,
                ListType::Map => ListKind::Map(schema.list_keys().into()),
                ListType::Unset | ListType::Atomic => ListKind::Atomic,
            };
            CelType::List(element?.into(), kind)
        }
    })
}
