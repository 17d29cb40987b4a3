//! The interface to whatever creates and destroys machines.

use futures_util::future::BoxFuture;
use skiff_proto::model::Node;

/// Each group has at most one call in progress. A new leader may repeat a call.
/// An error is the text for an Event.
pub trait Provider: Send + Sync {
    /// Starts machines until the group has `size`. It need not wait for them to join.
    fn grow<'a>(&'a self, group: &'a str, size: usize) -> BoxFuture<'a, Result<(), String>>;
    /// Destroys the machine of a node, if it still exists.
    fn remove<'a>(&'a self, group: &'a str, node: &'a str) -> BoxFuture<'a, Result<(), String>>;
    /// Returns a typical Node of the group.
    fn template<'a>(&'a self, group: &'a str) -> BoxFuture<'a, Result<Node, String>>;
}
