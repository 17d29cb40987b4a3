//! The integration tests of this crate, in one program.

mod claims;
mod new_kind;
