//! The integration tests of this crate, in one program.

mod claims;
mod cleanup;
mod controller_accounts;
mod new_kind;
mod targets;
