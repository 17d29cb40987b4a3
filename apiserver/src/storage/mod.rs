//! Objects in the store: where they lie, how they are printed, what failures mean. The watch
//! cache builds on this module, so nothing here may use the cache.

pub mod compactor;
pub mod error;
pub mod key;
mod other_keys;
pub mod print;
pub mod probe;
pub mod splice;

pub use other_keys::{Guard, KeyWrite};
