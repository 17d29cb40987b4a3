//! The spec and status of a CustomResourceDefinition in protobuf. They have their own field tables,
//! because schemas are recursive and contain unions. JSON tells the cases of a union apart by type,
//! and protobuf wraps them in a message:
//!
//! | Message | Field 1 | Field 2 |
//! |---|---|---|
//! | `JSON` | JSON text | |
//! | `JSONSchemaPropsOrBool` | the boolean; true if there is a schema | a schema |
//! | `JSONSchemaPropsOrArray` | a schema | schemas |
//! | `JSONSchemaPropsOrStringArray` | a schema | strings |

mod read;
#[cfg(test)]
mod tests;
mod write;

use crate::builtin::apiextensions::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use crate::field_table::FieldTable;

pub(super) use read::read;
pub(super) use write::write;

pub(super) fn is_crd(table: &'static FieldTable) -> bool {
    std::ptr::eq(table, &CUSTOM_RESOURCE_DEFINITION)
}
