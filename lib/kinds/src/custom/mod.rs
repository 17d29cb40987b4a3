//! Custom resources: a definition's schemas become types at run time, and the engines here
//! prune, complete and check objects by them. Pure, like all of this crate. See README.md.

pub mod build;
mod cel;
pub mod columns;
pub mod conversion;
pub mod defaults;
pub mod definition;
mod errors;
mod field_path;
pub mod formats;
pub mod gateway;
pub mod json;
mod kind;
pub mod lists;
mod metadata;
pub mod pattern;
pub mod prune;
pub mod scale;
pub mod schema;
pub mod validate;
mod version;

pub use definition::Definition;
pub use errors::MAX_ERRORS;
pub use kind::CustomKind;
pub(crate) use metadata::finalizer_warnings;
pub use schema::Type;
pub(crate) use version::invalid;
pub use version::{Names, Selectable, Version};

#[cfg(test)]
mod tests;
