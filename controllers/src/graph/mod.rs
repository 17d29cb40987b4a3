//! Who owns whom, over every kind served: fed by watches that keep metadata only, read by
//! the garbage collector and by the removal of namespaces.

mod feed;
mod owners;
mod table;

pub use feed::{Feed, Suspect, discover};
pub use owners::{Dependent, FOREGROUND, ORPHAN, OwnerState, Uid};
pub use table::preferred;
