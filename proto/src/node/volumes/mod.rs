//! The protocol of a kubelet's `POST /volumes`, which the API server forwards from `nodes/NAME/volumes`.
//!
//! A [`Request`] is the query of the URL. A node rejects a request with status 400 and a message for the
//! user. Otherwise it responds as the request's variant describes. Releases of different versions speak this
//! protocol with each other, so its text can be extended but never changed.

mod features;
mod inventory;
mod reply;
mod request;

pub use features::Features;
pub use inventory::{DiskSpace, Inventory, UnreadableDisk, VolumeDirectory};
pub use reply::{HoldReply, MoveInReply, MoveOutReply, ReflinkReply, TrashListing};
pub use request::{Relay, Request, RequestError, Verb};

pub const KUBELET_PATH: &str = "/volumes";

/// The path of a [`Request`] or a [`Relay`] at the API server.
pub fn api_path(node: &str, query: &dyn std::fmt::Display) -> String {
    format!("/api/v1/nodes/{node}/volumes?{query}")
}
