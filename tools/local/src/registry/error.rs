//! The errors of the OCI distribution specification.

use std::io;

use http::StatusCode;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the registry does not accept requests from web pages, or for other host names")]
    Forbidden,
    #[error("no such endpoint")]
    NoRoute,
    #[error("the endpoint does not support this method")]
    Method,
    #[error("invalid repository name")]
    InvalidName,
    #[error("invalid digest: expected sha256 and 64 hexadecimal digits")]
    InvalidDigest,
    #[error("the content has the digest {0}")]
    OtherDigest(String),
    #[error("invalid manifest: {0}")]
    InvalidManifest(String),
    #[error("the manifest refers to {0}, which has not been pushed or has another size")]
    MissingReference(String),
    #[error("repository unknown")]
    UnknownName,
    #[error("manifest unknown")]
    UnknownManifest,
    #[error("blob unknown")]
    UnknownBlob,
    #[error("the upload is unknown, has expired or is busy")]
    UnknownUpload,
    #[error("the range does not match the content")]
    Range,
    #[error("the request's body is incomplete")]
    Incomplete,
    #[error("the content exceeds {0} bytes")]
    TooLarge(u64),
    #[error("too many unfinished uploads")]
    TooManyUploads,
    #[error("the disk is almost full: run `{prune}` with the name of this registry's cluster",
        prune = skiff_command::local_cluster("NAME", "prune-registry"))]
    DiskFull,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    pub fn status_and_code(&self) -> (StatusCode, &'static str) {
        match self {
            Self::Forbidden => (StatusCode::FORBIDDEN, "DENIED"),
            Self::NoRoute => (StatusCode::NOT_FOUND, "UNSUPPORTED"),
            Self::Method => (StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED"),
            Self::InvalidName => (StatusCode::BAD_REQUEST, "NAME_INVALID"),
            Self::InvalidDigest | Self::OtherDigest(_) => {
                (StatusCode::BAD_REQUEST, "DIGEST_INVALID")
            }
            Self::InvalidManifest(_) => (StatusCode::BAD_REQUEST, "MANIFEST_INVALID"),
            Self::MissingReference(_) => (StatusCode::BAD_REQUEST, "MANIFEST_BLOB_UNKNOWN"),
            Self::UnknownName => (StatusCode::NOT_FOUND, "NAME_UNKNOWN"),
            Self::UnknownManifest => (StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN"),
            Self::UnknownBlob => (StatusCode::NOT_FOUND, "BLOB_UNKNOWN"),
            Self::UnknownUpload => (StatusCode::NOT_FOUND, "BLOB_UPLOAD_UNKNOWN"),
            Self::Range => (StatusCode::RANGE_NOT_SATISFIABLE, "BLOB_UPLOAD_INVALID"),
            Self::Incomplete => (StatusCode::BAD_REQUEST, "SIZE_INVALID"),
            Self::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID"),
            Self::TooManyUploads => (StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS"),
            Self::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, "DENIED"),
            Self::Io(_) => (StatusCode::INTERNAL_SERVER_ERROR, "UNKNOWN"),
        }
    }
}
