//! API errors, worded as kubectl words them.

use std::fmt;

use skiff_kit::tls::phrases::TlsFailure;
use skiff_proto::Status;

/// A failure in kubectl's words: `Error from server (NotFound): pods "x" not found`.
pub fn explain(status: skiff_proto::Status) -> anyhow::Error {
    if status.code == 503 && status.details.is_none() {
        return Lost(status).into();
    }
    if status.reason == "Invalid" { Invalid(status).into() } else { ServerError(status).into() }
}

/// Whether `explain` has told of something that does not exist.
pub fn is_not_found(error: &anyhow::Error) -> bool {
    let outermost = error.chain().next().and_then(|error| error.downcast_ref());
    outermost.is_some_and(|ServerError(status)| status.reason == "NotFound")
}

/// True if kubectl prints such an error without `error: ` before it.
pub fn is_complete_line(error: &anyhow::Error) -> bool {
    error.chain().next().is_some_and(|error| {
        error.is::<ServerError>()
            || error.is::<Invalid>()
            || error.is::<Lost>()
            || error.is::<Verbatim>()
    })
}

/// An error that is printed as it is.
#[derive(Debug)]
pub struct Verbatim(pub String);

impl fmt::Display for Verbatim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Verbatim {}

#[derive(Debug)]
struct ServerError(Status);

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.reason.as_str() {
            "" => write!(f, "Error from server: {}", self.0),
            reason => write!(f, "Error from server ({reason}): {}", self.0),
        }
    }
}

impl std::error::Error for ServerError {}

/// There is no server, or none that answers.
#[derive(Debug)]
pub struct Lost(skiff_proto::Status);

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "The connection to the server was refused or lost: {}", self.0)?;
        // One side does not trust the other.
        if TlsFailure::find(&self.0.message).is_some_and(|failure| {
            !matches!(
                failure,
                TlsFailure::NotTls | TlsFailure::Corrupt | TlsFailure::InvalidCertificate
            )
        }) {
            f.write_str(
                ". The kubeconfig may have expired, belong to another cluster, or predate \
                 `skiff cert rotate-ca`: run `skiff kubeconfig` on a server to create a new \
                 one",
            )?;
        }
        Ok(())
    }
}

impl std::error::Error for Lost {}

/// Broken rules. By themselves kubectl tells them in its own way, among other failures as the server does.
#[derive(Debug)]
pub struct Invalid(pub Status);

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&invalid(&self.0))
    }
}

impl std::error::Error for Invalid {}

/// `The Deployment "web" is invalid: spec.replicas: Invalid value: ...`, several causes below one
/// another, as kubectl tells them.
fn invalid(status: &skiff_proto::Status) -> String {
    let details = status.details.clone().unwrap_or_default();
    let head = match details.kind.is_empty() && details.name.is_empty() {
        true => "The request is invalid".to_owned(),
        false => format!("The {} {:?} is invalid", details.kind, details.name),
    };
    let cause = |c: &skiff_proto::status::Cause| format!("{}: {}", c.field, c.message);
    match details.causes.as_slice() {
        [] => format!("{head}: {}", status.message),
        [only] => format!("{head}: {}", cause(only)),
        many => {
            let lines: Vec<_> = many.iter().map(|c| format!("* {}", cause(c))).collect();
            format!("{head}: \n{}", lines.join("\n"))
        }
    }
}
