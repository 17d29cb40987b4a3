//! The bridge CNI plugin with host-local address management.
//!
//! Source: the CNI specification (SPEC.md of containernetworking/cni, 0.1.0 to 1.1.0) and the documented
//! configuration of upstream's `bridge` and `host-local` plugins. Synchronous; nothing here knows of Kubernetes.
//!
//! ```text
//! request  -> conf -> plan (pure) -> exec -> reply
//! (shim)              ipam::range   netns, ipam::lease, masquerade
//! ```
//!
//! The `skiff` binary answers as this plugin when `CNI_COMMAND` is set; the plugin's type name is `skiff-bridge`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod addr;
pub mod backend;
pub mod bandwidth;
pub mod conf;
mod conntrack;
pub mod error;
pub mod exec;
mod firewall;
pub mod gojson;
pub mod guard;
pub mod hostport;
pub mod ipam;
pub mod link;
pub mod masquerade;
pub mod names;
mod nat_rules;
pub mod netns;
mod nftables;
pub mod plan;
pub mod remove;
mod repair;
pub mod reply;
pub mod request;
mod restore;
pub mod routing;
mod source_check;
pub mod tc;
mod verb;
pub mod version;

use std::io::{Read, Write};
use std::process::ExitCode;

use serde_json::Value;

pub use conf::DEFAULT_DATA_DIR;
pub use error::CniError;
pub use remove::{Removed, remove_network};
pub use repair::repair_rules;
pub use restore::restore;

/// The name a conflist gives as `type`; a link of this name to the `skiff` binary lies in the CNI binary folder.
pub const PLUGIN_TYPE: &str = "skiff-bridge";

/// No network configuration comes near this; more is not read into memory.
const MAX_CONFIG_BYTES: u64 = 4 << 20;

/// Answers one call: environment and stdin in, JSON on stdout out. A failure also tells itself by the exit code.
pub fn run_from_env() -> ExitCode {
    let mut stdin = Vec::new();
    let answer =
        read_stdin(&mut stdin).and_then(|()| answer(&|name| std::env::var(name).ok(), &stdin));
    let (output, code) = match answer {
        Ok(output) => (output, ExitCode::SUCCESS),
        Err(error) => {
            let version = request::answer_version(&stdin);
            (Some(reply::render_error(&error, &version)), ExitCode::FAILURE)
        }
    };
    let Some(output) = output else { return code };
    let mut text = output.to_string();
    text.push('\n');
    match std::io::stdout().write_all(text.as_bytes()) {
        Ok(()) => code,
        Err(_) => ExitCode::FAILURE,
    }
}

fn read_stdin(stdin: &mut Vec<u8>) -> Result<(), CniError> {
    let failed = |source| CniError::Io {
        operation: "read the network configuration from",
        path: "stdin".into(),
        source,
    };
    std::io::stdin().take(MAX_CONFIG_BYTES + 1).read_to_end(stdin).map_err(failed)?;
    if stdin.len() as u64 > MAX_CONFIG_BYTES {
        let what = format!("it is longer than {MAX_CONFIG_BYTES} bytes");
        return Err(failed(std::io::Error::other(what)));
    }
    Ok(())
}

/// The answer to one call; none for the commands that say nothing when they succeed.
pub fn answer(
    env: &dyn Fn(&str) -> Option<String>,
    stdin: &[u8],
) -> Result<Option<Value>, CniError> {
    let request = match request::read(env, stdin)? {
        request::Call::Version { version } => return Ok(Some(reply::render_version(&version))),
        request::Call::Run(request) => request,
    };
    match request.command {
        request::Command::Add => {
            let result = verb::add::add(&request)?;
            reply::render_result(&result, &request.version).map(Some)
        }
        request::Command::Del => verb::del::del(&request).map(|()| None),
        request::Command::Check => verb::check::check(&request).map(|()| None),
        request::Command::Gc => verb::gc::gc(&request).map(|()| None),
        request::Command::Status => verb::status::status(&request).map(|()| None),
        request::Command::Version => Ok(None),
    }
}
