//! Why a pod has no network, or keeps what is left of it.

use std::io;

use serde_json::Value;

use super::conf::ConfError;
use super::exec::CallError;

#[derive(Debug, thiserror::Error)]
pub(super) enum AttachError {
    #[error(transparent)]
    Conf(#[from] ConfError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("no plugin in the chain returned a result")]
    NoResult,
    #[error(transparent)]
    Addresses(#[from] AddressError),
    /// All plugins are asked to remove what they made, also after one has failed.
    #[error("{}", joined(.0))]
    Several(Vec<CallError>),
    #[error("{noted}; with the current configuration: {today}")]
    Both { noted: Box<AttachError>, today: Box<AttachError> },
    #[error("{operation}: {why}")]
    Io { operation: String, why: io::Error },
}

impl AttachError {
    /// For `map_err`.
    pub fn io(operation: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let operation = operation.into();
        move |why| Self::Io { operation, why }
    }
}

fn joined(errors: &[CallError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AddressError {
    #[error("the plugin's result has an address {0}")]
    Unreadable(Value),
    #[error("the plugin's result has no address")]
    None,
}
