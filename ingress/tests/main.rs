//! The integration tests of this crate, in one program.

mod abuse;
mod drills;
mod driver;
mod edge;
mod fixture;
mod gateway;
mod http;
mod pipeline;
#[path = "../../lib/kit/tests/support/rerun.rs"]
mod rerun;
mod route;
mod tls;
