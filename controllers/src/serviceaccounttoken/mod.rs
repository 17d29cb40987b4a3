//! Long-lived tokens: a Secret of the type `kubernetes.io/service-account-token` is filled with a
//! token of the account that it names, and goes with that account. The token ends with the Secret.
//! Upstream: "Manually create a long-lived API token for a ServiceAccount".

mod driver;
mod plan;

pub use driver::TokenController;
