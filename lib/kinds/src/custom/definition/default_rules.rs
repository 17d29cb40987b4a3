//! A default must be a value that the schema allows and knows all of.

use serde_json::{Value, json};

use crate::custom::errors::Errors;
use crate::custom::schema::Type;
use crate::custom::{metadata, prune, validate};
use crate::path::Path;

/// The defaults at and below a type that do not fit it.
pub(super) fn validate(errors: &mut Errors, type_: &Type, path: &Path<'_>) {
    Walk { errors }.at(type_, path, &Around::Root, false);
}

struct Walk<'e> {
    errors: &'e mut Errors,
}

/// The way from the next resource above to a value.
enum Around<'a> {
    Root,
    Field(&'a Around<'a>, &'a str),
    Element(&'a Around<'a>),
}

impl Around<'_> {
    /// The smallest resource in which `value` stands at this place.
    fn build(&self, value: Value) -> Value {
        match self {
            Self::Root => {
                let mut object = json!({"apiVersion": "validation/v1", "kind": "Validation"});
                if let (Value::Object(object), Value::Object(fields)) = (&mut object, value) {
                    object.extend(fields);
                }
                object
            }
            Self::Field(above, name) => above.build(json!({*name: value})),
            Self::Element(above) => above.build(json!([value])),
        }
    }
}

impl Walk<'_> {
    fn at(&mut self, type_: &Type, path: &Path<'_>, around: &Around<'_>, in_meta: bool) {
        if !type_.has_defaults {
            return;
        }
        let root = Around::Root;
        let (around, in_meta) = if type_.embedded { (&root, false) } else { (around, in_meta) };
        if let Some(default) = &type_.default {
            self.default(type_, default, &path.field("default"), around, in_meta);
        }
        if let Some(items) = &type_.items {
            self.at(items, &path.field("items"), &Around::Element(around), in_meta);
        }
        if let Some(additional) = type_.additional_type() {
            let around = Around::Field(around, "*");
            self.at(additional, &path.field("additionalProperties"), &around, in_meta);
        }
        let fields = path.field("properties");
        let resource = matches!(around, Around::Root);
        for field in &type_.fields {
            let meta = resource && ["metadata", "apiVersion", "kind"].contains(&&*field.name);
            let around = Around::Field(around, &field.name);
            self.at(&field.type_, &fields.key(&field.name), &around, in_meta || meta);
        }
    }

    fn default(
        &mut self,
        type_: &Type,
        default: &Value,
        path: &Path<'_>,
        around: &Around<'_>,
        in_meta: bool,
    ) {
        if in_meta {
            let object = around.build(default.clone());
            let found = metadata::validate_embedded(&object, &Type::default(), true);
            if !found.is_empty() {
                let told: Vec<String> =
                    found.iter().map(|e| format!("{}: {}", e.field, e.message)).collect();
                let told = if told.len() == 1 {
                    told[0].clone()
                } else {
                    format!("[{}]", told.join(", "))
                };
                let why = format!("must result in valid metadata: {told}");
                return self.errors.invalid(path, default, &why);
            }
        } else {
            let mut pruned = default.clone();
            prune::prune_value(&mut pruned, type_);
            if pruned != *default {
                self.errors.invalid(path, default, "must not have unknown fields");
            }
            let prefix = path.to_string();
            let found = metadata::validate_embedded(default, type_, type_.embedded);
            if !found.is_empty() {
                let below = |field: &str| format!("{prefix}.{field}");
                let found =
                    found.into_iter().map(|e| crate::FieldError { field: below(&e.field), ..e });
                return self.errors.extend(found);
            }
        }
        self.errors.extend(validate::validate(default, type_, &path.to_string()));
    }
}
