//! What is answered, and that it is.

mod host;
mod restart;
mod server;
mod specification;
mod support;
mod upstream;
