//! What can go wrong in the proxy.

use std::io;

/// A failure, in words for the person who reads the log.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error("proxy configuration: {}", .0.join("; "))]
    BadConfig(Vec<String>),
    #[error("run {program}: {source}; install the {package} package")]
    CannotRun { program: &'static str, package: &'static str, source: io::Error },
    #[error("{program} rejected the rules: {detail}")]
    Refused { program: &'static str, detail: String },
    #[error("{operation}: {source}")]
    Kernel { operation: &'static str, source: io::Error },
    #[error("{0}: the kernel's rules were written by another version")]
    NotUnderstood(String),
    #[error("failed to generate the rules: {0}")]
    Panicked(skiff_kit::panics::Panicked),
    #[error("the proxy's rule writer exited: {0}")]
    Task(#[from] tokio::task::JoinError),
}
