//! The integration tests of `skiff-client`.

mod fake;
mod released;
mod transport;
