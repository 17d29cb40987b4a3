//! The integration tests of this crate, in one program.

mod abuse;
mod drills;
mod driver;
mod edge;
mod fixture;
mod gateway;
mod http;
mod pipeline;
mod route;
mod tls;
