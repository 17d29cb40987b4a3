//! What is answered, and that it is.

mod server;
mod specification;
mod support;
mod upstream;
