//! A certificate that skiff cannot renew by itself, and that expires soon or has expired.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

pub const NAMESPACE: &str = "kube-system";
/// The ConfigMap that has a [`ServerEntry`] under the name of each server with such certificates.
pub const CONFIG_MAP: &str = "skiff-expiring-certificates";
/// The annotation with a JSON list of [`Expiring`] on the Node of an agent.
pub const ANNOTATION: &str = "skiff.io/expiring-certificates";
/// A client certificate with a shorter lifetime is renewed by a program, and gets no warning.
pub const MIN_CLIENT_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug, Serialize, Deserialize)]
pub struct ServerEntry {
    /// The server's API address.
    pub address: SocketAddr,
    pub certificates: Vec<Expiring>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Expiring {
    /// Begins a sentence, such as `The cluster CA`.
    pub subject: String,
    pub expires: Timestamp,
    pub has_expired: bool,
    pub remedy: Remedy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Remedy {
    RotateCa,
    /// For a CA that a rotation has replaced, and that is still trusted.
    FinishRotation,
    ReplaceKubeconfig,
    #[serde(other)]
    ReplaceFile,
}

impl Expiring {
    /// The cluster no longer depends on a CA that a rotation has replaced.
    pub fn is_failure(&self) -> bool {
        self.has_expired && self.remedy != Remedy::FinishRotation
    }

    pub fn message(&self) -> String {
        let verb = if self.has_expired { "expired" } else { "expires" };
        format!("{} {verb} at {}.", self.subject, self.expires)
    }

    /// `command` returns the complete command line for a subcommand of `skiff`.
    pub fn fix(&self, command: &dyn Fn(&'static str) -> String) -> String {
        let finish = command("cert rotate-ca --finish");
        match self.remedy {
            Remedy::RotateCa => format!(
                "Run `{}`, replace the kubeconfigs that you have copied or issued, then run `{finish}`.",
                command("cert rotate-ca")
            ),
            Remedy::FinishRotation => {
                format!("Replace the kubeconfigs from before the CA rotation, then run `{finish}`.")
            }
            Remedy::ReplaceKubeconfig => {
                "Create a new kubeconfig with `skiff kubeconfig` on a server.".to_owned()
            }
            Remedy::ReplaceFile => {
                "Replace the certificate in that file, and restart skiff on that host.".to_owned()
            }
        }
    }
}
