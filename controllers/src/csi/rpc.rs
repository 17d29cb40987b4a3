//! The gRPC errors of CSI drivers.

pub const INVALID_ARGUMENT: i32 = 3;
pub const NOT_FOUND: i32 = 5;
pub const RESOURCE_EXHAUSTED: i32 = 8;
pub const FAILED_PRECONDITION: i32 = 9;
pub const UNAVAILABLE: i32 = 14;

/// It is formatted as in grpc-go, because the text appears in Events.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[error("rpc error: code = {} desc = {message}", name(*.code))]
pub struct RpcError {
    pub code: i32,
    pub message: String,
}

impl RpcError {
    /// False if the driver may have done the work, or may still be doing it.
    pub fn is_final(&self) -> bool {
        !matches!(
            name(self.code),
            "Canceled" | "DeadlineExceeded" | "ResourceExhausted" | "Aborted" | "Unavailable"
        )
    }

    /// True if the driver is not expected to ever accept the request.
    pub fn is_infeasible(&self) -> bool {
        matches!(name(self.code), "InvalidArgument" | "NotFound" | "OutOfRange")
    }
}

fn name(code: i32) -> &'static str {
    const NAMES: [&str; 17] = [
        "OK",
        "Canceled",
        "Unknown",
        "InvalidArgument",
        "DeadlineExceeded",
        "NotFound",
        "AlreadyExists",
        "PermissionDenied",
        "ResourceExhausted",
        "FailedPrecondition",
        "Aborted",
        "OutOfRange",
        "Unimplemented",
        "Internal",
        "Unavailable",
        "DataLoss",
        "Unauthenticated",
    ];

    usize::try_from(code).ok().and_then(|code| NAMES.get(code)).unwrap_or(&"Unknown")
}
