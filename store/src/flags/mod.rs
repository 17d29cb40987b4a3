//! The flags of `skiff store`, which are etcd's.

mod args;
mod foreign;
mod values;

pub use args::{Settings, StoreArgs, Tls};
pub use values::boolean;
