//! The cluster for which `skiff kubeconfig` issues a certificate.
//!
//! Its `--context` names the context that it writes, and with `--merge` its `--kubeconfig` is the
//! file that it writes. They choose a cluster only if they already lead to one.

use anyhow::bail;
use skiff_cli::kubeconfig::selection::Flag;
use skiff_cli::kubeconfig::{Files, entry};
use skiff_cli::{CommandLine, Global};
use skiff_local::local_cluster::Cluster;

/// Removes the flags that only describe the output.
pub fn keep_selection(line: &CommandLine, flags: &mut Global) {
    flags.server = None;
    flags.user = None;
    let config = Files::load(flags).map(|files| files.merged()).unwrap_or_default();
    flags.context.take_if(|name| entry(&config, "contexts", name).is_none());
    let is_for_host = line.has("data_dir");
    let is_replaced = (line.has("merge") && Cluster::current(flags).is_none())
        || (line.has("overwrite") && flags.cluster.is_some());
    if is_for_host || is_replaced {
        flags.context = None;
    }
    let selects_local = !is_for_host && Cluster::current(flags).is_some();
    if line.has("merge") && !selects_local {
        flags.kubeconfig = None;
    }
}

/// Fails if the name for the new context is that of another local cluster than the issuer.
/// `flags` is the result of [`keep_selection`].
pub fn check_context(
    line: &CommandLine,
    global: &Global,
    flags: &Global,
    issuer: Option<&Cluster>,
) -> anyhow::Result<()> {
    if flags.context.is_some() || flags.cluster.is_some() || line.has("data_dir") {
        return Ok(());
    }
    let Some(context) = &global.context else { return Ok(()) };
    let Some(meant) = Cluster::meant_by(context) else { return Ok(()) };
    let for_issuer = match issuer {
        Some(issuer) if issuer.name == meant.name => return Ok(()),
        Some(issuer) => {
            format!(
                "the local cluster {}, add {}",
                issuer.name,
                issuer.selector(flags, "--cluster")
            )
        }
        None => format!("this host, add {}", super::host::data_dir_flag()),
    };
    bail!(
        "{} would only name the new context, and not select the local cluster {}, so no \
         certificate was issued. For that cluster, add {}. For {for_issuer}",
        Flag::new("--context", context),
        meant.name,
        meant.selector(flags, "--cluster")
    )
}
