//! The node's side of `skiff backup`. `server::volumes` serves it to the API server.

mod freezer;
pub mod hold;
mod settings;
pub mod transfer;
