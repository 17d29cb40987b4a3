//! What can go wrong, and the code the CNI specification gives it.
//!
//! Codes 1 to 99 belong to the specification (SPEC.md, "Error"); 100 and above are the plugin's own.

use std::path::PathBuf;

use skiff_host::program::ProgramError;

/// The message of the error for a kernel that cannot limit bandwidth. Plugins that call this one, such as Multus, pass
/// on the message but not the code.
pub const NO_SHAPING: &str = "traffic shaping is not available";

/// A failure of one command, in words for the person who reads the runtime's log.
#[derive(Debug, thiserror::Error)]
pub enum CniError {
    #[error("CNI version {0:?} is not supported; supported: {list}", list = crate::version::SUPPORTED_VERSIONS.join(", "))]
    IncompatibleVersion(String),
    #[error("command {command} needs cniVersion {needed} or later, the configuration says {found}")]
    CommandTooNew { command: &'static str, needed: &'static str, found: String },
    #[error("configuration field {field}: {value} is not supported: {hint}")]
    UnsupportedField { field: String, value: String, hint: &'static str },
    #[error("container {container} is not known to network {network}: {detail}")]
    UnknownContainer { container: String, network: String, detail: String },
    #[error("environment: {}", .0.join("; "))]
    BadEnvironment(Vec<String>),
    #[error("{operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: std::io::Error },
    #[error("cannot read the network configuration on stdin: {0}")]
    Decode(String),
    #[error("network configuration: {}", .0.join("; "))]
    BadConfig(Vec<String>),
    #[error("no free address in {ranges} of network {network}; delete pods or widen the range")]
    Exhausted { network: String, ranges: String },
    #[error("not ready: {0}")]
    NotReady(String),
    #[error("{operation} {object}: {source}")]
    Kernel { operation: &'static str, object: String, source: std::io::Error },
    #[error("{0}")]
    Conflict(String),
    #[error("{command}: {detail}")]
    Firewall { command: String, detail: String },
    #[error("the rules need iptables or nft, and neither works: {iptables}; {nft}")]
    NoFirewall { iptables: Box<CniError>, nft: Box<CniError> },
    #[error("the kernel lacks the module {module}")]
    NoShaping { module: &'static str },
    #[error("network {network} does not match what was set up for container {container}: {}", faults.join("; "))]
    CheckFailed { network: String, container: String, faults: Vec<String> },
    #[error("{}", .0.iter().map(|e| e.to_string()).collect::<Vec<_>>().join("; "))]
    Several(Vec<CniError>),
}

impl CniError {
    /// The failure of a firewall program. `remedy` applies if the program is missing.
    pub(crate) fn of_program(error: ProgramError, remedy: &str) -> Self {
        let (command, detail) = match error {
            ProgramError::Run { program, source } => {
                (program, format!("cannot be run ({source}); {remedy}"))
            }
            ProgramError::Timeout { program, timeout } => {
                (program, format!("timed out after {timeout:?}"))
            }
            ProgramError::Failed { program, stderr, .. } => (program, stderr),
        };
        CniError::Firewall { command, detail }
    }

    /// The error code of the specification, or one of ours from 100 up.
    pub fn code(&self) -> i32 {
        match self {
            CniError::IncompatibleVersion(_) | CniError::CommandTooNew { .. } => 1,
            CniError::UnsupportedField { .. } => 2,
            CniError::UnknownContainer { .. } => 3,
            CniError::BadEnvironment(_) => 4,
            CniError::Io { .. } => 5,
            CniError::Decode(_) => 6,
            CniError::BadConfig(_) => 7,
            CniError::Exhausted { .. } => 11,
            CniError::NotReady(_) => 50,
            CniError::Kernel { .. } => 100,
            CniError::Conflict(_) => 101,
            CniError::Firewall { .. } | CniError::NoFirewall { .. } => 102,
            CniError::CheckFailed { .. } => 103,
            CniError::NoShaping { .. } => 104,
            CniError::Several(errors) => errors.first().map_or(100, CniError::code),
        }
    }

    /// The short text that characterises the code; the details go beside it.
    pub fn message(&self) -> &'static str {
        match self {
            CniError::IncompatibleVersion(_) | CniError::CommandTooNew { .. } => {
                "incompatible CNI version"
            }
            CniError::UnsupportedField { .. } => "unsupported field in network configuration",
            CniError::UnknownContainer { .. } => "container unknown",
            CniError::BadEnvironment(_) => "invalid necessary environment variables",
            CniError::Io { .. } => "I/O failure",
            CniError::Decode(_) => "failed to decode content",
            CniError::BadConfig(_) => "invalid network config",
            CniError::Exhausted { .. } => "try again later",
            CniError::NotReady(_) => "the plugin is not available",
            CniError::Kernel { .. } => "a network change failed",
            CniError::Conflict(_) => "conflict with existing network state",
            CniError::Firewall { .. } | CniError::NoFirewall { .. } => "a firewall rule failed",
            CniError::NoShaping { .. } => NO_SHAPING,
            CniError::CheckFailed { .. } => "the network is not as expected",
            CniError::Several(errors) => {
                errors.first().map_or("several failures", CniError::message)
            }
        }
    }

    /// One error for all that teardown gathered; none when nothing failed.
    pub fn gather(mut errors: Vec<CniError>) -> Result<(), CniError> {
        match errors.len() {
            0 => Ok(()),
            1 => Err(errors.remove(0)),
            _ => Err(CniError::Several(errors)),
        }
    }
}

/// Names what failed around an error of the kernel.
pub fn kernel(operation: &'static str, object: &str) -> impl FnOnce(std::io::Error) -> CniError {
    let object = object.to_owned();
    move |source| CniError::Kernel { operation, object, source }
}
