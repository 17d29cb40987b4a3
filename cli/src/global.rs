//! Flags of every verb, and the name that the program goes by.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use clap::Args;

use crate::duration::GoDuration;

/// `kubectl` when it is called so, through a link or under that name; else `skiff`.
pub fn program() -> &'static str {
    static PROGRAM: OnceLock<&str> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let called = std::env::args_os().next().unwrap_or_default();
        match Path::new(&called).file_stem().is_some_and(|name| name == "kubectl") {
            true => "kubectl",
            false => "skiff",
        }
    })
}

/// Which cluster, in whose name, and where in it. `options` lists them all; what is seldom
/// needed stays out of the verbs' own help.
#[derive(Debug, Clone, Default, Args)]
pub struct Global {
    /// Kubeconfig file (default: $KUBECONFIG, then /etc/skiff/skiff.yaml)
    #[arg(long, global = true, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig
    #[arg(long, global = true)]
    pub context: Option<String>,
    /// Namespace
    #[arg(short, long, global = true)]
    pub namespace: Option<String>,
    /// Cluster of the kubeconfig, in place of the context's
    #[arg(long, global = true, hide = true)]
    pub cluster: Option<String>,
    /// User of the kubeconfig, in place of the context's
    #[arg(long, global = true, hide = true)]
    pub user: Option<String>,
    /// Address of the API server
    #[arg(short, long, global = true, hide = true, value_name = "URL")]
    pub server: Option<String>,
    /// Bearer token
    #[arg(long, global = true, hide = true)]
    pub token: Option<String>,
    /// Act as this user: NAME, or system:serviceaccount:NAMESPACE:NAME
    #[arg(long = "as", global = true, hide = true, value_name = "USER")]
    pub as_user: Option<String>,
    /// Act as a member of this group; may be repeated
    #[arg(long, global = true, hide = true, value_name = "GROUP")]
    pub as_group: Vec<String>,
    /// Act as this UID
    #[arg(long, global = true, hide = true, value_name = "UID")]
    pub as_uid: Option<String>,
    /// File with the certificate of the cluster's authority
    #[arg(long, global = true, hide = true, value_name = "FILE")]
    pub certificate_authority: Option<String>,
    /// File with the certificate that proves who speaks
    #[arg(long, global = true, hide = true, value_name = "FILE")]
    pub client_certificate: Option<String>,
    /// File with the key of the certificate
    #[arg(long, global = true, hide = true, value_name = "FILE")]
    pub client_key: Option<String>,
    /// Name in the server's certificate, if it is not the address's
    #[arg(long, global = true, hide = true, value_name = "NAME")]
    pub tls_server_name: Option<String>,
    /// Not served: every connection is verified
    #[arg(long, global = true, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = crate::flags::truth)]
    pub insecure_skip_tls_verify: Option<bool>,
    /// User name of basic authentication
    #[arg(long, global = true, hide = true)]
    pub username: Option<String>,
    /// Password of basic authentication
    #[arg(long, global = true, hide = true)]
    pub password: Option<String>,
    /// How long the verb may take: 5s, 1m, or seconds; 0: without end
    #[arg(long, global = true, hide = true, value_name = "DURATION", value_parser = seconds)]
    pub request_timeout: Option<GoDuration>,
    /// Fail if the server has warned of anything
    #[arg(long, global = true, hide = true)]
    pub warnings_as_errors: bool,
    /// What has a meaning for other clients only, and is taken so that scripts go on to work
    #[command(flatten)]
    pub ignored: Ignored,
}

/// There is no cache, no profile and no log of requests here.
#[derive(Debug, Clone, Default, Args)]
pub struct Ignored {
    #[arg(long, global = true, hide = true)]
    cache_dir: Option<String>,
    #[arg(long, global = true, hide = true)]
    disable_compression: bool,
    #[arg(long, global = true, hide = true)]
    match_server_version: bool,
    #[arg(long, global = true, hide = true)]
    log_flush_frequency: Option<String>,
    #[arg(short = 'v', long = "v", global = true, hide = true)]
    verbosity: Option<String>,
    #[arg(long, global = true, hide = true)]
    vmodule: Option<String>,
    #[arg(long, global = true, hide = true)]
    kuberc: Option<String>,
}

/// A duration, or a bare number of seconds.
fn seconds(text: &str) -> Result<GoDuration, String> {
    match text.parse::<u32>() {
        Ok(seconds) => format!("{seconds}s").parse(),
        Err(_) => text.parse(),
    }
}
