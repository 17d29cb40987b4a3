//! Why a node has no devices for a pod's claims.

use skiff_proto::device_claims::MAX_DEVICES;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("cannot allocate all claims")]
    NoDevices,
    #[error("request {request}: device class {class} does not exist")]
    NoClass { request: String, class: String },
    #[error("a claim would have more than {MAX_DEVICES} devices")]
    TooManyDevices,
    #[error("resource pool {0} is being updated")]
    IncompletePool(String),
    #[error("invalid resource pools were encountered: pool {pool} has {problem}")]
    InvalidPool { pool: String, problem: String },
    #[error("timed out trying to allocate devices: there are too many combinations")]
    TooManyCombinations,
    /// The results so far are kept, so another attempt gets further.
    #[error("timed out trying to allocate devices: the selectors are too costly")]
    CostlySelectors,
    #[error("request {request}: CEL compile error: {why}")]
    InvalidSelector { request: String, why: String },
    #[error("request {request}: CEL runtime error on device {device}: {why}")]
    SelectorFailed { request: String, device: String, why: String },
}

impl Failure {
    /// True if the failure is about the claim, so that no other node may be chosen either.
    pub fn ends_attempt(&self) -> bool {
        matches!(
            self,
            Self::CostlySelectors | Self::InvalidSelector { .. } | Self::SelectorFailed { .. }
        )
    }
}
