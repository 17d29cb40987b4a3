//! Errors, with the gRPC status codes by which containerd distinguishes them.

use std::{fmt, io};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    Unknown = 2,
    InvalidArgument = 3,
    NotFound = 5,
    AlreadyExists = 6,
    FailedPrecondition = 9,
    Unimplemented = 12,
}

#[derive(Debug)]
pub struct Error {
    pub code: Code,
    pub message: String,
}

pub type Result<T> = std::result::Result<T, Error>;

impl Code {
    pub fn error(self, message: impl Into<String>) -> Error {
        Error { code: self, message: message.into() }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

pub trait Context<T> {
    /// Names the operation that failed.
    fn context(self, operation: &str) -> Result<T>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, operation: &str) -> Result<T> {
        self.map_err(|error| Code::Unknown.error(format!("{operation}: {error}")))
    }
}
