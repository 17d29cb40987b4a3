//! The watch cache: every object in memory once, lists and watches served from shared bytes.

mod compressor;
mod fill;
pub mod filter;
pub mod history;
pub mod hub;
pub mod observer;
pub mod resource;
mod watcher_index;
pub mod watchers;

pub use crate::storage::entry::Entry;
pub use filter::Filter;
pub use hub::Hub;
pub use observer::Observer;
pub use resource::{Limits, Page, ResourceCache, Unread};
